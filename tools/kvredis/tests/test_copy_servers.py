"""`kvredis copy` with servers that are restricted, restarted, outdated, clustered or oddly certified."""

import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from resp import Connection, Error
from servers import ENV, HOST, Gateway, reserve_port, start_valkey
from support import until
from test_copy import command, copy

HIDDEN_INFO = ("--user", "default", "on", "nopass", "~*", "&*", "+@all", "-info")
MEGABYTE = bytes(1_000_000)


class Valkey:
    """A server that can restart on its port, without its data."""

    def __init__(self, stack: ExitStack, *flags: str) -> None:
        self.port = stack.enter_context(reserve_port())
        self.stack = stack.enter_context(ExitStack())
        self.flags = ("--port", str(self.port), "--repl-diskless-sync-delay", "0", "--enable-debug-command", "local")
        self.flags += ("--repl-ping-replica-period", "1", *flags)
        self.url = f"redis://{HOST}:{self.port}"
        self.start()

    def start(self) -> None:
        self.call: Connection = self.stack.enter_context(start_valkey(*self.flags))

    def stop(self) -> None:
        self.stack.close()

    def run(self, *commands: str | tuple[str | bytes | int, ...]) -> None:
        replies = self.call.pipeline(*commands, "SELECT 0")
        assert not any(isinstance(reply, Error) for reply in replies), replies

    def keys(self, database: int = 0) -> set[bytes]:
        return set(self.call.pipeline(f"SELECT {database}", "KEYS *", "SELECT 0")[1])

    def await_info(self, text: str) -> None:
        until(lambda: text.encode() in self.call("INFO"))

    def follow(self, primary: "Valkey") -> None:
        self.run(f"REPLICAOF {HOST} {primary.port}")
        until(lambda: self.call("ROLE")[3] == b"connected")


Start = Callable[..., Valkey]


@pytest.fixture
def valkey(stack: ExitStack) -> Start:
    return lambda *flags: Valkey(stack, *flags)


