"""The goals, and the inductive invariant that implies them.

`testing/scripted/src/specification/recovery/clauses.rs` checks clauses with the same names on the shipped replicas.
"""

from logic import Ballot, Entry, Slot, Term, at_most, exists, forall, implies
from specification import Registry

from .state import Segment, State, chosen

clause = Registry()


def recovered_is_chosen(now: State) -> list[Term]:
    """P4: from whichever segment a replay begins, it confirms only chosen entries."""
    return [forall(lambda g, s, e: implies(now.live(g), now.confirmed(g, s, e), chosen(s, e)))]


def recovered_is_learnt(now: State) -> list[Term]:
    """A replay confirms only entries that the node has learnt while it was running."""
    return [forall(lambda g, s, e: implies(now.live(g), now.confirmed(g, s, e), now.learnt(s, e)))]


def is_current(now: State, g: Segment) -> Term:
    """The replay from this segment has seen the node's latest record."""
    return now.live(g) & ~now.cut()


def is_pending(now: State, g: Segment, b: Ballot, s: Slot, e: Entry) -> Term:
    """A `ChosenEnd` above the slot would confirm this vote."""
    return now.pending(g, s) & now.logged(g, b, s, e)


# ---- Memory


@clause
def only_chosen_is_learnt(now: State) -> list[Term]:
    """This is what the proof of agreement supplies. No other clause depends on it."""
    return [forall(lambda s, e: implies(now.learnt(s, e), chosen(s, e)))]


@clause
def passed_is_known(now: State) -> list[Term]:
    """The replica knows an entry for each passed slot that it still holds, and it has learnt what it knows."""
    return [
        forall(lambda s: implies(now.passed(s), ~now.compacted(s), exists(lambda e: now.known(s, e)))),
        forall(lambda s, e: implies(now.known(s, e), now.learnt(s, e))),
    ]


# ---- The log


@clause
def replays_are_tidy(now: State) -> list[Term]:
    """A replay has one vote for a slot, and no slot that is both pending and confirmed."""
    return [
        forall(
            lambda g, s, b1, e1, b2, e2: implies(
                now.live(g), now.logged(g, b1, s, e1), now.logged(g, b2, s, e2), (b1 == b2) & (e1 == e2)
            )
        ),
        forall(lambda g, s, e: implies(now.live(g), now.pending(g, s), ~now.confirmed(g, s, e))),
    ]


@clause
def deletion_adds_nothing(now: State) -> list[Term]:
    """A replay from a later segment finds only what one from an earlier segment finds. It may confirm a vote later."""

    def are_ordered(g1: Segment, g2: Segment) -> Term:
        return now.live(g1) & now.live(g2) & at_most(g1, g2)

    return [
        forall(lambda g1, g2, b, s, e: implies(are_ordered(g1, g2), now.logged(g2, b, s, e), now.logged(g1, b, s, e))),
        forall(lambda g1, g2, s, e: implies(are_ordered(g1, g2), now.confirmed(g2, s, e), now.confirmed(g1, s, e))),
        forall(
            lambda g1, g2, b, s, e: implies(
                are_ordered(g1, g2), is_pending(now, g2, b, s, e), now.pending(g1, s) | now.confirmed(g1, s, e)
            )
        ),
    ]


@clause
def memory_has_the_log(now: State) -> list[Term]:
    """From its `compacted_end` on, the replica holds all that a replay finds, and no other vote in these slots."""
    return [
        forall(
            lambda g, b, s, e: implies(is_current(now, g), ~now.compacted(s), now.logged(g, b, s, e), now.vote(b, s, e))
        ),
        forall(lambda g, s, e: implies(is_current(now, g), ~now.compacted(s), now.confirmed(g, s, e), now.known(s, e))),
        forall(lambda s, b1, e1, b2, e2: implies(now.vote(b1, s, e1), now.vote(b2, s, e2), (b1 == b2) & (e1 == e2))),
        forall(lambda b, s, e: implies(now.vote(b, s, e), ~now.compacted(s))),
    ]


# ---- The heart of recovery


@clause
def pending_votes_have_won(now: State) -> list[Term]:
    """Once the replica knows the entry of a slot, or has passed it, a pending vote there is for this entry.

    A vote that has lost is no longer pending: `Chosen`, `Installed` or a State record follows it.
    """

    def awaits(g: Segment, b: Ballot, s: Slot, e: Entry) -> Term:
        return is_current(now, g) & is_pending(now, g, b, s, e)

    return [
        forall(lambda g, b, s, e, e1: implies(awaits(g, b, s, e), now.known(s, e1), now.known(s, e))),
        forall(lambda g, b, s, e: implies(awaits(g, b, s, e), now.passed(s), ~now.skipped(s), now.learnt(s, e))),
    ]


@clause
def confirmed_is_learnt(now: State) -> list[Term]:
    """The second goal is a clause itself."""
    return recovered_is_learnt(now)
