"""The CEL expressions of Telemetry resources that Envoy can evaluate. Pure.

Only Istio's build of Envoy knows the workloads at both ends of a request. Source: Envoy's "Attributes".
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.telemetry.cel.compiler import dotted_name
from meshd.telemetry.cel.parser import CelError, Node, parse

STRING_FUNCTIONS: Final = {"enable_string_conversion": True, "enable_string_concat": True}
"""The ``cel_config`` for ``string()``, and for ``+`` with strings."""
_ENVOY_ATTRIBUTES: Final = (
    "request.",
    "response.",
    "source.",
    "destination.",
    "connection.",
    "upstream.",
    "xds.",
    "metadata.",
)


def attributes_of(expression: str) -> set[str]:
    """The dotted names that an expression reads; none if it is invalid."""
    try:
        return set(_attributes(parse(expression)))
    except CelError:
        return set()


def missing_attribute(expression: str) -> str:
    """One of its attributes that Envoy does not have; "" if there is none."""
    return min((name for name in attributes_of(expression) if not name.startswith(_ENVOY_ATTRIBUTES)), default="")


def needs_string_functions(expression: str) -> bool:
    """Whether a valid expression may need ``STRING_FUNCTIONS``."""
    return _builds_strings(parse(expression))


def _builds_strings(node: Node) -> bool:
    if node.kind == "+" or (node.kind, node.value) == ("call", "string"):
        return True
    return any(map(_builds_strings, node.parts))


def _attributes(node: Node) -> Iterator[str]:
    if name := dotted_name(node):
        yield name
        return
    for part in node.parts:
        yield from _attributes(part)
