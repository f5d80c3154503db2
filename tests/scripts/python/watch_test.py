"""Checks that the cache of cache.py equals the export after each kind of fault.

tests/scripts/languages.sh runs it. It needs kvctl and kvserver in PATH, and the code generated from synod.proto in PYTHONPATH.
"""

import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import grpc
import synod_pb2 as pb
import synod_pb2_grpc as rpc
from cache import Cache, connect

TIMEOUT_S = 90
MIB = 1 << 20


def until(what: str, holds: Callable[[], object]) -> None:
    end = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < end, f"timeout while waiting for {what}"
        time.sleep(0.05)


class Cluster:
    """Three first nodes and three that can join, as processes on loopback."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.sequence = 0
        self.client = os.urandom(16)
        listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(18)]
        free = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]
        self.addresses = {node: free[3 * node - 3 : 3 * node] for node in range(1, 7)}
        # The ports of a node stay reserved until it starts.
        self.reserved = {node: listeners[3 * node - 3 : 3 * node] for node in range(1, 7)}

    def address(self, node: int) -> str:
        return self.addresses[node][0]

    def start(self, node: int) -> None:
        lines = [f"node = {node}", f'data_dir = "{self.directory}/n{node}"', 'spread_after = "0s"']
        lines += ["joins = true" if node > 3 else "shards = 12", "[faults]", "enabled = true"]
        for known in sorted({1, 2, 3, node}):
            client, peer, http = self.addresses[known]
            lines += ["[[nodes]]", f"id = {known}", f'client = "{client}"', f'peer = "{peer}"', f'http = "{http}"']
        config = self.directory / f"n{node}.toml"
        config.write_text("\n".join(lines))
        for listener in self.reserved.pop(node, []):
            listener.close()
        with open(self.directory / f"n{node}.log", "ab") as log:
            self.processes[node] = subprocess.Popen(["kvserver", "--config", config], stdout=log, stderr=log)

    def kill(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def kvctl(self, *arguments: str) -> str:
        """Repeats a command until it succeeds, and returns its output."""
        endpoints = ",".join(map(self.address, self.processes))
        command = ["kvctl", "--timeout", "20s", "--endpoints", endpoints, *arguments]
        end = time.monotonic() + TIMEOUT_S
        while (done := subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)).returncode:
            assert time.monotonic() < end, f"{command}: {done.stderr}"
            time.sleep(0.1)
        return done.stdout

    def put(self, key: bytes, value: bytes, node: int) -> None:
        self.sequence += 1
        session = pb.Session(client=self.client, sequence=self.sequence, ack_through=self.sequence - 1, sent_at=1)
        request = pb.PutRequest(key=key, value=value, session=session)

        def is_acknowledged() -> bool:
            with connect(self.address(node)) as channel:
                try:
                    rpc.KvStub(channel).Put(request, timeout=15)
                except grpc.RpcError:
                    return False
            return True

        until(f"the put of {key!r}", is_acknowledged)

    def fill(self, value: bytes, node: int) -> None:
        for number in range(30):
            self.put(b"key/%d" % number, value, node)

    def export(self) -> dict[bytes, bytes]:
        records = map(json.loads, self.kvctl("export").splitlines())
        return {record["key"].encode(): record["value"].encode() for record in records}

    def delay_messages_to(self, node: int, delay_ms: int) -> None:
        slow = [pb.SlowLink(node=node, delay_ms=delay_ms)] if delay_ms else []
        for other in self.processes.keys() - {node}:
            with connect(self.address(other)) as channel:
                rpc.AdminStub(channel).SetFaults(pb.Faults(slow=slow))

    def expect(self, *caches: Cache) -> None:
        exported = self.export()
        until("caches that equal the export", lambda: all(it.is_synced and it.pairs == exported for it in caches))


def new_cache(cluster: Cluster, kind: type[Cache] = Cache) -> Cache:
    """A cache that is configured with the address of node 1 only."""
    return kind([cluster.address(1)], pb.WatchRequest(with_state=True, previous=True))


def a_lagging_node(cluster: Cluster, cache: Cache) -> None:
    cluster.kvctl("node", "drain", "1")
    cluster.delay_messages_to(1, 150)
    cluster.put(b"late", b"acknowledged", 2)
    late = new_cache(cluster)
    with connect(cluster.address(1)) as channel:
        responses = rpc.KvStub(channel).Watch(pb.WatchRequest(key=b"late"), timeout=TIMEOUT_S)
        assert not next(responses).events
        until("SYNCED", lambda: late.is_synced)
        assert late.pairs[b"late"] == b"acknowledged"
        cluster.put(b"late", b"next", 2)
        assert next(response for response in responses if response.events).events[0].value == b"next"
    cluster.delay_messages_to(1, 0)
    cluster.kvctl("node", "resume", "1")
    cluster.expect(cache, late)
    late.stop()


def a_group_that_is_down(cluster: Cluster, cache: Cache) -> None:
    cluster.kvctl("group", "join", "3", "3", "--wait")
    cluster.kill(3)
    from_now = Cache([cluster.address(1)], pb.WatchRequest())
    with_state = new_cache(cluster)
    until("the beginning of the watch", lambda: from_now.request.cursor)

    def a_healthy_group_takes_a_write() -> bool:
        with connect(cluster.address(1)) as channel:
            try:
                rpc.KvStub(channel).Put(pb.PutRequest(key=os.urandom(4).hex().encode(), value=b"meanwhile"), timeout=1)
            except grpc.RpcError:
                return False
        return True

    until("a write", a_healthy_group_takes_a_write)
    until("its event", lambda: all(b"meanwhile" in list(it.pairs.values()) for it in (cache, from_now)))
    cluster.start(3)
    cluster.fill(b"back", 1)
    cluster.expect(cache, from_now, with_state)
    from_now.stop()
    with_state.stop()


class BreakingCache(Cache):
    """Loses its stream in the middle of the first resync."""

    def apply(self, event: pb.WatchEvent) -> None:
        super().apply(event)
        if self.call and event.kind == pb.EXISTS and not self.errors:
            self.request.with_state = False
            self.call.cancel()


def a_stream_that_breaks_during_a_resync(cluster: Cluster, cache: Cache) -> None:
    breaking = new_cache(cluster, BreakingCache)
    cluster.expect(cache, breaking)
    assert grpc.StatusCode.CANCELLED in breaking.errors
    breaking.stop()


def values_of_8_mib(cluster: Cluster, cache: Cache) -> None:
    for letter in (b"a", b"b"):
        cluster.put(b"large", letter * 8 * MIB, 1)
    later = new_cache(cluster)
    cluster.expect(cache, later)
    later.stop()
    assert grpc.StatusCode.RESOURCE_EXHAUSTED not in cache.errors + later.errors
    with connect(cluster.address(1)) as channel:
        kv = rpc.KvStub(channel)
        page = kv.Scan(pb.ScanRequest(prefix=b"large", max_response_bytes=4 * MIB))
        txn = kv.Txn(pb.TxnRequest(then=[pb.TxnOp(get=b"large")], max_response_bytes=4 * MIB))
        assert page.pairs[0].omitted and txn.results[0].value.omitted
        assert b"".join(chunk.piece for chunk in kv.GetChunks(pb.GetRequest(key=b"large"))) == b"b" * 8 * MIB
    cluster.kvctl("del", "large")
    cluster.expect(cache)


def many_watches_on_one_channel(cluster: Cluster, cache: Cache) -> None:
    with connect(cluster.address(1)) as channel:
        kv = rpc.KvStub(channel)
        watches = [kv.Watch(pb.WatchRequest(key=b"%d" % number), timeout=TIMEOUT_S) for number in range(300)]
        assert all(next(watch).cursor for watch in watches)
        kv.Put(pb.PutRequest(key=b"beside", value=b"300 watches"), timeout=TIMEOUT_S)
    cluster.expect(cache)


def the_replacement_of_all_nodes(cluster: Cluster, cache: Cache) -> None:
    for node in (4, 5, 6):
        cluster.start(node)
    for old in (1, 2, 3):
        with connect(cluster.address(old)) as channel:
            responses = rpc.KvStub(channel).Watch(pb.WatchRequest(), timeout=TIMEOUT_S)
            cluster.kvctl("node", "replace", str(old), "--with", str(old + 3), "--wait")
            try:
                list(responses)
            except grpc.RpcError:
                pass
            assert responses.code() == grpc.StatusCode.UNAVAILABLE, "a removed node ends its watches"
        cluster.kill(old)
    cluster.fill(b"replaced", 4)
    cluster.expect(cache)


def main() -> None:
    os.environ["KVCTL_CONFIG"] = os.devnull
    os.environ.pop("KVCTL_DEMO", None)
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory))
        try:
            for node in (1, 2, 3):
                cluster.start(node)
            cluster.fill(b"first", 1)
            cache = new_cache(cluster)
            cluster.expect(cache)
            for check in (
                a_lagging_node,
                a_group_that_is_down,
                a_stream_that_breaks_during_a_resync,
                values_of_8_mib,
                many_watches_on_one_channel,
                the_replacement_of_all_nodes,
            ):
                began = time.monotonic()
                check(cluster, cache)
                print(f"the cache equals the export after {check.__name__} ({time.monotonic() - began:.1f} s)")
            cache.stop()
        finally:
            for node in list(cluster.processes):
                cluster.kill(node)


if __name__ == "__main__":
    main()
