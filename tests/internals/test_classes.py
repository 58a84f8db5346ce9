"""A deferred class behaves like one that attrs has built immediately."""

from __future__ import annotations

import copy
import functools
import subprocess
import sys
from typing import ClassVar

import attrs
import pytest

from meshd.internals import classes

frozen, define = classes._deferring(attrs.frozen), classes._deferring(attrs.define)


@pytest.fixture(autouse=True)
def _defer_classes_of_this_module(monkeypatch):
    monkeypatch.setattr(classes, "_OWN_MODULES", (__name__,))


def make_point(decorator):
    @decorator
    class Point:
        x: int
        y: tuple[int, ...] = attrs.field(factory=tuple, converter=tuple)
        SIDES: ClassVar[int] = 0

    return Point


def match_x(kind):
    match kind.__new__(kind):
        case kind():
            return kind.__match_args__


def subclass(kind, decorator):
    @decorator
    class Named(kind):
        name: str = ""

    return repr(Named(1, [2], "a"))


def set_x(kind):
    point = kind.__new__(kind)
    try:
        point.x = 1
    except attrs.exceptions.FrozenInstanceError:
        return "frozen"
    return point.x


@pytest.mark.parametrize(
    "first_use",
    [
        lambda kind: repr(kind(1, [2])),
        lambda kind: kind(1) == kind(1),
        lambda kind: kind.__hash__ and len({kind(1), kind(1)}),
        lambda kind: attrs.asdict(copy.copy(kind(1))),
        lambda kind: [each.name for each in attrs.fields(kind)],
        lambda kind: subclass(kind, frozen),
        lambda kind: repr(type("Plain", (kind,), {})(1)),
        attrs.has,
        match_x,
        set_x,
    ],
)
@pytest.mark.parametrize("name", ["frozen", "define"])
@pytest.mark.parametrize("options", [{}, {"eq": False}])
def test_each_first_use_finishes_a_class(first_use, name, options):
    kind, expected = make_point(globals()[name](**options)), make_point(getattr(attrs, name)(**options))
    assert kind in classes._unfinished
    assert first_use(kind) == first_use(expected)
    assert kind not in classes._unfinished
    assert sorted(vars(kind)) == sorted(vars(expected))


def test_unusual_classes_are_built_immediately():
    @frozen
    class Cached:
        @functools.cached_property
        def value(self):
            return object()

    @frozen
    class Child:
        def __str__(self):
            return "child " + super().__str__()

    @frozen(cache_hash=True)
    class Hashed:
        x: int

    assert not {Cached, Child, Hashed} & classes._unfinished.keys()
    assert (cached := Cached()).value is cached.value
    assert str(Child()) == "child Child()"


def test_classes_of_users_are_built_immediately(monkeypatch):
    monkeypatch.undo()
    assert make_point(frozen) not in classes._unfinished


DESCRIBE_ALL = """
import contextlib, importlib, pkgutil, sys
import attrs, meshd
from meshd.internals import bytecode, classes

bytecode.BYTECODE.recall(collects=False)
if sys.argv[1:]:
    classes.defer_classes()
for module in pkgutil.walk_packages(meshd.__path__, "meshd."):
    with contextlib.suppress(ImportError):
        importlib.import_module(module.name)
assert len(classes._unfinished) > 1000 or not sys.argv[1:]
for name, module in sorted(sys.modules.items()):
    for kind in list(vars(module).values()) if name.startswith(("meshd.", "trio.")) else ():
        if isinstance(kind, type) and attrs.has(kind):
            members = sorted((key, type(value).__name__) for key, value in vars(kind).items())
            print(name, kind.__qualname__, vars(kind).get("__slots__"), members)
"""


@pytest.mark.slow
def test_all_classes_of_meshd_are_the_same_if_they_are_deferred():
    deferred, immediate = (
        subprocess.check_output([sys.executable, "-c", DESCRIBE_ALL, *words], text=True, timeout=120).splitlines()
        for words in (["defer"], [])
    )
    assert set(deferred) ^ set(immediate) == set()
