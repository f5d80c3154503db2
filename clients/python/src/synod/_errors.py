"""The client's exceptions, and their translation from gRPC."""

import enum
from collections.abc import Iterable
from typing import Any

import grpc


class Outcome(enum.Enum):
    """Whether a failed call had an effect, over all its attempts."""

    NOT_EXECUTED = "not executed"
    """It had no effect, and never will."""
    UNKNOWN = "unknown"
    """It may have taken effect, or may still do so."""
    EXECUTED = "executed"
    """It ran, and failed without changing anything."""


class Error(Exception):
    """A failed call. `code` is stable, and `message` isn't. `operation` is the index in a transaction or batch.

    `tenant` names the tenant whose limit refused the call, and `retry_after` is the pause in seconds after `THROTTLED`.
    """

    # The status of the attempt, if gRPC or a node has reported this error.
    _status: grpc.StatusCode | None = None
    # The log time that the node has reported with this error.
    _log_time: int | None = None
    # Whether the endpoint leads to an unrelated cluster. Unlike a failover, that doesn't end the client.
    _is_foreign = False

    def __init__(self, code: str, message: str, outcome: Outcome = Outcome.NOT_EXECUTED) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message
        self.outcome = outcome
        self.operation: int | None = None
        self.tenant: str | None = None
        self.retry_after: float | None = None

    def __str__(self) -> str:
        return f"{self.code}: {self.message} (outcome: {self.outcome.value})"


class UnavailableError(Error):
    """No attempt succeeded before the timeout. A later call may."""


class ConflictError(UnavailableError):
    """Other writes kept changing or locking the keys of a transaction until the timeout."""


class PreconditionError(Error):
    """The request doesn't fit the state, such as an increment of text."""


class SnapshotGoneError(PreconditionError):
    """The cluster has lost the moment of a scan. Scan again, or with `paged=True`."""


class InvalidError(Error):
    """The request is malformed."""


class LimitError(Error):
    """The request is too large, or its tenant or a node's memory or disk is full."""


class AccessError(Error):
    """The credentials belong to no user, or the user's roles don't allow the call."""


class ClosedError(Error):
    """The client, the watch or the cache is closed, or can't be used in this process."""


class BatchError(Error):
    """Operations of a batch failed. `results` has the result or the `Error` of each, with its own outcome."""

    results: list[Any]


class LockHeldError(Error):
    """Another client held the lock until the end of the wait."""


class LockLostError(Error):
    """The lock was lost before a transaction that it guards, or before its `with` block or `Client.lead` ended."""

    # The name of the lock, if a guard or a function has found it lost.
    _lock: bytes | None = None


def lock_lost(name: bytes, effect: str) -> LockLostError:
    error = LockLostError("LOCK_LOST", f"the lock {name!r} is lost, so {effect}")
    error._lock = name
    return error


_BY_CODE: dict[str, type[Error]] = {
    **dict.fromkeys(["TOO_LARGE", "STATE_FULL", "DISK_FULL", "QUOTA_EXCEEDED"], LimitError),
    **dict.fromkeys(["NOT_AUTHENTICATED", "NOT_ALLOWED"], AccessError),
    **dict.fromkeys(["ALREADY_ACKNOWLEDGED", "MISMATCHED_REPLY"], Error),
    # A later call has a better stamp.
    **dict.fromkeys(["SESSION_EXPIRED", "FROM_THE_FUTURE"], UnavailableError),
    "CONFLICT": ConflictError,
    "SNAPSHOT_GONE": SnapshotGoneError,
}
_BY_STATUS: dict[grpc.StatusCode, type[Error]] = {
    grpc.StatusCode.FAILED_PRECONDITION: PreconditionError,
    grpc.StatusCode.INVALID_ARGUMENT: InvalidError,
    grpc.StatusCode.OUT_OF_RANGE: LimitError,
    grpc.StatusCode.PERMISSION_DENIED: AccessError,
    grpc.StatusCode.UNAUTHENTICATED: AccessError,
    grpc.StatusCode.UNIMPLEMENTED: Error,
}


def translate(status: grpc.StatusCode, message: str | None, details: Iterable[Any] | None, address: str) -> Error:
    """Returns the error of one attempt."""
    metadata = {item.key: str(item.value) for item in details or ()}
    code = metadata.get("synod-code", "TIMEOUT" if status is grpc.StatusCode.DEADLINE_EXCEEDED else status.name)
    outcome = next((known for known in Outcome if known.value == metadata.get("synod-outcome")), Outcome.UNKNOWN)
    kind = _BY_CODE.get(code) or _BY_STATUS.get(status, UnavailableError)
    if status is grpc.StatusCode.UNIMPLEMENTED:
        outcome = Outcome.NOT_EXECUTED
        message = "the server doesn't know this call: check that the endpoint is the client port of a node"
    error = kind(code, f"{address}: {message}", outcome)
    error._status = status
    error._is_foreign = code == "ANOTHER_CLUSTER" and "synod-cluster" in metadata
    if (log_time := metadata.get("synod-log-time", "")).isdecimal():
        error._log_time = int(log_time)
        # A node that reports its time has ruled out an effect of this attempt. It doesn't know of earlier ones.
        if code == "SESSION_EXPIRED":
            error.outcome = Outcome.NOT_EXECUTED
    if "synod-operation" in metadata:
        error.operation = int(metadata["synod-operation"])
    error.tenant = metadata.get("synod-tenant")
    if (pushback_ms := metadata.get("grpc-retry-pushback-ms", "")).isdecimal():
        error.retry_after = int(pushback_ms) / 1000
    return error
