"""Deletes all keys with a prefix, a page at a time."""

from . import _batch
from ._calls import Caller
from ._errors import BatchError, Error, Outcome
from ._range import KeyRange
from ._scan import Scan, ScanOptions
from ._values import Entry
from .generated import synod_pb2 as pb


async def delete_prefix(caller: Caller, prefix: bytes) -> int:
    if not prefix:
        raise ValueError("the empty prefix would delete all keys")
    scan = Scan(caller, KeyRange(prefix), ScanOptions(keys_only=True, paged=True))
    deleted = 0
    try:
        while page := await scan.read_page():
            deleted += await _delete_page(caller, page)
    except Error as error:
        if deleted:
            error.outcome = Outcome.UNKNOWN
        raise
    return deleted


async def _delete_page(caller: Caller, page: list[Entry]) -> int:
    """It uses a batch, because a transaction can delete only 8 MiB of values."""
    batch = _batch.Batch()
    for entry in page:
        batch.delete(entry.key)
    try:
        return sum(await _batch.execute(caller, batch, pb.LINEARIZABLE))
    except BatchError as failure:
        error = next(it for it in failure.results if isinstance(it, Error))
        if any(it.outcome is Outcome.UNKNOWN if isinstance(it, Error) else it for it in failure.results):
            error.outcome = Outcome.UNKNOWN
        raise error from None
