"""The state of one group whose members change.

It has no disks and no crashes, which `agreement` covers: only the promises and votes that become durable happen here.
It doesn't store a node's `chosen_end` either. A node may have any part of the log that some node has passed.
`learning` adds commit notices, catch-ups and snapshots, and proves that they give a node nothing else.
"""

from dataclasses import dataclass

from relation import Relation, relation

from .axioms import FIRST


@dataclass(frozen=True)
class State:
    """`State()` is the first state."""

    # ---- Elections

    # The node has promised a higher ballot than this one.
    left: Relation = relation("n b")
    # A Prepare, with the candidate's membership and `chosen_end`.
    prepare: Relation = relation("c b end")
    promise: Relation = relation("n c b")
    # The promises of this quorum have elected the ballot.
    elected: Relation = relation("c b q")
    # The slot is below the `chosen_end` of the ballot's owner, or of a promise. So the leader needn't fill it.
    skipped: Relation = relation("c b s")

    # ---- Proposals

    # The leader has adopted or proposed the entry.
    proposed: Relation = relation("c b s e")
    voted: Relation = relation("n c b s e")
    # The node has lost this vote, because it has left the group and joined it again.
    dropped: Relation = relation("n c b s e")
    # The leader has counted the votes of this quorum. The slot may be above a hole, in which a change may win later.
    decided: Relation = relation("c b s e q")

    # ---- The log

    # Some node has moved its `chosen_end` over the slot.
    passed: Relation = relation("s")
    # The decision by which the first node did that. This node is the owner of the ballot.
    chosen: Relation = relation("c b s e q")
    # The chosen change that has replaced the membership.
    ended: Relation = relation("c b s e q")
    # The membership has taken effect, and the slot is above its `since`. It stays true when the membership ends.
    begun: Relation = relation("c s", first=lambda c, s: c == FIRST)
