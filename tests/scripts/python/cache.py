"""A cache that follows the keys of a cluster. It uses only what synod.proto says, and default gRPC settings."""

import itertools
import threading
import time
from collections.abc import Iterator

import grpc
import synod_pb2 as pb
import synod_pb2_grpc as rpc

FINAL = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED)
SILENCE_S = 15
PAUSE_S = 0.05


def connect(address: str) -> grpc.Channel:
    return grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)])


class Cache:
    """Follows the keys of `request` in a thread of its own, until `stop` is called."""

    def __init__(self, endpoints: list[str], request: pb.WatchRequest) -> None:
        self.endpoints = endpoints
        self.request = request
        self.nodes: list[str] = []
        self.pairs: dict[bytes, bytes] = {}
        self.is_synced = False
        self.errors: list[grpc.StatusCode] = []
        self.call: grpc.Call | None = None
        self.is_stopped = False
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.is_stopped = True
        while self.thread.is_alive():
            if self.call:
                self.call.cancel()
            self.thread.join(PAUSE_S)

    def run(self) -> None:
        for turn in itertools.count():
            if self.is_stopped:
                return
            addresses = list(dict.fromkeys(self.endpoints + self.nodes))
            with connect(addresses[turn % len(addresses)]) as channel:
                try:
                    self.follow(rpc.KvStub(channel))
                except grpc.RpcError as error:
                    self.errors.append(error.code())
                    if error.code() in FINAL:
                        raise
            time.sleep(PAUSE_S)

    def follow(self, kv: rpc.KvStub) -> None:
        pieces: list[bytes] = []
        for response in self.responses(kv):
            pieces.append(response.piece)
            for event in response.events:
                if event.kind == pb.LARGE:
                    event = pb.WatchEvent.FromString(b"".join(pieces))
                    pieces.clear()
                self.apply(event)
            self.request.cursor = response.cursor
            if response.nodes:
                self.nodes = list(response.nodes)

    def responses(self, kv: rpc.KvStub) -> Iterator[pb.WatchResponse]:
        """Yields the responses of one call, and cancels the call if the node is silent."""
        call = self.call = kv.Watch(self.request)
        while True:
            silence = threading.Timer(SILENCE_S, call.cancel)
            silence.start()
            try:
                response = next(call, None)
            finally:
                silence.cancel()
            if response is None:
                return
            yield response

    def apply(self, event: pb.WatchEvent) -> None:
        if event.kind in (pb.PUT, pb.EXISTS):
            self.pairs[event.key] = event.value
        elif event.kind in (pb.DELETED, pb.EXPIRED):
            self.pairs.pop(event.key, None)
        elif event.kind == pb.RESYNC:
            self.is_synced = False
            self.pairs.clear()
        elif event.kind == pb.SYNCED:
            self.is_synced = True
