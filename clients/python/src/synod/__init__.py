"""Client for Synod, a replicated, sharded key-value store. Begin with `Client`."""

from ._batch import Batch
from ._client import Client
from ._errors import (
    AccessError,
    BatchError,
    ClosedError,
    Error,
    InvalidError,
    LimitError,
    LockHeldError,
    LockLostError,
    Outcome,
    PreconditionError,
    UnavailableError,
)
from ._lock import Lock
from ._read_keys import KeysRead, KeyState
from ._tls import Tls
from ._txn import Txn, TxnResult
from ._values import Entry
from ._watch import Event, EventKind, Watch

__version__ = "0.5.0"

__all__ = [
    "AccessError",
    "Batch",
    "BatchError",
    "Client",
    "ClosedError",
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
    "Tls",
    "Txn",
    "TxnResult",
    "UnavailableError",
    "Watch",
]
