"""The rule of `Durable::replay`. Each function appends one record, and so continues the replays from all segments.

A promise confirms nothing, so its record is left out. `testing/scripted/src/specification/recovery/replay.rs` has the
same rule, and compares the shipped code with it. For `Joined`, walks check only how the new replica begins.
"""

from dataclasses import replace

from logic import Ballot, Entry, Slot, Term, at_most, below, exists, forall, implies

from .state import Segment, State


def survives(now: State) -> Term:
    """Only a record that survives the next crash changes a replay."""
    return ~now.cut()


def accepted(now: State, b: Ballot, s: Slot, e: Entry) -> State:
    """`Accepted` replaces a vote unless that has a higher ballot. The slot is pending unless it is confirmed."""

    def is_replaced(g: Segment, s1: Slot) -> Term:
        return survives(now) & (s1 == s) & forall(lambda b1, e1: implies(now.logged(g, b1, s, e1), at_most(b1, b)))

    logged = now.logged.remove(where=lambda g, b1, s1, e1: is_replaced(g, s1))
    logged = logged.add(where=lambda g, b1, s1, e1: is_replaced(g, s1) & (b1 == b) & (e1 == e))
    pending = now.pending.add(
        where=lambda g, s1: survives(now) & (s1 == s) & ~exists(lambda e1: now.confirmed(g, s, e1))
    )
    return replace(now, logged=logged, pending=pending)


def chosen_entry(now: State, s: Slot, e: Entry) -> State:
    """`Chosen` names the entry of a slot. The vote there may be for another one, so it is no longer pending."""
    confirmed = now.confirmed.remove(where=lambda g, s1, e1: survives(now) & (s1 == s))
    confirmed = confirmed.add(where=lambda g, s1, e1: survives(now) & (s1 == s) & (e1 == e))
    return replace(now, confirmed=confirmed, pending=now.pending.remove(where=lambda g, s1: survives(now) & (s1 == s)))


def chosen_end(now: State, end: Slot) -> State:
    """`ChosenEnd` names no entry. It confirms the pending votes below `end`, which are then no longer pending."""

    def is_confirmed(g: Segment, s: Slot, e: Entry) -> Term:
        return survives(now) & below(s, end) & now.pending(g, s) & exists(lambda b: now.logged(g, b, s, e))

    return replace(installed(now, end), confirmed=now.confirmed.add(where=is_confirmed))


def installed(now: State, end: Slot) -> State:
    """`Installed` keeps the votes below `end`, but they are no longer pending."""
    return replace(now, pending=now.pending.remove(where=lambda g, s: survives(now) & below(s, end)))


def trimmed(now: State, end: Slot) -> State:
    """A State record drops everything below its `trimmed_end`. It confirms nothing."""
    return replace(
        installed(now, end),
        logged=now.logged.remove(where=lambda g, b, s, e: survives(now) & below(s, end)),
        confirmed=now.confirmed.remove(where=lambda g, s, e: survives(now) & below(s, end)),
    )


def joined(now: State) -> State:
    """`Joined` and `Left` drop all earlier records."""
    return replace(
        now,
        logged=now.logged.remove(where=lambda g, b, s, e: survives(now)),
        pending=now.pending.remove(where=lambda g, s: survives(now)),
        confirmed=now.confirmed.remove(where=lambda g, s, e: survives(now)),
    )
