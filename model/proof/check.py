"""Proves agreement for the specification, and shows that the proof can fail. tests/scripts/agreement.sh runs it."""

import argparse
import sys

import z3
from actions import ACTIONS
from examples import ELEMENTS, EVERY_ACTION, WEAKENINGS, small_group
from invariant import CLAUSES, agreement, chosen
from logic import Term, variables
from solver import UnknownError, describe, find_example
from state import State, any_state

NOW = any_state()
INVARIANT = [formula for clause in CLAUSES.values() for formula in clause(NOW)]

# A guard that is left out, as the names of its action and of itself.
Omitted = tuple[str, str] | None


class ProofError(Exception):
    """A check has failed."""


def refute(assumptions: list[Term], claims: list[Term]) -> list[Term] | None:
    """Formulas whose examples are counterexamples to a claim, or `None` if all claims follow."""
    for claim in claims:
        if find_example([*assumptions, ~claim]) is not None:
            return [*assumptions, ~claim]
    return None


def take(action: str, now: State, arguments: list[Term], omitted: Omitted) -> tuple[list[Term], State]:
    """The guards of an action, and the state after it."""
    step = ACTIONS[action](now, *arguments)
    return [guard for name, guard in step.guards.items() if (action, name) != omitted], step.after


def play(run: list[str], omitted: Omitted = None) -> tuple[list[Term], State]:
    """The formulas that allow a run of the small group, and its last state."""
    formulas = small_group()
    state = State()
    for line in run:
        action, *names = line.split()
        guards, state = take(action, state, [ELEMENTS[name] for name in names], omitted)
        formulas += guards
    return formulas, state


def prove(omitted: Omitted) -> None:
    """Shows by induction that the invariant holds in every reachable state, and that it implies agreement."""
    for name, clause in CLAUSES.items():
        if refute([], clause(State())):
            raise ProofError(f"{name} is false in the first state")
    print("proved: the invariant holds in the first state")
    for action, function in ACTIONS.items():
        arguments = variables(function)
        guards, after = take(action, NOW, arguments, omitted)
        print(f"proving that {action} keeps each clause ", end="")
        for name, clause in CLAUSES.items():
            if formulas := refute(INVARIANT + guards, clause(after)):
                raise ProofError("\n".join([f"{action} breaks {name}", *describe(formulas, NOW, arguments)]))
            print(".", end="", flush=True)
        print()
    if formulas := refute(INVARIANT, agreement(NOW)):
        raise ProofError("\n".join(["the invariant allows disagreement", *describe(formulas, NOW, [])]))
    print("proved: the invariant implies agreement, for any number of nodes, ballots and slots")


def check_not_empty() -> None:
    """Shows that the axioms have a model, in which every action happens and an entry is chosen."""
    if missing := ACTIONS.keys() - {line.split()[0] for line in EVERY_ACTION}:
        raise ProofError(f"EVERY_ACTION lacks {sorted(missing)}")
    formulas, last = play(EVERY_ACTION)
    if find_example([*formulas, chosen(last, ELEMENTS["s1"], ELEMENTS["x"])]) is None:
        raise ProofError("EVERY_ACTION isn't a run that chooses x")
    print("possible: the axioms hold, every action happens, and an entry is chosen")


def check_weakenings() -> None:
    """Shows that each weakened action fails the proof, and that it really leads to disagreement."""
    for weakening in WEAKENINGS:
        omitted = (weakening.action, weakening.guard)
        name = f'{weakening.action} without "{weakening.guard}"'
        guards, after = take(weakening.action, NOW, variables(ACTIONS[weakening.action]), omitted)
        if not refute(INVARIANT + guards, CLAUSES[weakening.clause](after)):
            raise ProofError(f"{name} keeps {weakening.clause}")
        formulas, last = play(weakening.run, omitted)
        if find_example([*formulas, ~z3.And(agreement(last))]) is None:
            raise ProofError(f"{name} has no run that ends in disagreement")
        print(f"counterexample: {name} breaks {weakening.clause}, and agreement after {len(weakening.run)} actions")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--without", nargs=2, metavar=("ACTION", "GUARD"), help="try the proof without this guard")
    without = parser.parse_args().without
    guards = {name: list(action(NOW, *variables(action)).guards) for name, action in ACTIONS.items()}
    if without and without[0] not in guards:
        parser.error(f"the actions are {list(guards)}")
    if without and without[1] not in guards[without[0]]:
        parser.error(f"the guards of {without[0]} are {guards[without[0]]}")
    try:
        prove((without[0], without[1]) if without else None)
        if not without:
            check_not_empty()
            check_weakenings()
    except ProofError as error:
        print(f"\nFAILED: {error}")
        return 1
    except UnknownError as error:
        print(f"\nFAILED: the solver's answer is unknown ({error})")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
