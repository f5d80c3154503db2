"""The client for asyncio. `Txn`, `Batch`, the events and the errors are those of the package `synod`."""

from ._cache import Cache
from ._client import Client
from ._lock import Lock
from ._retry import retry
from ._transaction import Transaction
from ._watch import Watch

__all__ = ["Cache", "Client", "Lock", "Transaction", "Watch", "retry"]
