"""Interruptions, processes that can start no thread, and gevent."""

import sys
import textwrap
import threading
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from support import TIMEOUT_S, Fault, Relay, next_event, program, until

import synod
from synod import Batch, Client
from synod.testing import Cluster

# `interrupt_everywhere` repeats a call, and raises KeyboardInterrupt one step later each time. A step is the start or
# the end of a function, where Python runs signal handlers.
INTERRUPTER = f"""
import itertools
from concurrent.futures import ThreadPoolExecutor
others = ThreadPoolExecutor(1)

def in_another_thread(call):
    return others.submit(call).result({TIMEOUT_S // 2})

def interrupt_everywhere(call, check):
    for goal in itertools.count():
        steps = itertools.count()
        def step(frame, event, _):
            if event in ("call", "c_return") and next(steps) == goal:
                raise KeyboardInterrupt
        try:
            sys.setprofile(step)
            call()
        except KeyboardInterrupt:
            pass
        finally:
            sys.setprofile(None)
        check()
        if next(steps) <= goal:
            return
"""


def run_program(endpoints: list[str], code: str, *, before_import: str = "") -> None:
    with program(endpoints, textwrap.dedent(code) + "\nprint('done')", before_import=before_import) as process:
        output, errors = process.communicate(timeout=TIMEOUT_S)
    assert (output, process.returncode) == ("done\n", 0), errors


def run_interrupted(endpoints: list[str], key: bytes, code: str) -> None:
    run_program(endpoints, f"{INTERRUPTER}\nkey = {key!r}\n{textwrap.dedent(code)}\nin_another_thread(client.close)")


@pytest.mark.parametrize(
    "call",
    [
        "client.get(key)",
        "synod._calls._GATHERED_CALLS_MIN = 1; client.get(key)",
        "client.batch(synod.Batch().get(key))",
        "client.watch(key).close()",
        pytest.param("client.lock(os.urandom(8), ttl=3600).release()", marks=pytest.mark.slow),
    ],
)
def test_ctrl_c_at_any_step_leaves_the_client_usable(shared: Cluster, key: bytes, call: str) -> None:
    code = f"""
        def call():
            {call}
        interrupt_everywhere(call, lambda: in_another_thread(call))
        call()
    """
    run_interrupted(shared.endpoints, key, code)


@pytest.mark.parametrize("call", ["client.incr(key)", "client.txn(synod.Txn().get(key).incr(key))"])
def test_ctrl_c_at_any_step_leaves_no_write_open(shared: Cluster, key: bytes, call: str) -> None:
    code = f"""
        def check():
            in_another_thread(lambda: {call})
            assert not any(session.load for session in synod._sessions.writes.sessions)
        interrupt_everywhere(lambda: {call}, check)
    """
    run_interrupted(shared.endpoints, key, code)


def test_ctrl_c_in_a_pause_lets_other_calls_pause(shared: Cluster, key: bytes) -> None:
    code = """
        pause = lambda: client._caller.transport.closed.wait(0.001)
        interrupt_everywhere(pause, lambda: in_another_thread(pause))
    """
    run_interrupted(shared.endpoints, key, code)


def test_ctrl_c_in_close_lets_another_thread_close(shared: Cluster, key: bytes) -> None:
    code = f"""
        def replace():
            global client
            in_another_thread(client.close)
            client = synod.Client({shared.endpoints}, timeout={TIMEOUT_S})
            client.get(key)
        replace()
        interrupt_everywhere(lambda: client.close(), replace)
    """
    run_interrupted(shared.endpoints, key, code)


def test_ctrl_c_in_poll_loses_no_event(shared: Cluster, key: bytes) -> None:
    code = f"""
        watch, events, counts = client.watch(key), [], [client.incr(key)]
        def poll():
            # Unlike `append`, this has no step at which the test itself could lose the event.
            global events
            events += [watch.poll({TIMEOUT_S})]
        def check():
            while len(events) < len(counts):
                events.append(watch.poll({TIMEOUT_S // 2}))
            counts.append(client.incr(key))
        interrupt_everywhere(poll, check)
        assert [int(event.value) for event in events] == counts[:-1]
    """
    run_interrupted(shared.endpoints, key, code)


def test_calls_need_no_thread(relay: Relay, key: bytes) -> None:
    code = f"""
        import threading
        def refuse(_):
            raise RuntimeError("can't start new thread")
        start, threading.Thread.start = threading.Thread.start, refuse
        assert client.incr({key!r}) == 1
        assert client.batch(synod.Batch().incr({key!r})) == [2]
        threading.Thread.start = start
        assert client.batch(synod.Batch().incr({key!r})) == [3]
        client.close()
    """
    run_program([relay.address], code)


