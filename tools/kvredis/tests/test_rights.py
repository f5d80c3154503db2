"""Tokens, roles, tenants and TLS."""

import socket
import ssl

import pytest

from resp import Connection, Refusal
from servers import HOST, start_gateway
from support import TIMEOUT_S, until
from synod import Client
from test_access import is_admitted, secure, set_access  # noqa: F401
from test_collections import check_whole, fill

NAMES = ("ann", "bob")
NOPERM = Refusal("NOPERM")


class Users:
    """Ann may write the keys that begin with `own`, and Bob may read all. They have new tokens for each test."""

    def __init__(self, cluster, root, directory):
        self.cluster = cluster
        self.directory = directory
        self.certs = cluster.directory / "certs"
        self.access = '[users.admin]\nroles = ["admin"]\n'
        self.access += (
            f'[roles.ann]\nwrite = ["{root}/0/own", "{root}/2/", "{root}/ann/"]\nread = ["{root}/0/public"]\n'
        )
        self.access += f'[roles.bob]\nread = ["{root}/"]\n'
        self.digests = {name: cluster.kvctl("token", "create", str(directory / name)).strip() for name in NAMES}
        self.admit(*NAMES)

    def token(self, name):
        return (self.directory / name).read_text().strip()

    def admit(self, *names):
        users = (f'[users.{name}]\nroles = ["{name}", "probe"]\ntokens = ["{self.digests[name]}"]\n' for name in names)
        set_access(self.cluster, self.access + '[roles.probe]\nread = ["cart/"]\n' + "".join(users))
        token = self.token("ann")
        with Client(self.cluster.endpoints, tls=self.certs / "ca.pem", token=token, timeout=TIMEOUT_S) as probe:
            until(lambda: is_admitted(probe) == ("ann" in names))

    def log_in(self, gateway, name):
        client = gateway.connect()
        assert client("AUTH", name, self.token(name)) == "OK"
        return client


@pytest.fixture
def users(secure, root, tmp_path):  # noqa: F811
    return Users(secure, root, tmp_path)


@pytest.fixture
def start(users, root, stack):
    """The gateways have the certificate of the administrator, and Bob's token."""
    own = {"cacert": users.certs / "ca.pem", "cert": users.certs / "admin.pem", "key": users.certs / "admin.key"}
    own |= {"token_file": users.directory / "bob", "root": root}
    return lambda *flags, **more: stack.enter_context(start_gateway(users.cluster.endpoints, *flags, **own, **more))


def test_the_gateway_shares_its_credentials_only_on_request(start, client, users):
    assert client.pipeline("GET a", "HELLO 3", "EVAL return 0") == [Refusal("NOAUTH")] * 3
    assert client.pipeline("AUTH admin wrong", "GET a") == [Refusal("WRONGPASS"), Refusal("NOAUTH")]
    replies = client.pipeline(("HELLO", 2, "AUTH", "admin", users.token("ann")), "GET a", "RESET", "GET own")
    assert replies[1:] == [NOPERM, "RESET", Refusal("NOAUTH")]
    assert start("--share-credentials").connect()("GET a") is None


def test_a_user_reaches_no_key_outside_the_role(gateway, users, root):
    users.cluster.kvctl("mput", f"{root}/0/secret=1", f"{root}/0/public=2")
    ann = users.log_in(gateway, "ann")
    reads = ["GET secret", "TTL secret", "MGET own secret", "COPY secret own2", "KEYS *", "SCAN 0", "RANDOMKEY"]
    writes = ["SET public 3", "EXPIRE public 1", "RENAME public own2", "COPY public own DB 1", "DEL secret", "FLUSHALL"]
    reads += ["SUNIONSTORE own2 secret", "BLPOP own2 secret 0", "XREAD BLOCK 0 STREAMS secret $", "HSCAN secret 0"]
    writes += ["RPUSH public2 x", "PUBLISH own x"]
    script = "redis.call('incr', 'own') return {pcall(redis.pcall, unpack(ARGV))}"
    for command in reads + writes:
        replies = [ann(command), ann.multi("INCR own", command), ann("EVAL", script, 0, *command.split())]
        assert replies == [NOPERM] * 3, command
    assert ann.pipeline("WATCH secret", "KEYS own*", "GET public", "TTL public") == [NOPERM, [], b"2", -1]


