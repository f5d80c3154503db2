"""Everything that a node can do. One step of `paxos::Replica` is a sequence of these actions.

An action may happen whenever its guards hold. So the specification needs no timers, pre-votes, windows or refusals:
in the code, these only decide when an action happens, or prevent it.

`testing/scripted/src/specification/actions.rs` checks the same guards on each step of the shipped replicas.
"""

from dataclasses import replace

from logic import Ballot, Entry, Node, Quorum, Slot, Term, at_most, below, exists, forall, implies
from relation import Relation
from specification import Registry, Step

from .axioms import member, owns
from .state import State

action = Registry()


def has_promised(left: Relation, n: Node, b: Ballot) -> Term:
    """The node's promise is this ballot or a higher one. `left` is that of its memory or of its disk."""
    return forall(lambda b1: implies(below(b1, b), left(n, b1)))


# ---- Phase 1: replica/candidate.rs and replica/acceptor.rs


@action
def step_down(now: State, n: Node) -> Step:
    """A candidate or leader may become a follower at any time."""
    return Step({}, replace(now, campaigning=now.campaigning.remove(n), leading=now.leading.remove(n)))


@action
def raise_promise(now: State, n: Node, b: Ballot) -> Step:
    """A node sees a higher ballot in a Prepare, an Accept or a heartbeat. It gives up its own."""
    after = replace(step_down(now, n).after, left=now.left.add(n, where=lambda b1: below(b1, b)))
    return Step({"the ballot is new": ~has_promised(now.left, n, b)}, after)


@action
def campaign(now: State, n: Node, b: Ballot) -> Step:
    """A node promises its own ballot, and becomes a candidate."""
    raised = raise_promise(now, n, b)
    guards = raised.guards | {"the ballot is its own": owns(n, b)}
    return Step(guards, replace(raised.after, campaigning=raised.after.campaigning.add(n, b)))


@action
def send_prepare(now: State, n: Node, b: Ballot) -> Step:
    """A Prepare leaves after the sync. Otherwise the node could use the ballot again after a crash."""
    guards = {"the ballot is its own": owns(n, b), "the ballot is durable": has_promised(now.disk_left, n, b)}
    return Step(guards, replace(now, prepare=now.prepare.add(b)))


@action
def report(now: State, n: Node, b: Ballot, end: Slot) -> Step:
    """A node builds a promise from its memory, maybe not for the first time. It leaves out the slots below `end`.

    `end` is its own `chosen_end`, or the candidate's if that is higher. For entries that it knows, see `announce`.
    """
    guards = {
        "it has promised": has_promised(now.left, n, b),
        "it begins at its chosen_end": forall(lambda s: implies(now.passed(n, s), below(s, end))),
    }
    covers = now.covers.add(n, b, where=lambda s: at_most(end, s))
    reported = now.reported.add(n, b, where=lambda b1, s, e: below(b1, b) & at_most(end, s) & now.vote(n, b1, s, e))
    return Step(guards, replace(now, covers=covers, reported=reported))


@action
def send_promise(now: State, n: Node, b: Ballot) -> Step:
    """A promise leaves after the sync. The node may have promised higher ballots meanwhile."""
    guards = {"the ballot is prepared": now.prepare(b), "the promise is durable": has_promised(now.disk_left, n, b)}
    return Step(guards, replace(now, promise=now.promise.add(n, b)))


@action
def elect(now: State, n: Node, b: Ballot, q: Quorum) -> Step:
    """A candidate with the promises of a quorum becomes the leader, and adopts entries. It needn't be in the quorum."""

    def is_covered(s: Slot) -> Term:
        """This is true from the highest `chosen_end` of the quorum on."""
        return forall(lambda m: implies(member(m, q), now.covers(m, b, s)))

    def is_reported(b1: Ballot, s: Slot, e: Entry) -> Term:
        return exists(lambda m: member(m, q) & now.reported(m, b, b1, s, e))

    def is_highest(b1: Ballot, s: Slot) -> Term:
        return forall(lambda b2, e: implies(is_reported(b2, s, e), at_most(b2, b1)))

    def is_allowed(s: Slot, e: Entry) -> Term:
        is_adopted = exists(lambda b1: is_reported(b1, s, e) & is_highest(b1, s))
        is_free = forall(lambda b1, e1: ~is_reported(b1, s, e1))
        return now.announced(s, e) | (is_covered(s) & (is_adopted | is_free))

    guards = {
        "it is a candidate": now.campaigning(n, b),
        "a quorum has promised": forall(lambda m: implies(member(m, q), now.promise(m, b))),
    }
    allowed = now.allowed.assign(b, where=is_allowed)
    return Step(
        guards, replace(now, campaigning=now.campaigning.remove(n), leading=now.leading.add(n, b), allowed=allowed)
    )


