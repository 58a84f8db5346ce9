"""Mixer's expressions: what Istio 1.4 said of them, and what its rules make of others."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from meshd.errors import MeshdError
from meshd.features.mixer.cli.attributes import FileAttributes
from meshd.features.mixer.language.compiler import compile_expression
from meshd.features.mixer.language.parser import ExpressionError
from meshd.features.mixer.language.values import VOCABULARY, EvaluationError, ValueType, from_plain, to_plain
from tests.support.builders.corpus import corpus_cache, corpus_cases, expectations


class Watched(Mapping[str, Any]):
    """Attributes that remember what was asked of them; ``-name`` is what was not there."""

    def __init__(self, given: Mapping[str, Any]) -> None:
        self.given, self.asked = given, set[str]()

    def get(self, name: str, default: Any = None) -> Any:
        found = self.given.get(name, default)
        self.asked.add(name if name in self.given else f"-{name}")
        return WatchedMap(name, found, self.asked) if isinstance(found, dict) else found

    def __getitem__(self, name: str) -> Any:
        return self.get(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self.given)

    def __len__(self) -> int:
        return len(self.given)


class WatchedMap(dict[str, str]):
    def __init__(self, name: str, given: dict[str, str], asked: set[str]) -> None:
        super().__init__(given)
        self.name, self.asked = name, asked

    def get(self, key: str, default: Any = None) -> Any:
        self.asked.add(f"{self.name}[{key}]" if key in self else f"-{self.name}[{key}]")
        return super().get(key, default)


def plain(value: object) -> object:
    """Values as the expectations spell them."""
    if isinstance(value, str):
        return value.removeprefix("time:").replace("@net.IPv4zero", "0.0.0.0")
    if isinstance(value, list):
        return ".".join(map(str, value))
    return value


@corpus_cache
def istio_table() -> dict[str, Any]:
    return expectations("mixer-expressions")


@corpus_cases("case", lambda: istio_table()["cases"], ids=lambda case: case["expr"])
def test_istios_own(case: dict[str, Any]) -> None:
    sets = istio_table()["attributeSets"]
    types = {name: ValueType[kind] for name, kind in sets[case.get("attributes", "defaultAttrs")].items()}
    if "compileError" in case:
        with pytest.raises(ExpressionError):
            compile_expression(case["expr"], types)
        return
    expression = compile_expression(case["expr"], types)
    assert expression.type == case["type"]
    given = Watched(FileAttributes({name: plain(value) for name, value in case.get("input", {}).items()}, types))
    if "error" in case:
        with pytest.raises(EvaluationError):
            expression.evaluate(given)
    else:
        found = to_plain(expression.type, expression.evaluate(given))
        assert found == plain(case["result"])
        assert type(found) is type(plain(case["result"])) or expression.type is ValueType.DOUBLE
    if "referenced" in case:
        assert given.asked == set(case["referenced"])


GIVEN = {
    "request.headers": {"user": "anna", "x-forwarded-for": "10.0.0.1"},
    "request.path": "/reviews/0",
    "request.size": 100,
    "response.duration": "1.5s",
    "source.labels": {"app": "reviews", "version": "v3"},
    "source.ip": "::ffff:10.1.2.3",
    "connection.mtls": True,
    "request.time": "2026-01-02T03:04:05.123456789+01:00",
}


def value(text: str) -> Any:
    expression = compile_expression(text, VOCABULARY)
    return to_plain(expression.type, expression.evaluate(FileAttributes(GIVEN, VOCABULARY)))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('source.labels["app"]=="reviews" && source.labels["version"] == "v3"', True),
        ('source.labels["version"] | "unknown"', "v3"),
        ('request.headers["end-user"] | request.headers["user"] | "nobody"', "anna"),
        ('request.headers["missing"]', ""),
        ('source.labels["app"] + "@" + source.labels["version"]', "reviews@v3"),
        ("response.duration", "1.5s"),
        ('response.duration | "0ms"', "1.5s"),
        ("request.size + 5 > 100 == true", True),
        ("1 + 2 | 3", 3),
        ("9223372036854775807 + 1", -9223372036854775808),
        ('source.ip == ip("10.1.2.3")', True),
        ("request.time", "2026-01-02T03:04:05.123456+01:00"),
        ('request.time > timestamp("2026-01-02T00:00:00Z")', True),
        ('"^/rev.*[0-9]$".matches(request.path)', True),
        ('"re".matches(request.path)', True),
        ('(request.headers["user"] | "").startsWith("a")', True),
        ("request.path.endsWith(`/0`)", True),
        ("request.path.startsWith('/')", True),
        (r'"a\"b\u00e9\x41"', 'a"bé' + "A"),
        ('size("é")', 2),
        ('conditionalString(connection.mtls, "yes", "no")', "yes"),
        ('dnsName("xn--bcher-kva.example") == dnsName("bücher.EXAMPLE.")', True),
    ],
)
def test_what_has_a_value(text: str, expected: object) -> None:
    assert value(text) == expected


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('destination.labels["app"] == "ratings"', "destination.labels has no value"),
        ('match(request.path, "/reviews*") && !connection.mtls', "'!' before a value is not supported"),
        ('response.duration == "1s"', "== does not support values of type DURATION"),
        ('request.path == "10s"', "a string that has the form of a duration is a duration"),
        ("9223372036854775808", "64 bits"),
        ('ip("fe80::1%eth0")', "not an IP address"),
        ('timestamp("2026-13-02T00:00:00Z")', "not a time"),
        ('"(".matches(request.path)', "not a valid RE2 regular expression"),
        ('request.headers["user"].startsWith("a")', "parentheses"),
        ('dnsName("a_b.example")', "label 'a_b' is invalid"),
        ('email("Anna <anna@example.com>")', "not an e-mail"),
        ('uri("http://a:b/")', "not a URI"),
        ('uri("1:2/x")', "colon"),
        ("request.size == 100.0", "== needs INT64, but this value has the type DOUBLE"),
        ("request.headers.user", "no attribute request.headers.user"),
        ('request.headers["user"', "expected ']'"),
        ("nothing(1)", "no function nothing"),
        ('ip("1.1.1.1", "x")', "ip takes 1 argument, not 2"),
        ('"abc', "no closing quote"),
        ("", "expected a value, found 'the end'"),
        ("(" * 100 + "1" + ")" * 100, "levels"),
        ("a" * 20_000, "characters"),
        (" || ".join(["true"] * 500), "operators"),
    ],
)
def test_what_has_none(text: str, why: str) -> None:
    with pytest.raises(MeshdError) as caught:
        value(text)
    assert why in str(caught.value)


def test_an_error_says_where() -> None:
    with pytest.raises(ExpressionError, match="character 17: == needs STRING, but") as caught:
        compile_expression("request.path == 5", VOCABULARY)
    assert caught.value.offset == 16


@pytest.mark.parametrize("kind", ValueType)
def test_a_value_of_another_type_is_refused(kind: ValueType) -> None:
    with pytest.raises(EvaluationError):
        from_plain(kind, {"a": 1})
