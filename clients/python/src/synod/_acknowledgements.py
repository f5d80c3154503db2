"""Lets shards drop stored replies. A failure is no error: the session's next write to the shard has the same effect.

The service `Kv` has no call for this. So an acknowledgement is a transaction that only tests whether a key exists. It
stores no reply, and needs no right that the acknowledged transaction didn't need.
"""

from ._clock import now
from ._errors import Error
from ._exchange import Exchange
from ._replies import Reply
from ._routes import Route, may_pass_elsewhere
from ._threads import may_block
from ._transport import Transport
from .generated import synod_pb2 as pb

# Maximum time for which acknowledgements delay a result, or the end of a client.
TIMEOUT_S = 1.0
# Maximum number of acknowledgements in a call. They fit into a message even with the longest keys.
_BATCH_REPLIES_MAX = 256


def send_large(transport: Transport, deadline: float) -> None:
    """Acknowledges the large replies that are due."""
    while now() < deadline and (replies := transport.replies.take_large()):
        _send(transport, replies, deadline)


def close(transport: Transport) -> None:
    """Closes a client, and then acknowledges its replies. In this order, its other calls are cancelled at once."""
    transport.close()
    if transport.is_forked() or not may_block():
        return
    if replies := transport.replies.take_all():
        spare = transport.reopen()
        try:
            _send(spare, replies, now() + TIMEOUT_S)
        finally:
            spare.close()


def _send(transport: Transport, replies: list[Reply], deadline: float) -> None:
    """Tries each endpoint at most once."""
    route = Route(transport.nodes)
    for _ in range(transport.endpoint_count):
        errors: list[Error] = []
        for start in range(0, len(replies), _BATCH_REPLIES_MAX):
            if now() < deadline:
                errors += _attempt(transport, route, replies[start : start + _BATCH_REPLIES_MAX], deadline)
        movable = next(filter(may_pass_elsewhere, errors), None)
        if movable is None:
            return
        route.record_failure(movable)
        replies = [reply for reply in replies if not reply.is_acknowledged]


def _attempt(transport: Transport, route: Route, replies: list[Reply], deadline: float) -> list[Error]:
    lane = route.choose_lane(sum(len(reply.key) for reply in replies))
    if not transport.log_time.is_fresh(route.node.address):
        try:
            transport.greet(route.node, lane, TIMEOUT_S, deadline - now())
        except Error as error:
            return [error]
    request = pb.BatchRequest()
    for reply in replies:
        txn = request.operations.add().txn
        txn.compares.add(key=reply.key, present=True)
        reply.session.stamp_acknowledgement(txn.session)
        transport.log_time.stamp(txn.session)
        assert txn.session.ack_through >= reply.sequence, "only a reply that is due is acknowledged"
    errors = []

    def record(index: int, result: object) -> None:
        if isinstance(result, Error) and result.code != "ALREADY_ACKNOWLEDGED":
            errors.append(result)
        else:
            replies[index].is_acknowledged = True

    Exchange(transport, route.node, request, record).run(lane, TIMEOUT_S, deadline - now())
    return errors