# ---- Phase 2: replica/leader.rs and replica/acceptor.rs


@action
def propose(now: State, n: Node, b: Ballot, s: Slot, e: Entry) -> Step:
    """A leader sends an Accept, with one entry for each slot. It doesn't wait for its own vote."""
    guards = {
        "it leads": now.leading(n, b),
        "the entry is allowed": now.allowed(b, s, e),
        "the slot is open": ~now.passed(n, s),
    }
    return Step(guards, replace(now, proposed=now.proposed.add(b, s, e), allowed=now.allowed.remove(b, s)))


@action
def vote(now: State, n: Node, b: Ballot, s: Slot, e: Entry) -> Step:
    """A voter, a standby or the leader itself votes in memory, and writes the vote."""
    guards = {"the entry is proposed": now.proposed(b, s, e), "it has promised no higher ballot": ~now.left(n, b)}
    return Step(guards, replace(now, vote=now.vote.add(n, b, s, e), unsynced=now.unsynced.add(n, b, s, e)))


@action
def send_notice(now: State, n: Node, b: Ballot) -> Step:
    """A leader sends its `chosen_end`, in an Accept or a heartbeat."""
    notice = now.notice.add(b, where=lambda s: now.passed(n, s))
    return Step({"it leads": now.leading(n, b)}, replace(now, notice=notice))


# ---- Learning: replica/learner.rs


@action
def learn_from_quorum(now: State, n: Node, b: Ballot, s: Slot, e: Entry, q: Quorum) -> Step:
    """A leader has counted the votes for its proposal. An Accepted names no entry, but see `one_proposal`."""
    guards = {
        "it has proposed the entry": now.leading(n, b) & now.proposed(b, s, e),
        "a quorum has voted": forall(lambda m: implies(member(m, q), now.voted(m, b, s, e))),
    }
    return Step(guards, replace(now, learnt=now.learnt.add(n, s, e)))


@action
def learn_from_notice(now: State, n: Node, b: Ballot, s: Slot, e: Entry) -> Step:
    """A commit notice names no entry. A node takes its vote at that ballot for chosen, even if it isn't durable."""
    guards = {"a notice covers the slot": now.notice(b, s), "it has voted at this ballot": now.vote(n, b, s, e)}
    return Step(guards, replace(now, learnt=now.learnt.add(n, s, e)))


@action
def announce(now: State, n: Node, s: Slot, e: Entry) -> Step:
    """A node puts a chosen entry into a promise, a catch-up or a snapshot. A catch-up may name its vote instead."""
    same = now.same.add(where=lambda b, s1, e1: (s1 == s) & (e1 == e) & now.vote(n, b, s, e))
    after = replace(now, announced=now.announced.add(s, e), same=same)
    return Step({"it has learnt the entry": now.learnt(n, s, e)}, after)


@action
def catch_up(now: State, n: Node, s: Slot, e: Entry) -> Step:
    """A node of any role learns an entry from another node. That is no vote."""
    is_same = exists(lambda b, e1: now.same(b, s, e1) & now.vote(n, b, s, e))
    return Step({"the entry is announced": now.announced(s, e) | is_same}, replace(now, learnt=now.learnt.add(n, s, e)))


def proposals_have_won(now: State, n: Node, end: Slot) -> Term:
    """A leader passes only proposals that it knows to be chosen. Otherwise it must step down first."""
    return forall(
        lambda b, s, e: implies(
            now.leading(n, b), now.proposed(b, s, e), ~now.passed(n, s), below(s, end), now.learnt(n, s, e)
        )
    )


