"""The state of `learning`, and one read. Reads don't affect each other, so this one stands for each of them."""

from dataclasses import dataclass

from learning import state as learning
from relation import Relation, relation


@dataclass(frozen=True)
class State(learning.State):
    """`State()` is the first state."""

    # The read has arrived. This relation has no columns, so it is just true or false.
    arrived: Relation = relation("")
    # A copy of `chosen` from that moment. Clients may have seen these slots, so the read must see them too.
    earlier: Relation = relation("c b s e q")
    # A leader has begun a round of heartbeats for the read, which then needs the slots below `end`.
    round: Relation = relation("c b end")
    # The node had promised no higher ballot when it acknowledged this round, or when it sent its ReadIndex.
    acknowledged: Relation = relation("n b")
    # A `Reply::ReadAt`: any state that has the slots below `end` may answer the read.
    confirmed: Relation = relation("end")
