"""Names the cause if a node refuses a request only because of its release."""

from ._errors import Error
from ._exchange import Exchange
from ._routes import Lane, Node
from ._transport import Transport
from .generated import synod_pb2 as pb

# Maximum number of keys in a transaction before release 0.4.0. One with no more parts than that is within all limits.
_OLD_TXN_KEYS_MAX = 128


def explain(error: Error, method: str, request: bytes, transport: Transport, node: Node, timeout: float) -> None:
    """Adds to the error's message. A node of release 0.4.0 or later is one that knows batches."""
    if feature := _find_new_feature(error, method, request):
        probe = Exchange(transport, node, pb.BatchRequest(), lambda *_: None)
        if not probe.run_together(Lane.RETRY, timeout, timeout):
            error.message += f"; the node's release is older than 0.4.0, which added {feature}: upgrade the node"
            error.args = (error.code, error.message)


def _find_new_feature(error: Error, method: str, request: bytes) -> str | None:
    # A node with roles reserves the calls that it doesn't know for administrators.
    if method == "ReadKeys" and error.code == "NOT_ALLOWED":
        return "read_keys"
    if method != "Txn" or error.code not in ("INVALID", "TOO_LARGE"):
        return None
    txn = pb.TxnRequest.FromString(request)
    if any(compare.WhichOneof("condition") in ("deadline", "keep_deadline") for compare in txn.compares):
        return "when_deadline and keep_deadline"
    # A copy has two keys.
    operations = [*txn.then, *txn.otherwise]
    copies = sum(operation.HasField("copy") for operation in operations)
    if len(txn.compares) + len(txn.expiries) + len(operations) + copies > _OLD_TXN_KEYS_MAX:
        return f"transactions and mget with more than {_OLD_TXN_KEYS_MAX} keys"
    return None
