"""The client for asyncio. Transactions, batches, events and errors are those of the package `synod`."""

from ._client import Client
from ._lock import Lock
from ._watch import Watch

__all__ = ["Client", "Lock", "Watch"]
