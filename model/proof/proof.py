"""The proof of one specification by induction, and the tests of that proof."""

from typing import Any

import z3
from logic import Term, variables
from relation import any_state, columns_of
from solver import Solver
from specification import Specification, Weakening

# A guard that is left out, as the names of its action and of itself.
Omitted = tuple[str, str] | None


class ProofError(Exception):
    """A check has failed."""


class Proof:
    """Each method `check_…` returns what it has shown, or raises an error."""

    def __init__(self, specification: Specification, seed: int) -> None:
        self.specification = specification
        self.solver = Solver(specification.axioms, seed)
        self.now = any_state(specification.state)
        self.invariant = specification.invariant(self.now)
        self.actions = specification.all_actions()

    def guards_of(self, action: str) -> list[str]:
        function = self.specification.actions[action]
        return list(function(self.now, *variables(function)).guards)

    # ---- The proof

    def check_first_state(self) -> str:
        for name, clause in self.specification.clauses.items():
            if self.refute([], clause(self.specification.state())):
                raise ProofError(f"{name} is false in the first state")
        return f"proved: all {len(self.specification.clauses)} clauses hold in the first state"

    def check_action(self, action: str, omitted: Omitted = None) -> str:
        arguments = variables(self.actions[action])
        if (base := self.specification.base) and action in self.specification.actions:
            after = self.specification.actions[action](self.now, *arguments).after
            if any(getattr(after, name) is not getattr(self.now, name) for name in columns_of(base.state)):
                raise ProofError(f"{action} changes a relation of the base")
        if broken := self.find_broken_clause(action, arguments, omitted, list(self.specification.clauses)):
            clause, formulas = broken
            raise self.counterexample(f"{action} breaks {clause}", formulas, arguments)
        return f"proved: {action} keeps each clause"

    def check_goals(self) -> str:
        for goal in self.specification.goals:
            if formulas := self.refute(self.invariant, goal(self.now)):
                raise self.counterexample(f"the invariant doesn't imply {goal.__name__}", formulas, [])
        names = " and ".join(goal.__name__ for goal in self.specification.goals)
        return f"proved: the invariant implies {names}, for any number of nodes, ballots and slots"

    # ---- The tests of the proof

    def check_not_empty(self) -> str:
        """Shows that the axioms have a model, in which every action happens."""
        run = self.specification.every_action
        if missing := self.specification.actions.keys() - {line.split()[0] for line in run}:
            raise ProofError(f"the run with every action lacks {sorted(missing)}")
        formulas, (*_, last) = self.play(run, None)
        if self.solver.find_example([*formulas, self.specification.outcome(last)]) is None:
            raise ProofError("the run with every action is impossible, or has another outcome")
        return f"possible: the axioms hold, and all {len(self.specification.actions)} actions happen in one run"

    def check_guard(self, action: str, guard: str) -> str:
        """Shows that the proof fails without the guard, unless the specification calls it spare."""
        name = f'{action} without "{guard}"'
        weakenings = [it for it in self.specification.weakenings if (it.action, it.guard) == (action, guard)]
        clauses = [it.clause for it in weakenings] or list(self.specification.clauses)
        arguments = variables(self.actions[action])
        # A run is the cheapest counterexample, unless another weakened action in it may break the clause.
        broken = next((it.clause for it in weakenings if not it.also and self.run_breaks_clause(it)), None)
        if not broken and (found := self.find_broken_clause(action, arguments, (action, guard), clauses)):
            broken, _ = found
        reason = self.specification.spare_guards.get((action, guard))
        if broken and reason:
            raise ProofError(f"{name} breaks {broken}, so remove it from the spare guards")
        if broken:
            return f"needed: {name} breaks {broken}"
        if weakenings:
            raise ProofError(f"{name} keeps {' and '.join(clauses)}")
        if not reason:
            raise ProofError(f"{name} keeps each clause: add a clause, or list it among the spare guards")
        return f"spare: {name} keeps each clause. {reason}"

    def check_weakening(self, weakening: Weakening) -> str:
        """Shows that a run from the first state breaks a goal if the guard is missing."""
        name = f'{weakening.action} without "{weakening.guard}"'
        formulas, (*_, last) = self.play(weakening.run, weakening)
        for goal in self.specification.goals:
            if self.solver.find_example([*formulas, ~z3.And(goal(last))]) is not None:
                return f"counterexample: {name} breaks {goal.__name__} after {len(weakening.run)} actions"
        raise ProofError(f"{name} has no run that breaks a goal")

    # ---- Helpers

    def refute(self, assumptions: list[Term], claims: list[Term]) -> list[Term] | None:
        """Formulas whose examples are counterexamples to a claim, or `None` if all claims follow."""
        for claim in claims:
            if self.solver.find_example([*assumptions, ~claim]) is not None:
                return [*assumptions, ~claim]
        return None

    def run_breaks_clause(self, weakening: Weakening) -> bool:
        """Whether the clause is false after one of the run's weakened actions."""
        formulas, states = self.play(weakening.run, weakening)
        clause = self.specification.clauses[weakening.clause]
        weakened = [state for line, state in zip(weakening.run, states) if line.split()[0] == weakening.action]
        return self.solver.find_example([*formulas, z3.Or([~z3.And(clause(it)) for it in weakened])]) is not None

    def find_broken_clause(
        self, action: str, arguments: list[Term], omitted: Omitted, clauses: list[str]
    ) -> tuple[str, list[Term]] | None:
        """The first of these clauses that the action breaks, and the formulas of its counterexamples."""
        guards, after = self.take(action, self.now, arguments, omitted)
        known = self.invariant + guards
        for lemma in self.actions[action](self.now, *arguments).lemmas:
            if self.refute(known, [lemma]):
                # If the lemma was needed, a clause has a counterexample too.
                break
            known.append(lemma)
        for name in clauses:
            if formulas := self.refute(known, self.specification.clauses[name](after)):
                return name, formulas
        return None

    def take(self, action: str, now: Any, arguments: list[Term], omitted: Omitted) -> tuple[list[Term], Any]:
        """The guards of an action, and the state after it."""
        step = self.actions[action](now, *arguments)
        return [guard for name, guard in step.guards.items() if (action, name) != omitted], step.after

    def play(self, run: list[str], weakening: Weakening | None) -> tuple[list[Term], list[Any]]:
        """The formulas that allow a run in the small world, and the state after each of its actions."""
        example = self.specification.example
        formulas = example.facts()
        states = [self.specification.state()]
        for line in run:
            action, *names = line.split()
            omitted = (action, weakening.guard) if weakening and action in (weakening.action, *weakening.also) else None
            guards, after = self.take(action, states[-1], [example[name] for name in names], omitted)
            formulas += guards
            states.append(after)
        return formulas, states[1:]

    def counterexample(self, title: str, formulas: list[Term], arguments: list[Term]) -> ProofError:
        lines = self.solver.describe(formulas, self.now, arguments, self.specification.example)
        return ProofError("\n".join([title, *lines]))
