"""What a release knows of the snapshot and of proxies' messages, as lines that can be compared.

``python tests/protocol/snapshot/schema.py`` prints them for the ``meshd`` that is imported: so a released format is recorded in
``tests/protocol/snapshot/formats/``, once, from that release's own code.
"""

from __future__ import annotations

import types
import typing
from collections.abc import Callable, Iterator
from enum import Enum

import attrs

from meshd.protocol.messages import proxy
from meshd.protocol.snapshot import decoder
from meshd.protocol.snapshot.codec import Codecs, hints_of, key_of
from meshd.telemetry.logs.operators import OPERATORS

SENT_BY_PROXIES = (
    proxy.Registration,
    proxy.CertificateRequest,
    proxy.PollStatus,
    proxy.PartsRequest,
)
"""What a control plane reads strictly."""

Known = Callable[[str], bool]


def schema(known: Known = lambda _: True) -> dict[str, str]:
    """Every part that is reached without passing through one that is not ``known``, and what it is."""
    found: dict[str, str] = {}
    for branch, kind in decoder.BRANCHES.items():
        if known(f"Snapshot.{branch}"):
            found[f"Snapshot.{branch}"] = kind.__name__
            _enter(kind, known, found)
    for kind in SENT_BY_PROXIES:
        _enter(kind, known, found)
    return found


def _enter(kind: typing.Any, known: Known, found: dict[str, str]) -> None:
    if isinstance(kind, type) and issubclass(kind, Enum):
        found |= {f"{kind.__name__}.{member.name}": repr(member.value) for member in kind if known(_part(kind, member))}
    elif isinstance(kind, type) and attrs.has(kind):
        hints = hints_of(kind)
        for field in attrs.fields(kind):
            part = f"{kind.__name__}.{key_of(field)}"
            if part in found or not known(part):
                continue
            found[part] = f"{_describe(hints[field.name], known)}{_default(field)}"
            _enter(hints[field.name], known, found)
    for argument in _members(kind, known):
        _enter(argument, known, found)


def _part(kind: type[Enum], member: Enum) -> str:
    return f"{kind.__name__}.{member.name}"


def _members(kind: typing.Any, known: Known) -> Iterator[typing.Any]:
    union = typing.get_origin(kind) in (typing.Union, types.UnionType)
    for argument in typing.get_args(kind):
        if not (union and attrs.has(argument)) or known(argument.__name__):
            yield argument


def _describe(kind: typing.Any, known: Known) -> str:
    arguments = [_describe(each, known) for each in _members(kind, known)]
    if typing.get_origin(kind) in (typing.Union, types.UnionType):
        return " | ".join(sorted(arguments))
    if typing.get_origin(kind) is tuple:
        return f"tuple[{', '.join(arguments)}]"
    return "..." if kind is Ellipsis else str(kind.__name__)


def _default(field: attrs.Attribute[typing.Any]) -> str:
    """The default as it would travel: an older reader takes its own for what is left out."""
    default: typing.Any = field.default
    if default is attrs.NOTHING:
        return ""
    if isinstance(default, attrs.Factory):  # type: ignore[arg-type]
        default = default.factory()
    if attrs.has(type(default)):
        return f" = {type(default).__name__}({Codecs().of(type(default)).write(default)})"
    return f" = {default.value if isinstance(default, Enum) else default!r}"


def operators() -> dict[str, str]:
    """The ``%OPERATORS%``, and where they can be used."""
    return {f"%{name}%": "logs, headers" if each.in_headers else "logs" for name, each in OPERATORS.items()}


if __name__ == "__main__":
    print(*(f"{part}: {what}" for part, what in sorted((operators() | schema()).items())), sep="\n")  # noqa: T201 - that is its job
