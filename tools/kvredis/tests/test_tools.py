"""The commands of kvctl for many keys keep collections whole, beside writers and sweepers, and if they are killed."""

import os
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from resp import Error, Refusal
from servers import ENV, KVREDIS
from support import TIMEOUT_S, until
from synod import Client

MARKER = b"\xffsynod\x00\xfe"
# Numbers of elements. The first list commits with its pages, and the others are staged. The braces put the pages of the
# last one into other shards than its head.
SIZES = {"small": 20, "large": 600, "{}odd": 600}


@pytest.fixture
def kvctl(shared, tmp_path):
    def start(*arguments):
        command = [KVREDIS.with_name("kvctl"), "-e", ",".join(shared.endpoints), *arguments]
        return subprocess.Popen(command, cwd=tmp_path, env=ENV, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def run(*arguments, code=0):
        process = start(*arguments)
        output, messages = process.communicate()
        assert process.returncode == code, messages
        return output if code == 0 else messages

    run.start = start
    return run


def elements(name, tag):
    return [b"%s %4d " % (tag, number) + b"x" * 1000 for number in range(SIZES[name])]


def fill(client, tag):
    for name in SIZES:
        assert client.multi(("DEL", name), ("RPUSH", name, *elements(name, tag)))[1] == SIZES[name]


def read_all(start):
    """Only a gateway that hasn't cached the pages proves anything."""
    gateway = start()
    client = gateway.connect()
    found = {name: client("LRANGE", name, 0, -1) for name in SIZES}
    gateway.process.kill()
    return found


def test_a_restore_of_one_key_brings_its_collection_back_and_no_message(kvctl, start, client, root):
    fill(client, b"old")
    client("PUBLISH news again")
    kvctl("backup", "create", "backup")
    client("PUBLISH other later")
    fill(client, b"new")
    assert client("SUBSCRIBE news") == [b"subscribe", b"news", 1]
    kvctl("backup", "restore", "backup", *(f"--exact={root}/0/{name}" for name in SIZES))
    assert read_all(start) == {name: elements(name, b"old") for name in SIZES}
    kvctl("backup", "restore", "backup", "--prefix", f"{root}/")
    start().connect()("PUBLISH news first")
    assert client.read() == [b"message", b"news", b"first"]


def test_an_import_refuses_a_collection_without_all_its_pages(kvctl, start, client, root, tmp_path):
    fill(client, b"old")
    lines = kvctl("export", f"{root}/").splitlines(keepends=True)
    fill(client, b"new")
    del lines[10]
    (tmp_path / "torn").write_bytes(b"".join(lines))
    assert b"without --paged" in kvctl("import", "torn", "--dry-run", code=1)
    assert b"/0/large" in kvctl("import", "torn", code=1)
    assert read_all(start) == {name: elements(name, b"new" if name == "large" else b"old") for name in SIZES}
    (tmp_path / "whole").write_bytes(kvctl("export", "--snapshot", f"{root}/"))
    client("FLUSHALL")
    kvctl("import", "whole")
    assert read_all(start)["large"] == elements("large", b"new")


def test_pages_without_their_key_are_neither_imported_nor_exported(kvctl, shared, start, client, root, tmp_path):
    fill(client, b"old")
    lines = kvctl("export", f"{root}/0/small").splitlines(keepends=True)
    (tmp_path / "headless").write_bytes(b"".join(lines[1:]))
    assert b"--allow-incomplete" in kvctl("import", "headless", code=1)
    kvctl("import", "headless", "--allow-incomplete")
    assert read_all(start)["small"] == elements("small", b"old")
    # No sweeper looks outside the root.
    with Client(shared.endpoints, timeout=TIMEOUT_S) as store:
        key = f"{root}-other".encode()
        store.put(key + MARKER + b"{" + key + b"}" + bytes(range(16)), b"page")
        assert kvctl("export", f"{root}-other") == b""


def test_the_dates_of_keys_survive_an_export_and_an_import(kvctl, client, root, tmp_path):
    fill(client, b"old")
    # More keys than a page of a scan has lie between "k" and its date. The braces give a date its second form.
    strings = ["k", "k{", *(f"k{number}" for number in range(1200))]
    client.multi(*(("SET", name, "v") for name in strings))
    date_ms = (int(time.time()) + 3600) * 1000
    names = [*strings[:3], *SIZES]
    dates = {}
    for name in names:
        assert client("PEXPIREAT", name, date_ms) == 1
        dates[name] = client("PEXPIRETIME", name)
    (tmp_path / "keys").write_bytes(kvctl("export", f"{root}/"))
    client("FLUSHALL")
    # Without its date, a key would now live longer.
    time.sleep(1)
    kvctl("import", "keys")
    assert {name: client("PEXPIRETIME", name) for name in names} == dates
    assert client("DBSIZE") == len(strings) + len(SIZES)


def test_an_export_revives_no_cancelled_date_of_a_key_that_vanishes_meanwhile(kvctl, shared, client, root):
    # The keys between "k" and its date fill the pipe.
    client.multi(*(("SET", f"k{number}", "v" * 1000) for number in range(1200)))
    client("SET k v EX 3600")
    with Client(shared.endpoints, timeout=TIMEOUT_S) as store:
        assert store.expire(f"{root}/0/k", 7200)
        with kvctl.start("export", f"{root}/0/k") as export:
            export.stdout.readline()
            store.delete_prefix(f"{root}/0/k")
            assert len(export.stdout.readlines()) == 1200


def test_an_edited_page_is_noticed(shared, start, client, root):
    fill(client, b"old")
    with Client(shared.endpoints, timeout=TIMEOUT_S) as store:
        page = next(pair for pair in store.scan(f"{root}/0/small") if MARKER in pair.key and b"xxx" in pair.value)
        store.put(page.key, page.value.replace(b"xxx", b"xyx", 1))
    assert read_all(start)["small"] == Refusal("ERR", "damaged")
    with pytest.raises(AssertionError, match="damaged"):
        check_readable(start)


def test_a_prefix_must_not_select_pages_without_their_key(kvctl, start, client, root):
    fill(client, b"old")
    assert b"but not its key" in kvctl("del", "--prefix", os.fsdecode(f"{root}/0/small".encode() + b"\xff"), code=2)
    assert read_all(start)["small"] == elements("small", b"old")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_random_commands_beside_writers_and_sweepers_damage_nothing(seed, kvctl, start, root, tmp_path):
    run_random_commands(seed, kvctl, start, root, tmp_path)


@pytest.mark.slow
def test_the_random_commands_notice_a_tool_that_restores_only_a_head(kvctl, start, root, tmp_path, shared):
    client, start_command = start(sweep_interval="20ms").connect(), kvctl.start
    with Client(shared.endpoints, timeout=TIMEOUT_S) as store:
        fill(client, b"gone")
        head = store.get(f"{root}/0/large")
        client("FLUSHALL")
        until(lambda: not any(store.scan(f"{root}/0/")))

        def start_with_bug(*_):
            store.put(f"{root}/0/large", head)
            return start_command("status")

        kvctl.start = start_with_bug
        with pytest.raises(AssertionError, match="damaged"):
            run_random_commands(1, kvctl, start, root, tmp_path)


def run_random_commands(seed, kvctl, start, root, tmp_path):
    rng, done = random.Random(seed), Event()
    gateways = [start(sweep_interval="20ms") for _ in range(2)]
    fill(gateways[0].connect(), b"old")
    kvctl("backup", "create", "--overwrite", "backup")
    (tmp_path / "keys").write_bytes(kvctl("export", "--snapshot", f"{root}/"))
    commands = [
        ("backup", "restore", "backup", "--prefix", f"{root}/"),
        ("backup", "restore", "backup", "--exact", f"{root}/0/large"),
        ("import", "keys"),
        ("del", "--prefix", f"{root}/0/"),
    ]

    def write(number):
        client, rng = gateways[number].connect(), random.Random(f"{seed} {number}")
        while not done.is_set():
            name = rng.choice(list(SIZES))
            choices = [("RPUSH", name, *elements("small", b"new")), ("LPOP", name, 20), ("DEL", name)]
            reply = client(*rng.choices(choices, [10, 10, 1])[0])
            assert not isinstance(reply, Error), reply

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, number) for number in range(2)]
        try:
            for _ in range(20):
                process = kvctl.start(*rng.choice(commands))
                if rng.random() < 0.5:
                    time.sleep(rng.random() * 0.3)
                    process.kill()
                messages = process.communicate()[1]
                assert process.returncode <= 0, messages
                check_readable(start)
        finally:
            done.set()
        for writer in writers:
            writer.result()


def check_readable(start):
    for name, found in read_all(start).items():
        assert not isinstance(found, Error), (name, found)
