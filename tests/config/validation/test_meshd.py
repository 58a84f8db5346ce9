"""RateLimit alone."""

from __future__ import annotations

import pytest

from tests.config.validation.cases import said, text


def of(limit: str) -> list[str]:
    return said(text("RateLimit", f"{{limits: [{{{limit}}}]}}", api="meshd.dev/v1"))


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
    assert of(limit) == []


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
        ("requests: 1, per: second, by: [source.ip, source.ip]", '"source.ip" is here twice'),
        (f"requests: 1, per: second, by: [{', '.join(['source.ip'] * 9)}]", "more than 8 attributes"),
    ],
)
def test_mistakes(limit: str, message: str) -> None:
    assert any(message in line for line in of(limit)), of(limit)


def test_a_redis_is_for_limits_that_are_shared() -> None:
    limits = "limits: [{requests: 1, per: second}]"
    assert said(text("RateLimit", f"{{{limits}, shared: true, redis: 'db:6379'}}", api="meshd.dev/v1")) == []
    (line,) = said(text("RateLimit", f"{{{limits}, redis: 'db:6379'}}", api="meshd.dev/v1"))
    assert "Redis is only for shared limits" in line


def test_limits_are_needed_and_few() -> None:
    (line,) = said(text("RateLimit", "{selector: {matchLabels: {a: b}}}", api="meshd.dev/v1"))
    assert "there are no limits: write limits: [{requests: 100, per: minute}]" in line
    many = ", ".join(["{requests: 1, per: second}"] * 65)
    (line,) = said(text("RateLimit", f"{{limits: [{many}]}}", api="meshd.dev/v1"))
    assert "more than 64 limits" in line


def test_the_word_for_a_dry_run() -> None:
    document = text("RateLimit", "{limits: [{requests: 1, per: second}]}", api="meshd.dev/v1")
    tried = document.replace("metadata: {", 'metadata: {annotations: {istio.io/dry-run: "ANSWER"}, ')
    assert tried != document
    assert said(tried.replace("ANSWER", "true")) == []
    (line,) = said(tried.replace("ANSWER", "maybe"))
    assert '"maybe" is neither "true" nor "false"' in line


def service(**fields: str) -> list[str]:
    """What is said of a service with some fields changed."""
    entries = fields.pop("entries", "{key: ip, by: remote.ip}")
    known = {"host": "ratelimit", "port": "8081", "domain": "shop", "descriptors": f"[{{entries: [{entries}]}}]"}
    written = ", ".join(f"{name}: {value}" for name, value in {**known, **fields}.items() if value)
    return said(text("RateLimit", f"{{service: {{{written}}}}}", api="meshd.dev/v1"))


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
