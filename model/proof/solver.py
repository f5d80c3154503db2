"""Asks Z3 whether formulas can all be true, and describes the example that it finds."""

import itertools

import z3
from examples import elements, small_group
from logic import AXIOMS, BALLOT, NODE, ORDERS, QUORUM, SORTS, Term, member, owns
from state import COLUMNS, State

# Maximum work for one question, in Z3's own units. Unlike a timeout, it doesn't depend on the machine's speed.
WORK_MAX = 50_000_000


class UnknownError(Exception):
    """The solver has found neither an example nor a proof that there is none."""


def find_example(formulas: list[Term]) -> Term | None:
    """A model of the axioms and the formulas, or `None` if there is none of any size."""
    solver = z3.SimpleSolver()
    solver.set(rlimit=WORK_MAX, random_seed=0)
    solver.add(*AXIOMS, *formulas)
    result = solver.check()
    if result == z3.unknown:
        raise UnknownError(solver.reason_unknown())
    return solver.model() if result == z3.sat else None


def simplest_example(formulas: list[Term], state: State) -> Term | None:
    """An example in the small group, without needless tuples. `None` if that group has none."""
    formulas = formulas + small_group()
    model = find_example(formulas)
    if model is None:
        return None
    for name, sorts in reversed(COLUMNS.items()):
        for row in itertools.product(*map(elements, sorts)):
            is_absent = ~getattr(state, name)(*row)
            simpler = model if holds(model, is_absent) else find_example([*formulas, is_absent])
            if simpler is not None:
                model = simpler
                formulas.append(is_absent)
    return model


def holds(model: Term, formula: Term) -> bool:
    return bool(z3.is_true(model.eval(formula, model_completion=True)))


def describe(formulas: list[Term], state: State, arguments: list[Term]) -> list[str]:
    """The arguments and the state in an example of the formulas, which must have one."""
    relations = {name: (getattr(state, name), sorts) for name, sorts in COLUMNS.items()}
    model = simplest_example(formulas, state)
    universe = {sort: elements(sort) for sort in SORTS.values()}
    if model is None:
        model = find_example(formulas)
        assert model is not None
        universe = {sort: list(model.get_universe(sort) or []) for sort in SORTS.values()}
        relations |= {"member": (member, [NODE, QUORUM]), "owns": (owns, [NODE, BALLOT])}
        relations |= {f"{sort} at most": (order, [sort, sort]) for sort, order in ORDERS.items()}
    values = [str(it) for argument in arguments for it in universe[argument.sort()] if holds(model, it == argument)]
    lines = [f"arguments: {' '.join(values)}", "in a state with only these tuples:"]
    for name, (relation, sorts) in relations.items():
        rows = itertools.product(*(universe[sort] for sort in sorts))
        present = [" ".join(map(str, row)) for row in rows if holds(model, relation(*row))]
        if present:
            lines.append(f"  {name}: {', '.join(present)}")
    return lines
