"""Transactions as functions, for both clients: optimistic concurrency control, as in FoundationDB.

1. Each read of the function also confirms all its earlier reads. So the function only sees a state that existed.
2. Its writes stay in the client, and are laid over its later reads.
3. The commit is one ordinary transaction. It compares the version of each key that was read, and the number of keys in
   each range that was scanned. It takes effect at most once, however often it is sent (P9).
4. The function runs again only after a reply which says that a comparison has failed, and never after silence.
"""

import sys
from collections.abc import Awaitable, Callable
from dataclasses import replace

from ._calls import Caller
from ._clock import backoff, jitter, now
from ._errors import ConflictError, Error, LimitError, lock_lost
from ._range import KeyRange
from ._read_set import Guard, ReadSet
from ._scan import Scan, ScanOptions
from ._threads import Result
from ._txn import send
from ._values import Entry
from ._write_set import WriteSet
from .generated import synod_pb2 as pb

# Maximum number of keys in a transaction, as in the nodes.
_KEYS_MAX = 4096
# The first and the longest pause before a rerun. They are short, since the other transaction has already ended.
_PAUSES_S = (0.001, 0.05)


class Run:
    """One run of a function. Its reads must not overlap, since each has to confirm all others. Writes may."""

    def __init__(self, caller: Caller, guard: Guard | None) -> None:
        self.writes = WriteSet()
        # Whether a read has found that an earlier one is outdated.
        self.is_outdated = False
        self.has_ended = False
        self._caller = caller
        self._reads = ReadSet(guard)

    def check_running(self) -> None:
        if self.has_ended:
            raise RuntimeError("the function of this transaction has ended: use the transaction only inside it")

    async def get_many(self, keys: list[bytes]) -> list[Entry | None]:
        self._check_readable()
        unread = [key for key in dict.fromkeys(keys) if not (self._reads.knows(key) or self.writes.replaces(key))]
        if unread:
            responses = await self._read(unread)
            self.check_running()
            for key, response in zip(unread, responses, strict=True):
                self._reads.keys[key] = Entry(key, response.value, response.version) if response.found else None
        return [self.writes.apply(key, self._reads.keys.get(key)) for key in keys]

    async def scan(self, keys: KeyRange, options: ScanOptions) -> list[Entry]:
        self._check_readable()
        reverse = options.reverse
        limit = sys.maxsize if options.limit is None else options.limit
        if options.after:
            keys = keys.after(options.after)
        if not limit or keys.is_empty():
            return []

        # Each own write may hide a stored entry. After an earlier read, the confirmation finds the moment.
        writes = self.writes.copy_range(keys)
        wanted = min(limit + len(writes.operations), _KEYS_MAX + 1)
        is_first_read = self._reads.is_empty()
        scan = Scan(self._caller, keys, replace(options, limit=wanted, paged=not is_first_read))
        stored = await scan.read_all()
        if len(stored) == wanted:
            keys, _ = keys.split_at(stored[-1].key, reverse=reverse)

        # The function depends only on the part up to the last entry that it gets.
        entries, failure = _overlay(stored, writes.copy_range(keys), limit, reverse=reverse)
        if len(entries) == limit:
            keys, _ = keys.split_at(entries[-1].key, reverse=reverse)
            stored = [entry for entry in stored if entry.key in keys]
        if len(stored) > _KEYS_MAX:
            remedy = "give the scan a limit, or scan outside of it"
            raise LimitError("TOO_LARGE", f"a function may read at most {_KEYS_MAX:,} keys: {remedy}")

        reads = self._reads.with_range(keys, stored)
        if not is_first_read:
            self.is_outdated = not (self._reads.agrees_with(stored) and await self._holds(reads.build_request()))
        self._check_readable()
        self._reads = reads
        if failure:
            raise failure
        return entries

    async def commit(self) -> bool:
        """Sends the writes. Returns `False` if a read is outdated, and nothing was written."""
        # The last read has confirmed all others.
        if self.writes.is_empty():
            return True
        request = self._reads.build_request()
        self.writes.add_to(request)
        return await self._holds(request)

    async def _read(self, keys: list[bytes]) -> list[pb.GetResponse]:
        """Reads keys at a moment at which all earlier reads still hold."""
        if len(keys) == 1 and self._reads.is_empty():
            return [await _get(self._caller, keys[0])]
        request = self._reads.build_request()
        request.then.extend(pb.TxnOp(get=key) for key in keys)
        response = await send(self._caller, request)
        self.is_outdated = not response.held
        self._check_readable()
        return [result.value for result in response.results]

    async def _holds(self, request: pb.TxnRequest) -> bool:
        return (await send(self._caller, request)).held

    def _check_readable(self) -> None:
        self.check_running()
        if self.is_outdated:
            raise ConflictError("CONFLICT", "another write has changed what the function had read")


async def run_until_committed(
    caller: Caller, guard: Guard | None, function: Callable[[Run], Awaitable[Result]]
) -> Result:
    """Each call has the caller's whole timeout, since an interrupted commit would have an unknown outcome."""
    deadline = now() + caller.timeout
    pauses = backoff(*_PAUSES_S)
    runs = 0
    while True:
        runs += 1
        run = Run(caller, guard)
        queued_s = 0.0
        # The function may turn the error of an outdated read into any result or exception.
        try:
            try:
                result = await function(run)
            finally:
                run.has_ended = True
        except Exception:
            if not run.is_outdated:
                raise
        else:
            sent_at = now()
            if not run.is_outdated and await run.commit():
                return result
            queued_s = now() - sent_at
        if guard and (await _get(caller, guard.name)).version != guard.token:
            raise lock_lost(guard.name, "the function has written nothing")
        # A slow commit has waited for its rivals. Their next runs need about as long, or they would queue again.
        pause = next(pauses) + jitter(min(2 * queued_s, max(deadline - now(), 0.0) / 2))
        if now() + pause >= deadline:
            raise ConflictError("CONFLICT", f"other writes changed what the function had read in all its {runs} runs")
        await caller.sleep(pause)


async def _get(caller: Caller, key: bytes) -> pb.GetResponse:
    return await caller.read("Get", pb.GetRequest(key=key, consistency=pb.LINEARIZABLE), pb.GetResponse)


def _overlay(stored: list[Entry], writes: WriteSet, limit: int, *, reverse: bool) -> tuple[list[Entry], Error | None]:
    """Returns the first entries after the function's writes, and the error that has ended them early."""
    by_key = {entry.key: entry for entry in stored}
    entries: list[Entry] = []
    for key in sorted(by_key.keys() | writes.operations.keys(), reverse=reverse):
        if len(entries) == limit:
            break
        try:
            if entry := writes.apply(key, by_key.get(key)):
                entries.append(entry)
        except Error as error:
            return entries, error
    return entries, None
