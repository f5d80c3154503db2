"""The state of one group: the memory and the disk of each node, and all messages that were ever sent.

A message stays forever, and any node may act on it at any time, or never. That covers loss, delay and duplication.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any

import z3
from logic import Term, sort_of


@dataclass(frozen=True)
class Relation:
    """A set of tuples. `left(n, b)` is the formula that says whether `left` contains this tuple.

    The methods return a changed set. They affect the tuples that begin with `key`. If there is a condition `where`, it
    gets the rest of each tuple.
    """

    contains: Callable[..., Term]

    def __call__(self, *row: Term) -> Term:
        return self.contains(*row)

    def add(self, *key: Term, where: Callable[..., Term] | None = None) -> "Relation":
        return Relation(lambda *row: self(*row) | selects(key, where, row))

    def remove(self, *key: Term, where: Callable[..., Term] | None = None) -> "Relation":
        return Relation(lambda *row: self(*row) & ~selects(key, where, row))

    def assign(self, *key: Term, where: Callable[..., Term]) -> "Relation":
        return self.remove(*key).add(*key, where=where)


def selects(key: tuple[Term, ...], where: Callable[..., Term] | None, row: tuple[Term, ...]) -> Term:
    matches = z3.And([wanted == found for wanted, found in zip(key, row)])
    return matches if where is None else matches & where(*row[len(key) :])


def relation(columns: str) -> Any:
    """A field that is empty at first. The names of its columns give their sorts."""
    return field(default=Relation(lambda *_: z3.BoolVal(False)), metadata={"columns": columns.split()})


@dataclass(frozen=True)
class State:
    """`State()` is the first state."""

    # ---- Memory

    # The node has promised a higher ballot than this one.
    left: Relation = relation("n b")
    # The code keeps only the highest vote of each slot, which is all that `elect` needs.
    vote: Relation = relation("n b s e")
    # A vote that is written, but not durable yet.
    unsynced: Relation = relation("n b s e")
    # The slot is below the node's `chosen_end`.
    passed: Relation = relation("n s")
    campaigning: Relation = relation("n b")
    leading: Relation = relation("n b")
    # The leader of the ballot may still propose this entry: it has adopted the entry, or the slot is free.
    allowed: Relation = relation("b s e")

    # ---- The disk

    disk_left: Relation = relation("n b")
    disk_vote: Relation = relation("n b s e")
    # The slot is below the node's `trimmed_end`.
    trimmed: Relation = relation("n s")

    # ---- Messages

    prepare: Relation = relation("b")
    promise: Relation = relation("n b")
    # The node's promise for the ballot reports on this slot.
    covers: Relation = relation("n b s")
    # The node's promise for the ballot `b` contains its vote at `b1`.
    reported: Relation = relation("n b b1 s e")
    # An Accept.
    proposed: Relation = relation("b s e")
    # The vote has become durable, so the node may have sent Accepted.
    voted: Relation = relation("n b s e")
    # A commit notice: an Accept or a heartbeat at this ballot has a `chosen_end` above the slot.
    notice: Relation = relation("b s")
    # A promise, a catch-up or a snapshot says that this entry is chosen.
    announced: Relation = relation("s e")
    # A catch-up says `Same(b)` instead of sending the entry. The receiver doesn't see `e`.
    same: Relation = relation("b s e")

    # ---- History

    # The node has taken this entry for chosen at some time. So it may have applied it, and answered a client.
    learnt: Relation = relation("n s e")


# The sorts of the columns of each field.
COLUMNS = {it.name: [sort_of(column) for column in it.metadata["columns"]] for it in fields(State)}


def any_state() -> State:
    """A state about which the solver knows nothing."""
    return State(**{name: Relation(z3.Function(name, *sorts, z3.BoolSort())) for name, sorts in COLUMNS.items()})
