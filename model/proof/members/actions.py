"""Everything that a node can do while the members change.

`testing/scripted/src/specification/members/actions.rs` checks the same guards on the shipped replicas.
"""

from dataclasses import replace

from logic import Ballot, Entry, Node, Quorum, Slot, Term, at_most, below, exists, forall, implies
from specification import Registry, Step

from .axioms import FIRST, Membership, follows, is_change, member, quorum_of, replaces
from .state import State

action = Registry()


def is_passed_below(now: State, end: Slot) -> Term:
    return forall(lambda s: implies(below(s, end), now.passed(s)))


def ends_at(now: State, c: Membership, s: Slot) -> Term:
    return exists(lambda b, e, q: now.ended(c, b, s, e, q))


def has_log(now: State, c: Membership, end: Slot) -> dict[str, Term]:
    """A replica with a state has applied the slots below `end`, and these have made its membership `c`."""
    return {
        "its slots are chosen": is_passed_below(now, end),
        "its members have begun": now.begun(c, end),
        "its members haven't ended": forall(lambda s: implies(below(s, end), ~ends_at(now, c, s))),
    }


def is_reported(now: State, b: Ballot, q: Quorum, b1: Ballot, s: Slot) -> Term:
    """A promise of the quorum for `b` has a vote at `b1`. `learning` shows that promises have all lower votes."""
    has_vote = exists(lambda n, c, e: member(n, q) & now.voted(n, c, b1, s, e) & ~now.dropped(n, c, b1, s, e))
    return below(b1, b) & has_vote


# ---- Phase 1: replica/candidate.rs and replica/acceptor.rs


@action
def raise_promise(now: State, n: Node, b: Ballot) -> Step:
    """A node sees a higher ballot."""
    return Step({}, replace(now, left=now.left.add(n, where=lambda b1: below(b1, b))))


@action
def campaign(now: State, c: Membership, b: Ballot, end: Slot) -> Step:
    """A node becomes a candidate. Its ballot belongs to its present membership forever."""
    guards = has_log(now, c, end) | {"the ballot is new": forall(lambda c1, end1: ~now.prepare(c1, b, end1))}
    skipped = now.skipped.add(c, b, where=lambda s: below(s, end))
    return Step(guards, replace(now, prepare=now.prepare.add(c, b, end), skipped=skipped))


def answer_prepare(now: State, n: Node, c: Membership, b: Ballot, end: Slot, end1: Slot) -> Step:
    """The part that both kinds of promises share. `end` is the candidate's `chosen_end`, and `end1` the node's."""
    guards = {"the ballot is prepared": now.prepare(c, b, end), "it has promised no higher ballot": ~now.left(n, b)}
    skipped = now.skipped.add(c, b, where=lambda s: below(s, end1))
    return Step(guards, replace(raise_promise(now, n, b).after, promise=now.promise.add(n, c, b), skipped=skipped))


@action
def promise(now: State, n: Node, c: Membership, b: Ballot, end: Slot, c1: Membership, end1: Slot) -> Step:
    """A node with the membership `c1` promises a ballot. It needn't be a member of `c`. See `knows_members`."""
    step = answer_prepare(now, n, c, b, end, end1)
    guards = step.guards | has_log(now, c1, end1) | {"the candidate knows its members": now.begun(c1, end)}
    return Step(guards, step.after)


@action
def promise_without_state(now: State, n: Node, c: Membership, b: Ballot, end: Slot, s: Slot, end1: Slot) -> Step:
    """A node that has just joined, or has lost its checkpoint, only guesses the members. Its log begins at `s`.

    The code also compares the candidate with its guess. The guess may be wrong, so that is no guard here.
    """

    def is_hidden(s1: Slot) -> Term:
        return at_most(s, s1) & at_most(end, s1) & below(s1, end1)

    step = answer_prepare(now, n, c, b, end, end1)
    guards = step.guards | {
        "its slots are chosen": is_passed_below(now, end1),
        "its log has the candidate's open slots": at_most(s, end),
        "it hides no change": forall(
            lambda c1, b1, s1, e, q: implies(now.chosen(c1, b1, s1, e, q), is_hidden(s1), ~is_change(e))
        ),
    }
    return Step(guards, step.after)


@action
def elect(now: State, c: Membership, b: Ballot, end: Slot, q: Quorum, c1: Membership) -> Step:
    """A candidate becomes the leader. `c1` only gives the solver a name for the membership before `c`."""
    guards = {
        "it is a candidate": now.prepare(c, b, end) & ((c == FIRST) | follows(c, c1)),
        "it counts its own voters": quorum_of(q, c),
        "a quorum has promised": forall(lambda n: implies(member(n, q), now.promise(n, c, b))),
    }
    return Step(guards, replace(now, elected=now.elected.add(c, b, q)))


@action
def catch_up(now: State, c: Membership, b: Ballot, end: Slot, end1: Slot) -> Step:
    """A candidate or leader moves its `chosen_end` to `end1`, and keeps its ballot. See `end_replaced_ballot`."""
    guards = {
        "the ballot is prepared": now.prepare(c, b, end),
        "its slots are chosen": is_passed_below(now, end1),
        "its members haven't ended": has_log(now, c, end1)["its members haven't ended"],
    }
    return Step(guards, replace(now, skipped=now.skipped.add(c, b, where=lambda s: below(s, end1))))


# ---- Phase 2: `adopted` in replica/candidate.rs, and replica/leader.rs


def is_filled(now: State, c: Membership, b: Ballot, s: Slot) -> Term:
    return now.skipped(c, b, s) | exists(lambda e: now.proposed(c, b, s, e))


