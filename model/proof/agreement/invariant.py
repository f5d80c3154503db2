"""The goals, and the inductive invariant that implies them.

`testing/scripted/src/specification/clauses.rs` checks clauses with the same names on the shipped replicas.
"""

import z3
from logic import Ballot, Entry, Node, Quorum, Slot, Term, at_most, below, exists, forall, implies, variables
from specification import Registry

from .actions import has_promised
from .axioms import member, owns
from .state import State

# A clause is a list of formulas, all of which hold.
clause = Registry()

# Each use of `chosen` has the same variables. The solver then needs one quorum for a chosen entry, and not one for each
# clause. With more quorums, it sometimes gives up.
SOME_BALLOT, SOME_QUORUM, VOTER = variables(lambda b, q, n: None)


def has_chosen(now: State, q: Quorum, b: Ballot, s: Slot, e: Entry) -> Term:
    """The votes of the quorum for the entry have become durable, at one ballot. This stays true forever."""
    return z3.ForAll(VOTER, implies(member(VOTER, q), now.voted(VOTER, b, s, e)))


def chosen(now: State, s: Slot, e: Entry) -> Term:
    """Some quorum has chosen the entry at some ballot."""
    return z3.Exists([SOME_BALLOT, SOME_QUORUM], has_chosen(now, SOME_QUORUM, SOME_BALLOT, s, e))


def agreement(now: State) -> list[Term]:
    """P4: a slot has at most one chosen entry, and no two nodes ever learn different ones."""
    return [
        # Of any two ballots, one is at most the other. Without this order, the solver sometimes gives up.
        forall(
            lambda q1, q2, b1, b2, s, e1, e2: implies(
                at_most(b1, b2), has_chosen(now, q1, b1, s, e1), has_chosen(now, q2, b2, s, e2), e1 == e2
            )
        ),
        forall(lambda n, m, s, e1, e2: implies(now.learnt(n, s, e1), now.learnt(m, s, e2), e1 == e2)),
    ]


def no_gaps(now: State) -> list[Term]:
    """P5: each slot below the `chosen_end` of a node has a chosen entry. So no node skips an undecided slot."""
    return [forall(lambda n, s: implies(now.passed(n, s), exists(lambda e: chosen(now, s, e))))]


def cast(now: State, n: Node, b: Ballot, s: Slot, e: Entry) -> Term:
    """The vote has become durable, or still may."""
    return now.voted(n, b, s, e) | now.unsynced(n, b, s, e)


def choosable(now: State, b: Ballot, s: Slot, e: Entry, q: Quorum) -> Term:
    """The quorum has chosen the entry at this ballot, or still could: no member has left it without this vote."""
    return forall(lambda n: implies(member(n, q), now.disk_left(n, b), cast(now, n, b, s, e)))


def is_offered(now: State, b: Ballot, s: Slot, e: Entry) -> Term:
    """The ballot has proposed the entry, or still may."""
    return now.proposed(b, s, e) | now.allowed(b, s, e)


# ---- A ballot proposes one entry for each slot (P3).


@clause
def ballots_are_durable(now: State) -> list[Term]:
    """A ballot is on the disk of its owner before anybody uses it. So its owner can't use it again after a crash."""
    return [
        forall(lambda n, b: implies(now.prepare(b), owns(n, b), has_promised(now.disk_left, n, b))),
        forall(lambda n, b: implies(now.promise(n, b) | now.leading(n, b), now.prepare(b))),
        forall(lambda b, s, e: implies(now.proposed(b, s, e) | now.notice(b, s), now.prepare(b))),
    ]


@clause
def ballots_are_owned(now: State) -> list[Term]:
    """Candidates and leaders use their own ballots. A candidate's ballot has no proposal and no commit notice yet."""
    return [
        forall(lambda n, b: implies(now.campaigning(n, b) | now.leading(n, b), owns(n, b))),
        forall(lambda n, b: implies(now.campaigning(n, b), ~now.leading(n, b))),
        forall(lambda n, b, s, e: implies(now.campaigning(n, b), ~now.proposed(b, s, e) & ~now.notice(b, s))),
    ]


@clause
def one_proposal(now: State) -> list[Term]:
    """A ballot has at most one proposal for a slot, and its leader will make no second one."""
    return [
        forall(lambda b, s, e1, e2: implies(now.proposed(b, s, e1), now.proposed(b, s, e2), e1 == e2)),
        forall(lambda b, s, e1, e2: implies(now.proposed(b, s, e1), ~now.allowed(b, s, e2))),
    ]


