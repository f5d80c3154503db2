"""Client for Synod, a replicated, sharded key-value store. Begin with `Client`, or `aio.Client` for asyncio."""

import importlib
from typing import TYPE_CHECKING

from ._batch import Batch
from ._cache import Cache
from ._client import Client
from ._errors import (
    AccessError,
    BatchError,
    ClosedError,
    ConflictError,
    Error,
    InvalidError,
    LimitError,
    LockHeldError,
    LockLostError,
    Outcome,
    PreconditionError,
    SnapshotGoneError,
    UnavailableError,
)
from ._lock import Lock
from ._read_keys import KeysRead, KeyState
from ._retry import retry
from ._tls import Tls
from ._transaction import Transaction
from ._txn import Txn, TxnResult
from ._values import Consistency, Entry
from ._watch import Event, EventKind, Watch

__version__ = "0.7.0"

__all__ = [
    "AccessError",
    "Batch",
    "BatchError",
    "Cache",
    "Client",
    "ClosedError",
    "ConflictError",
    "Consistency",
    "Entry",
    "Error",
    "Event",
    "EventKind",
    "InvalidError",
    "KeyState",
    "KeysRead",
    "LimitError",
    "Lock",
    "LockHeldError",
    "LockLostError",
    "Outcome",
    "PreconditionError",
    "SnapshotGoneError",
    "Tls",
    "Transaction",
    "Txn",
    "TxnResult",
    "UnavailableError",
    "Watch",
    "retry",
]

if TYPE_CHECKING:
    from . import aio as aio
else:

    def __getattr__(name: str) -> object:
        # Programs without asyncio shouldn't pay for its import.
        if name == "aio":
            return importlib.import_module(".aio", __name__)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
