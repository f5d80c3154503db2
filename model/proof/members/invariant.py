"""Agreement across changes of the members, and the inductive invariant that implies it.

`testing/scripted/src/specification/members/clauses.rs` checks the last five clauses on the shipped replicas.
"""

from logic import Ballot, Entry, Quorum, Slot, Term, at_most, below, exists, forall, implies
from specification import Registry

from .actions import ends_at, is_filled
from .axioms import Membership, follows, is_change, member, quorum_of, replaces
from .state import State

clause = Registry()


def agreement(now: State) -> list[Term]:
    """P4: all leaders that decide a slot decide the same entry, whatever members they have."""
    return [
        forall(
            lambda c1, c2, b1, b2, s, e1, e2, q1, q2: implies(
                now.decided(c1, b1, s, e1, q1), now.decided(c2, b2, s, e2, q2), e1 == e2
            )
        )
    ]


def choosable(now: State, c: Membership, b: Ballot, s: Slot, e: Entry, q: Quorum) -> Term:
    """The quorum has voted for the proposal, or still could: no member has left the ballot without this vote."""
    nobody_refuses = forall(lambda n: implies(member(n, q), now.left(n, b), now.voted(n, c, b, s, e)))
    return now.proposed(c, b, s, e) & quorum_of(q, c) & nobody_refuses


def ended_by(now: State, c: Membership, b: Ballot) -> Term:
    """The ballot has decided the change that replaced the membership."""
    return exists(lambda s, e, q: now.ended(c, b, s, e, q))


def has_proposal(now: State, c: Membership, b: Ballot, s: Slot) -> Term:
    return exists(lambda e: now.proposed(c, b, s, e))


def has_begun(now: State, c: Membership) -> Term:
    return exists(lambda s: now.begun(c, s))


def is_prepared(now: State, c: Membership, b: Ballot) -> Term:
    return exists(lambda end: now.prepare(c, b, end))


def is_elected(now: State, c: Membership, b: Ballot) -> Term:
    return exists(lambda q: now.elected(c, b, q))


# ---- Paxos within one ballot.


@clause
def ballots_have_one_membership(now: State) -> list[Term]:
    """A ballot belongs to one membership, which has taken effect. Only a prepared ballot has skipped slots."""
    return [
        forall(lambda c1, c2, b: implies(is_prepared(now, c1, b), is_prepared(now, c2, b), c1 == c2)),
        forall(lambda c, b, end: implies(now.prepare(c, b, end), now.begun(c, end))),
        forall(lambda n, c, b: implies(now.promise(n, c, b), is_prepared(now, c, b))),
        forall(lambda c, b, s: implies(now.skipped(c, b, s), is_prepared(now, c, b))),
    ]


@clause
def leaders_are_elected(now: State) -> list[Term]:
    """A quorum of its own voters has promised a leader's ballot, and has left all lower ones."""
    return [
        forall(lambda c, b, q: implies(now.elected(c, b, q), quorum_of(q, c) & is_prepared(now, c, b))),
        forall(lambda n, c, b, b1, q: implies(now.elected(c, b, q), member(n, q), below(b1, b), now.left(n, b1))),
        forall(lambda n, c, b, b1: implies(now.promise(n, c, b), below(b1, b), now.left(n, b1))),
        forall(lambda c, b: implies(exists(lambda s: has_proposal(now, c, b, s)), is_elected(now, c, b))),
    ]


@clause
def leaders_fill_slots_in_order(now: State) -> list[Term]:
    """A leader proposes once for a slot, above the `since` of its members. It leaves no gap, and stops at a change."""
    return [
        forall(lambda c, b, s, e1, e2: implies(now.proposed(c, b, s, e1), now.proposed(c, b, s, e2), e1 == e2)),
        forall(lambda c, b, s, e: implies(now.proposed(c, b, s, e), now.begun(c, s))),
        forall(
            lambda c, b, s: implies(
                exists(lambda s1: has_proposal(now, c, b, s1) & below(s, s1)), is_filled(now, c, b, s)
            )
        ),
        forall(
            lambda c, b, s, s1, e: implies(
                now.proposed(c, b, s, e), is_change(e), has_proposal(now, c, b, s1), at_most(s1, s)
            )
        ),
    ]


@clause
def decisions_have_votes(now: State) -> list[Term]:
    """A decision has the votes of a quorum. A vote is for a proposal, and its node has left all lower ballots."""
    return [
        forall(lambda n, c, b, s, e: implies(now.voted(n, c, b, s, e), now.proposed(c, b, s, e))),
        forall(lambda n, c, b, b1, s, e: implies(now.voted(n, c, b, s, e), below(b1, b), now.left(n, b1))),
        forall(lambda c, b, s, e, q: implies(now.decided(c, b, s, e, q), quorum_of(q, c) & now.proposed(c, b, s, e))),
        forall(lambda n, c, b, s, e, q: implies(now.decided(c, b, s, e, q), member(n, q), now.voted(n, c, b, s, e))),
    ]


