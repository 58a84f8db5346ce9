"""Lets a short command finish each attrs class at its first use, and not when its module is imported.

attrs needs a third of the start to generate methods, and a command uses few of the classes that it imports. After
``defer_classes``, the decorators ``attrs.frozen`` and ``attrs.define`` only create a class with the right slots. Each
attribute that attrs would generate is a placeholder in it. The first access to any of them lets attrs build its own class
from the same definition, and replaces all placeholders with what attrs has generated. A class with an unusual definition
is built immediately, and a class with a subclass is finished before that is created.

Long-running processes do not use this, because a request must not wait for a class.

This module depends on one internal of attrs: its generated methods also work in another class with the same slots. If
the probe fails, attrs builds each class immediately.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from types import FunctionType, MemberDescriptorType
from typing import Any, Final

import attrs

from meshd.internals.switch import Internal

_OWN_MODULES: Final = ("meshd.", "trio.")
"""The classes of users and of other libraries are built immediately."""
_SIMPLE_OPTIONS: Final = frozenset({"eq", "kw_only", "repr"})
"""These options of the decorators do not change the slots."""
_GENERATED: Final = (
    *("__init__", "__repr__", "__eq__", "__ne__", "__hash__", "__setattr__", "__delattr__", "__replace__"),
    *("__getstate__", "__setstate__", "__match_args__", "__attrs_attrs__", "__attrs_props__"),
)
_CLASS_VARIABLES: Final = ("ClassVar", "typing.ClassVar")
_NEED_SLOTS: Final = (functools.cached_property, type(attrs.field()))
_OF_SLOTTED_CLASS: Final = frozenset({"__slots__", "__attrs_attrs__"})
_LOCK: Final = threading.RLock()

_unfinished: dict[type, tuple[Callable[[type], type], type]] = {}
"""For each unfinished class, its decorator and its definition: the class as its module has written it."""


class _Placeholder:
    """An attribute of an unfinished class. Its use finishes the class."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> Any:
        # With ``__init_subclass__``, the owner is a new subclass of the unfinished class.
        for each in owner.__mro__:
            _finish(each)
        if self._name == "__init_subclass__":
            return getattr(super(owner, owner), self._name)
        return getattr(owner if instance is None else instance, self._name)


_PLACEHOLDERS: Final = {name: _Placeholder(name) for name in (*_GENERATED, "__init_subclass__")}


def _finish(kind: type) -> None:
    with _LOCK:
        if kind not in _unfinished:
            return
        decorate, definition = _unfinished[kind]
        present = vars(kind)
        for name, value in vars(decorate(definition)).items():
            if name not in present or isinstance(present[name], _Placeholder):
                setattr(kind, name, value)
        for name in _PLACEHOLDERS:
            if isinstance(present.get(name), _Placeholder):
                delattr(kind, name)
        del _unfinished[kind]


def _needs_attrs(member: object) -> bool:
    """Whether attrs would give this member of a class a slot, or correct its reference to the class for ``super()``."""
    if type(member) is FunctionType:
        return member.__closure__ is not None
    if type(member) is property:
        return _needs_attrs(member.fget)
    if type(member) is classmethod or type(member) is staticmethod:
        return _needs_attrs(member.__func__)
    return type(member) in _NEED_SLOTS


def _defer(decorate: Callable[[type], type], definition: type) -> type:
    """The class for a definition. It is unfinished if the definition is a usual one."""
    annotations = vars(definition).get("__annotations__", {})
    ancestors = definition.__mro__[1:-1]
    is_plain = type(definition) is type and all(vars(each).keys() >= _OF_SLOTTED_CLASS for each in ancestors)
    # Without ``from __future__ import annotations``, Python 3.14 stores a function instead.
    has_text_annotations = "__annotate_func__" not in vars(definition) and set(map(type, annotations.values())) <= {str}
    if not (is_plain and has_text_annotations and definition.__module__.startswith(_OWN_MODULES)):
        return decorate(definition)
    fields = [name for name, text in annotations.items() if not text.startswith(_CLASS_VARIABLES)]
    omitted = {*fields, "__dict__", "__weakref__"}
    members = {name: member for name, member in vars(definition).items() if name not in omitted}
    if "__init__" in members or "__init_subclass__" in members or any(map(_needs_attrs, members.values())):
        return decorate(definition)
    inherited = {name for each in ancestors for name in vars(each)["__slots__"]}
    own_slots = tuple(name for name in (*fields, "__weakref__") if name not in inherited)
    members.update(__slots__=own_slots, __qualname__=definition.__qualname__)
    kind = type(definition.__name__, definition.__bases__, _PLACEHOLDERS | members)
    _unfinished[kind] = decorate, definition
    return kind


def _deferring(decorator: Callable[..., Any]) -> Callable[..., Any]:
    """A replacement for ``attrs.frozen`` or ``attrs.define``."""

    def decorate(definition: type | None = None, **options: Any) -> Any:
        if not options.keys() <= _SIMPLE_OPTIONS:
            return decorator(definition, **options)
        defer = functools.partial(_defer, functools.partial(decorator, **options))
        return defer if definition is None else defer(definition)

    return decorate


def _probe() -> bool:
    class Point:
        x: int = 1

    kind = _defer(attrs.frozen, Point)
    point = kind()
    has_own_slot = isinstance(slot := vars(kind)["x"], MemberDescriptorType) and slot.__objclass__ is kind
    return has_own_slot and len({point, kind(1), attrs.evolve(point, x=2)}) == 2 and repr(point) == "Point(x=1)"


INTERNAL: Final = Internal("classes", _probe)


def defer_classes() -> None:
    """Defer the classes of all modules that this process imports from now on."""
    if INTERNAL.is_active:
        vars(attrs).update(frozen=_deferring(attrs.frozen), define=_deferring(attrs.define))