def fill(now: State, c: Membership, b: Ballot, q: Quorum, s: Slot, e: Entry, own: dict[str, Term]) -> Step:
    """A leader fills its slots in order, and stops at a change. Each way to find the entry has its `own` guards."""
    guards = {
        "it leads": now.elected(c, b, q),
        "its members have begun": now.begun(c, s),
        "the slot is above its proposals": forall(lambda s1, e1: implies(now.proposed(c, b, s1, e1), below(s1, s))),
        "it leaves no gap": forall(lambda s1: implies(below(s1, s), is_filled(now, c, b, s1))),
        "it stops at a change": forall(lambda s1, e1: implies(now.proposed(c, b, s1, e1), ~is_change(e1))),
    }
    return Step(guards | own, replace(now, proposed=now.proposed.add(c, b, s, e)))


@action
def adopt_vote(now: State, c: Membership, b: Ballot, q: Quorum, s: Slot, e: Entry, c1: Membership, b1: Ballot) -> Step:
    """A new leader adopts the highest reported vote. It may be of any membership, and for an outdated change."""
    guards = {
        "a lower ballot has proposed the entry": now.proposed(c1, b1, s, e) & below(b1, b),
        "no report is higher": forall(lambda b2: implies(is_reported(now, b, q, b2, s), at_most(b2, b1))),
    }
    return fill(now, c, b, q, s, e, guards)


@action
def adopt_decided(now: State, c: Membership, b: Ballot, q: Quorum, s: Slot, e: Entry) -> Step:
    """A promise reports `Known::Chosen`, which comes before all votes. `learning` shows that some ballot decided it."""
    guards = {"the entry is decided": exists(lambda c1, b1, q1: now.decided(c1, b1, s, e, q1))}
    return fill(now, c, b, q, s, e, guards)


@action
def propose(now: State, c: Membership, b: Ballot, q: Quorum, s: Slot, e: Entry) -> Step:
    """A leader proposes a batch, a no-op or a change of its own. A change may be invalid, and then has no effect."""
    guards = {
        "the slot has no report": forall(lambda b1: ~is_reported(now, b, q, b1, s)),
        "a change names its members": forall(lambda c1: implies(replaces(e, c1), c1 == c)),
        "a change is above all reports": forall(
            lambda b1, s1: implies(is_change(e), is_reported(now, b, q, b1, s1), below(s1, s))
        ),
    }
    return fill(now, c, b, q, s, e, guards)


@action
def vote(now: State, n: Node, c: Membership, b: Ballot, s: Slot, e: Entry) -> Step:
    """A node votes, whatever members it knows. That also raises its promise."""
    guards = {"the entry is proposed": now.proposed(c, b, s, e), "it has promised no higher ballot": ~now.left(n, b)}
    return Step(guards, replace(raise_promise(now, n, b).after, voted=now.voted.add(n, c, b, s, e)))


# ---- Learning: replica/learner.rs and replica/membership.rs


@action
def decide(now: State, c: Membership, b: Ballot, s: Slot, e: Entry, q: Quorum) -> Step:
    """A leader counts the votes for its proposal."""
    guards = {
        "it counts its own voters": quorum_of(q, c),
        "a quorum has voted": forall(lambda n: implies(member(n, q), now.voted(n, c, b, s, e))),
    }
    return Step(guards, replace(now, decided=now.decided.add(c, b, s, e, q)))


@action
def pass_slot(
    now: State, c: Membership, c1: Membership, b: Ballot, s: Slot, e: Entry, q: Quorum, c2: Membership
) -> Step:
    """The first node passes a slot, which it has decided as a leader of `c1`. A change replaces `c` by `c2`."""
    has_effect = replaces(e, c)
    guards = has_log(now, c, s) | {
        "it is the first": ~now.passed(s),
        "it has decided the entry": now.decided(c1, b, s, e, q),
        "at most one voter changes": implies(has_effect, follows(c2, c)),
    }
    after = replace(
        now,
        passed=now.passed.add(s),
        chosen=now.chosen.add(c1, b, s, e, q),
        ended=now.ended.add(c, b, s, e, q, where=lambda: has_effect),
        begun=now.begun.add(c2, where=lambda s1: has_effect & below(s, s1)),
    )
    return Step(guards, after)


# ---- `Replica::leave` and `Recovered::joining`


@action
def rejoin(now: State, n: Node, c: Membership, b: Ballot, q: Quorum, end: Slot, c2: Membership) -> Step:
    """A leader has dismissed a node, which has kept only its promise, and now joins `c2`. It did nothing meanwhile.

    Its new log begins above the `since` of `c2`. So its promises skip the lower slots, and only the others matter.
    """
    guards = {
        "a leader has dismissed it": now.elected(c, b, q),
        "it is no voter of the leader": forall(lambda q1: implies(quorum_of(q1, c), ~member(n, q1))),
        "the leader has passed all reports": forall(
            lambda b1, s: implies(is_reported(now, b, q, b1, s), below(s, end))
        ),
        "its members haven't ended": has_log(now, c, end)["its members haven't ended"],
        "it has promised no higher ballot": ~now.left(n, b),
        "it joins later members": below(c, c2),
    }
    dropped = now.dropped.add(n, where=lambda c1, b1, s, e: now.begun(c2, s) & now.voted(n, c1, b1, s, e))
    lemmas = (
        # No lower ballot has replaced the leader's members, because the leader would have found that change.
        forall(lambda b1, s, e, q1: implies(now.ended(c, b1, s, e, q1), at_most(b, b1))),
        # So the node has voted for no later members.
        forall(lambda c1, b1, s, e: implies(now.voted(n, c1, b1, s, e), at_most(c1, c))),
    )
    return Step(guards, replace(now, dropped=dropped), lemmas)
