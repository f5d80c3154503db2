"""The goals, and the clauses that imply them together with those of `members`.

The goals justify the guards of `members` and `reads` that read the state of the whole group. For the slots that a
promise doesn't cover, `agreement` proves that with fixed members, and walks check it across changes.
"""

from logic import Entry, Slot, Term, below, forall, implies
from members.invariant import is_elected
from specification import Registry

from .actions import has_vote
from .state import State, owns

clause = Registry()


def has_won(now: State, s: Slot, e: Entry) -> Term:
    """The first node that passed the slot had this entry."""
    return now.passed(s) & forall(lambda c, b, e1, q: implies(now.chosen(c, b, s, e1, q), e1 == e))


def true_logs(now: State) -> list[Term]:
    """P4, P5: each node has a part of the one log. So "its slots are chosen" holds for its `chosen_end`."""
    return [
        forall(lambda n, s: implies(now.reached(n, s), now.passed(s))),
        forall(lambda n, s, e: implies(now.learnt(n, s, e), has_won(now, s, e))),
    ]


def complete_promises(now: State) -> list[Term]:
    """In the slots that promises cover, a leader sees all that `is_reported`. What they call chosen is decided."""
    return [
        forall(
            lambda n, c, b, b1, s, e: implies(
                now.covers(n, b, s), has_vote(now, n, c, b1, s, e), below(b1, b), now.reported(n, b, c, b1, s, e)
            )
        ),
        forall(
            lambda n, c, b, b1, s, e: implies(now.reported(n, b, c, b1, s, e), now.proposed(c, b1, s, e) & below(b1, b))
        ),
        forall(lambda c, b, s, e, q: implies(now.vouched(c, b, s, e, q), now.decided(c, b, s, e, q))),
    ]


# ---- Nodes learn only what has won.


@clause
def leaders_have_won(now: State) -> list[Term]:
    """Each Accept is a proposal. Below the `chosen_end` of its leader, it has won."""
    return [
        forall(lambda c, b, s, e: implies(now.accept(c, b, s, e), now.proposed(c, b, s, e))),
        forall(
            lambda n, c, b, s, e: implies(
                now.accept(c, b, s, e), owns(n, b), ~now.retired(b), now.reached(n, s), has_won(now, s, e)
            )
        ),
    ]


@clause
def notices_are_true(now: State) -> list[Term]:
    """Each Accept that a commit notice covers has won, and the leader will send no other."""
    return [
        forall(lambda c, b, s, e: implies(now.notice(c, b, s), now.accept(c, b, s, e), has_won(now, s, e))),
        forall(lambda n, c, b, s: implies(now.notice(c, b, s), owns(n, b), ~now.retired(b), now.reached(n, s))),
        forall(lambda c, b, s: implies(now.notice(c, b, s), is_elected(now, c, b))),
    ]


@clause
def announcements_are_true(now: State) -> list[Term]:
    """Catch-ups and snapshots contain only entries that have won."""
    return [
        forall(lambda s, e: implies(now.announced(s, e), has_won(now, s, e))),
        forall(lambda c, b, s, e: implies(now.same(c, b, s, e), now.accept(c, b, s, e) & now.announced(s, e))),
        forall(lambda s: implies(now.saved(s), now.passed(s))),
    ]


@clause
def learnt_is_chosen(now: State) -> list[Term]:
    """This is the first goal itself."""
    return true_logs(now)


@clause
def leaders_learn_first(now: State) -> list[Term]:
    """A leader has passed each slot that is chosen at its ballot. `reads` needs that."""
    return [
        forall(
            lambda n, c, b, s, e, q: implies(now.chosen(c, b, s, e, q), owns(n, b), ~now.retired(b), now.reached(n, s))
        )
    ]


# ---- A promise misses no vote.


@clause
def memory_keeps_votes(now: State) -> list[Term]:
    """From its `chosen_end` on, a node has all votes since it joined the group."""
    return [
        forall(
            lambda n, c, b, s, e: implies(now.trimmed(n, c, b, s, e), ~now.dropped(n, c, b, s, e), now.reached(n, s))
        )
    ]


@clause
def reports_are_complete(now: State) -> list[Term]:
    """The second goal stays true, because no lower vote follows a promise."""
    has_left = forall(lambda n, b, b1, s: implies(now.covers(n, b, s), below(b1, b), now.left(n, b1)))
    return [has_left, *complete_promises(now)]