# ---- The log makes a chain of memberships.


@clause
def the_log_is_decided(now: State) -> list[Term]:
    """The log has decided entries, and no hole. A membership ends by a change that one of its ballots has decided."""
    return [
        forall(lambda s, s1: implies(now.passed(s), below(s1, s), now.passed(s1))),
        forall(lambda c, b, s, e, q: implies(now.chosen(c, b, s, e, q), now.decided(c, b, s, e, q) & now.passed(s))),
        forall(lambda c, b, s, e, q: implies(now.ended(c, b, s, e, q), now.chosen(c, b, s, e, q) & replaces(e, c))),
    ]


@clause
def memberships_form_a_chain(now: State) -> list[Term]:
    """A membership begins only after all earlier ones have ended, and above their changes."""
    return [
        forall(
            lambda c: implies(
                exists(lambda c2: has_begun(now, c2) & below(c, c2)), exists(lambda s: ends_at(now, c, s))
            )
        ),
        forall(lambda c, c2, s, s2: implies(ends_at(now, c, s), below(c, c2), now.begun(c2, s2), below(s, s2))),
        forall(lambda c, s, s1: implies(now.begun(c, s), below(s, s1), now.begun(c, s1))),
    ]


@clause
def leaders_skip_no_change(now: State) -> list[Term]:
    """A leader skips only chosen slots, and never the change that replaces its members."""
    return [
        forall(lambda c, b, s: implies(now.skipped(c, b, s), now.passed(s) & ~ends_at(now, c, s))),
        forall(lambda c, b, s, end: implies(now.prepare(c, b, end), below(s, end), now.skipped(c, b, s))),
    ]


# ---- The reasons why changes are safe.


@clause
def ballots_grow_with_memberships(now: State) -> list[Term]:
    """A leader's ballot is above those that ended all earlier memberships, because one of their voters has promised."""
    return [
        forall(
            lambda n, c, c2, b, b2, s, e, q: implies(
                now.ended(c, b, s, e, q), member(n, q), below(c, c2), now.promise(n, c2, b2), below(b, b2)
            )
        ),
        forall(lambda c, c2, b, b2: implies(ended_by(now, c, b), below(c, c2), is_elected(now, c2, b2), below(b, b2))),
    ]


@clause
def former_members_stop(now: State) -> list[Term]:
    """From the ballot that has decided a change on, no leader of the replaced members proposes above the change."""
    return [
        forall(
            lambda c, b, b1, s, s1, e, q: implies(
                now.ended(c, b, s, e, q), at_most(b, b1), has_proposal(now, c, b1, s1), at_most(s1, s)
            )
        )
    ]


@clause
def changes_are_above_the_past(now: State) -> list[Term]:
    """A change of a membership lies above all that earlier ones can still decide.

    So at most two successive memberships can decide a slot, and their quorums share a node.
    """
    return [
        forall(lambda c, c1, b, s, e: implies(now.proposed(c1, b, s, e), replaces(e, c), now.begun(c, s))),
        forall(
            lambda c, c1, c2, b, b1, s, s1, e, e1, q: implies(
                now.proposed(c2, b, s, e),
                replaces(e, c),
                below(c1, c),
                choosable(now, c1, b1, s1, e1, q),
                below(s1, s),
            )
        ),
        forall(
            lambda c, c1, b, s, e, q: implies(
                choosable(now, c1, b, s, e, q), below(c1, c), now.begun(c, s), follows(c, c1)
            )
        ),
    ]


@clause
def dropped_votes_have_lost(now: State) -> list[Term]:
    """No quorum with this node can decide a proposal for which it has dropped its vote."""
    return [
        forall(lambda n, c, b, s, e: implies(now.dropped(n, c, b, s, e), now.voted(n, c, b, s, e))),
        forall(
            lambda n, c, b, s, e, q: implies(now.dropped(n, c, b, s, e), member(n, q), ~choosable(now, c, b, s, e, q))
        ),
    ]


# ---- The heart of Paxos, across all memberships.


@clause
def proposals_are_safe(now: State) -> list[Term]:
    """If an entry is choosable at some ballot, no higher ballot proposes another one."""
    return [
        forall(
            lambda c1, c2, b1, b2, s, e1, e2, q: implies(
                choosable(now, c1, b1, s, e1, q), below(b1, b2), now.proposed(c2, b2, s, e2), e1 == e2
            )
        )
    ]
