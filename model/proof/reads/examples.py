"""Runs of the small group of `learning`. They show that the proof isn't empty, and that its guards are needed."""

from learning.examples import OWNERS
from members.examples import N2_IS_ADDED, X_IS_DECIDED, choice, election
from specification import Weakening

# n1 leads n1 and n2 at b2, and has had x chosen in s2.
X_IS_CHOSEN = [
    *N2_IS_ADDED,
    *election("c1", "b2", "s2"),
    *choice("c1", "b2", "s2", "x"),
    "pass_slot c1 c1 b2 s2 x q12 c1",
]
# A new leader has had x chosen, and the leader of b2 doesn't know it.
B2_IS_REPLACED = [
    *N2_IS_ADDED,
    *election("c1", "b2", "s2"),
    *election("c1", "b3", "s2"),
    *choice("c1", "b3", "s2", "x"),
    "pass_slot c1 c1 b3 s2 x q12 c1",
]
# A new leader has adopted x, but doesn't know yet that it is chosen.
X_IS_ADOPTED = [*X_IS_CHOSEN, *election("c1", "b3", "s2"), "adopt_vote c1 b3 q12 s2 x c1 b2"]


def round_of_both(b: str, end: str) -> list[str]:
    acknowledgements = [f"acknowledge {n} c1 {b} {end}" for n in ("n1", "n2")]
    return [f"begin_round {OWNERS[b]} c1 {b} q12 {end}", *acknowledgements, f"confirm c1 {b} {end} q12"]


def read_at_follower(b: str, end: str) -> list[str]:
    follower = "n1" if OWNERS[b] == "n2" else "n2"
    return [f"ask_leader {follower} {b}", f"answer_follower {OWNERS[b]} {follower} c1 {b} q12 {end} q12"]


EVERY_ACTION = [*X_IS_ADOPTED, "arrive", *round_of_both("b3", "s3"), *read_at_follower("b3", "s3")]

# n2 alone has had x chosen in s3. Then n1 crashes, forgets that both changes are chosen, and elects itself.
N1_CRASHES = ["step_down b1", "step_down b2", "restart n1 s1"]
N1_LEADS_AGAIN = [*X_IS_DECIDED, "pass_slot c2 c2 b3 s3 x q2 c2", *N1_CRASHES, *election("c0", "b4", "s1")]
N1_ADOPTS_U = [*N1_LEADS_AGAIN, "adopt_vote c0 b4 q1 s1 u c0 b1"]

WEAKENINGS = [
    # `reads-before-barrier`
    Weakening(
        "begin_round",
        "the read waits for all reports",
        "rounds_cover_the_past",
        [*X_IS_ADOPTED, "arrive", *round_of_both("b3", "s2")],
    ),
    Weakening(
        "begin_round",
        "the read waits for its chosen_end",
        "rounds_cover_the_past",
        [*X_IS_CHOSEN, "arrive", *round_of_both("b2", "s2")],
    ),
    Weakening(
        "acknowledge",
        "it has promised no higher ballot",
        "replaced_leaders_get_no_quorum",
        [*B2_IS_REPLACED, "arrive", *round_of_both("b2", "s2")],
    ),
    # `reads-beside-change`
    Weakening(
        "confirm",
        "it has adopted no change",
        "confirmed_reads_are_fresh",
        [*N1_ADOPTS_U, "arrive", "begin_round n1 c0 b4 q1 s2", "acknowledge n1 c0 b4 s2", "confirm c0 b4 s2 q1"],
    ),
    Weakening(
        "answer_follower",
        "the read waits for all reports",
        "confirmed_reads_are_fresh",
        [*X_IS_ADOPTED, "arrive", *read_at_follower("b3", "s2")],
    ),
    Weakening(
        "answer_follower",
        "the read waits for its chosen_end",
        "confirmed_reads_are_fresh",
        [*X_IS_CHOSEN, "arrive", *read_at_follower("b2", "s2")],
    ),
    Weakening(
        "answer_follower",
        "it has filled these slots",
        "confirmed_reads_are_fresh",
        [*N1_LEADS_AGAIN, "arrive", "ask_leader n2 b4", "answer_follower n1 n2 c0 b4 q1 s3 q1"],
    ),
    Weakening(
        "answer_follower",
        "it has passed no change",
        "confirmed_reads_are_fresh",
        [*N1_ADOPTS_U, "arrive", "ask_leader n2 b4", "answer_follower n1 n2 c0 b4 q1 s2 q1"],
    ),
]
