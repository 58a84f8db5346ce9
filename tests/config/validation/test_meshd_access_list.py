"""AccessList alone."""

from __future__ import annotations

import pytest

from tests.config.validation.cases import said, text


def of(spec: str) -> list[str]:
    return said(text("AccessList", f"{{{spec}}}", api="meshd.dev/v1"))


@pytest.mark.parametrize(
    "spec",
    [
        "entries: [10.0.0.7, 10.0.0.7/8, '2001:db8::/32']",
        "action: ALLOW, entries: []",
        "by: source.principal, entries: ['*/sa/robot', 'spiffe://cluster.local/ns/a/sa/b']",
        "by: 'request.headers[X-Api-Key]', entries: [a, 'b c, d']",
        "file: blocked.txt, failOpen: false",
        "url: 'https://lists.example.com:8443/blocked?key=1', refresh: 30s",
    ],
)
def test_good_lists(spec: str) -> None:
    assert of(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("action: ALLOW", "the list is empty: set entries: [192.0.2.0/24], a file or a url"),
        ("action: BLOCK, entries: [a]", "it must be one of DENY, ALLOW"),
        ("entries: [10.0.0.1, 10.0.0.300]", "spec.entries[1]: '10.0.0.300' is not an IP address"),
        ("entries: [' ']", "spec.entries[0]: it is empty"),
        ("by: source.pricipal, entries: [a]", 'did you mean "source.principal"?'),
        (f"by: 'request.headers[x]', entries: [{'a' * 5000}]", "spec.entries[0]: has 5000 bytes, more than 4096"),
        ("by: header.x, entries: [a]", "write a header as request.headers[name]"),
        ("by: 'request.headers[host]', entries: [a]", "and use an AuthorizationPolicy for a host"),
        ("by: colour, entries: [a]", "known: remote.ip, source.ip, source.principal, request.headers[name]"),
        ("file: ../blocked.txt", '"../blocked.txt" is not a file name without a path'),
        ("file: /etc/shadow", "is not a file name without a path"),
        ("file: server.key", "is not a file name without a path"),
        ("url: 'file:///etc/passwd'", "is not a URL of a list; expected https://HOST[:PORT]/PATH"),
        ("url: 'https://ann:secret@example.com/a'", "contains a user"),
        ("url: 'https://example.com/a', refresh: 10ms", "is too short: the minimum is 1s"),
        ("file: a.txt, refresh: 1h", "it has no effect without a url"),
        ("entries: [10.0.0.1], failOpen: true", "it has no effect without a file or a url"),
        (f"entries: [{', '.join(['10.0.0.1'] * 2001)}]", "more than 2000 entries: move them to a file or a url"),
    ],
)
def test_mistakes(spec: str, message: str) -> None:
    (line,) = of(spec)
    assert message in line
    assert "secret" not in line


def test_of_many_wrong_entries_some_are_told() -> None:
    assert len(of(f"entries: [{', '.join(['x'] * 100)}]")) == 20
