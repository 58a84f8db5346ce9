"""Validation and compilation of RateLimits."""

from __future__ import annotations

from functools import partial

import pytest

from meshd.config.compiler.policies.authz import NEVER_MATCHING_RULE
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import encode
from meshd.protocol.snapshot.filters import (
    Authorization,
    AuthorizationRule,
    Condition,
    FilterSpec,
    Operation,
    RateLimit,
    RateLimits,
)
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.compiled import compiled, http_filter
from tests.support.builders.documents import documents, problem_lines
from tests.support.builders.resources import document as text
from tests.support.builders.resources import resource


def problems(limit: str) -> list[str]:
    return problem_lines(text("RateLimit", f"{{limits: [{{{limit}}}]}}"))


@pytest.mark.parametrize(
    "limit",
    [
        "requests: 1, per: second",
        "requests: 100, per: minute, burst: 1, by: [source.principal, source.ip, remote.ip, request.path]",
        "requests: 4294967295, per: hour, by: ['request.headers[X-Api_Key]']",
        "requests: 1, per: hour, by: ['request.auth.claims[org][id]', request.auth.principal, request.host]",
        "requests: 1, per: hour, to: [{operation: {methods: [POST]}}], when: [{key: source.ip, values: [10.0.0.0/8]}]",
    ],
)
def test_good_limits(limit: str) -> None:
    assert problems(limit) == []


@pytest.mark.parametrize(
    ("limit", "message"),
    [
        ("requests: 1", 'the field "per" is missing'),
        ("requests: 1, per: day", "it must be one of second, minute, hour"),
        ("requests: -1, per: second", "this number is too small"),
        ("requests: 0, per: second", "a limit must allow at least 1 request"),
        ("requests: 1, per: second, burst: 0", "burst must be at least 1"),
        ("requests: 1, per: second, by: [source.pricipal]", 'did you mean "source.principal"?'),
        ("requests: 1, per: second, by: [header.x]", "a header is written request.headers[name]"),
        ("requests: 1, per: second, by: ['request.headers[a b]']", "a header is written request.headers[name]"),
        ("requests: 1, per: second, by: [colour]", "known: source.principal, source.namespace, source.ip"),
        ("requests: 1, per: second, by: [request.auth.claims.plan]", "a claim is written request.auth.claims[name]"),
        ("requests: 1, per: second, when: [{key: source.ip}]", "when[0]: set values or notValues"),
        ("requests: 1, per: second, to: [{operation: {path: [/a]}}]", 'did you mean "paths"?'),
        ("requests: 1, per: second, by: [source.ip, source.ip]", '"source.ip" appears twice'),
        (f"requests: 1, per: second, by: [{', '.join(['source.ip'] * 9)}]", "more than 8 attributes"),
    ],
)
def test_mistakes(limit: str, message: str) -> None:
    assert any(message in line for line in problems(limit)), problems(limit)


def test_a_redis_is_for_limits_that_are_shared() -> None:
    limits = "limits: [{requests: 1, per: second}]"
    assert problem_lines(text("RateLimit", f"{{{limits}, shared: true, redis: 'db:6379'}}")) == []
    (line,) = problem_lines(text("RateLimit", f"{{{limits}, redis: 'db:6379'}}"))
    assert "Redis is only for shared limits" in line


def test_limits_are_needed_and_few() -> None:
    (line,) = problem_lines(text("RateLimit", "{selector: {matchLabels: {a: b}}}"))
    assert "there are no limits: write limits: [{requests: 100, per: minute}]" in line
    many = ", ".join(["{requests: 1, per: second}"] * 65)
    (line,) = problem_lines(text("RateLimit", f"{{limits: [{many}]}}"))
    assert "more than 64 limits" in line


def test_the_word_for_a_dry_run() -> None:
    document = text("RateLimit", "{limits: [{requests: 1, per: second}]}")
    tried = document.replace("metadata: {", 'metadata: {annotations: {istio.io/dry-run: "ANSWER"}, ')
    assert tried != document
    assert problem_lines(tried.replace("ANSWER", "true")) == []
    (line,) = problem_lines(tried.replace("ANSWER", "maybe"))
    assert '"maybe" is neither "true" nor "false"' in line


def service(**fields: str) -> list[str]:
    """What is said of a service with some fields changed."""
    entries = fields.pop("entries", "{key: ip, by: remote.ip}")
    known = {"host": "ratelimit", "port": "8081", "domain": "shop", "descriptors": f"[{{entries: [{entries}]}}]"}
    written = ", ".join(f"{name}: {value}" for name, value in {**known, **fields}.items() if value)
    return problem_lines(text("RateLimit", f"{{service: {{{written}}}}}"))


