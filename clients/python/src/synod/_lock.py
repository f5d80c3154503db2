"""Locks: keys that expire unless their holder renews them.

A holder counts from the time at which it first sent the last successful renewal. The cluster executed that renewal
later, so the holder gives up before the key expires.
"""

from __future__ import annotations

import logging
import math
import os
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import NamedTuple, TypeVar

from ._blocking import run
from ._calls import ATTEMPT_S, Caller
from ._clock import backoff, now
from ._errors import ClosedError, Error, LockHeldError, LockLostError, Outcome, UnavailableError, lock_lost
from ._read_set import Guard
from ._sessions import Pin
from ._threads import Flag, Result, is_exiting
from ._transaction import Transaction, run_function
from ._txn import Txn, execute
from ._values import Data, Seconds, encode, to_ms, to_seconds
from ._waiter import Waiter, held_error
from .generated import synod_pb2 as pb

# Minimum time to live. Its last quarter covers errors of the clocks.
TTL_S_MIN = 9
# Pause between two checks whether a claim can be undone. It is about the duration of a write.
_POLL_S = 0.01
# Maximum time until a waiting holder notices that its lock is lost.
TICK_S = 0.1
# The codes of errors that can end while a client waits for a lock, apart from those of an `UnavailableError`.
_TEMPORARY = ("DISK_FULL", "OLD_RELEASE", "QUOTA_EXCEEDED", "STATE_FULL")

_log = logging.getLogger("synod")


class Request(NamedTuple):
    """A check or a renewal, with a time before its first attempt."""

    is_renewal: bool
    sent: float


class BaseLock:
    """The state of a lock. Its client's `Keeper` checks and renews it."""

    def __init__(self, caller: Caller, name: bytes, token: int, ttl: float, since: float) -> None:
        self.name = name
        self.token = token
        self._caller = caller
        self._ttl = ttl
        self._renewed = since
        # Time without a renewal after which the holder gives up.
        self._patience_s = ttl * 0.75
        self._ended = Flag()
        self._entered = threading.Lock()
        self._was_held: bool | None = None
        self._errors: dict[str, Error] = {}

    @property
    def is_held(self) -> bool:
        """Whether the holder may go on. Once this is false, it stays false."""
        transport = self._caller.transport
        if transport.is_forked():
            return False
        if transport.closed.is_set() or transport.identity.has_failed_over or now() - self._renewed >= self._patience_s:
            self._ended.set()
        return not self._ended.is_set() and self._was_held is None

    @property
    def error(self) -> Error | None:
        """The error of the last check, renewal or release, until the next one succeeds. It is also logged."""
        return next(iter(self._errors.copy().values()), None)

    def guard(self) -> Txn:
        """Begins a transaction that raises `LockLostError`, and runs neither branch, once the lock is lost."""
        txn = self._when_held()
        txn._is_guarded = True
        return txn

    def _when_held(self) -> Txn:
        return Txn().when_version(self.name, "==", self.token)

    def _check_held(self) -> None:
        """A holder that is cut off would otherwise learn nothing from its calls."""
        self._caller.transport.check_open()
        if not self.is_held:
            raise lock_lost(self.name, "the function has written nothing")

    @contextmanager
    def _leading(self) -> Iterator[None]:
        """Gives the lock up as soon as it is at risk. After that, a failed call only shows the cause of the loss."""
        self._patience_s = self._ttl / 2
        try:
            yield
        except UnavailableError as error:
            if self.is_held:
                raise
            raise self._lost_error() from error
        except LockLostError as error:
            if error._lock != self.name:
                raise
            # Earlier parts of the work may have written, and the client can lead again.
            raise self._lost_error() from error

    def _make_plain_caller(self, timeout: Seconds | None) -> Caller:
        """The holder's own transactions don't use the lock's session, and count towards its tenant's rate."""
        seconds = self._caller.timeout if timeout is None else to_seconds(timeout, "timeout")
        return replace(self._caller, timeout=seconds, pin=None, lock_token=None)

    async def _release(self) -> bool:
        if self._was_held is None:
            self._was_held = self.is_held
            self._ended.set()
            try:
                self._was_held &= await _remove(self._caller, self._when_held().delete(self.name))
                self._errors.clear()
            except Error as error:
                self._report("release", error)
        return self._was_held

    def _enter(self) -> None:
        if not self._entered.acquire(blocking=False) or self._was_held is not None:
            raise RuntimeError("a Lock serves one `with` block: call Client.lock again")

    def _lost_error(self) -> Error:
        return LockLostError("LOCK_LOST", f"the lock {self.name!r} was lost before its release", Outcome.UNKNOWN)

    def _wait_lost(self, seconds: float) -> bool:
        deadline = now() + seconds
        while self.is_held and now() < deadline:
            self._ended.wait(min(TICK_S, deadline - now()))
        return not self.is_held

    def _begin_request(self) -> Request:
        sent = now()
        return Request(is_renewal=sent - self._renewed >= self._ttl / 4, sent=sent)

    def _make_renewal(self) -> Txn:
        return self._when_held().expire(self.name, self._ttl)

    def _end_request(self, request: Request, result: bool | Error) -> None:
        """`result` says whether the key still has the token."""
        kind = "renewal" if request.is_renewal else "check"
        # After a release, a request that was in flight no longer matters.
        if self._was_held is not None:
            return
        if isinstance(result, Error):
            self._report(kind, result)
            if result.code == "ANOTHER_CLUSTER":
                self._ended.set()
            return
        self._errors.pop(kind, None)
        if not (result and self.is_held):
            self._ended.set()
        elif request.is_renewal:
            self._renewed = max(self._renewed, request.sent)
            self._errors.clear()

    def _report(self, request: str, error: Error) -> None:
        if request not in self._errors and not isinstance(error, ClosedError):
            _log.warning("the %s of the lock %r has failed: %s", request, self.name, error)
        self._errors[request] = error


