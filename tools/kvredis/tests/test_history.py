"""The checker of histories finds each kind of violation."""

import pytest

from history import Call, Outcome, Violation, check

X, Y = b"x\n", b"y\n"
ADD_X, ADD_Y, READ = ("APPEND", "list", X), ("APPEND", "list", Y), ("GET", "list", None)
INCR, COUNT, SET = ("INCR", "counter", None), ("GET", "counter", None), ("SET", "register", b"1")


def done(connection, replies, start=0):
    return Call(connection, list(replies), start, start + 1, Outcome.DONE, list(replies.values()))


def end(**values):
    return done(0, {("GET", key, None): values.get(key) for key in ("list", "counter", "register")}, start=9)


VIOLATIONS = {
    "a lost write: acknowledged": [done(1, {ADD_X: 2}), end()],
    "a lost write: half of a call": [Call(1, [ADD_X, ADD_Y]), end(list=X)],
    "a lost write: equal counts": [done(1, {INCR: 1}), done(2, {INCR: 1}), end(counter=b"1")],
    "a repeated write: token": [Call(1, [ADD_X]), end(list=X + X)],
    "a repeated write: count": [Call(1, [INCR]), end(counter=b"2")],
    "a refused write: token": [Call(1, [ADD_X], outcome=Outcome.REFUSED), end(list=X)],
    "steps out of order: own write": [done(1, {ADD_X: 2, READ: None}), end(list=X)],
    "a cycle: lost register": [done(1, {SET: "OK"}), end()],
    "a cycle: stale read": [done(1, {ADD_X: 2}), done(2, {READ: None}, start=2), end(list=X)],
    "a cycle: overtaken in a pipeline": [Call(1, [ADD_X]), done(1, {ADD_Y: 2}), end(list=Y + X)],
    "a cycle: skew": [done(1, {COUNT: None, ADD_X: 2}), done(2, {READ: None, INCR: 1}), end(list=X, counter=b"1")],
}


@pytest.mark.parametrize("name", VIOLATIONS)
def test_a_violation_is_found(name):
    with pytest.raises(Violation, match=name.partition(":")[0]):
        check(VIOLATIONS[name])


def test_an_unknown_write_may_happen_late_or_never():
    check([Call(1, [ADD_X]), Call(2, [SET, INCR]), done(3, {ADD_Y: 2}, start=2), end(list=Y + X)])
