"""The blocking client."""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

from . import _acknowledgements, _snapshots
from ._batch import Batch
from ._blocking import run
from ._cache import Cache, load
from ._calls import Caller
from ._keeper import Keeper
from ._lock import Lock, acquire
from ._operations import Operations
from ._range import encode_range
from ._read_keys import KeysRead
from ._scan import Scan, ScanOptions
from ._threads import Result
from ._tls import Tls
from ._transaction import Transaction, refuse_coroutine, run_function
from ._transport import Transport
from ._txn import Txn, TxnResult
from ._values import Consistency, Data, Entry, Seconds, encode, to_seconds
from ._watch import Watch, build_request


class Client:
    """A client that threads can share. Reads are linearizable by default, and a write takes effect at most once.

    `endpoints` has the nodes' `HOST:PORT`, as a list or separated by commas. Each call is retried for up to `timeout`,
    and then raises an `Error`. A time is a number of seconds or a `timedelta`, and text is encoded as UTF-8. `tls` may
    be just the path of the authority's PEM file. A call's own `timeout` and `consistency` replace the client's.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        timeout: Seconds = 10,
        tls: Tls | str | Path | None = None,
        token: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> None:
        self._caller = Caller(Transport(endpoints, tls, token), to_seconds(timeout, "timeout"))
        self._operations = Operations(self._caller, consistency)
        self._keeper = Keeper()

    def get(self, key: Data, *, timeout: Seconds | None = None, consistency: Consistency | None = None) -> bytes | None:
        """Returns the value, or `None` if the key is absent."""
        return run(self._operations.get(key, timeout=timeout, consistency=consistency))

    def get_entry(
        self, key: Data, *, timeout: Seconds | None = None, consistency: Consistency | None = None
    ) -> Entry | None:
        """Returns the value with its version, or `None` if the key is absent."""
        return run(self._operations.get_entry(key, timeout=timeout, consistency=consistency))

    def get_json(self, key: Data, *, timeout: Seconds | None = None, consistency: Consistency | None = None) -> Any:
        """Returns the parsed value, or `None` if it is absent or `null`. If it isn't JSON, the code is `DECODE`."""
        return run(self._operations.get_json(key, timeout=timeout, consistency=consistency))

    def mget(self, keys: Data | Iterable[Data], /, *more: Data, timeout: Seconds | None = None) -> list[bytes | None]:
        """Reads up to 4,096 keys atomically, given as a list or one by one. An absent key has `None` as its value."""
        return run(self._operations.mget(keys, *more, timeout=timeout))

    def read_keys(
        self, keys: Data | Iterable[Data], *, timeout: Seconds | None = None, consistency: Consistency | None = None
    ) -> KeysRead:
        """Reads up to 4,096 keys with their versions and deadlines. It makes one call for each of their groups."""
        return run(self._operations.read_keys(keys, timeout=timeout, consistency=consistency))

    def put(self, key: Data, value: Data, *, ttl: Seconds | None = None, timeout: Seconds | None = None) -> int:
        """Sets a key, and returns its version. Without `ttl`, the key becomes permanent."""
        return run(self._operations.put(key, value, ttl=ttl, timeout=timeout))

    def put_json(self, key: Data, value: object, *, ttl: Seconds | None = None, timeout: Seconds | None = None) -> int:
        """Like `put`, with the value as compact JSON. NaN and infinity raise `ValueError`."""
        return run(self._operations.put_json(key, value, ttl=ttl, timeout=timeout))

    def append(self, key: Data, value: Data, *, timeout: Seconds | None = None) -> int:
        """Appends to a value, and returns the new length. An absent key counts as empty."""
        return run(self._operations.append(key, value, timeout=timeout))

    def incr(self, key: Data, by: int = 1, *, timeout: Seconds | None = None) -> int:
        """Adds to a decimal 64-bit number, and returns the sum. An absent key counts as 0."""
        return run(self._operations.incr(key, by, timeout=timeout))

    def delete(self, key: Data, *, timeout: Seconds | None = None) -> bool:
        """Removes a key, and returns whether it existed."""
        return run(self._operations.delete(key, timeout=timeout))

    def cas(
        self,
        key: Data,
        expected: Data | None,
        value: Data,
        *,
        ttl: Seconds | None = None,
        timeout: Seconds | None = None,
    ) -> bool:
        """Sets a key if it has the value `expected`, where `None` means absent. Returns whether it did."""
        return run(self._operations.cas(key, expected, value, ttl=ttl, timeout=timeout))

    def expire(self, key: Data, ttl: Seconds | None, *, timeout: Seconds | None = None) -> bool:
        """Lets a key expire after `ttl`, or never if that is `None`. Returns whether the key exists."""
        return run(self._operations.expire(key, ttl, timeout=timeout))

    def ttl(self, key: Data, *, timeout: Seconds | None = None, consistency: Consistency | None = None) -> float | None:
        """Returns the time until a key expires: `math.inf` if it is permanent, and `None` if it is absent."""
        return run(self._operations.ttl(key, timeout=timeout, consistency=consistency))

    def txn(self, txn: Txn, *, timeout: Seconds | None = None) -> TxnResult:
        """Executes a transaction atomically."""
        return run(self._operations.txn(txn, timeout=timeout))

    def run(self, function: Callable[[Transaction], Result], *, timeout: Seconds | None = None) -> Result:
        """Calls `function` with a `Transaction`, commits its writes atomically, and returns its result.

        If another client changes what the function has read, it runs again, so it should have no other effects. No
        run begins after `timeout`: then `ConflictError` is raised. If the function raises, nothing is written.
        """
        return run_function(self._operations._within(timeout), None, function)

    def batch(
        self, batch: Batch, *, timeout: Seconds | None = None, consistency: Consistency | None = None
    ) -> list[Any]:
        """Executes independent operations concurrently and in any order. Returns their results in the batch's order.

        If some fail, the others still run, and `BatchError` has the result or the error of each.
        """
        return run(self._operations.batch(batch, timeout=timeout, consistency=consistency))

    def scan(
        self,
        prefix: Data = "",
        *,
        start: Data = "",
        end: Data | None = None,
        after: Data = "",
        reverse: bool = False,
        limit: int | None = None,
        keys_only: bool = False,
        paged: bool = False,
        timeout: Seconds | None = None,
        consistency: Consistency | None = None,
    ) -> Generator[Entry, None, None]:
        """Yields at most `limit` entries with a prefix in key order, from `start` on and below `end`.

        `after` leaves out that key and all below it, also with `reverse`. `timeout` applies to each page.

        All entries show one moment. If the cluster loses it, the scan raises `SnapshotGoneError`. A scan that is
        `paged` or stale reads each page at its own time instead, and may show half of a transaction.
        """
        options = ScanOptions(
            after=encode(after),
            reverse=reverse,
            limit=limit,
            keys_only=keys_only,
            paged=paged,
            consistency=self._operations._choose(consistency),
        )
        scan = Scan(self._operations._within(timeout), encode_range(prefix, start, end), options)
        with closing(scan):
            while page := run(scan.read_page()):
                for entry in page:
                    if scan.needs_renewal():
                        run(scan.renew())
                    yield entry

    def count(
        self,
        prefix: Data = "",
        *,
        start: Data = "",
        end: Data | None = None,
        paged: bool = False,
        timeout: Seconds | None = None,
        consistency: Consistency | None = None,
    ) -> int:
        """Counts the keys that `scan` would yield, without reading them."""
        return run(
            self._operations.count(prefix, start=start, end=end, paged=paged, timeout=timeout, consistency=consistency)
        )

    def delete_prefix(self, prefix: Data, *, timeout: Seconds | None = None) -> int:
        """Removes the keys with a prefix, which must not be empty, and returns their number. It isn't atomic."""
        return run(self._operations.delete_prefix(prefix, timeout=timeout))

    def watch(
        self,
        prefix: Data = "",
        *,
        exact: bool = False,
        with_state: bool = False,
        previous: bool = False,
        cursor: bytes = b"",
    ) -> Watch:
        """Watches the keys with a prefix, or one key if `exact`. It reports every change after this call returns.

        `with_state` begins with the existing keys, `previous` adds old values, and `cursor` continues an earlier watch.
        """
        return Watch(self._caller, build_request(encode(prefix), exact, with_state, previous, cursor))

    def cache(self, prefix: Data) -> Cache:
        """Loads the keys with a prefix, and keeps that copy fresh with a watch. It fails unless it gets all keys."""
        return run(load(Cache, self._caller, encode(prefix)))

    def lock(self, name: Data, *, value: Data | None = None, ttl: Seconds = 12, wait: Seconds = math.inf) -> Lock:
        """Acquires a lock, and renews it in the background. It isn't reentrant.

        It waits while another client has it, and while the cluster is unavailable or full. The wait ends after
        `wait`, unless a claim is in flight. If the holder vanishes, or nothing references the lock, others have to wait
        for `ttl`. Waiters get the lock in their order of arrival. A `wait` of 0 tries once, and doesn't queue.

        `leader` returns the holder's `value`, which by default describes its process.
        """
        times = to_seconds(ttl, "ttl"), to_seconds(wait, "wait")
        return run(acquire(Lock, self._caller, self._keeper.add, encode(name), value, *times))

    def campaign(self, name: Data, value: Data, *, ttl: Seconds = 12, wait: Seconds = math.inf) -> Lock:
        """Waits until this client is elected. It is `lock` with a value, such as the leader's address."""
        return self.lock(name, value=encode(value), ttl=ttl, wait=wait)

    def leader(self, name: Data, *, timeout: Seconds | None = None) -> bytes | None:
        """Returns the value of the holder of a lock, or `None` if it is free. The read is always linearizable."""
        return run(self._operations.leader(name, timeout=timeout))

    def lead(
        self,
        name: Data,
        value: Data,
        function: Callable[[Lock], Result],
        *,
        ttl: Seconds = 12,
        wait: Seconds = math.inf,
    ) -> Result:
        """Waits until this client is elected, calls `function` with the lock, releases that, and returns the result.

        The lock is lost after half of `ttl` without a renewal, so the function has the other half to stop. Nothing
        interrupts it: `lock.run` raises, and `lock.wait_lost` returns true. `lead` then raises `LockLostError`.
        """
        with self.campaign(name, value, ttl=ttl, wait=wait) as lock, lock._leading():
            result = function(lock)
            refuse_coroutine(result)
            return result

    def close(self) -> None:
        """Cancels all calls, and ends all watches. Its locks are lost, and expire unless they are released."""
        _acknowledgements.close(self._caller.transport)
        _snapshots.release_all(self._caller.transport)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
