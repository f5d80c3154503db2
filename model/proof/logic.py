"""The sorts, their axioms, and the notation of the specification.

The solver knows nothing about a sort except the axioms here. So the proof holds for any number of nodes, ballots,
slots and entries.

All formulas are in a decidable logic (O. Padon et al., "Paxos Made EPR", 2017, §3). It has relations, but no functions.
A "there exists" may depend only on earlier sorts, in the order slot, entry, ballot, quorum, node. Outside this logic,
the solver often gives up.
"""

import inspect
import itertools
from collections.abc import Callable
from typing import Any, TypeAlias

import z3

# A formula, or an element of a sort. Z3 has no type annotations.
Term: TypeAlias = Any
Node: TypeAlias = Term
Quorum: TypeAlias = Term
Ballot: TypeAlias = Term
Slot: TypeAlias = Term
Entry: TypeAlias = Term

NODE = z3.DeclareSort("Node")
QUORUM = z3.DeclareSort("Quorum")
BALLOT = z3.DeclareSort("Ballot")
SLOT = z3.DeclareSort("Slot")
ENTRY = z3.DeclareSort("Entry")

# The name of a variable gives its sort. A digit may follow, as in `b2`.
SORTS = {"n": NODE, "m": NODE, "q": QUORUM, "b": BALLOT, "s": SLOT, "end": SLOT, "e": ENTRY}
# Numbers keep variables with the same name apart.
NUMBERS = itertools.count()

# A standby is a node that is a member of no quorum.
member = z3.Function("member", NODE, QUORUM, z3.BoolSort())
owns = z3.Function("owns", NODE, BALLOT, z3.BoolSort())
ORDERS = {sort: z3.Function(f"{sort}_order", sort, sort, z3.BoolSort()) for sort in (BALLOT, SLOT)}


def at_most(left: Term, right: Term) -> Term:
    """Compares two ballots, or two slots."""
    return ORDERS[left.sort()](left, right)


def below(left: Term, right: Term) -> Term:
    return z3.Not(at_most(right, left))


def sort_of(variable: str) -> Term:
    return SORTS[variable.rstrip("12")]


def variables(function: Callable[..., Any]) -> list[Term]:
    """A new variable for each parameter of the function, except for the state `now`."""
    names = [name for name in inspect.signature(function).parameters if name != "now"]
    return [z3.Const(f"{name}!{next(NUMBERS)}", sort_of(name)) for name in names]


def forall(body: Callable[..., Term]) -> Term:
    """`forall(lambda n, s: ...)` reads "for every node n and every slot s"."""
    bound = variables(body)
    return z3.ForAll(bound, body(*bound))


def exists(body: Callable[..., Term]) -> Term:
    bound = variables(body)
    return z3.Exists(bound, body(*bound))


def implies(*terms: Term) -> Term:
    """If all terms before the last one hold, so does the last."""
    return z3.Implies(z3.And(*terms[:-1]), terms[-1])


def total_order(sort: Term) -> Term:
    x, y, z = z3.Consts("x y z", sort)
    return z3.And(
        z3.ForAll([x, y], at_most(x, y) | at_most(y, x)),
        z3.ForAll([x, y], implies(at_most(x, y), at_most(y, x), x == y)),
        z3.ForAll([x, y, z], implies(at_most(x, y), at_most(y, z), at_most(x, z))),
    )


AXIOMS = [
    total_order(BALLOT),
    total_order(SLOT),
    # Any two quorums share a node.
    forall(lambda q1, q2: exists(lambda n: member(n, q1) & member(n, q2))),
    # No two nodes use the same ballot.
    forall(lambda n, m, b: implies(owns(n, b), owns(m, b), n == m)),
]