# ---- A promise tells the truth, and is kept (P1, P2).


@clause
def votes_are_proposed(now: State) -> list[Term]:
    """Every vote is for a proposal, whether it is in memory, on a disk or in a message."""
    return [
        forall(lambda n, b, s, e: implies(cast(now, n, b, s, e), now.proposed(b, s, e))),
        forall(lambda n, b, s, e: implies(now.vote(n, b, s, e) | now.disk_vote(n, b, s, e), now.proposed(b, s, e))),
        forall(lambda n, b, b1, s, e: implies(now.reported(n, b, b1, s, e), now.proposed(b1, s, e))),
    ]


@clause
def promises_are_kept(now: State) -> list[Term]:
    """A promise that was sent is on disk, and the promise in memory is at least as high."""
    return [
        forall(lambda n, b: implies(now.disk_left(n, b), now.left(n, b))),
        forall(lambda n, b: implies(now.promise(n, b), has_promised(now.disk_left, n, b))),
        forall(lambda n, b, s: implies(now.covers(n, b, s), has_promised(now.left, n, b))),
    ]


@clause
def memory_keeps_votes(now: State) -> list[Term]:
    """From its `chosen_end` on, a node remembers its votes."""
    return [forall(lambda n, b, s, e: implies(cast(now, n, b, s, e), ~now.passed(n, s), now.vote(n, b, s, e)))]


@clause
def disk_keeps_votes(now: State) -> list[Term]:
    """From its `trimmed_end` on, a disk holds the durable votes."""
    return [forall(lambda n, b, s, e: implies(now.voted(n, b, s, e), ~now.trimmed(n, s), now.disk_vote(n, b, s, e)))]


@clause
def reports_are_complete(now: State) -> list[Term]:
    """In the slots that it covers, a promise contains all votes of its node at lower ballots, even later ones."""
    return [
        forall(
            lambda n, b, b1, s, e: implies(
                now.covers(n, b, s), cast(now, n, b1, s, e), below(b1, b), now.reported(n, b, b1, s, e)
            )
        )
    ]


# ---- The heart of Paxos.


@clause
def proposals_are_safe(now: State) -> list[Term]:
    """If an entry is choosable at some ballot, no higher ballot offers another one."""
    return [
        forall(
            lambda b1, b2, s, e1, e2, q: implies(
                choosable(now, b1, s, e1, q), below(b1, b2), is_offered(now, b2, s, e2), e1 == e2
            )
        )
    ]


# ---- Nodes learn only what is chosen.


@clause
def leaders_have_won(now: State) -> list[Term]:
    """Each proposal of a leader below its `chosen_end` is chosen."""
    return [
        forall(
            lambda n, b, s, e: implies(now.leading(n, b), now.proposed(b, s, e), now.passed(n, s), chosen(now, s, e))
        )
    ]


@clause
def notices_are_true(now: State) -> list[Term]:
    """Each proposal that a commit notice covers is chosen, and the leader will add no other."""
    return [
        forall(lambda b, s, e: implies(now.notice(b, s), now.proposed(b, s, e), chosen(now, s, e))),
        forall(lambda n, b, s: implies(now.notice(b, s), now.leading(n, b), now.passed(n, s))),
    ]


@clause
def announcements_are_true(now: State) -> list[Term]:
    """Promises, catch-ups and snapshots call only chosen entries chosen."""
    return [
        forall(lambda s, e: implies(now.announced(s, e), chosen(now, s, e))),
        forall(lambda b, s, e: implies(now.same(b, s, e), now.proposed(b, s, e) & now.announced(s, e))),
    ]


@clause
def learnt_is_chosen(now: State) -> list[Term]:
    """Each entry that a node has ever taken for chosen is chosen."""
    return [forall(lambda n, s, e: implies(now.learnt(n, s, e), chosen(now, s, e)))]


@clause
def passed_is_chosen(now: State) -> list[Term]:
    """Each slot below a `chosen_end` or a `trimmed_end` has an entry that some node has learnt, and so is chosen."""
    return [
        forall(lambda n, s: implies(now.passed(n, s) | now.trimmed(n, s), exists(lambda m, e: now.learnt(m, s, e))))
    ]
