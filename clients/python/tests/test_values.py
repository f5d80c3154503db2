"""Values as JSON, and as numbers in comparisons."""

import math
import operator
from typing import Any

import pytest

import synod
from synod import Txn


def test_json_is_stored_as_compact_utf8(db: Any, key: bytes) -> None:
    order = {"name": "Zoë\n", "items": [1, 2.5, None, True]}
    db.put_json(key, order, ttl=3600)
    assert db.get(key) == '{"name":"Zoë\\n","items":[1,2.5,null,true]}'.encode()
    assert db.get_json(key) == order
    assert [entry.json() for entry in db.scan(key)] == [order]
    assert db.ttl(key) < math.inf
    db.put_json(key, None)
    assert (db.get(key), db.get_json(key), db.get_json(key + b"absent")) == (b"null", None, None)


def test_a_transaction_reads_and_writes_json(db: Any, key: bytes) -> None:
    def add(tx: Any) -> object:
        tx.put_json(key, [*(tx.get_json(key) or []), "tea"], ttl=3600)
        return tx.scan(key)[0].json()

    assert [db.run(add), db.run(add)] == [["tea"], ["tea", "tea"]]
    assert db.ttl(key) < math.inf


def test_a_value_that_json_lacks_is_not_written(db: Any, key: bytes) -> None:
    for value in (math.nan, [math.inf], {"a": -math.inf}, "\ud800"):
        with pytest.raises(ValueError):
            db.put_json(key, value)
    with pytest.raises(TypeError):
        db.run(lambda tx: tx.put_json(key, b"bytes"))
    assert db.get(key) is None


def test_a_value_that_is_no_json_names_its_key(db: Any, key: bytes) -> None:
    for value in (b"", b"tea", b"NaN", b'"\xff"', "1".encode("utf-16"), b"[" * 100_000):
        db.put(key, value)
        for read in (db.get_json, lambda it: db.get_entry(it).json(), lambda it: db.run(lambda tx: tx.get_json(it))):
            with pytest.raises(synod.PreconditionError) as raised:
                read(key)
            assert raised.value.code == "DECODE" and repr(key) in raised.value.message


@pytest.mark.parametrize(("relation", "holds", "end"), [("<=", operator.le, 2**63 - 1), (">=", operator.ge, -(2**63))])
def test_a_comparison_may_include_its_number(db: Any, key: bytes, relation: Any, holds: Any, end: int) -> None:
    numbers = {-(2**63), -1, 0, 1, 2**63 - 1}
    for stored in numbers:
        db.put(key, str(stored))
        for number in numbers - {end}:
            assert db.txn(Txn().when_number(key, relation, number)).held == holds(stored, number)
    with pytest.raises(ValueError, match="every number"):
        Txn().when_number(key, relation, end)
    with pytest.raises(ValueError, match="in when_number"):
        Txn().when_value(key, relation, "text")
