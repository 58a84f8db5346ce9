"""Expressions of CEL, evaluated."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.telemetry.cel.compiler import NoValue, as_text, compile_cel
from meshd.telemetry.cel.parser import CelError

KNOWN: dict[str, Any] = {
    "request.host": "reviews",
    "request.headers": {"user-agent": "curl/8", "x": ""},
    "request.referer": None,
    "request.duration": timedelta(seconds=2),
    "response.code": 404,
    "node.metadata": {"LABELS": {"app": "web"}},
    "connection.mtls": True,
}
VOCABULARY = {name: lambda subject, name=name: subject[name] for name in KNOWN}


def value(text: str) -> Any:
    return compile_cel(text, VOCABULARY)(KNOWN)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("request.host", "reviews"),
        ("'a' + request.host + \"b\" + r'\\n'", "areviewsb\\n"),
        ("request.headers['user-agent']", "curl/8"),
        ("node.metadata['LABELS'].app", "web"),
        ("node.metadata.LABELS['app']", "web"),
        ("has(request.referer) ? request.referer : 'unknown'", "unknown"),
        ("has(request.headers['x']) && !has(request.headers.y)", True),
        ("'x' in request.headers && !('y' in request.headers)", True),
        ("response.code in [404, 500]", True),
        ("response.code >= 400 && response.code < 500.5", True),
        ("response.code == '404'", False),
        ("1 == true", False),
        ("connection.mtls == true", True),
        ("request.host.startsWith('rev') && request.host.endsWith('ws') && request.host.contains('vie')", True),
        ("request.host.matches('^r.*s$') && matches(request.host, 'vie')", True),
        ("size(request.host) + request.host.size()", 14),
        ("string(response.code) + '!'", "404!"),
        ("int('7') * 2 - -1", 15),
        ("1 + 2 * 3 - 4 / 2 % 3", 5),
        ("-7 / 2", -3),
        ("-7 % 2", -1),
        ("1 < 2 ? 'a' : 1 > 2 ? 'b' : 'c'", "a"),
        ("request.duration > duration('1500ms')", True),
        ("!!connection.mtls", True),
        ("'\\x41\\u00e4\\n'", "Aä\n"),
        ("[1, 2][1]", 2),
    ],
)
def test_values(text: str, expected: object) -> None:
    found = value(text)
    assert found == expected
    assert type(found) is type(expected)


@pytest.mark.parametrize("text", ["request.referer == 'a' || true", "true || request.referer == 'a'"])
def test_what_one_side_decides_the_other_cannot_spoil(text: str) -> None:
    assert value(text) is True
    assert value(f"!({text.replace('||', '&&').replace('true', 'false')})") is True


@pytest.mark.parametrize(
    "text",
    [
        "request.referer",
        "request.headers['y']",
        "request.referer == 'a' || false",
        "request.host && true",
        "!response.code",
        "request.host + 1",
        "request.host * 3",
        "'a' < 1",
        "1 / 0",
        "1.5 / 0.0",
        "18446744073709551615 + 1",
        "9223372036854775807 * 9223372036854775807",
        "response.code.startsWith('4')",
        "request.host.foo",
        "int('x')",
        "[1][1]",
        "string([1])",
        "duration('x')",
        "-request.host",
    ],
)
def test_without_a_value(text: str) -> None:
    with pytest.raises(NoValue):
        value(text)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("request.hosts", "there is no attribute request.hosts; did you mean request.host?"),
        (
            "request.body",
            "there is no attribute request.body; known attributes are request.duration, request.headers, ",
        ),
        ("request", "there is no attribute request"),
        ("has(request.hosts)", "there is no attribute request.hosts"),
        ("foo", "known attributes are connection, node, request, response"),
        ("[1].exists(x, x > 0)", "the function exists is not supported"),
        ("request.host.startsWith()", "startsWith takes 1 argument, not 0"),
        ("request.host.matches('(')", "missing"),
        ("request.host.matches(request.host)", "must be a string in quotes"),
        ("{'a': 1}", "maps and messages are not supported"),
        ("'\\q'", "the escape sequence \\q is unknown"),
        ("1" * 30, "does not fit into 64 bits"),
        ("-".join("a" * 300), "nested operations"),
    ],
)
def test_what_cannot_be_evaluated_is_said_before(text: str, reason: str) -> None:
    with pytest.raises(CelError, match=re.escape(reason)):
        value(text)


def test_a_long_list_of_conditions_is_no_deep_one() -> None:
    assert value(" || ".join(f"response.code == {code}" for code in range(404, -1, -1))) is True


def test_texts() -> None:
    found = [as_text(each) for each in ("a", True, 7, 1.5, timedelta(seconds=2), b"b", None)]
    assert found == ["a", "true", "7", "1.5", "2s", "b", "NULL"]


PARTS = st.sampled_from(
    ["request.host", "response.code", "request.referer", "true", "1", "2.5", "'a'", "[1]", "null", "request.headers"]
)
OPERATORS = st.sampled_from(["+", "-", "*", "/", "%", "==", "<", "in", "&&", "||", "? 1 :"])


@given(st.lists(st.tuples(PARTS, OPERATORS), max_size=8), PARTS)
def test_whatever_is_calculated_gives_a_value_or_none(pairs: list[tuple[str, str]], last: str) -> None:
    found: object = None
    with contextlib.suppress(NoValue, CelError):
        found = value(" ".join(f"{part} {operator}" for part, operator in pairs) + f" {last}")
    assert found is None or isinstance(found, (int, float, str, bytes, list, tuple, Mapping))
