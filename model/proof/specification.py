"""The parts of a specification. Each folder beside this file defines one `SPECIFICATION` in its `__init__.py`."""

import functools
import itertools
from collections.abc import Callable
from dataclasses import dataclass, fields, replace
from typing import Any, TypeVar

import z3
from logic import Term, at_most, below

Function = TypeVar("Function", bound=Callable[..., Any])


class Registry(dict[str, Callable[..., Any]]):
    """Functions by their names. As a decorator, it adds a function."""

    def __call__(self, function: Function) -> Function:
        self[function.__name__] = function
        return function


@dataclass(frozen=True)
class Step:
    """The guards of an action by their names, and the state after it."""

    guards: dict[str, Term]
    after: Any
    # Steps of a long argument, about the state before the action. The solver proves each one, and may then use it.
    lemmas: tuple[Term, ...] = ()


@dataclass(frozen=True)
class Example:
    """A small world in which runs take place."""

    # All elements of each sort, in ascending order.
    names: dict[Term, str]
    # All tuples of each predicate, as in "n1 q12, n2 q12".
    tables: dict[Term, str]

    def __getitem__(self, name: str) -> Term:
        (sort,) = (sort for sort, names in self.names.items() if name in names.split())
        return z3.Const(name, sort)

    def elements(self, sort: Term) -> list[Term]:
        return [z3.Const(name, sort) for name in self.names[sort].split()]

    def facts(self) -> list[Term]:
        """Formulas that fix the sorts, their orders and the predicates."""
        facts = []
        for sort in self.names:
            elements, other = self.elements(sort), z3.Const("other", sort)
            facts.append(z3.Distinct(elements))
            facts.append(z3.ForAll([other], z3.Or([other == element for element in elements])))
            facts += [at_most(x, y) & below(x, y) for x, y in itertools.combinations(elements, 2)]
        for table, rows in self.tables.items():
            for row in itertools.product(*(self.elements(table.domain(at)) for at in range(table.arity()))):
                facts.append(table(*row) == (" ".join(map(str, row)) in rows.split(", ")))
        return facts


@dataclass(frozen=True)
class Weakening:
    """An action without one of its guards, the clause that it then breaks, and a run that then breaks a goal."""

    action: str
    guard: str
    clause: str
    run: list[str]
    # Other actions that share the guard, and also lack it in the run.
    also: tuple[str, ...] = ()


@dataclass(frozen=True)
class Specification:
    """A protocol, its proof, and the runs that test the proof. Each line of a run is an action with its arguments."""

    axioms: list[Term]
    # A dataclass of relations. Without arguments, it gives the first state.
    state: type
    # Each takes a state `now` and its arguments, and returns a `Step`.
    actions: Registry
    # The inductive invariant. Each clause takes a state, and returns a list of formulas.
    clauses: Registry
    # What the invariant implies. A goal has the same form as a clause.
    goals: list[Callable[[Any], list[Term]]]
    example: Example
    # A run in which every action happens, and a formula that is true in its last state.
    every_action: list[str]
    outcome: Callable[[Any], Term]
    weakenings: list[Weakening]
    # The proof passes without each of these guards. The key is an action and its guard, and the value says why.
    spare_guards: dict[tuple[str, str], str]
    # A specification that this one extends. Its actions happen too, and its invariant may be assumed: the new actions
    # must not change its relations. An action with the name of one of the base adds its guards and changes to that one.
    base: "Specification | None" = None

    def all_actions(self) -> dict[str, Callable[..., Any]]:
        if not self.base:
            return self.actions
        inherited = self.base.all_actions()
        shared = inherited.keys() & self.actions.keys()
        extended = {name: extend(inherited[name], self.actions[name], self.base.state) for name in shared}
        return inherited | self.actions | extended

    def invariant(self, now: Any) -> list[Term]:
        own = [formula for clause in self.clauses.values() for formula in clause(now)]
        return (self.base.invariant(now) if self.base else []) + own


def extend(inherited: Callable[..., Step], own: Callable[..., Step], base_state: type) -> Callable[..., Step]:
    """Both actions at once. The first one changes the relations of the base, and the second one the others."""

    @functools.wraps(inherited)
    def both(now: Any, *arguments: Term) -> Step:
        first, second = inherited(now, *arguments), own(now, *arguments)
        assert not first.guards.keys() & second.guards.keys(), "each guard has its own name"
        after = replace(second.after, **{it.name: getattr(first.after, it.name) for it in fields(base_state)})
        return Step(first.guards | second.guards, after, second.lemmas)

    return both
