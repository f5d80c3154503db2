"""Everything that changes the memory or the log of a node. One step of `paxos::Replica` is a sequence of these actions.

The rest of the group appears only in the arguments: any vote, chosen entry or snapshot may arrive at any time.

`testing/scripted/src/specification/recovery/actions.rs` checks the same guards on the shipped replicas.
"""

from dataclasses import replace

from logic import Ballot, Entry, Slot, at_most, below, exists, forall, implies
from specification import Registry, Step

from . import replay
from .state import Segment, State, chosen

action = Registry()


# ---- The replica: replica/acceptor.rs and replica/learner.rs


@action
def write_vote(now: State, b: Ballot, s: Slot, e: Entry) -> Step:
    """The replica votes, and writes `Accepted`. Or the node copies a vote, which is the same to a replay."""
    guards = {
        "the slot is in memory": ~now.compacted(s),
        "it has no higher vote": forall(lambda b1, e1: implies(now.vote(b1, s, e1), at_most(b1, b))),
        "it knows no other entry": forall(lambda e1: implies(now.known(s, e1), e1 == e)),
    }
    vote = now.vote.remove(where=lambda b1, s1, e1: s1 == s).add(b, s, e)
    return Step(guards, replace(replay.accepted(now, b, s, e), vote=vote))


def learn(now: State, s: Slot, e: Entry) -> State:
    return replace(now, known=now.known.add(s, e), learnt=now.learnt.add(s, e))


@action
def learn_vote(now: State, b: Ballot, s: Slot, e: Entry) -> Step:
    """A quorum, a commit notice or a catch-up says that the replica's own vote has won. It writes nothing."""
    return Step({"it has this vote": now.vote(b, s, e), "the entry is chosen": chosen(s, e)}, learn(now, s, e))


@action
def write_chosen(now: State, s: Slot, e: Entry) -> Step:
    """A catch-up brings an entry, and the replica writes `Chosen`. Or the node copies such an entry."""
    return Step({"the entry is chosen": chosen(s, e)}, learn(replay.chosen_entry(now, s, e), s, e))


@action
def pass_known(now: State, end: Slot) -> Step:
    """The replica moves its `chosen_end` over the entries that it knows."""
    has_no_hole = forall(lambda s: implies(below(s, end), ~now.passed(s), exists(lambda e: now.known(s, e))))
    passed = now.passed.add(where=lambda s: below(s, end))
    return Step({"there is no hole": has_no_hole}, replace(now, passed=passed))


@action
def write_chosen_end(now: State, end: Slot) -> Step:
    """The replica writes `ChosenEnd`."""
    guards = {
        "the slots are passed": forall(lambda s: implies(below(s, end), now.passed(s))),
        "the skipped slots are logged": forall(lambda s: implies(below(s, end), ~now.skipped(s))),
    }
    return Step(guards, replay.chosen_end(now, end))


def drop_below(now: State, end: Slot) -> State:
    return replace(
        now,
        vote=now.vote.remove(where=lambda b, s, e: below(s, end)),
        known=now.known.remove(where=lambda s, e: below(s, end)),
        compacted=now.compacted.add(where=lambda s: below(s, end)),
    )


@action
def forget(now: State, end: Slot) -> Step:
    """The replica drops slots from its memory. The log keeps them."""
    return Step({}, drop_below(now, end))


@action
def skip(now: State, end: Slot) -> Step:
    """The replica installs a snapshot. It doesn't learn whether its votes below `end` have won."""
    skipped = now.skipped.add(where=lambda s: below(s, end) & ~now.passed(s))
    passed = now.passed.add(where=lambda s: below(s, end))
    return Step({}, replace(drop_below(now, end), skipped=skipped, passed=passed))


@action
def write_installed(now: State, end: Slot) -> Step:
    """The replica writes `Installed`."""
    return Step({}, replace(replay.installed(now, end), skipped=now.skipped.remove(where=lambda s: below(s, end))))


# ---- The node: record.rs, node/checkpointing.rs and log/ in `runtime`


@action
def write_state(now: State, end: Slot) -> Step:
    """The node writes a State record: at the start of a segment, and after a checkpoint.

    Any `end` is allowed, because the record may overtake the other records of its commit.
    """
    return Step({}, replace(replay.trimmed(now, end), skipped=now.skipped.remove(where=lambda s: below(s, end))))


@action
def copy_slot(now: State, b: Ballot, s: Slot, e: Entry, e1: Entry) -> Step:
    """The node copies a vote that may have lost, and then the chosen entry. A crash keeps both records or none."""
    guards = {"it has this vote": now.vote(b, s, e), "it knows the entry": now.known(s, e1)}
    return Step(guards, replay.chosen_entry(replay.accepted(now, b, s, e), s, e1))


@action
def begin_segment(now: State, g: Segment) -> Step:
    """The log continues in a new segment. A replay from there has seen no record yet."""
    after = replace(
        now,
        live=now.live.add(g, where=lambda: replay.survives(now)),
        logged=now.logged.remove(g),
        pending=now.pending.remove(g),
        confirmed=now.confirmed.remove(g),
    )
    return Step({"it is the newest": forall(lambda g1: implies(now.live(g1), below(g1, g)))}, after)


@action
def delete_segments(now: State, g: Segment) -> Step:
    """The node deletes the segments before `g`. The code waits until it needs none of their votes (P6)."""
    return Step({}, replace(now, live=now.live.remove(where=lambda g1: below(g1, g))))


@action
def cut_log(now: State) -> Step:
    """The next crash will lose the log from here on. The node doesn't notice that, and keeps running."""
    return Step({}, replace(now, cut=now.cut.add()))


def begin_at(now: State, end: Slot) -> State:
    """A new replica has passed exactly the slots below `end`, without a look at its votes there."""
    start = now.passed.assign(where=lambda s: below(s, end))
    return replace(drop_below(now, end), passed=start, compacted=start, skipped=start)


@action
def recover(now: State, g: Segment, end: Slot) -> Step:
    """The node crashes, and replays its log. It begins at the end of its checkpoint, or at its `trimmed_end`.

    Any `end` is allowed. So the checkpoint may be ahead of the log, behind it, or lost.
    """
    replayed = replace(
        now,
        vote=now.vote.assign(where=lambda b, s, e: now.logged(g, b, s, e)),
        known=now.known.assign(where=lambda s, e: now.confirmed(g, s, e)),
        cut=now.cut.remove(),
    )
    is_oldest = now.live(g) & forall(lambda g1: implies(now.live(g1), at_most(g, g1)))
    return Step({"it replays the whole log": is_oldest}, begin_at(replayed, end))


@action
def join(now: State, end: Slot) -> Step:
    """The node leaves the group or joins it. Its next replica begins empty, after the change of the members."""
    return Step({}, begin_at(replace(replay.joined(now), vote=now.vote.remove(), known=now.known.remove()), end))
