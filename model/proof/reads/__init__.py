"""Reads that a quorum confirms are fresh, at a leader and at a follower, even while the members change."""

import learning
from learning.examples import SMALL_GROUP
from specification import Specification

from .actions import action
from .examples import EVERY_ACTION, WEAKENINGS
from .invariant import clause, freshness, was_chosen
from .state import State

SPECIFICATION = Specification(
    base=learning.SPECIFICATION,
    axioms=learning.SPECIFICATION.axioms,
    state=State,
    actions=action,
    clauses=clause,
    goals=[freshness],
    example=SMALL_GROUP,
    every_action=EVERY_ACTION,
    outcome=lambda last: was_chosen(last, SMALL_GROUP["s2"]) & last.confirmed(SMALL_GROUP["s3"]),
    weakenings=WEAKENINGS,
    spare_guards={},
)
