"""Validation and compilation of AccessLists."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import encode
from meshd.protocol.snapshot.filters import AccessList, AccessLists
from tests.support.builders.compiled import http_filter
from tests.support.builders.documents import documents, problem_lines
from tests.support.builders.resources import document


def problems(spec: str) -> list[str]:
    return problem_lines(document("AccessList", f"{{{spec}}}"))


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
    assert problems(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("action: ALLOW", "the list is empty: set entries: [192.0.2.0/24], a secret, a file or a url"),
        ("action: BLOCK, entries: [a]", "it must be one of DENY, ALLOW"),
        ("entries: [10.0.0.1, 10.0.0.300]", "spec.entries[1]: '10.0.0.300' is not an IP address"),
        ("entries: [' ']", "spec.entries[0]: the entry is empty"),
        ("by: source.pricipal, entries: [a]", 'did you mean "source.principal"?'),
        (f"by: 'request.headers[x]', entries: [{'a' * 5000}]", "spec.entries[0]: has 5000 bytes, more than 4096"),
        ("by: header.x, entries: [a]", "write a header as request.headers[name]"),
        ("by: 'request.headers[host]', entries: [a]", "and use an AuthorizationPolicy for a host"),
        ("by: colour, entries: [a]", "known: remote.ip, source.ip, source.principal, request.headers[name]"),
        ("file: ../blocked.txt", '"../blocked.txt" is not a file name without a path'),
        ("file: /etc/shadow", "is not a file name without a path"),
        ("file: server.key", "is not a file name without a path"),
        ("url: 'file:///etc/passwd'", "is not a URL of a list; expected https://HOST[:PORT]/PATH"),
        ("url: 'https://ann:secret@example.com/a'", "contains credentials"),
        ("url: 'https://example.com/a', refresh: 10ms", "is too short: the minimum is 1s"),
        ("file: a.txt, refresh: 1h", "it has no effect without a url"),
        ("entries: [10.0.0.1], failOpen: true", "it has no effect without a secret, a file or a url"),
        (f"entries: [{', '.join(['10.0.0.1'] * 2001)}]", "more than 2000 entries: move them to a file or a url"),
    ],
)
def test_mistakes(spec: str, message: str) -> None:
    (line,) = problems(spec)
    assert message in line
    assert "ann:secret" not in line


def test_of_many_wrong_entries_some_are_told() -> None:
    assert len(problems(f"entries: [{', '.join(['x'] * 100)}]")) == 20


def of(*lists: tuple[str, str, str]) -> Mesh:
    head = "---\napiVersion: meshd.dev/v1\nkind: AccessList\nmetadata: {name: %s, namespace: %s}\nspec: {%s}\n"
    return Mesh.of(documents("".join(head % each for each in lists)))


def compiled(*lists: tuple[str, str, str]) -> AccessLists | None:
    return http_filter(AccessLists, of(*lists))


def test_a_list_says_what_was_written() -> None:
    found = compiled(
        ("b", "default", "entries: [10.0.0.1]"),
        ("a", "default", "action: ALLOW, by: source.ip, file: a.txt, url: 'https://a/b', refresh: 5s"),
    )
    assert found == AccessLists(
        (
            AccessList("AccessList default/a", True, "source.ip", (), "a.txt", "https://a/b", 5.0, False),
            AccessList("AccessList default/b", False, "remote.ip", ("10.0.0.1",), fail_open=True),
        )
    )


@pytest.mark.parametrize(
    ("namespace", "labels", "holds"),
    [
        ("default", "", True),
        ("default", "app: web", True),
        ("default", "app: other", False),
        ("other", "", False),
        ("istio-system", "app: web", True),
    ],
)
def test_whose_it_is(namespace: str, labels: str, holds: bool) -> None:
    selector = f", selector: {{matchLabels: {{{labels}}}}}" if labels else ""
    assert (compiled(("a", namespace, f"entries: [10.0.0.1]{selector}")) is not None) is holds


def test_it_stands_before_requests_and_bytes_and_travels() -> None:
    mesh = of(("a", "default", "entries: [10.0.0.1]"))
    snapshot = compile_snapshot(mesh, ProxyAttributes(name="web", labels=(("app", "web"),), app_ports=(9080,)))
    inbound = next(each for each in snapshot.listeners if each.name == "virtualInbound")
    for chain in (each for each in inbound.every_chain if each.name != "virtualInbound-blackhole"):
        filters = chain.http.filters if chain.http is not None else chain.filters
        assert any(isinstance(each, AccessLists) for each in filters), chain.name
    encoded = encode(snapshot)
    assert decode(encoded.manifest, encoded.parts.__getitem__) == snapshot