def refusal(*arguments: str, code: int, **variables: str) -> str:
    """Returns the output of a run that fails."""
    done = subprocess.run(command(*arguments), env=ENV | variables, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    assert "secret" not in done.stdout + done.stderr
    return done.stdout + done.stderr


def copy_with_break(source: Valkey, target: Valkey, disturb: Callable[[], object], *flags: str) -> int:
    """Calls `disturb` while the first write waits. Returns the exit code."""
    target.run("CLIENT PAUSE 600000 WRITE")
    with subprocess.Popen(command(source.url, target.url, *flags), env=ENV) as process:
        try:
            target.await_info("\nblocked_clients:1")
            disturb()
            target.run("CLIENT UNPAUSE")
            return process.wait()
        finally:
            process.kill()


def prepare_prune(source: Valkey, target: Valkey) -> None:
    """The first write deletes a key of database 0. Nothing in database 1 may be deleted."""
    source.run("SET a 1", "SELECT 1", "SET precious 1")
    target.run("SET a 1", "SET extra 1", "SELECT 1", "SET precious 1")


@pytest.mark.parametrize(
    ("commands", "flags"),
    [
        (["SET blog:1 a"], ["--match", "shop:*"]),
        (["SELECT 1", "SET shop:1 a"], []),
        (["SET shop:1:kvredis-copy:0123456789abcdef a"], []),
    ],
    ids=["other pattern", "other database", "temporary key"],
)
def test_prune_needs_a_source_key_with_the_same_database_and_pattern(
    valkey: Start, commands: list[str], flags: list[str]
) -> None:
    source, target = valkey(), valkey()
    source.run(*commands)
    target.run("SET shop:2 a")
    copy(source.url, target.url, "--prune", *flags, code=4)
    assert target.keys() == {b"shop:2"}


def test_prune_checks_all_databases_before_it_deletes(valkey: Start) -> None:
    source, target = valkey(), valkey()
    source.run("SET a 1")
    target.run("SET extra 1", "SELECT 5", "SET other 1")
    assert "database 5" in refusal(source.url, target.url, "--prune", code=4)
    assert target.keys() == {b"extra"}
    assert copy(f"{source.url}/0", target.url, "--prune") == ({}, {"copied": 1, "deleted": 1})


@pytest.mark.parametrize("flags", [(), HIDDEN_INFO], ids=["with INFO", "without INFO"])
def test_a_restart_of_the_source_ends_the_run_before_a_delete(valkey: Start, flags: tuple[str, ...]) -> None:
    source, target = valkey(*flags), valkey()
    prepare_prune(source, target)

    def restart() -> None:
        source.stop()
        source.start()
        source.run("SELECT 1", "SET fresh 1")

    assert copy_with_break(source, target, restart, "--prune") == 1
    assert target.keys(1) == {b"precious"}


@pytest.mark.parametrize(
    ("disturbance", "code"),
    [("FLUSHALL", 4), ("ACL SETUSER default -exists", 1), (f"REPLICAOF {HOST} {{port}}", 1)],
    ids=["emptied", "refusing", "demoted"],
)
def test_a_source_that_changes_ends_the_run_before_a_delete(valkey: Start, disturbance: str, code: int) -> None:
    source, target, other = valkey(), valkey(), valkey()
    prepare_prune(source, target)
    source.run("SELECT 2", "SET later 1")
    assert copy_with_break(source, target, lambda: source.run(disturbance.format(port=other.port)), "--prune") == code
    assert target.keys(1) == {b"precious"}
    assert target.keys(2) == set()


def test_a_restart_of_the_target_fails_the_copy(valkey: Start) -> None:
    source, target = valkey(), valkey()
    source.run("SET a 1")

    def restart() -> None:
        target.stop()
        target.start()

    assert copy_with_break(source, target, restart) == 1


def test_a_replica_counts_only_while_it_follows_the_same_primary(valkey: Start) -> None:
    primary, replica, target, other = valkey(), valkey(), valkey(), valkey()
    prepare_prune(primary, target)
    other.run("SELECT 1", "SET fresh 1")
    replica.follow(primary)
    assert copy_with_break(replica, target, lambda: replica.follow(other), "--prune") == 1
    assert target.keys(1) == {b"precious"}

    def cut() -> None:
        primary.stop()
        replica.await_info("master_link_status:down")

    replica.follow(primary)
    target.run("SET extra 1", "SELECT 1", "SET newer 1")
    assert copy_with_break(replica, target, cut, "--prune") == 6
    for flags in [["--prune"], ["--compare"], []]:
        assert "without a link" in refusal(replica.url, target.url, *flags, code=5)
    assert target.keys(1) == {b"precious", b"newer"}


@pytest.mark.parametrize("flag", ["--prune", "--replace"])
def test_a_replica_changes_nothing_if_a_server_hides_its_replication(valkey: Start, flag: str) -> None:
    primary, replica, hidden = valkey(*HIDDEN_INFO), valkey(), valkey(*HIDDEN_INFO)
    target = valkey()
    prepare_prune(primary, target)
    replica.follow(primary)
    hidden.follow(primary)
    assert "may be outdated" in refusal(hidden.url, target.url, flag, code=1)
    assert "may be its primary" in refusal(replica.url, primary.url, flag, code=1)
    assert target.keys() == {b"a", b"extra"}


def test_servers_with_one_history_of_replication_are_one_database(valkey: Start) -> None:
    primary, replica, sibling = valkey(), valkey(), valkey()
    primary.run("SET a 1", "ACL SETUSER writer on >secret ~* +@all")
    replica.follow(primary)
    sibling.follow(primary)
    as_writer = f"redis://writer:secret@{HOST}:{primary.port}"
    for source, target in [(replica.url, primary.url), (replica.url, as_writer), (primary.url, replica.url)]:
        assert "same keys" in refusal(source, target, "--replace", "--prune", code=2)
    assert copy(replica.url, primary.url, "--compare") == ({}, {"equal": 1})
    sibling.run("REPLICAOF NO ONE")
    assert "same keys" in refusal(replica.url, sibling.url, "--replace", code=2)
    assert copy(primary.url, sibling.url, "--replace") == ({}, {"equal": 1})


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--prune", "--replace", "--compare"])
def test_a_replica_that_applies_nothing_is_not_trusted(valkey: Start, flag: str) -> None:
    primary, replica, target = valkey(), valkey(), valkey()
    primary.run("SET a old")
    replica.follow(primary)
    replica.run("CLIENT PAUSE 600000 WRITE")
    for server in [primary, target]:
        server.run("MSET a new b new")
    assert "replica" in refusal(replica.url, target.url, flag, code=5)
    assert target.call("MGET a b") == [b"new", b"new"]


def test_a_loading_source_ends_the_run(valkey: Start) -> None:
    source, target = valkey("--loading-process-events-interval-bytes", "1024", "--key-load-delay", "10000"), valkey()
    # Loading takes 1,000 s, and the server answers after every few keys.
    source.run("DEBUG POPULATE 100000")
    source.call.send("DEBUG RELOAD")
    ask = ["valkey-cli", "-h", HOST, "-p", str(source.port), "INFO"]
    until(lambda: b"\nloading:1" in subprocess.run(ask, capture_output=True, check=False).stdout)
    assert "loading" in refusal(source.url, target.url, "--prune", code=5)


def test_a_database_that_a_user_cannot_select_fails_the_run(valkey: Start) -> None:
    source, target = valkey(), valkey()
    source.run("SET a 1", "ACL SETUSER reader on >secret ~* +@read")
    reader = f"redis://reader:secret@{HOST}:{source.port}"
    for flags in [[], ["--compare"]]:
        assert "add /0" in refusal(reader, target.url, *flags, code=1)
    assert copy(f"{reader}/0", target.url) == ({}, {"copied": 1})
    # INFO shows that the other databases are empty.
    source.run("ACL SETUSER reader +info")
    assert copy(reader, target.url, "--compare") == ({}, {"equal": 1})
    target.run("SELECT 1", "SET extra 1")
    assert "database 1" in refusal(reader, target.url, "--compare", code=1)
    assert copy(target.url, reader, "--compare", code=1)[0] == {"extra": "failed"}
    source.run("ACL SETUSER reader -info")
    target.run("SELECT 1", "DEL extra")
    assert "database 1" in refusal(target.url, reader, "--compare", code=1)


@pytest.mark.parametrize("flags", [(), HIDDEN_INFO], ids=["with INFO", "without INFO"])
def test_databases_above_15_count_on_both_sides(valkey: Start, flags: tuple[str, ...]) -> None:
    source, target = valkey("--databases", "20", *flags), valkey("--databases", "20", *flags)
    source.run("SELECT 17", "SET far 1")
    target.run("SELECT 19", "SET extra 1")
    assert copy(source.url, target.url) == ({}, {"copied": 1})
    assert copy(source.url, target.url, "--compare", code=9)[0] == {"extra": "extra"}


def test_each_node_of_a_cluster_answers_for_its_own_slots(stack: ExitStack, valkey: Start) -> None:
    buses = [str(stack.enter_context(reserve_port())) for _ in range(3)]
    first, second, replica = (valkey("--cluster-enabled", "yes", "--cluster-port", bus) for bus in buses)
    target = valkey()
    first.run("CLUSTER ADDSLOTSRANGE 0 8000")
    second.run("CLUSTER ADDSLOTSRANGE 8001 16383")
    for node in [second, replica]:
        node.run(f"CLUSTER MEET {HOST} {first.port} {buses[0]}")
    for node in [first, second, replica]:
        until(lambda: b"cluster_state:ok" in node.call("CLUSTER INFO"))  # noqa: B023
    # The tag b belongs to the first node, and the tag a to the second.
    first.run("SET {b}1 1")
    second.run("SET {a}1 1")
    target.run("SET {a}extra 1", "SET {b}extra 1")
    assert copy(first.url, target.url, "--prune") == ({}, {"copied": 1, "deleted": 1})
    assert copy(first.url, target.url, "--prune", "--match", "{a}*") == ({}, {})
    assert copy(second.url, target.url, "--compare", code=9)[0] == {"{a}1": "missing", "{a}extra": "extra"}
    assert copy(second.url, target.url, "--prune") == ({}, {"copied": 1, "deleted": 1})

    replica.run(("CLUSTER", "REPLICATE", first.call("CLUSTER MYID")))
    replica.await_info("master_link_status:up")
    assert copy(replica.url, target.url, "--compare") == ({}, {"equal": 1})

    # A key of a migrating slot may be at the other node.
    target.run("SET {b}moved 1")
    first.run(("CLUSTER", "SETSLOT", first.call("CLUSTER KEYSLOT b"), "MIGRATING", second.call("CLUSTER MYID")))
    assert "ASK" in refusal(first.url, target.url, "--prune", code=1)
    assert target.keys() == {b"{a}1", b"{b}1", b"{b}moved"}


def certify(directory: Path, name: str, *options: str | Path) -> Path:
    """Writes a certificate, with its key beside it."""
    path = directory / f"{name}.pem"
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    files = ["-keyout", path.with_suffix(".key"), "-out", path]
    subprocess.run([*request, *files, "-subj", f"/CN={name}", *options], capture_output=True, check=True)
    return path


def serve_tls(valkey: Start, certificate: Path, *flags: str) -> str:
    files = ["--tls-cert-file", str(certificate), "--tls-key-file", str(certificate.with_suffix(".key"))]
    with reserve_port() as port:
        valkey("--tls-port", str(port), *files, *(flags or ["--tls-auth-clients", "no"])).run("SET a 1")
    return f"rediss://{HOST}:{port}"


def test_a_certificate_in_the_given_file_needs_no_authority_and_no_name(valkey: Start, tmp_path: Path) -> None:
    own = certify(tmp_path, "own")
    source, target = serve_tls(valkey, own), valkey()
    stranger = certify(tmp_path, "stranger")
    assert "isn't trusted" in refusal(source, target.url, "--from-cacert", str(stranger), code=5)
    assert copy(source, target.url, "--from-cacert", str(own)) == ({}, {"copied": 1})
    assert copy(target.url, source, "--to-cacert", str(own)) == ({}, {"equal": 1})


def test_a_certificate_of_an_authority_needs_the_right_name(valkey: Start, tmp_path: Path) -> None:
    authority = certify(tmp_path, "authority")
    signed = ["-CA", authority, "-CAkey", authority.with_suffix(".key"), "-addext", "basicConstraints=CA:false"]
    server = certify(tmp_path, "server", *signed, "-addext", "subjectAltName=DNS:old.example")
    client = certify(tmp_path, "client", *signed)
    source, target = serve_tls(valkey, server, "--tls-ca-cert-file", str(authority)), valkey()
    flags = ["--cacert", str(authority), "--cert", str(client), "--key", str(client.with_suffix(".key"))]
    assert "--from-server-name" in refusal(source, target.url, *flags, code=5)
    refusal(source, target.url, *flags, "--from-server-name", "other.example", code=5)
    assert copy(source, target.url, *flags, "--from-server-name", "old.example") == ({}, {"copied": 1})
    assert copy(target.url, source, *flags, "--to-server-name", "old.example") == ({}, {"equal": 1})
    refusal(target.url, target.url, "--from-server-name", "old.example", code=2)


def test_a_given_certificate_must_not_have_expired(stack: ExitStack, valkey: Start, tmp_path: Path) -> None:
    own = certify(tmp_path, "own")
    target = valkey()
    # Valkey refuses to load an expired certificate, so another program presents it.
    expired = tmp_path / "expired.pem"
    key = own.with_suffix(".key")
    sign = ["openssl", "x509", "-in", own, "-signkey", key, "-days", "0", "-out", expired]
    subprocess.run(sign, capture_output=True, check=True)
    signed = time.time()
    until(lambda: time.time() > signed + 1)
    address = f"{HOST}:{stack.enter_context(reserve_port())}"
    serve = ["openssl", "s_server", "-accept", address, "-cert", expired, "-key", key, "-www"]
    with subprocess.Popen(serve, stdout=subprocess.PIPE) as server:
        try:
            assert any(b"ACCEPT" in line for line in server.stdout or [])
            assert "expired" in refusal(f"rediss://{address}", target.url, "--cacert", str(expired), code=5)
        finally:
            server.kill()


def test_a_misplaced_password_gets_a_hint_and_stays_secret(valkey: Start) -> None:
    source, target = valkey(), valkey("--rename-command", "AUTH", "")
    source.run("CONFIG SET requirepass secret")
    for url in [f"redis://secret@{HOST}:{source.port}", f"{source.url}?password=secret"]:
        assert "KVREDIS_FROM_PASSWORD" in refusal(url, target.url, code=7)
    assert "AUTH" in refusal(target.url, target.url, code=1, KVREDIS_TO_PASSWORD="secret")


def add_element(kind: str, key: str, number: int, value: bytes) -> tuple[str | bytes | int, ...]:
    unique = b"%d:%b" % (number, value)
    return {
        "list": ("RPUSH", key, value),
        "hash": ("HSET", key, number, value),
        "set": ("SADD", key, unique),
        "zset": ("ZADD", key, number, unique),
        "stream": ("XADD", key, f"{number + 1}-0", "a", value),
    }[kind]


@pytest.mark.parametrize("kind", ["list", "hash", "set", "zset", "stream"])
def test_writes_are_cut_by_their_real_size(valkey: Start, kind: str) -> None:
    # Without MEMORY USAGE, the estimate is far too low for every type.
    source = valkey("--user", "default", "on", "nopass", "~*", "+@all", "-memory")
    target = valkey("--client-query-buffer-limit", "8mb")
    source.run(*(add_element(kind, "one part", number, MEGABYTE) for number in range(10)))
    source.run(*(add_element(kind, "parts", number, MEGABYTE if number >= 300 else b"a") for number in range(310)))
    source.run(*(add_element(kind, f"small {number}", 0, MEGABYTE) for number in range(10)))
    assert copy(source.url, target.url) == ({}, {"copied": 12})
    assert target.call("DEBUG DIGEST") == source.call("DEBUG DIGEST")


@pytest.mark.slow
def test_a_gateway_returns_a_list_whose_large_elements_escape_its_samples(
    valkey: Start, gateway: Gateway, client: Connection
) -> None:
    source, back = valkey(), valkey()
    source.run(("RPUSH", "jobs", "a", *[bytes(8_000_000)] * 9, *["a"] * 990))
    new = f"redis://{HOST}:{gateway.port}"
    assert copy(source.url, new) == ({}, {"copied": 1})
    assert client("MEMORY USAGE jobs") < len(MEGABYTE)
    assert copy(new, back.url) == ({}, {"copied": 1})
    assert back.call("DEBUG DIGEST") == source.call("DEBUG DIGEST")


def test_the_empty_owner_of_released_entries_is_no_difference(valkey: Start) -> None:
    # After XNACK, which Valkey lacks, only the copy lists a consumer without a name.
    source, target = valkey(), valkey()
    source.run("XGROUP CREATE jobs workers 0 MKSTREAM")
    target.run("XGROUP CREATE jobs workers 0 MKSTREAM", ("XGROUP", "CREATECONSUMER", "jobs", "workers", ""))
    assert copy(source.url, target.url, "--compare") == ({}, {"equal": 1})
