"""Runs of the small group of `members`. They show that the proof isn't empty, and that its guards are needed."""

from dataclasses import replace

from members import examples
from members.examples import N2_IS_ADDED, choice, election
from specification import Weakening

from .state import owns

OWNERS = {"b0": "n1", "b1": "n1", "b2": "n1", "b3": "n2", "b4": "n1", "b5": "n2"}
SMALL_GROUP = replace(
    examples.SMALL_GROUP, tables=examples.SMALL_GROUP.tables | {owns: ", ".join(f"{n} {b}" for b, n in OWNERS.items())}
)

# n1 leads both nodes at b2, and has sent x.
X_IS_SENT = [*N2_IS_ADDED, *election("c1", "b2", "s2"), "propose c1 b2 q12 s2 x", "send_accept n1 c1 b2 s2 x"]

EVERY_ACTION = [
    *X_IS_SENT,
    *examples.decision("c1", "b2", "s2", "x"),
    "pass_slot c1 c1 b2 s2 x q12 c1",
    "announce n1 s1 u",
    "learn_from_catch_up n2 s1 u",
    "advance n2 s1 u",
    "send_notice n1 c1 b2",
    "learn_from_notice n2 c1 b2 s2 x",
    "report n2 c1 b2 s2",
    "report_chosen n2 c1 b2 s2 x q12",
    "save n1",
    "install n2 s3",
    "trim n2 s3",
    "restart n2 s3",
    "step_down b2",
]

# n2 has had y chosen instead, and n1 doesn't know that it is replaced.
X_HAS_LOST = [*X_IS_SENT, *election("c1", "b3", "s2"), *choice("c1", "b3", "s2", "y"), "pass_slot c1 c1 b3 s2 y q12 c1"]
X_IS_ANNOUNCED = ["send_notice n1 c1 b2", "learn_from_notice n2 c1 b2 s2 x"]
Y_IS_FETCHED = ["announce n2 s2 y", "learn_from_catch_up n1 s2 y", "advance n1 s2 y"]

WEAKENINGS = [
    # The seeded bugs `lost-proposal-announced` and `skipped-proposal-announced`, after a change of the members.
    Weakening(
        "advance", "a leader's proposals have won", "leaders_have_won", [*X_HAS_LOST, *Y_IS_FETCHED, *X_IS_ANNOUNCED]
    ),
    Weakening(
        "install",
        "a leader's proposals have won",
        "leaders_have_won",
        [*X_HAS_LOST, "save n1", "save n2", "install n1 s3", *X_IS_ANNOUNCED],
    ),
    # A promise misses the vote for u, which n1 has deleted.
    Weakening(
        "report",
        "it begins at its chosen_end",
        "reports_are_complete",
        [*X_IS_SENT, "trim n1 s2", "report n1 c1 b2 s1"],
    ),
]