@action
def advance(now: State, n: Node, end: Slot) -> Step:
    """A node moves its `chosen_end` over slots that it has learnt."""
    guards = {
        "there is no hole": forall(
            lambda s: implies(below(s, end), ~now.passed(n, s), exists(lambda e: now.learnt(n, s, e)))
        ),
        "a leader's proposals have won": proposals_have_won(now, n, end),
    }
    return Step(guards, replace(now, passed=now.passed.add(n, where=lambda s: below(s, end))))


@action
def install(now: State, n: Node, end: Slot) -> Step:
    """A node installs a snapshot. Its state then contains the entries below `end`, but it can't read them."""
    guards = {
        "the snapshot exists": forall(lambda s: implies(below(s, end), exists(lambda e: now.announced(s, e)))),
        "a leader's proposals have won": proposals_have_won(now, n, end),
    }
    learnt = now.learnt.add(n, where=lambda s, e: below(s, end) & now.announced(s, e))
    return Step(guards, replace(now, learnt=learnt, passed=now.passed.add(n, where=lambda s: below(s, end))))


@action
def compact(now: State, n: Node, end: Slot) -> Step:
    """A node drops votes from its memory."""
    guards = {"the slots are chosen": forall(lambda s: implies(below(s, end), now.passed(n, s)))}
    return Step(guards, replace(now, vote=now.vote.remove(n, where=lambda b, s, e: below(s, end))))


# ---- The disk: durable.rs and `Replica::recover`. Writes may become durable in any order.


@action
def sync_promise(now: State, n: Node, b: Ballot) -> Step:
    """A promise becomes durable, by its own record or by that of a vote. It needn't be the latest."""
    disk_left = now.disk_left.add(n, where=lambda b1: below(b1, b))
    return Step({"it has promised": has_promised(now.left, n, b)}, replace(now, disk_left=disk_left))


@action
def sync_vote(now: State, n: Node, b: Ballot, s: Slot, e: Entry) -> Step:
    """A vote becomes durable. From now on, the node may send Accepted."""
    after = replace(
        now,
        unsynced=now.unsynced.remove(n, b, s, e),
        disk_vote=now.disk_vote.add(n, b, s, e),
        voted=now.voted.add(n, b, s, e),
    )
    return Step({"the vote is written": now.unsynced(n, b, s, e)}, after)


def has_learnt_below(now: State, n: Node, end: Slot) -> Term:
    """This holds for the end of a checkpoint, which has the state that the node had at some time."""
    return forall(lambda s: implies(below(s, end), exists(lambda e: now.learnt(n, s, e))))


@action
def trim(now: State, n: Node, end: Slot) -> Step:
    """A node drops votes from its disk. The code waits until its checkpoint is durable, which only P6 needs."""
    disk_vote = now.disk_vote.remove(n, where=lambda b, s, e: below(s, end))
    after = replace(now, disk_vote=disk_vote, trimmed=now.trimmed.add(n, where=lambda s: below(s, end)))
    return Step({"it has learnt the slots": has_learnt_below(now, n, end)}, after)


@action
def restart(now: State, n: Node, end: Slot) -> Step:
    """A node crashes, and loses its unsynced writes and unsent promises. Its `chosen_end` may fall back.

    It begins at the end of its checkpoint, or at its `trimmed_end` if the checkpoint is lost. It may recover any
    entries that it had learnt. The proof in `recovery` shows that it recovers no others.
    """
    after = replace(
        step_down(now, n).after,
        left=now.left.assign(n, where=lambda b: now.disk_left(n, b)),
        vote=now.vote.assign(n, where=lambda b, s, e: at_most(end, s) & now.disk_vote(n, b, s, e)),
        unsynced=now.unsynced.remove(n),
        passed=now.passed.assign(n, where=lambda s: below(s, end)),
        covers=now.covers.remove(n, where=lambda b, s: ~now.promise(n, b)),
        reported=now.reported.remove(n, where=lambda b, b1, s, e: ~now.promise(n, b)),
    )
    guards = {
        "it begins above the trimmed slots": forall(lambda s: implies(now.trimmed(n, s), below(s, end))),
        "it has learnt the slots": has_learnt_below(now, n, end),
    }
    return Step(guards, after)
