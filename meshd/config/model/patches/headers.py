"""Reads Envoy's lists of headers to add and to remove. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from meshd.config.model.patches.values import Message
from meshd.policy.headers.edits import check_operations
from meshd.protocol.snapshot.matches import HeaderOperations

_APPEND: Final = "APPEND_IF_EXISTS_OR_ADD"
_FIELDS: Final = {
    _APPEND: "add",
    "OVERWRITE_IF_EXISTS_OR_ADD": "set",
    "OVERWRITE_IF_EXISTS": "set_if_present",
    "ADD_IF_ABSENT": "add_if_absent",
}
"""The field of ``HeaderOperations`` for each action."""


def read_header_operations(message: Message, add_field: str, remove_field: str = "") -> HeaderOperations:
    """The changes in a list of ``HeaderValueOption`` and a list of names.

    Raises:
        ConfigError: A name or a value is invalid.
    """
    removed = message.texts(remove_field) if remove_field else ()
    steps = [HeaderOperations(remove=tuple(each.lower() for each in removed))]
    for option in message.messages(add_field):
        header = option.message("header")
        line = (header.text("key").lower(), header.text("value"))
        option.only_off("keep_empty_value")
        field = _FIELDS[option.choice("append_action", _FIELDS, _APPEND)]
        lines: dict[str, Any] = {field if option.flag("append", default=True) else "set": (line,)}
        steps.append(HeaderOperations(**lines))
    operations = combine_operations(steps)
    check_operations(operations, request=add_field.startswith("request"))
    return operations


def combine_operations(steps: Sequence[HeaderOperations]) -> HeaderOperations:
    """The changes that have the result of all steps, one after the other."""
    numbered: dict[str, list[tuple[int, tuple[str, str]]]] = {field: [] for field in _FIELDS.values()}
    last_replaced: dict[str, int] = {}
    added: set[str] = set()
    appended: set[str] = set()
    for number, step in enumerate(steps):
        replaced = {name.lower() for name in step.remove} | _names(step.set)
        added -= replaced
        # These run before the additions of the earlier steps, which make sure that the header is present.
        certain = [line for line in step.set_if_present if line[0] in added]
        replaced |= _names(certain)
        last_replaced.update(dict.fromkeys(replaced, number))
        added -= replaced
        appended -= replaced
        absent = [line for line in step.add_if_absent if line[0] not in appended]
        new = {
            "set": (*step.set, *certain),
            "add": step.add,
            "set_if_present": step.set_if_present,
            "add_if_absent": absent,
        }
        for field, lines in new.items():
            numbered[field] += ((number, line) for line in lines)
        added |= _names((*step.add, *absent))
        appended |= _names(step.add)
    kept = {
        field: tuple(line for number, line in lines if number >= last_replaced.get(line[0].lower(), 0))
        for field, lines in numbered.items()
    }
    return HeaderOperations(tuple(dict.fromkeys(name for step in steps for name in step.remove)), **kept)


def _names(lines: Iterable[tuple[str, str]]) -> set[str]:
    return {name.lower() for name, _ in lines}
