"""How chosen entries and votes get from one node to another. All actions of `members` may happen in between.

The rules are those of `agreement`. So `testing/scripted/src/specification/actions.rs` checks the guards of both.
"""

from dataclasses import replace

from logic import Ballot, Entry, Node, Quorum, Slot, Term, at_most, below, exists, forall, implies
from members.axioms import Membership
from specification import Registry, Step

from .state import State, owns

action = Registry()


def leads(now: State, n: Node, c: Membership, b: Ballot) -> Term:
    return owns(n, b) & exists(lambda q: now.elected(c, b, q)) & ~now.retired(b)


def has_vote(now: State, n: Node, c: Membership, b: Ballot, s: Slot, e: Entry) -> Term:
    return now.voted(n, c, b, s, e) & ~now.dropped(n, c, b, s, e)


def has_decided(now: State, n: Node, s: Slot, e: Entry) -> Term:
    return exists(lambda c, b, q: owns(n, b) & now.decided(c, b, s, e, q))


# ---- Commit notices: replica/leader.rs and `learn_chosen_end`


@action
def step_down(now: State, b: Ballot) -> Step:
    """A leader may give up its ballot at any time."""
    return Step({}, replace(now, retired=now.retired.add(b)))


@action
def send_accept(now: State, n: Node, c: Membership, b: Ballot, s: Slot, e: Entry) -> Step:
    """A leader sends an entry with which it has filled a slot."""
    guards = {
        "it leads": leads(now, n, c, b),
        "the entry is allowed": now.proposed(c, b, s, e),
        "the slot is open": ~now.reached(n, s),
    }
    return Step(guards, replace(now, accept=now.accept.add(c, b, s, e)))


@action
def send_notice(now: State, n: Node, c: Membership, b: Ballot) -> Step:
    """A leader sends its `chosen_end`, in an Accept or a heartbeat."""
    notice = now.notice.add(c, b, where=lambda s: now.reached(n, s))
    return Step({"it leads": leads(now, n, c, b)}, replace(now, notice=notice))


@action
def learn_from_notice(now: State, n: Node, c: Membership, b: Ballot, s: Slot, e: Entry) -> Step:
    """A node takes its vote at the notice's ballot for chosen. Any Accept counts, so the vote needn't be durable."""
    guards = {"a notice covers the slot": now.notice(c, b, s), "it has voted at this ballot": now.accept(c, b, s, e)}
    return Step(guards, replace(now, learnt=now.learnt.add(n, s, e)))


# ---- Catch-ups: `on_catch_up` and `on_catch_up_response`


@action
def announce(now: State, n: Node, s: Slot, e: Entry) -> Step:
    """A node puts an entry into a catch-up, or names the ballot of its vote for this entry."""
    guards = {
        "it has learnt the entry": now.learnt(n, s, e) | has_decided(now, n, s, e),
        "it has passed the slot": now.reached(n, s),
    }
    same = now.same.add(where=lambda c, b, s1, e1: (s1 == s) & (e1 == e) & now.accept(c, b, s, e))
    return Step(guards, replace(now, announced=now.announced.add(s, e), same=same))


@action
def learn_from_catch_up(now: State, n: Node, s: Slot, e: Entry) -> Step:
    """A node of any role and any membership receives a catch-up."""
    is_same = exists(lambda c, b, e1: now.same(c, b, s, e1) & now.accept(c, b, s, e))
    return Step({"the entry is announced": now.announced(s, e) | is_same}, replace(now, learnt=now.learnt.add(n, s, e)))


# ---- A node's `chosen_end`: `skip_chosen`, `on_installed` and `end_overtaken_ballot`


def has_no_rival(now: State, n: Node, s: Slot, e: Entry) -> Term:
    """A leader that has sent another entry must step down before it passes the slot."""
    return forall(lambda c, b, e1: implies(owns(n, b), ~now.retired(b), now.accept(c, b, s, e1), e1 == e))


@action
def pass_slot(
    now: State, c: Membership, c1: Membership, b: Ballot, s: Slot, e: Entry, q: Quorum, c2: Membership
) -> Step:
    """This extends the action of `members`: the first node that passes a slot owns the ballot of the decision."""
    guards = {"a leader's proposals have won": forall(lambda n: implies(owns(n, b), has_no_rival(now, n, s, e)))}
    return Step(guards, replace(now, reached=now.reached.add(where=lambda n, s1: owns(n, b) & (s1 == s))))


