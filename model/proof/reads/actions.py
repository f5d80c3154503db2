"""The steps of a read. All actions of `learning` may happen between them. Reads under a lease aren't covered.

`testing/scripted/src/specification/members/reads.rs` checks the same guards on the shipped replicas.
"""

from dataclasses import replace

from learning.actions import leads
from logic import Ballot, Node, Quorum, Slot, Term, below, exists, forall, implies
from members.actions import is_filled, is_reported
from members.axioms import Membership, is_change, member, quorum_of
from specification import Registry, Step

from .lemmas import why_it_is_fresh, why_reports_suffice
from .state import State

action = Registry()


@action
def arrive(now: State) -> Step:
    """A client sends the read."""
    return Step({"it is new": ~now.arrived()}, replace(now, arrived=now.arrived.add(), earlier=now.chosen))


def is_filled_below(now: State, c: Membership, b: Ballot, end: Slot) -> Term:
    return forall(lambda s: implies(below(s, end), is_filled(now, c, b, s)))


def stops_below(now: State, c: Membership, b: Ballot, end: Slot) -> Term:
    """The leader has filled a slot below `end` with a change. So it has ignored the reports above that slot."""
    return exists(lambda s, e: below(s, end) & now.proposed(c, b, s, e) & is_change(e))


def waits_below(now: State, n: Node, c: Membership, b: Ballot, q: Quorum, end: Slot) -> dict[str, Term]:
    """A leader makes the read wait for the slots below `end`, the higher of its `barrier_end` and its `chosen_end`."""
    is_above_reports = forall(lambda b1, s: implies(is_reported(now, b, q, b1, s), below(s, end)))
    return {
        "it leads": leads(now, n, c, b) & now.elected(c, b, q) & now.begun(c, end),
        "it has filled these slots": is_filled_below(now, c, b, end),
        "the read waits for all reports": is_above_reports | stops_below(now, c, b, end),
        "the read waits for its chosen_end": forall(lambda s: implies(now.reached(n, s), below(s, end))),
    }


# ---- At the leader: replica/reader.rs


@action
def begin_round(now: State, n: Node, c: Membership, b: Ballot, q: Quorum, end: Slot) -> Step:
    """A leader sends heartbeats with a new round. If it prepares again, the read gets another round."""
    guards = {"the read has arrived": now.arrived()} | waits_below(now, n, c, b, q, end)
    return Step(guards, replace(now, round=now.round.add(c, b, end)), why_reports_suffice(now, c, b, q))


@action
def acknowledge(now: State, n: Node, c: Membership, b: Ballot, end: Slot) -> Step:
    """A node answers a heartbeat of the read's round, or of a later one. The leader counts itself in the same way."""
    guards = {"the round has begun": now.round(c, b, end), "it has promised no higher ballot": ~now.left(n, b)}
    return Step(guards, replace(now, acknowledged=now.acknowledged.add(n, b)))


@action
def confirm(now: State, c: Membership, b: Ballot, end: Slot, q: Quorum) -> Step:
    """A leader confirms the read. If it has adopted a change, later members may have gone on. See `blocks_reads`."""
    guards = {
        "the round has begun": now.round(c, b, end),
        "it counts its own voters": quorum_of(q, c),
        "a quorum has acknowledged": forall(lambda n: implies(member(n, q), now.acknowledged(n, b))),
        "it has adopted no change": ~stops_below(now, c, b, end),
    }
    return Step(guards, replace(now, confirmed=now.confirmed.add(end)), why_it_is_fresh(now, c, b, end))


# ---- At a follower: replica/follower_reads.rs


@action
def ask_leader(now: State, n: Node, b: Ballot) -> Step:
    """A follower sends a ReadIndex, which also acknowledges the ballot."""
    guards = {"the read has arrived": now.arrived(), "it has promised no higher ballot": ~now.left(n, b)}
    return Step(guards, replace(now, acknowledged=now.acknowledged.add(n, b)))


@action
def answer_follower(now: State, n: Node, m: Node, c: Membership, b: Ballot, q: Quorum, end: Slot, q1: Quorum) -> Step:
    """The leader `n` sends its `chosen_end` to the follower `m`, without a round. The two are the quorum `q1`."""
    guards = waits_below(now, n, c, b, q, end) | {
        "the follower has asked": now.acknowledged(m, b),
        "it has promised no higher ballot": ~now.left(n, b),
        "the two are a quorum": quorum_of(q1, c) & forall(lambda n1: implies(member(n1, q1), (n1 == n) | (n1 == m))),
        "it has passed no change": ~stops_below(now, c, b, end),
    }
    lemmas = why_reports_suffice(now, c, b, q) + why_it_is_fresh(now, c, b, end)
    return Step(guards, replace(now, confirmed=now.confirmed.add(end)), lemmas)
