"""Converts a Mixer expression into alternatives. Pure.

Each alternative is a list of simple conditions that must all be true.

An expression is true, false, or fails, because an attribute without ``|`` has no value. A rule that fails does not
match. So each part has two results: the conditions under which it is true, and those under which it is false, which is not
the same as "not true". ``A || B`` is true if A is true, or if A is false and B is true.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import StrEnum
from typing import Final

import attrs

from meshd.features.mixer.language.parser import Attribute, Call, Constant, Node, parse
from meshd.features.mixer.language.values import ValueType, to_text
from meshd.features.mixer.migration.results import NotConvertible

MAX_ALTERNATIVES: Final = 64
"""The most alternatives. A policy with more would not be readable."""

ALWAYS_PRESENT: Final = frozenset(
    {
        "request.headers",
        "request.method",
        "request.path",
        "request.url_path",
        "request.host",
        "request.scheme",
        "source.ip",
        "origin.ip",
        "destination.labels",
        "destination.namespace",
        "destination.port",
        "connection.mtls",
        "context.reporter.kind",
    }
)
"""Attributes that every request has at its server."""


class Comparison(StrEnum):
    """How a value is compared."""

    EQUAL = "equal"
    PREFIX = "prefix"
    SUFFIX = "suffix"
    PRESENT = "there"
    """It has a value. For a header: it exists."""


@attrs.frozen(order=True)
class Condition:
    """An attribute, or a member of one (``request.headers[user]``), has one of these values, or none of them.

    An absent attribute has none of any values.
    """

    attribute: str
    comparison: Comparison
    values: tuple[str, ...] = ()
    holds: bool = True

    def __invert__(self) -> Condition:
        return attrs.evolve(self, holds=not self.holds)


Clause = frozenset[Condition]
"""All of them are true."""
Clauses = tuple[Clause, ...]
"""One of them is true."""

NEVER: Final[Clauses] = ()
ALWAYS: Final[Clauses] = (frozenset(),)


def disjunction(*alternatives: Clauses) -> Clauses:
    """One or the other. Alternatives that another one includes are removed.

    Raises:
        NotConvertible: The result is too large for a policy.
    """
    merged = list(dict.fromkeys(clause for clauses in alternatives for clause in clauses))
    if len(merged) > MAX_ALTERNATIVES:
        raise NotConvertible(f"its match has more than {MAX_ALTERNATIVES} alternatives")
    return tuple(each for each in merged if not any(other < each for other in merged))


def conjunction(one: Clauses, other: Clauses) -> Clauses:
    """One and the other.

    Raises:
        NotConvertible: The result is too large for a policy.
    """
    return disjunction(tuple(first | second for first in one for second in other if _is_satisfiable(first | second)))


def _is_satisfiable(clause: Clause) -> bool:
    """Whether it contains no contradiction."""
    needed = (Condition(each.attribute, Comparison.PRESENT) for each in clause if each.holds)
    return not any(~condition in clause for condition in (*clause, *needed))


def match_clauses(expression: str) -> Clauses:
    """The conditions under which a rule matches.

    Raises:
        NotConvertible: Simple conditions cannot express them.
    """
    if expression.count("||") + expression.count("&&") > 2 * MAX_ALTERNATIVES:
        raise NotConvertible(f"its match has more than {2 * MAX_ALTERNATIVES} parts")
    return _clauses(parse(expression), wanted=True) if expression else ALWAYS


def membership_condition(value: str, values: Iterable[str]) -> Condition:
    """The condition that an expression, an attribute with or without a default, has one of some values.

    Raises:
        NotConvertible: Simple conditions cannot express it.
    """
    node = parse(value)
    if isinstance(node, Call) and node.name == "|" and attribute_of(node.arguments[0]) in ALWAYS_PRESENT:
        node = node.arguments[0]
    name = attribute_of(node)
    if not name:
        raise NotConvertible(f"it compares a value that is not a single attribute: {value}")
    return Condition(name, Comparison.EQUAL, tuple(values))


def attribute_of(node: Node) -> str:
    """``request.headers[user]`` or ``source.ip``; "" for everything else."""
    if isinstance(node, Attribute):
        return node.name
    if isinstance(node, Call) and node.name == "[]" and isinstance(node.arguments[0], Attribute):
        key = node.arguments[1]
        if isinstance(key, Constant) and key.type in {ValueType.STRING, ValueType.DURATION}:
            name = to_text(key.value)
            return f"{node.arguments[0].name}[{name.lower() if 'headers' in node.arguments[0].name else name}]"
    return ""


def constant_of(node: Node) -> str | None:
    """The text of a literal, or of an address; None for everything else."""
    if isinstance(node, Constant):
        return to_text(node.value)
    if isinstance(node, Call) and node.name in {"ip", "dnsName", "uri", "email"}:
        return constant_of(node.arguments[0])
    return None


Compare = Callable[[str], Condition]
"""Creates the condition for an attribute."""


def _clauses(node: Node, *, wanted: bool) -> Clauses:
    """The conditions under which a part is true, or those under which it is false."""
    if isinstance(node, Constant) and node.type is ValueType.BOOL:
        return ALWAYS if node.value is wanted else NEVER
    if isinstance(node, Attribute):
        return _compared(
            node, lambda name: Condition(name, Comparison.EQUAL, ("true",)), lambda _: False, wanted=wanted
        )
    if not isinstance(node, Call):
        raise NotConvertible("its match is not a condition")
    if node.name in {"&&", "||"}:
        first, second = node.arguments
        decides = node.name == "||"
        if wanted is decides:
            # Either the first part is true, or it is false and the second one decides.
            rest = _clauses(second, wanted=wanted)
            if not _never_fails(first):
                rest = conjunction(_clauses(first, wanted=not wanted), rest)
            return disjunction(_clauses(first, wanted=wanted), rest)
        return conjunction(_clauses(first, wanted=wanted), _clauses(second, wanted=wanted))
    if node.name in {"==", "!="}:
        return _equality(node, wanted=wanted is (node.name == "=="))
    return _function(node, wanted=wanted)


def _equality(node: Call, *, wanted: bool) -> Clauses:
    left, right = node.arguments
    if constant_of(left) is not None:
        left, right = right, left
    value = constant_of(right)
    if value is None:
        raise NotConvertible("its match compares two attributes with each other")
    if isinstance(right, Constant) and right.type is ValueType.BOOL and not attribute_of(left):
        return _clauses(left, wanted=wanted is right.value)
    if value == "":
        return _compared(left, lambda name: ~Condition(name, Comparison.PRESENT), lambda text: not text, wanted=wanted)
    return _compared(
        left, lambda name: Condition(name, Comparison.EQUAL, (value,)), lambda text: text == value, wanted=wanted
    )


def _function(node: Call, *, wanted: bool) -> Clauses:
    target, (pattern, *_) = node.target, node.arguments or (None,)
    if node.name == "match":
        target, pattern = node.arguments
    text = None if pattern is None else constant_of(pattern)
    if target is None or text is None or node.name not in {"match", "startsWith", "endsWith"}:
        raise NotConvertible(f"its match uses {node.name}(), which current policies do not support")
    comparison = {"startsWith": Comparison.PREFIX, "endsWith": Comparison.SUFFIX, "match": Comparison.EQUAL}[node.name]
    if node.name == "match" and text.endswith("*"):
        comparison, text = Comparison.PREFIX, text[:-1]
    elif node.name == "match" and text.startswith("*"):
        comparison, text = Comparison.SUFFIX, text[1:]
    matches = {Comparison.PREFIX: str.startswith, Comparison.SUFFIX: str.endswith}.get(comparison, str.__eq__)
    if not text and comparison is not Comparison.EQUAL:
        return ALWAYS if wanted else NEVER
    return _compared(
        target, lambda name: Condition(name, comparison, (text,)), lambda each: bool(matches(each, text)), wanted=wanted
    )


def _compared(node: Node, compare: Compare, compare_constant: Callable[[str], bool], *, wanted: bool) -> Clauses:
    """Compares a value, which may be the first existing one of several."""
    constant = constant_of(node)
    if constant is not None:
        return ALWAYS if compare_constant(constant) is wanted else NEVER
    if isinstance(node, Call) and node.name == "|":
        first, rest = node.arguments
        while isinstance(first, Call) and first.name == "|":
            # (a | b) | c is a | (b | c).
            inner, second = first.arguments
            first, rest = inner, attrs.evolve(node, arguments=(second, rest))
        name = attribute_of(first)
        if not name:
            raise NotConvertible("its match has a | after an expression that is not an attribute")
        present = Condition(name, Comparison.PRESENT)
        otherwise = _compared(rest, compare, compare_constant, wanted=wanted)
        if name in ALWAYS_PRESENT:
            otherwise = NEVER
        absent = conjunction(_all_of(~present), otherwise)
        if wanted:
            return disjunction(_compared(first, compare, compare_constant, wanted=True), absent)
        # An absent attribute is not equal. If the default is not equal either, both cases have the same result.
        if otherwise == ALWAYS:
            return _all_of(~compare(name))
        return disjunction(conjunction(_all_of(present), _all_of(~compare(name))), absent)
    name = attribute_of(node)
    if not name:
        raise NotConvertible("its match compares an expression that is not an attribute")
    if wanted:
        return _all_of(compare(name))
    if _never_fails(node):
        return _all_of(~compare(name))
    return _all_of(~compare(name), Condition(name.partition("[")[0], Comparison.PRESENT))


def _all_of(*conditions: Condition) -> Clauses:
    return (frozenset(conditions),)


def _never_fails(node: Node) -> bool:
    """Whether it never fails, whatever attributes a request has."""
    if isinstance(node, Constant):
        return True
    if isinstance(node, Attribute):
        return node.name in ALWAYS_PRESENT
    if node.name == "|":
        return _never_fails(node.arguments[1]) or _never_fails(node.arguments[0])
    if node.name == "[]":
        return _never_fails(node.arguments[0])
    return all(_never_fails(each) for each in (*node.arguments, *((node.target,) if node.target else ())))
