"""The state of `members`, and what each node knows about the log.

The guards of `members` read the log and the votes of the whole group. A node has only its own state and its messages.
"""

from dataclasses import dataclass

from logic import predicate
from members import state as members
from relation import Relation, relation

# The ballot contains the id of this node.
owns = predicate("owns", "n b")


@dataclass(frozen=True)
class State(members.State):
    """`State()` is the first state."""

    # ---- Nodes

    # The slot is below the node's `chosen_end`.
    reached: Relation = relation("n s")
    # A message has shown the node that this entry is chosen. A leader also knows what it has `decided`.
    learnt: Relation = relation("n s e")
    # The node has deleted this vote.
    trimmed: Relation = relation("n c b s e")
    # The owner has given up the ballot.
    retired: Relation = relation("b")

    # ---- Messages. Their receivers don't see `c`, the membership of the ballot.

    # An Accept. A leader doesn't send an adopted entry if it passes the slot first.
    accept: Relation = relation("c b s e")
    # A commit notice: an Accept or a heartbeat at this ballot has a `chosen_end` above the slot.
    notice: Relation = relation("c b s")
    # A catch-up contains this entry.
    announced: Relation = relation("s e")
    # A catch-up says `Same(b)` instead of sending the entry. The receiver doesn't see `e`.
    same: Relation = relation("c b s e")
    # A snapshot or a checkpoint ends above the slot.
    saved: Relation = relation("s")
    # The node's promise for the ballot reports on this slot.
    covers: Relation = relation("n b s")
    # The node's promise for the ballot `b` contains its vote at `b1`. The code sends only the highest one.
    reported: Relation = relation("n b c1 b1 s e")
    # A promise contains `Known::Chosen(e)`. The receiver doesn't see `b` and `q`.
    vouched: Relation = relation("c b s e q")