def test_a_good_service() -> None:
    assert service() == []
    assert (
        service(timeout="50ms", failureModeDeny="true", entries="{key: a, value: b}, {key: p, by: request.path}") == []
    )


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"host": "http://ratelimit"}, "spec.service.host"),
        ({"port": "0"}, "spec.service.port"),
        ({"domain": '""'}, "the domain is empty"),
        ({"descriptors": ""}, "without descriptors the proxy does not call the service"),
        ({"timeout": "20s"}, "the maximum is 10 s"),
        ({"entries": ""}, "a descriptor must have 1 to 8 entries"),
        ({"entries": "{key: a}"}, "an entry needs either a value or an attribute (by)"),
        ({"entries": "{key: a, value: b, by: remote.ip}"}, "an entry needs either a value or an attribute (by)"),
        ({"entries": '{key: "", value: b}'}, "the key is empty"),
        ({"entries": "{key: a, by: remote.ips}"}, 'did you mean "remote.ip"?'),
    ],
)
def test_mistakes_about_a_service(fields: dict[str, str], message: str) -> None:
    (line,) = service(**fields)
    assert message in line


def policy(name: str, namespace: str, labels: str = "", limits: str = "{requests: 1, per: second}") -> str:
    selector = f"selector: {{matchLabels: {{{labels}}}}}, " if labels else ""
    return resource("RateLimit", name, f"{{{selector}limits: [{limits}]}}", namespace=namespace)


def of(text: str) -> RateLimits | None:
    return http_filter(RateLimits, Mesh.of(documents(text)))


def test_a_limit_says_what_was_written() -> None:
    found = of(
        policy("a", "default", limits="{requests: 6, per: minute}, {requests: 2, per: hour, burst: 9, by: [source.ip]}")
    )
    assert found == RateLimits(
        (
            RateLimit("RateLimit default/a", 0, 6, 60.0, 6),
            RateLimit("RateLimit default/a", 1, 2, 3600.0, 9, ("source.ip",)),
        )
    )


def test_whom_a_limit_is_for_is_said_as_in_a_policy_that_refuses() -> None:
    when = (
        "when: [{key: 'request.auth.claims[plan]', values: [gold]}, {key: source.principal, values: [old/ns/a/sa/b]}]"
    )
    text = policy("a", "default", limits=f"{{requests: 1, per: second, to: [{{operation: {{paths: [/a*]}}}}], {when}}}")
    mesh = Mesh.of(documents(text))

    def rule(*, tokens: bool) -> AuthorizationRule | None:
        found = http_filter(RateLimits, mesh, ("new", "old"), tokens=tokens)
        assert found is not None
        return found.limits[0].only

    exact = partial(StringMatch, MatchKind.EXACT)
    assert rule(tokens=True) == AuthorizationRule(
        operations=(Operation(paths=(StringMatch(MatchKind.PREFIX, "/a"),)),),
        conditions=(Condition("source.principal", (exact("new/ns/a/sa/b"), exact("old/ns/a/sa/b"))),),
        claims=(Condition("request.auth.claims[plan]", (exact("gold"),)),),
    )
    # Where nobody verifies tokens, nobody has plan gold.
    assert rule(tokens=False) == NEVER_MATCHING_RULE


def test_a_dry_run_is_said_by_istios_annotation() -> None:
    text = policy("a", "default").replace("limits:", "rateLimitHeaders: true, limits:")
    for metadata, expected in (("", (False, True)), ('annotations: {istio.io/dry-run: "true"}, ', (True, False))):
        found = of(text.replace("metadata: {", f"metadata: {{{metadata}"))
        assert found is not None
        assert (found.limits[0].dry_run, found.limits[0].adds_headers) == expected


@pytest.mark.parametrize(
    ("namespace", "labels", "holds"),
    [
        ("default", "", True),
        ("default", "app: web", True),
        ("default", "app: other", False),
        ("other", "", False),
        ("istio-system", "", True),
        ("istio-system", "app: web", True),
        ("istio-system", "app: other", False),
    ],
)
def test_whom_a_limit_is_for(namespace: str, labels: str, holds: bool) -> None:
    assert (of(policy("a", namespace, labels)) is not None) is holds


def test_the_order_of_documents_does_not_matter() -> None:
    one, other = policy("b", "default"), policy("a", "istio-system")
    assert of(one + other) == of(other + one)


SERVICE = resource("Service", "web", "{selector: {app: web}, ports: [{name: http, port: 80}, {name: tcp, port: 90}]}")
DENY = resource("AuthorizationPolicy", "none", "{}")


def inbound(text: str) -> tuple[Snapshot, set[tuple[FilterSpec, ...]], set[tuple[FilterSpec, ...]]]:
    """The snapshot, and the filters of what comes in: for requests and for bytes."""
    snapshot = compiled(text, ProxyAttributes(namespace="default", labels=(("app", "web"),)))
    (listener,) = (each for each in snapshot.listeners if each.name == "virtualInbound")
    http = {chain.http.filters for chain in listener.every_chain if chain.http is not None}
    return snapshot, http, {chain.filters for chain in listener.every_chain if chain.http is None}


def test_requests_are_limited_after_they_are_authorized() -> None:
    snapshot, http, tcp = inbound(SERVICE + DENY + policy("a", "default"))
    limits = of(policy("a", "default"))
    assert {tuple(type(each) for each in filters) for filters in http if filters} == {(Authorization, RateLimits)}
    assert all(filters[1] == limits for filters in http if filters)
    assert not any(isinstance(each, RateLimits) for filters in tcp for each in filters)
    encoded = encode(snapshot)
    assert decode(encoded.manifest, encoded.parts.__getitem__).listeners == snapshot.listeners
