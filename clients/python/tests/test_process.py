"""Signals, forks, exits and environment variables."""

import signal
import sys

import pytest
from support import TIMEOUT_S, Fault, Relay, program, until

from synod import Client
from synod.testing import Cluster


def test_ctrl_c_ends_a_watch_and_releases_a_lock(shared: Cluster, client: Client, key: bytes) -> None:
    code = f"""
        with client.lock({key!r}, ttl=3600), client.watch({key!r}) as watch:
            print("ready")
            list(watch)
    """
    with program(shared.endpoints, code) as process:
        assert process.stdout and process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_S) == -signal.SIGINT
    assert client.get(key) is None


def test_a_signal_handler_can_close_the_client(relay: Relay, key: bytes) -> None:
    relay.broken["Incr"] = Fault(hangs=True)
    with program(
        [relay.address], f"signal.signal(signal.SIGTERM, lambda *_: client.close()); client.incr({key!r})"
    ) as process:
        until(lambda: relay.writes)
        process.terminate()
        assert "ClosedError" in process.communicate(timeout=TIMEOUT_S)[1]


def test_a_program_exits_quietly_without_closing_anything(shared: Cluster, key: bytes) -> None:
    with program(shared.endpoints, f"kept = client.watch({key!r}), client.lock({key!r})") as process:
        assert process.communicate(timeout=TIMEOUT_S) == ("", "")
        assert process.returncode == 0


def test_an_unused_client_works_on_both_sides_of_a_fork(shared: Cluster, client: Client, key: bytes) -> None:
    with program(shared.endpoints, f"child = os.fork(); client.incr({key!r}); child and os.wait()") as process:
        assert process.wait(TIMEOUT_S) == 0
    assert client.get(key) == b"2"


def test_a_later_fork_gets_an_error_and_leaves_the_parent_alone(shared: Cluster, key: bytes) -> None:
    code = f"""
        with client.lock({key!r}, ttl=3600) as lock, client.watch({key!r}) as watch:
            if not os.fork():
                try:
                    client.get("k")
                except synod.ClosedError as error:
                    print(error.code, lock.release(), watch.close(), client.close())
                os._exit(0)
            os.wait()
            client.incr({key!r} + b"count")
            print(next(watch).value, lock.release())
    """
    with program(shared.endpoints, code) as process:
        assert process.communicate(timeout=TIMEOUT_S)[0] == "FORKED False None None\nb'1' True\n"


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_grpc_starts_no_thread_that_could_crash_a_forked_child(
    shared: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("GRPC_ENABLE_FORK_SUPPORT", raising=False)
    code = """
        client.get("k")
        if not os.fork():
            print(len(os.listdir("/proc/self/task")), os.environ.get("GRPC_ENABLE_FORK_SUPPORT"))
            os._exit(0)
        print(os.wait()[1])
    """
    with program(shared.endpoints, code) as process:
        assert process.communicate(timeout=TIMEOUT_S)[0] == "1 None\n0\n"


def test_proxy_variables_are_ignored(
    shared: Cluster, key: bytes, dead_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("grpc_proxy", "https_proxy", "http_proxy"):
        monkeypatch.setenv(name, f"http://{dead_address}")
    monkeypatch.delenv("no_proxy", raising=False)
    with program(shared.endpoints, f"print(client.incr({key!r}))") as process:
        assert process.communicate(timeout=TIMEOUT_S)[0] == "1\n"


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has this clock")
def test_a_python_without_the_name_of_the_boot_clock_works(shared: Cluster, key: bytes) -> None:
    old_build = "import time; vars(time).pop('CLOCK_BOOTTIME', None)"
    with program(shared.endpoints, f"print(client.incr({key!r}))", before_import=old_build) as process:
        assert process.communicate(timeout=TIMEOUT_S)[0] == "1\n"