def test_pages_stay_in_the_role_and_a_user_lends_the_sweeper_its_rights(users, root, stack):
    options = {"cacert": users.certs / "ca.pem", "root": root, "user_root": f"wide={root}/ann"}
    gateway = stack.enter_context(start_gateway(users.cluster.endpoints, sweep_interval="50ms", **options))
    ann = users.log_in(gateway, "ann")
    fill(ann, "own")
    check_whole(users.log_in(gateway, "bob"), "own")
    assert ann("SUBSCRIBE own") == NOPERM and ann("AUTH", "wide", users.token("ann")) == "OK"
    fill(ann)
    ann("FLUSHDB")
    until(lambda: gateway.metric("swept_pages_total") > 50)


def test_a_revoked_token_ends_its_waiters_and_subscribers(start, users, root):
    gateway = start(user_root=f"ann={root}/ann")
    worker, subscriber = users.log_in(gateway, "ann"), users.log_in(gateway, "ann")
    worker.send("BLPOP jobs 0")
    assert subscriber("SUBSCRIBE news") == [b"subscribe", b"news", 1]
    until(lambda: gateway.metric("blocked_connections"))
    users.admit("bob")
    assert worker.read() == Refusal("NOAUTH") and subscriber.ends()


def test_a_multi_needs_only_the_rights_of_the_database_that_it_selects(gateway, users):
    assert users.log_in(gateway, "ann").multi("SELECT 2", "APPEND a x") == ["OK", 1]


def test_a_refused_command_does_not_fail_its_neighbors(gateway, users):
    ann = users.log_in(gateway, "ann")
    assert ann.pipeline("INCR own", "SET secret 1", "INCR own", "GET secret", "GET own") == [1, NOPERM, 2, NOPERM, b"2"]


def test_a_reader_can_scan_and_read_over_groups_but_sees_no_scripts_of_others(gateway, users):
    ann, bob = users.log_in(gateway, "ann"), users.log_in(gateway, "bob")
    ann("MSET own1 1 own2 2")
    assert bob("MGET", "own1", *range(20)) == [b"1"] + [None] * 20
    assert bob.multi(*(("TTL", key) for key in range(20))) == [-2] * 20
    cursor, first = bob("SCAN 0 COUNT 1")
    assert (first, bob("SCAN", cursor)) == ([b"own1"], [b"0", [b"own2"]])
    assert bob("EVALSHA", ann("SCRIPT LOAD return"), 0) == Refusal("NOSCRIPT")


def test_a_revoked_token_ends_its_connections(start, gateway, users):
    idle = start()
    users.log_in(idle, "ann")
    ann, bob = users.log_in(gateway, "ann"), users.log_in(gateway, "bob")
    assert ann("INCR own") == 1
    users.admit("bob")
    assert ann("GET own") == Refusal("NOAUTH") and ann.ends()
    assert idle.connect()("AUTH", users.token("ann")) == Refusal("WRONGPASS")
    assert bob("GET own") == b"1"


def test_a_full_tenant_can_only_read_and_delete(start, users, root):
    ann = users.log_in(start(user_root=f"ann={root}/ann"), "ann")
    assert ann("SET a 1") == "OK"
    users.cluster.kvctl("tenant", "set", "ann", "--prefix", f"{root}/ann/", "--keys", "0", "--wait-timeout", "2m")
    full = Refusal("OOM")
    assert ann.pipeline("SET b 1", "GET a", ("EVAL", "redis.call('incr', 'c')", 0)) == [full, b"1", full]
    assert ann.pipeline("DEL a", "DBSIZE") == [1, 0]


def test_a_gateway_with_a_certificate_speaks_only_tls(start, users):
    gateway = start(tls_cert=users.certs / "n1.pem", tls_key=users.certs / "n1.key")
    commands = [("AUTH", users.token("ann")), "INCR own"]
    with pytest.raises(ConnectionError):
        gateway.connect().pipeline(*commands)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(users.certs / "ca.pem")
    client = Connection(context.wrap_socket(socket.create_connection((HOST, gateway.port)), server_hostname=HOST))
    assert client.pipeline(*commands, ("ECHO", bytes(200_000))) == ["OK", 1, bytes(200_000)]


@pytest.mark.slow
@pytest.mark.parametrize("sent", [b"*11\r\n", b"*1\r\n$16385\r\n", b""], ids=["arguments", "bytes", "time"])
def test_a_client_has_small_limits_before_auth(client, sent):
    client.socket.sendall(sent)
    assert client.read() == Refusal("NOAUTH") and client.ends()