def test_a_watch_or_lock_without_its_thread_leaves_nothing_behind(
    client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: object) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        with pytest.raises(synod.UnavailableError, match="NO_THREAD"):
            client.watch(key)
        with pytest.raises(synod.UnavailableError, match="NO_THREAD"):
            client.lock(key, ttl=3600, wait=0)
    with client.watch(key) as watch, client.lock(key, ttl=3600, wait=0):
        assert next_event(watch).key == key


def test_an_interrupted_lock_is_not_renewed(relay: Relay, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    keepers = []

    def interrupt(name: str, work: Callable[[], None]) -> None:
        keepers.append(threading.Thread(target=work, daemon=True))
        keepers[0].start()
        raise KeyboardInterrupt

    monkeypatch.setattr("synod._keeper.start", interrupt)
    relay.broken["Txn"] = Fault(grpc.StatusCode.RESOURCE_EXHAUSTED, "STATE_FULL")
    with Client(relay.address, timeout=TIMEOUT_S) as client:
        with pytest.raises(KeyboardInterrupt):
            client.lock(key, ttl=3600)
        until(lambda: not keepers[0].is_alive())


def test_grpcio_frees_the_call_of_a_closed_watch(client: Client, key: bytes) -> None:
    with client.watch(key) as watch:
        call: Any = watch._reader._call
    until(lambda: not call._state.due)


def test_an_idle_process_keeps_no_worker(client: Client, key: bytes) -> None:
    client.get(key)
    until(lambda: all(thread.name != "synod-call" for thread in threading.enumerate()))


@pytest.mark.parametrize("patched", ["before the import", "after the client's creation"])
def test_no_method_blocks_other_greenlets(shared: Cluster, relay: Relay, key: bytes, patched: str) -> None:
    relay.broken["Incr"] = Fault(hangs=True)
    patch = "from gevent import monkey; monkey.patch_all()"
    code = f"""
        {"" if patched == "before the import" else patch}
        import gevent
        key, stuck = {key!r}, synod.Client({relay.address!r}, timeout=1800)
        synod._calls.ATTEMPT_S = 1800
        waiting = [gevent.spawn(stuck.incr, key) for _ in range(4)]
        # They are more than gevent's own threads.
        watches = [client.watch(key, exact=True) for _ in range(12)]
        readers = [gevent.spawn(next, watch) for watch in watches]
        with client.lock(key, ttl=3600) as lock:
            rival = gevent.spawn(client.lock, key, ttl=3600)
            loss = gevent.spawn(lock.wait_lost)
            assert [reader.get().version for reader in readers] == [lock.token] * 12
            counts = [gevent.spawn(client.incr, key + b"n") for _ in range(50)]
            assert sorted(count.get() for count in counts) == list(range(1, 51))
            assert client.batch(synod.Batch().get(key + b"n")) == [b"50"]
        assert loss.get() and rival.get().release()
        waiting.pop().kill()
        with gevent.Timeout(0.01, False):
            stuck.incr(key)
        assert stuck.get(key) is None
        stuck.close()
        assert all(isinstance(call.exception, synod.ClosedError) for call in gevent.joinall(waiting))
    """
    run_program(shared.endpoints, code, before_import=patch if patched == "before the import" else "")


@pytest.mark.skipif(sys.platform != "linux", reason="needs a stack size at which no thread starts")
def test_calls_need_no_thread_under_gevent(shared: Cluster, key: bytes) -> None:
    code = f"""
        import gevent
        set_stack_size = monkey.get_original("_thread", "stack_size")
        for size in (1 << 48, 0, 1 << 48, 0):
            set_stack_size(size)
            counts = [gevent.spawn(client.incr, {key!r}) for _ in range(3)]
            gevent.joinall(counts, raise_error=True)
        assert client.batch(synod.Batch().incr({key!r})) == [13]
    """
    run_program(shared.endpoints, code, before_import="from gevent import monkey; monkey.patch_all()")


def test_a_watch_refuses_to_block_eventlet(client: Client, key: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "eventlet.patcher", SimpleNamespace(is_monkey_patched=lambda _: True))
    with pytest.raises(RuntimeError, match="eventlet"):
        client.watch(key)
    assert client.batch(Batch().incr(key)) == [1]
