"""Fresh reads, and the clauses that imply them together with those of `learning`.

`testing/scripted/src/specification/members/reads.rs` checks two of these clauses on the shipped replicas.
"""

from logic import Slot, Term, at_most, below, exists, forall, implies
from members.axioms import member
from members.invariant import is_elected
from specification import Registry

from .actions import is_filled_below, stops_below
from .state import State

clause = Registry()


def was_chosen(now: State, s: Slot) -> Term:
    return exists(lambda c, b, e, q: now.earlier(c, b, s, e, q))


def freshness(now: State) -> list[Term]:
    """P7: the read waits for each slot that any node had passed when it arrived."""
    return [forall(lambda s, end: implies(was_chosen(now, s), now.confirmed(end), below(s, end)))]


@clause
def the_read_arrives_first(now: State) -> list[Term]:
    """Nothing happens for the read before it has arrived."""
    return [
        forall(lambda c, b, end: implies(now.round(c, b, end), now.arrived())),
        forall(lambda n, b: implies(now.acknowledged(n, b), now.arrived())),
        forall(lambda end: implies(now.confirmed(end), now.arrived())),
        forall(lambda s: implies(was_chosen(now, s), now.arrived())),
    ]


@clause
def earlier_slots_are_a_prefix(now: State) -> list[Term]:
    """The slots that were chosen when the read arrived are the beginning of the log."""
    return [
        forall(lambda c, b, s, e, q: implies(now.earlier(c, b, s, e, q), now.chosen(c, b, s, e, q))),
        forall(
            lambda c, b, s, s1, e, q: implies(
                was_chosen(now, s1), at_most(s, s1), now.chosen(c, b, s, e, q), now.earlier(c, b, s, e, q)
            )
        ),
    ]


@clause
def replaced_leaders_get_no_quorum(now: State) -> list[Term]:
    """The voters of an earlier slot had left all lower ballots. So they acknowledge none of those."""
    return [
        forall(
            lambda n, c, b, b1, s, e, q: implies(
                now.earlier(c, b1, s, e, q), member(n, q), below(b, b1), ~now.acknowledged(n, b)
            )
        )
    ]


@clause
def rounds_have_leaders(now: State) -> list[Term]:
    """A round belongs to a leader, which has filled the slots that the read waits for."""
    return [
        forall(lambda c, b, end: implies(now.round(c, b, end), is_elected(now, c, b) & now.begun(c, end))),
        forall(lambda c, b, end: implies(now.round(c, b, end), is_filled_below(now, c, b, end))),
    ]


@clause
def rounds_cover_the_past(now: State) -> list[Term]:
    """Unless its leader has adopted a change, a round waits for the earlier slots of its own ballot and lower ones."""
    return [
        forall(
            lambda c, c1, b, b1, s, end, e, q: implies(
                now.round(c, b, end),
                now.earlier(c1, b1, s, e, q),
                at_most(c1, c),
                at_most(b1, b),
                below(s, end) | stops_below(now, c, b, end),
            )
        )
    ]


@clause
def confirmed_reads_are_fresh(now: State) -> list[Term]:
    """This is the goal itself. It holds forever, because `earlier` never changes after the read has arrived."""
    return freshness(now)
