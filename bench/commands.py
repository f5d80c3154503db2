"""Times the commands of kvctl and the methods of the Python client, in turn with etcdctl and etcd's gRPC calls.

Usage: commands.py PROGRAMS [--keys 10000] [--groups 1] [--rounds 3]

PROGRAMS is the directory of kvctl and kvserver. Needs bench/install.sh, and grpcio-tools. Every round starts new clusters
of three nodes, and fills them with that many keys. One caller does everything, through the nodes in turn.
"""

import argparse
import os
import shlex
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import grpc

from calls import summarize, synod
from synod.testing import Cluster

HERE = Path(__file__).resolve().parent
PEERS = HERE.parent / "target/peers/etcd"
sys.path.append(str(HERE / "proto"))
pb, rpc = grpc.protos_and_services("etcd.proto")

VALUE = "v" * 100
TEN = [f"key/{number:08}" for number in range(10)]
# A quick operation is repeated for this time, and its median counts.
REPEAT_S = 0.25
# Each command of kvctl, with its counterpart in etcdctl.
COMMANDS = {
    "put a 1": "put a 1",
    "get a": "get a",
    "del absent": "del absent",
    "scan key/0000000": "get --prefix key/0000000",
    "scan --count key/": "get --prefix --count-only -w fields key/",
    "export key/": "get --prefix key/",
    "lock mutex -- true": "lock mutex true",
    "status": "endpoint status",
    "health": "endpoint health",
    "member list": "member list",
    "backup create --overwrite backup": "snapshot save backup",
}
KVCTL_ONLY = [
    *("append log x", "cas a 1 1", "incr n", "expire a 1h", "ttl a", "persist a", "mget a n", "mput b=1 c=2"),
    *("swap b c", "txn -c 'put b 1'", "watch key/00000000 --from start --count 1", "elect leader me -- true"),
    *("txn list", "locate a", "log show --group 1", "explain a", "node list", "upgrade status", "group list"),
    *("shard list", "config query", "migration list", "rebalance status", "tenant list", "usage collect samples"),
    *("whoami", "backup verify backup"),
]

Times = dict[str, float]