class Lock(BaseLock):
    """A lock that this process has acquired. `token` is its fencing token: each later holder has a higher one."""

    def run(self, function: Callable[[Transaction], Result], *, timeout: Seconds | None = None) -> Result:
        """Like `Client.run`. Once the lock is lost, it raises `LockLostError`, and writes nothing."""
        self._check_held()
        return run_function(self._make_plain_caller(timeout), Guard(self.name, self.token), function)

    def wait_lost(self, timeout: Seconds = math.inf) -> bool:
        """Waits until the lock is lost or released. Returns false if it is still held after `timeout` seconds."""
        return self._wait_lost(to_seconds(timeout, "timeout"))

    def release(self) -> bool:
        """Releases the lock, and returns whether it was held until then. If the request fails, the key expires."""
        return run(self._release())

    def __enter__(self) -> Lock:
        self._enter()
        return self

    def __exit__(self, exception: type[BaseException] | None, *_: object) -> None:
        if not self.release() and exception is None:
            raise self._lost_error()


AnyLock = TypeVar("AnyLock", bound=BaseLock)


class _Claim:
    """A waiter's write of the key. Rivals may have the same value, unless it is the default one."""

    def __init__(self, name: bytes, value: Data | None, ttl: float) -> None:
        self.name = name
        self.ttl = ttl
        self._is_unique = value is None
        # `kvctl lock list` recognizes this form. The random part identifies a claim whose response was lost.
        default = f"process {os.getpid()} on {socket.gethostname()} ({os.urandom(8).hex()})"
        self._value = encode(default if value is None else value)
        self._token: int | None = None

    async def send(self, caller: Caller) -> int | Error:
        """Returns the token. If only that identifies the claim, a cancellation must not lose it."""
        return await (self._write(caller) if self._is_unique else caller.finish(self._write(caller)))

    def has_written(self, found: pb.GetResponse) -> bool:
        return found.value == self._value if self._is_unique else found.version == self._token

    def make_removal(self) -> Txn | None:
        if self._is_unique:
            return Txn().when_value(self.name, "==", self._value).delete(self.name)
        return Txn().when_version(self.name, "==", self._token).delete(self.name) if self._token else None

    async def _write(self, caller: Caller) -> int | Error:
        request = pb.CasRequest(key=self.name, value=self._value, ttl_ms=to_ms(self.ttl))
        try:
            self._token = (await caller.write("Cas", request, pb.WriteResponse)).version
        except Error as error:
            return error
        return self._token


