"""Converts a Mixer expression into alternatives. Pure.

Each alternative is a list of simple conditions that must all be true.

An expression is true, false, or fails, because an attribute without ``|`` has no value. A rule that fails does not
match. So each part has two results: the facts under which it is true, and those under which it is false, which is not
the same as "not true". ``A || B`` is true if A is true, or if A is false and B is true.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import StrEnum
from typing import Final

import attrs

from meshd.config.migration.results import NotConvertible
from meshd.policy.mixer.language.parser import Attribute, Call, Constant, Node, parse
from meshd.policy.mixer.language.values import ValueType, to_text

MOST: Final = 64
"""The most alternatives. A policy with more would not be readable."""

ALWAYS_THERE: Final = frozenset(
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
    THERE = "there"
    """It has a value. For a header: it exists."""


@attrs.frozen
class Condition:
    """An attribute, or a member of one (``request.headers[user]``), has one of these values, or none of them.

    An absent attribute has none of any values.
    """

    attribute: str
    how: Comparison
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


def either(*alternatives: Clauses) -> Clauses:
    """One or the other. Alternatives that another one includes are removed.

    Raises:
        Cannot: The result is too large for a policy.
    """
    found = list(dict.fromkeys(clause for clauses in alternatives for clause in clauses))
    if len(found) > MOST:
        raise NotConvertible(f"its match has more than {MOST} alternatives")
    return tuple(each for each in found if not any(other < each for other in found))


def both(one: Clauses, other: Clauses) -> Clauses:
    """One and the other.

    Raises:
        Cannot: The result is too large for a policy.
    """
    return either(tuple(first | second for first in one for second in other if _possible(first | second)))


def _possible(clause: Clause) -> bool:
    """Whether it contains no contradiction."""
    if any(~fact in clause for fact in clause):
        return False
    return not any(
        fact.how is Comparison.THERE and not fact.holds and any(_needs(other, fact.attribute) for other in clause)
        for fact in clause
    )


def _needs(fact: Condition, attribute: str) -> bool:
    return fact.attribute == attribute and fact.holds


def when_true(expression: str) -> Clauses:
    """The conditions under which a rule matches.

    Raises:
        Cannot: Simple facts cannot express them.
    """
    if expression.count("||") + expression.count("&&") > 2 * MOST:
        raise NotConvertible(f"its match has more than {2 * MOST} parts")
    return _Reader().true(parse(expression)) if expression else ALWAYS


def when_among(value: str, how: Comparison, values: Iterable[str]) -> Condition:
    """The fact that an expression, an attribute with or without a default, has one of some values.

    Raises:
        Cannot: Simple facts cannot express it.
    """
    node = parse(value)
    if isinstance(node, Call) and node.name == "|" and attribute_of(node.arguments[0]) in ALWAYS_THERE:
        node = node.arguments[0]
    name = attribute_of(node)
    if not name:
        raise NotConvertible(f"it compares a value that is not a single attribute: {value}")
    return Condition(name, how, tuple(values))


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
"""Creates the fact for an attribute."""


class _Reader:
    """Determines the two results for each part."""

    def true(self, node: Node) -> Clauses:
        return self._answer(node, wanted=True)

    def false(self, node: Node) -> Clauses:
        return self._answer(node, wanted=False)

    def _answer(self, node: Node, *, wanted: bool) -> Clauses:
        if isinstance(node, Constant) and node.type is ValueType.BOOL:
            return ALWAYS if node.value is wanted else NEVER
        if isinstance(node, Attribute):
            return self._compared(
                node, lambda name: Condition(name, Comparison.EQUAL, ("true",)), lambda _: False, wanted=wanted
            )
        if not isinstance(node, Call):
            raise NotConvertible("its match is not a condition")
        if node.name in {"&&", "||"}:
            first, second = node.arguments
            decides = node.name == "||"
            if wanted is decides:
                # Either the first part is true, or it is false and the second one decides.
                rest = self._answer(second, wanted=wanted)
                if not _total(first):
                    rest = both(self._answer(first, wanted=not wanted), rest)
                return either(self._answer(first, wanted=wanted), rest)
            return both(self._answer(first, wanted=wanted), self._answer(second, wanted=wanted))
        if node.name in {"==", "!="}:
            return self._equality(node, wanted=wanted is (node.name == "=="))
        return self._function(node, wanted=wanted)

    def _equality(self, node: Call, *, wanted: bool) -> Clauses:
        left, right = node.arguments
        if constant_of(left) is not None:
            left, right = right, left
        value = constant_of(right)
        if value is None:
            raise NotConvertible("its match compares two attributes with each other")
        if isinstance(right, Constant) and right.type is ValueType.BOOL and not attribute_of(left):
            return self._answer(left, wanted=wanted is right.value)
        if value == "":
            return self._compared(
                left,
                lambda name: Condition(name, Comparison.THERE, holds=False),
                lambda text: text == "",
                wanted=wanted,
            )
        return self._compared(
            left, lambda name: Condition(name, Comparison.EQUAL, (value,)), lambda text: text == value, wanted=wanted
        )

    def _function(self, node: Call, *, wanted: bool) -> Clauses:
        target, (pattern, *_) = node.target, node.arguments or (None,)
        if node.name == "match":
            target, pattern = node.arguments
        text = None if pattern is None else constant_of(pattern)
        if target is None or text is None or node.name not in {"match", "startsWith", "endsWith"}:
            raise NotConvertible(f"its match uses {node.name}(), which current policies do not support")
        how = {"startsWith": Comparison.PREFIX, "endsWith": Comparison.SUFFIX, "match": Comparison.EQUAL}[node.name]
        if node.name == "match" and text.endswith("*"):
            how, text = Comparison.PREFIX, text[:-1]
        elif node.name == "match" and text.startswith("*"):
            how, text = Comparison.SUFFIX, text[1:]
        same = {Comparison.PREFIX: str.startswith, Comparison.SUFFIX: str.endswith}.get(how, str.__eq__)
        if not text and how is not Comparison.EQUAL:
            return ALWAYS if wanted else NEVER
        found = text
        return self._compared(
            target, lambda name: Condition(name, how, (found,)), lambda each: bool(same(each, found)), wanted=wanted
        )

    def _compared(self, node: Node, ask: Compare, known: Callable[[str], bool], *, wanted: bool) -> Clauses:
        """Compares a value, which may be the first existing one of several."""
        constant = constant_of(node)
        if constant is not None:
            return ALWAYS if known(constant) is wanted else NEVER
        if isinstance(node, Call) and node.name == "|":
            first, rest = node.arguments
            while isinstance(first, Call) and first.name == "|":
                # (a | b) | c is a | (b | c).
                inner, second = first.arguments
                first, rest = inner, attrs.evolve(node, arguments=(second, rest))
            name = attribute_of(first)
            if not name:
                raise NotConvertible("its match has a | after an expression that is not an attribute")
            there = ((frozenset({_there(name)})),)
            otherwise = self._compared(rest, ask, known, wanted=wanted)
            if name in ALWAYS_THERE:
                otherwise = NEVER
            absent = both(_not(there), otherwise)
            if wanted:
                return either(self._compared(first, ask, known, wanted=True), absent)
            # An absent attribute is not equal. If the default is not equal either, both cases have the same result.
            if otherwise == ALWAYS:
                return (frozenset({~ask(name)}),)
            return either(both(there, (frozenset({~ask(name)}),)), absent)
        name = attribute_of(node)
        if not name:
            raise NotConvertible("its match compares an expression that is not an attribute")
        if wanted:
            return (frozenset({ask(name)}),)
        fact = ~ask(name)
        return (frozenset({fact}),) if _total(node) else (frozenset({fact, _there(name.partition("[")[0])}),)


def _there(name: str) -> Condition:
    return Condition(name, Comparison.THERE)


def _not(there: Clauses) -> Clauses:
    return (frozenset(~fact for clause in there for fact in clause),)


def _total(node: Node) -> bool:
    """Whether it never fails, whatever attributes a request has."""
    if isinstance(node, Constant):
        return True
    if isinstance(node, Attribute):
        return node.name in ALWAYS_THERE
    if node.name == "|":
        return _total(node.arguments[1]) or _total(node.arguments[0])
    if node.name == "[]":
        return _total(node.arguments[0])
    return all(_total(each) for each in (*node.arguments, *((node.target,) if node.target else ())))


def conditions_by_attribute(clause: Clause) -> Mapping[str, tuple[Condition, ...]]:
    """The facts of a clause by attribute, in order."""
    found: dict[str, tuple[Condition, ...]] = {}
    for fact in sorted(clause, key=lambda each: (each.attribute, each.how, each.values, each.holds)):
        found[fact.attribute] = (*found.get(fact.attribute, ()), fact)
    return found