def once_ms(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return (time.perf_counter() - began) * 1000


def median_ms(*works: Callable[[], object]) -> float:
    """Does each work in turn, and at least once."""
    end = time.monotonic() + REPEAT_S
    times: list[float] = []
    while not times or time.monotonic() < end:
        times += map(once_ms, works)
    return statistics.median(times)


def run(program: Path, endpoint: str, line: str) -> None:
    command = [str(program), "--endpoints", endpoint, *shlex.split(line)]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    assert done.returncode == 0, (line, done.stderr)


def time_commands(program: Path, endpoints: list[str], lines: dict[str, str]) -> Times:
    return {
        f"kvctl {name}": median_ms(*(partial(run, program, endpoint, line) for endpoint in endpoints))
        for name, line in lines.items()
    }


def time_methods(methods: list[dict[str, Callable[[], object]]]) -> Times:
    """`methods` has the same names for each node."""
    return {f"Python: {name}": median_ms(*(of_node[name] for of_node in methods)) for name in methods[0]}


# ---------------------------------------------------------------------------------------------------- Synod


def synod_methods(stack: ExitStack, endpoint: str) -> dict[str, Callable[[], object]]:
    db = stack.enter_context(synod.Client(endpoint))
    events = stack.enter_context(db.watch(f"events/{endpoint}"))
    batch = synod.Batch()
    for key in TEN:
        batch.get(key)
    return {
        "put": lambda: db.put("a", "1"),
        "get": lambda: db.get("a"),
        "delete": lambda: db.delete("absent"),
        "mget of ten keys": lambda: db.mget(TEN),
        "txn of two puts": lambda: db.txn(synod.Txn().put("b", "1").put("c", "1")),
        "scan of ten keys": lambda: list(db.scan("key/0000000")),
        "scan of all keys": lambda: sum(1 for _ in db.scan("key/")),
        "count": lambda: db.count("key/"),
        "from a put to its watcher": lambda: (db.put(f"events/{endpoint}", VALUE), next(events)),
        "run: read and write a key": lambda: db.run(lambda tx: tx.put("b", tx.get("b") or "")),
        "append": lambda: db.append("log", "x"),
        "cas": lambda: db.cas("a", "1", "1"),
        "incr": lambda: db.incr("n"),
        "expire": lambda: db.expire("a", 3600),
        "ttl": lambda: db.ttl("a"),
        "batch of ten gets": lambda: db.batch(batch),
        "lock and release": lambda: db.lock("mutex").release(),
        "lead": lambda: db.lead("leader", "me", lambda _: None),
        "cache of ten keys": lambda: db.cache("key/0000000").close(),
    }


def measure_synod(args: argparse.Namespace, keys: list[str]) -> Times:
    kvctl = args.programs / "kvctl"
    os.environ["SYNOD_KVCTL"] = str(kvctl)
    groups = ("--groups", str(args.groups))
    Path("keys.tsv").write_text("".join(f"{key}\t{VALUE}\n" for key in keys))
    with Cluster(None, *groups, "--shards", "32") as cluster:
        first = cluster.endpoints[0]
        times = {"kvctl import": once_ms(partial(run, kvctl, first, "import keys.tsv"))}
        times |= time_commands(kvctl, cluster.endpoints, {line: line for line in [*COMMANDS, *KVCTL_ONLY]})
        with ExitStack() as stack:
            times |= time_methods([synod_methods(stack, endpoint) for endpoint in cluster.endpoints])
        times["kvctl del --prefix key/"] = once_ms(partial(run, kvctl, first, "del --prefix key/"))
    began = time.perf_counter()
    with Cluster(None, *groups, "--restore", "backup") as cluster:
        assert cluster.client().count("key/") == len(keys)
        return times | {"from a backup to a running cluster": (time.perf_counter() - began) * 1000}


# ---------------------------------------------------------------------------------------------------- etcd


@contextmanager
def start_etcd(name: str, backup: str | None = None) -> Iterator[list[str]]:
    """Yields the endpoints at once. The first call must wait for them."""
    with ExitStack() as stack:
        addresses = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname() for _ in range(6)]
    urls = [f"http://{host}:{port}" for host, port in addresses]
    members = ",".join(f"{name}{node}={urls[node]}" for node in range(3))
    nodes = [f"--name {name}{n} --initial-cluster {members} --initial-advertise-peer-urls {urls[n]}" for n in range(3)]
    with ExitStack() as stack:
        if backup:
            with ThreadPoolExecutor() as pool:
                list(pool.map(lambda node: run(PEERS / "etcdctl", urls[3], f"snapshot restore {backup} {node}"), nodes))
        for node, peer, client in zip(nodes, urls, urls[3:]):
            flags = f"{node} --listen-peer-urls {peer} --listen-client-urls {client} --advertise-client-urls {client}"
            process = stack.enter_context(subprocess.Popen([PEERS / "etcd", *flags.split()], stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
        yield [url.removeprefix("http://") for url in urls[3:]]


def connect(endpoint: str) -> grpc.Channel:
    options = {"max_receive_message_length": -1, "initial_reconnect_backoff_ms": 100, "max_reconnect_backoff_ms": 100}
    return grpc.insecure_channel(endpoint, [(f"grpc.{name}", value) for name, value in options.items()])


def count_in_etcd(endpoint: str) -> int:
    with connect(endpoint) as channel:
        request = pb.RangeRequest(key=b"key/", range_end=b"key0", count_only=True)
        return rpc.KVStub(channel).Range(request, wait_for_ready=True, timeout=120).count


def puts(*keys: str) -> list[object]:
    return [pb.RequestOp(request_put=pb.PutRequest(key=key.encode(), value=VALUE.encode())) for key in keys]


def etcd_methods(stack: ExitStack, endpoint: str) -> dict[str, Callable[[], object]]:
    channel = stack.enter_context(connect(endpoint))
    kv = rpc.KVStub(channel)
    watched = f"events/{endpoint}".encode()
    events = rpc.WatchStub(channel).Watch(iter([pb.WatchRequest(create_request=pb.WatchCreateRequest(key=watched))]))
    next(events)

    def scan(start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        return [(pair.key, pair.value) for pair in kv.Range(pb.RangeRequest(key=start, range_end=end)).kvs]

    def mget() -> list[bytes]:
        gets = [pb.RequestOp(request_range=pb.RangeRequest(key=key.encode())) for key in TEN]
        return [found.response_range.kvs[0].value for found in kv.Txn(pb.TxnRequest(success=gets)).responses]

    def update() -> None:
        version = kv.Range(pb.RangeRequest(key=b"b")).kvs[0].version
        assert kv.Txn(pb.TxnRequest(compare=[pb.Compare(key=b"b", version=version)], success=puts("b"))).succeeded

    return {
        "put": lambda: kv.Put(pb.PutRequest(key=b"a", value=b"1")),
        "get": lambda: kv.Range(pb.RangeRequest(key=b"a")).kvs[0].value,
        "delete": lambda: kv.DeleteRange(pb.DeleteRangeRequest(key=b"absent")),
        "mget of ten keys": mget,
        "txn of two puts": lambda: kv.Txn(pb.TxnRequest(success=puts("b", "c"))),
        "scan of ten keys": lambda: scan(b"key/0000000", b"key/0000001"),
        "scan of all keys": lambda: scan(b"key/", b"key0"),
        "count": lambda: kv.Range(pb.RangeRequest(key=b"key/", range_end=b"key0", count_only=True)),
        "from a put to its watcher": lambda: (kv.Put(pb.PutRequest(key=watched, value=VALUE.encode())), next(events)),
        "run: read and write a key": update,
    }


def measure_etcd(_: argparse.Namespace, keys: list[str]) -> Times:
    etcdctl = PEERS / "etcdctl"
    with start_etcd("old") as endpoints, ExitStack() as stack:
        assert count_in_etcd(endpoints[0]) == 0
        kv = rpc.KVStub(stack.enter_context(connect(endpoints[0])))
        batches = (keys[first : first + 128] for first in range(0, len(keys), 128))
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda batch: kv.Txn(pb.TxnRequest(success=puts(*batch))), batches))
        patient = {name: f"--command-timeout 2m {line}" for name, line in COMMANDS.items()}
        times = time_commands(etcdctl, endpoints, patient)
        times |= time_methods([etcd_methods(stack, endpoint) for endpoint in endpoints])
        delete = partial(run, etcdctl, endpoints[0], "--command-timeout 2m del --prefix key/")
        times["kvctl del --prefix key/"] = once_ms(delete)
    began = time.perf_counter()
    with start_etcd("new", "backup") as endpoints:
        assert count_in_etcd(endpoints[0]) == len(keys)
        return times | {"from a backup to a running cluster": (time.perf_counter() - began) * 1000}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=lambda path: Path(path).resolve())
    for name, default in {"--keys": 10_000, "--groups": 1, "--rounds": 3}.items():
        parser.add_argument(name, type=int, default=default)
    args = parser.parse_args()
    keys = [f"key/{number:08}" for number in range(args.keys)]
    rows: dict[str, dict[object, list[float]]] = defaultdict(lambda: defaultdict(list))
    for number in range(args.rounds):
        for measure in (measure_etcd, measure_synod) if number % 2 else (measure_synod, measure_etcd):
            with tempfile.TemporaryDirectory() as directory:
                os.chdir(directory)
                for name, ms in measure(args, keys).items():
                    rows[name][measure].append(ms)
    print("| work | Synod, ms | etcd, ms | factor |\n|---|---|---|---|")
    for name, row in rows.items():
        ours, theirs = row[measure_synod], row[measure_etcd]
        factors = [other / own for own, other in zip(ours, theirs)]
        print(f"| {name} |", " | ".join(summarize(cell) if cell else "" for cell in (ours, theirs, factors)), "|")


if __name__ == "__main__":
    main()
