"""Nodes learn only chosen entries, and promises are complete, across any number of changes of the members."""

import members
from logic import forall, implies
from specification import Specification

from .actions import action
from .examples import EVERY_ACTION, SMALL_GROUP, WEAKENINGS
from .invariant import clause, complete_promises, true_logs
from .state import State, owns

SPECIFICATION = Specification(
    base=members.SPECIFICATION,
    axioms=[*members.SPECIFICATION.axioms, forall(lambda n, m, b: implies(owns(n, b), owns(m, b), n == m))],
    state=State,
    actions=action,
    clauses=clause,
    goals=[true_logs, complete_promises],
    example=SMALL_GROUP,
    every_action=EVERY_ACTION,
    outcome=lambda last: last.learnt(SMALL_GROUP["n2"], SMALL_GROUP["s2"], SMALL_GROUP["x"]),
    weakenings=WEAKENINGS,
    spare_guards={},
)