async def acquire(
    kind: type[AnyLock],
    caller: Caller,
    keep: Callable[[BaseLock], None],
    name: bytes,
    value: Data | None,
    ttl: float,
    wait: float,
) -> AnyLock:
    """`keep` begins the renewals."""
    if not (TTL_S_MIN <= ttl < math.inf and wait >= 0):
        raise ValueError(f"a lock needs a ttl of at least {TTL_S_MIN} seconds, and a wait of at least 0")
    claim = _Claim(name, value, ttl)
    pin = Pin()
    caller = replace(caller, pin=pin)
    deadline = now() + wait
    waiter = Waiter(caller, name, wait)
    pauses = backoff()
    is_reported = False
    # After a claim that may have succeeded, only a read of the key shows whether this waiter is the holder.
    may_hold = False
    try:
        while True:
            has_turn = False
            try:
                has_turn = not may_hold and await waiter.await_turn()
                token, since = await _take(caller, waiter, claim, has_turn=has_turn)
                lock = kind(replace(caller, lock_token=token), name, token, ttl, since)
                _begin_renewals(lock, keep)
                pin.fix()
                return lock
            except Error as error:
                if not _is_temporary(error) or now() >= deadline:
                    raise
                if error.code in _TEMPORARY and not is_reported:
                    _log.warning("waiting for the lock %r: %s", name, error)
                    is_reported = True
                may_hold = pin.has_written() and not isinstance(error, LockHeldError)
                if has_turn and isinstance(error, LockHeldError):
                    continue
            finally:
                waiter.leave()
            await caller.sleep(min(next(pauses), deadline - now()))
    except GeneratorExit:
        # The event loop has ended, so no call is possible.
        raise
    except BaseException as failure:
        is_refused = isinstance(failure, Error) and not isinstance(failure, UnavailableError | ClosedError)
        if pin.has_written() and not is_refused:
            await caller.finish(_undo(caller, pin, claim))
        raise


def _is_temporary(error: Error) -> bool:
    if error.code == "NO_THREAD":
        return not is_exiting()
    return isinstance(error, LockHeldError | UnavailableError) or error.code in _TEMPORARY


async def _undo(caller: Caller, pin: Pin, claim: _Claim) -> None:
    """A claim that succeeded unnoticed would block others until it expires."""
    caller = replace(caller, timeout=min(ATTEMPT_S, caller.timeout))
    deadline = now() + caller.timeout
    # Earlier writes of other locks may still be open in the session.
    while not (pin.may_acknowledge() or caller.transport.closed.is_set()) and now() < deadline:
        await caller.sleep(_POLL_S)
    if removal := claim.make_removal():
        with suppress(Error):
            await _remove(caller, removal)


async def _remove(caller: Caller, removal: Txn) -> bool:
    """Removes a lock's key, even if the client is closed. Returns `False` if the key was no longer the holder's."""
    try:
        return (await execute(caller, removal)).held
    except ClosedError as error:
        if error.code == "FORKED":
            raise
    spare = replace(caller, transport=caller.transport.reopen(), timeout=min(ATTEMPT_S, caller.timeout))
    try:
        # The result says nothing, since the cancelled request may have removed the key.
        await execute(spare, removal)
    finally:
        with suppress(Error):
            await spare.offload(spare.transport.close, now() + spare.timeout)
    return True


def _begin_renewals(lock: BaseLock, keep: Callable[[BaseLock], None]) -> None:
    try:
        keep(lock)
    except BaseException:
        # After an interruption the keeper may have the lock, and the traceback keeps it alive.
        lock._ended.set()
        raise


async def _take(caller: Caller, waiter: Waiter, claim: _Claim, *, has_turn: bool) -> tuple[int, float]:
    """Returns the token, and the time from which the key lives for `ttl`."""
    name, ttl = claim.name, claim.ttl
    taken = held_error(name)
    found = pb.GetResponse() if has_turn else await waiter.read_key()
    token = found.version
    since = -math.inf
    if not found.found:
        since = now()
        result = await claim.send(caller)
        if isinstance(result, Error):
            raise taken if result.code == "MISMATCH" else result
        token = result
    elif not claim.has_written(found):
        raise await waiter.explain_holder()
    # After a late or lost response, the key may be about to expire.
    while now() - since > ttl / 4:
        since = now()
        renewal = Txn().when_version(name, "==", token).expire(name, ttl)
        if not await execute(replace(caller, lock_token=token), renewal):
            raise taken
    return token, since
