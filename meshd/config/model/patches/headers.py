"""Reads Envoy's lists of headers to add and to remove. Pure."""

from __future__ import annotations

from meshd.config.model.patches.values import Message
from meshd.policy.headers.edits import check_operations
from meshd.protocol.snapshot.matches import HeaderOperations

_APPEND, _OVERWRITE = "APPEND_IF_EXISTS_OR_ADD", "OVERWRITE_IF_EXISTS_OR_ADD"


def read_header_operations(message: Message, add_field: str, remove_field: str = "") -> HeaderOperations:
    """The changes in a list of ``HeaderValueOption`` and a list of names.

    Raises:
        ConfigError: A name or a value is invalid.
    """
    removed = message.texts(remove_field) if remove_field else ()
    operations = HeaderOperations(remove=tuple(each.lower() for each in removed))
    for option in message.messages(add_field):
        header = option.message("header")
        line = (header.text("key").lower(), header.text("value"))
        option.only("keep_empty_value", False)  # noqa: FBT003 - a value of the field
        appends = option.choice("append_action", (_APPEND, _OVERWRITE), _APPEND) == _APPEND
        appends = option.flag("append", default=appends)
        operations = combine(operations, HeaderOperations(add=(line,)) if appends else HeaderOperations(set=(line,)))
    check_operations(operations, request=add_field.startswith("request"))
    return operations


def combine(first: HeaderOperations, second: HeaderOperations) -> HeaderOperations:
    """The changes that have the result of both, one after the other."""
    replaced = {name.lower() for name in (*second.remove, *(name for name, _ in second.set))}

    def kept(lines: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
        return tuple(line for line in lines if line[0].lower() not in replaced)

    removed = tuple(dict.fromkeys((*first.remove, *second.remove)))
    return HeaderOperations(removed, (*kept(first.set), *second.set), (*kept(first.add), *second.add))
