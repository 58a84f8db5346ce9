"""Characters that look like others are told where they change what a document means."""

from __future__ import annotations

import pytest

from meshd.config.yaml.loader import Loader
from meshd.config.yaml.parser import parse

RULE = """apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: a
  annotations: {{note: "“quoted” "}}
spec:
  hosts: [a]
  http:
  - match:
    - headers:
        user: {{exact: {exact}}}
    route:
    - destination: {{host: a}}
"""


def said(exact: str) -> list[str]:
    [loaded] = Loader().load(RULE.format(exact=exact), "f.yaml")
    assert loaded.document is not None, loaded.problems
    assert all(loaded.origin_of(problem).line == 11 for problem in loaded.problems)
    return [f"{problem.level} {problem.message}" for problem in loaded.problems]


@pytest.mark.parametrize("exact", ["jason", "Größe", "'größer als'", "'10\u00a0€'", "'{{name}}'", "“a” oder “b”"])
def test_what_may_be_meant(exact: str) -> None:
    assert said(exact) == []


@pytest.mark.parametrize(
    ("exact", "found"),
    [
        ("“jason”", "this text contains typographic quotes"),
        ("„jason“", "this text contains typographic quotes"),
        ("jason\u00a0", "a no-break space (U+00A0)"),
        ("'\u200bjason'", "a zero-width space (U+200B)"),
        ("'{{ .Values.user }}'", "looks like a template without its values"),
        ("'x-{{ include `a` . }}'", "looks like a template without its values"),
    ],
)
def test_what_nobody_means(exact: str, found: str) -> None:
    [message] = said(exact)
    assert message.startswith("Warning ")
    assert found in message


@pytest.mark.parametrize(
    ("change", "remedy"),
    [
        (("spec", "\u00a0spec"), "replace the no-break space (U+00A0) with a normal space"),
        (("    route:", "    \u2013 route:"), 'start list items with a normal hyphen "-"'),
    ],
)
def test_keys(change: tuple[str, str], remedy: str) -> None:
    text = RULE.format(exact="jason").replace(*change)
    [loaded] = Loader().load(text, "f.yaml")
    assert any(
        f"this key contains a character that looks like another one; {remedy}" in problem.message
        for problem in loaded.problems
    )


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("a: 1\nb:\u00a02\nc: 3\n", "replace the no-break space (U+00A0) with a normal space"),
        ("a:\n\u2013 b: 1\n  c: 2\n", 'start list items with a normal hyphen "-"'),
        ("a: 1\nb\uff1a 2\nc: 3\n", 'write a normal colon ":" after a key'),
        ("a: [“b: c, d”: e\n", "replace the typographic quotes"),
    ],
)
def test_what_is_no_yaml_for_it(text: str, remedy: str) -> None:
    assert remedy in parse(text).mistakes[0].hint
