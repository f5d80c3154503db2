"""Reads several keys with their deadlines, one group after the other."""

from dataclasses import dataclass

from ._calls import Caller
from .generated import synod_pb2 as pb


@dataclass(frozen=True)
class KeyState:
    """A key that exists. `deadline` is for `Txn.when_deadline`. It and `ttl` are `None` if the key is permanent."""

    value: bytes
    version: int
    deadline: int | None
    ttl: float | None


@dataclass(frozen=True)
class KeysRead:
    """The states in the order of the keys, with `None` for absent ones, and whether all are from one moment."""

    states: list[KeyState | None]
    is_atomic: bool


async def read_keys(caller: Caller, keys: list[bytes], consistency: pb.Consistency) -> KeysRead:
    states: dict[bytes, KeyState | None] = {}
    is_atomic = True
    while unread := [key for key in keys if key not in states]:
        request = pb.ReadKeysRequest(keys=unread, consistency=consistency)
        response = await caller.read("ReadKeys", request, pb.ReadKeysResponse)
        is_atomic &= response.atomic
        states.update((unread[state.index], _decode(state)) for state in response.states)
    return KeysRead([states[key] for key in keys], is_atomic)


def _decode(state: pb.KeyState) -> KeyState | None:
    if state.HasField("deadline"):
        return KeyState(state.value, state.version, state.deadline, state.ttl_ms / 1000)
    return KeyState(state.value, state.version, None, None) if state.found else None
