"""Compares the public names of the package with those of the previous release."""

import dataclasses
import enum
import inspect
import json
import os
from typing import Any

import pytest
from support import PACKAGE

import synod
from synod import aio, pytest_plugin
from synod.testing import Cluster

# It is written again if RECORD_RELEASE is set.
RELEASED = PACKAGE / "../../tests/fixtures/releases/0.6.0/python.json"

# A name has a list of facts, such as its base classes or its parameters.
Interface = dict[str, list[str]]


def parameters(function: Any) -> list[str]:
    """Lists each way to pass an argument, and the defaults. A parameter without a default is `required`."""
    facts = []
    for position, (name, parameter) in enumerate(inspect.signature(function).parameters.items()):
        if name == "self":
            continue
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            facts.append(parameter.kind.description)
            continue
        if parameter.kind != parameter.KEYWORD_ONLY:
            facts.append(f"{name} at {position}")
        if parameter.kind != parameter.POSITIONAL_ONLY:
            facts.append(f"{name} by keyword")
        facts.append(f"required {name}" if parameter.default is parameter.empty else f"{name} = {parameter.default!r}")
    return facts


def describe(cls: type) -> Interface:
    name = cls.__name__
    bases = [base for base in cls.__mro__[1:-1] if base.__module__.startswith(("synod", "builtins"))]
    found = {name: [f"is {base.__name__}" for base in bases]}
    if issubclass(cls, enum.Enum):
        return found | {f"{name}.{member.name}": [repr(member.value)] for member in cls}
    if dataclasses.is_dataclass(cls):
        found |= {f"{name}.{field.name}": [] for field in dataclasses.fields(cls)}
    found |= {f"{name}.{field}": [f"at {index}"] for index, field in enumerate(getattr(cls, "_fields", []))}
    protocols = ["__enter__", "__exit__", "__iter__", "__next__", "__bool__"]
    protocols += ["__aenter__", "__aexit__", "__aiter__", "__anext__"]
    # The package itself creates caches, locks, watches and the transactions of functions.
    if name not in ("Cache", "Lock", "Watch", "Transaction"):
        protocols.append("__init__")
    for member, value in inspect.getmembers(cls):
        if member.startswith("_") and member not in protocols:
            continue
        if inspect.isfunction(value):
            found[f"{name}.{member}"] = parameters(value)
        elif isinstance(value, property):
            found[f"{name}.{member}"] = []
    return found


def interface() -> Interface:
    found: Interface = {}
    for module, prefix in ((synod, ""), (aio, "aio.")):
        for name in module.__all__:
            value = getattr(module, name)
            if inspect.isclass(value):
                found |= {prefix + member: facts for member, facts in describe(value).items()}
            elif inspect.isfunction(value):
                found[prefix + name] = parameters(value)
    return found | describe(Cluster)


def breaks(before: Interface, now: Interface) -> list[str]:
    found = [f"{name} is gone" for name in before.keys() - now.keys()]
    for name in before.keys() & now.keys():
        required_before, required_now = ({f for f in it[name] if f.startswith("required")} for it in (before, now))
        found += [f"{name}: no longer {fact}" for fact in set(before[name]) - required_before - set(now[name])]
        found += [f"{name}: now {fact}" for fact in required_now - required_before]
    return sorted(found)


def test_released_names_and_parameters_still_exist() -> None:
    if os.environ.get("RECORD_RELEASE"):
        lines = (f"  {json.dumps(name)}: {json.dumps(facts)}" for name, facts in sorted(interface().items()))
        RELEASED.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    assert breaks(json.loads(RELEASED.read_text()), interface()) == []


def test_released_attributes_still_exist(shared: Cluster, client: synod.Client, key: bytes) -> None:
    assert shared.endpoints and shared.directory.is_dir() and hasattr(pytest_plugin, "synod_cluster")
    with client.lock(key, ttl=60) as lock, client.watch(key) as watch:
        assert (lock.name, type(lock.token), type(watch.cursor)) == (key, int, bytes)
        with pytest.raises(synod.Error) as raised:
            client.incr(key)
    assert vars(raised.value).keys() >= {"code", "message", "outcome", "operation", "tenant", "retry_after"}


def test_a_break_is_noticed_and_an_addition_is_not() -> None:
    before = {"f": parameters(lambda a, b=1: 0)}
    assert breaks(before, {"f": parameters(lambda a=0, b=1, *, c=2: 0), "g": []}) == []
    assert breaks(before, {}) == ["f is gone"]
    assert breaks(before, {"f": parameters(lambda a, *, b: 0)}) == [
        "f: no longer b = 1",
        "f: no longer b at 1",
        "f: now required b",
    ]