@action
def advance(now: State, n: Node, s: Slot, e: Entry) -> Step:
    """A node passes a slot whose entry it knows. If it has decided the entry and is the first, that is `pass_slot`."""
    guards = {
        "it knows the entry": now.learnt(n, s, e) | (has_decided(now, n, s, e) & now.passed(s)),
        "a leader's proposals have won": has_no_rival(now, n, s, e),
    }
    return Step(guards, replace(now, reached=now.reached.add(n, s)))


@action
def save(now: State, n: Node) -> Step:
    """A node takes a snapshot or writes a checkpoint. Or it sends its membership to a node that is to join."""
    return Step({}, replace(now, saved=now.saved.add(where=lambda s: now.reached(n, s))))


def is_saved_below(now: State, end: Slot) -> Term:
    return forall(lambda s: implies(below(s, end), now.saved(s)))


@action
def install(now: State, n: Node, end: Slot) -> Step:
    """A node installs a snapshot. It can't read the entries below `end`."""

    def is_skipped(c: Membership, b: Ballot, s: Slot, e: Entry) -> Term:
        return owns(n, b) & ~now.retired(b) & now.accept(c, b, s, e) & ~now.reached(n, s) & below(s, end)

    guards = {
        "the snapshot exists": is_saved_below(now, end),
        "a leader's proposals have won": forall(
            lambda c, b, s, e: implies(is_skipped(c, b, s, e), exists(lambda q: now.decided(c, b, s, e, q)))
        ),
    }
    return Step(guards, replace(now, reached=now.reached.add(n, where=lambda s: below(s, end))))


@action
def trim(now: State, n: Node, end: Slot) -> Step:
    """A node deletes votes from its disk. Those that it drops only from memory return with a restart."""
    guards = {"the slots are chosen": forall(lambda s: implies(below(s, end), now.reached(n, s)))}
    trimmed = now.trimmed.add(n, where=lambda c, b, s, e: below(s, end) & now.voted(n, c, b, s, e))
    return Step(guards, replace(now, trimmed=trimmed))


@action
def restart(now: State, n: Node, end: Slot) -> Step:
    """A node crashes, or joins the group. Its `chosen_end` may fall back. It may recover any entries that it knew."""
    guards = {
        "it steps down": forall(lambda c, b: ~leads(now, n, c, b)),
        "the snapshot exists": is_saved_below(now, end),
        "it begins above the trimmed slots": forall(
            lambda c, b, s, e: implies(now.trimmed(n, c, b, s, e), ~now.dropped(n, c, b, s, e), below(s, end))
        ),
    }
    return Step(guards, replace(now, reached=now.reached.assign(n, where=lambda s: below(s, end))))


# ---- The content of a promise: `promise_chunks`


@action
def report(now: State, n: Node, c: Membership, b: Ballot, end: Slot) -> Step:
    """A node lists the votes that it still has. `end` is its `chosen_end`, or the candidate's if that is higher."""

    def is_listed(c1: Membership, b1: Ballot, s: Slot, e: Entry) -> Term:
        return below(b1, b) & at_most(end, s) & has_vote(now, n, c1, b1, s, e) & ~now.trimmed(n, c1, b1, s, e)

    guards = {
        "it has promised": now.promise(n, c, b),
        "it begins at its chosen_end": forall(lambda s: implies(now.reached(n, s), below(s, end))),
    }
    covers = now.covers.add(n, b, where=lambda s: at_most(end, s))
    return Step(guards, replace(now, covers=covers, reported=now.reported.add(n, b, where=is_listed)))


@action
def report_chosen(now: State, n: Node, c: Membership, b: Ballot, s: Slot, e: Entry, q: Quorum) -> Step:
    """A node lists an entry as chosen, maybe above a hole. The leader then ignores the votes for this slot.

    `c`, `b` and `q` only give the solver a name for a decision: the node's own, or the one of `pass_slot`.
    """
    is_learnt = now.learnt(n, s, e) & exists(lambda e1: now.chosen(c, b, s, e1, q))
    guards = {"it has learnt the entry": is_learnt | (owns(n, b) & now.decided(c, b, s, e, q))}
    return Step(guards, replace(now, vouched=now.vouched.add(c, b, s, e, q)))
