"""RateLimits that count nothing, or everybody together."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.rate_limits import check_rate_limits
from tests.support.builders.analyzers import codes, lines, policy, workload
from tests.support.builders.resources import document, resource

BY_CLAIM = "{selector: {matchLabels: {app: a}}, limits: [{requests: 1, per: second, by: ['request.auth.claims[sub]']}]}"
TOKENS = "{selector: {matchLabels: {app: LABEL}}, jwtRules: [{issuer: i}]}"
COUNTER = resource("Service", "counter", "{ports: [{name: grpc, port: 8081}]}")


def limit(spec: str) -> str:
    return document("RateLimit", spec, api="meshd.dev/v1")


def service(host: str, port: int = 8081, more: str = "") -> str:
    entries = "[{entries: [{key: a, value: b}]}]"
    return limit(f"{{service: {{host: {host}, port: {port}, domain: d, descriptors: {entries}{more}}}}}")


@pytest.mark.parametrize("documents", [(), (workload("a", "app: a"), workload("b", "app: b"))])
def test_claims_that_nobody_verifies(documents: tuple[str, ...]) -> None:
    [line] = lines(
        check_rate_limits, limit(BY_CLAIM), policy("RequestAuthentication", TOKENS.replace("LABEL", "b")), *documents
    )
    assert line.startswith("MD0111 4:")
    assert "because these workloads verify no tokens: all requests share one counter; create a" in line
    assert (
        codes(check_rate_limits, limit(BY_CLAIM), policy("RequestAuthentication", TOKENS.replace("LABEL", "a"))) == []
    )


def test_services_that_are_not_there() -> None:
    assert codes(check_rate_limits, service("counter"), COUNTER) == []
    [line] = lines(check_rate_limits, service("counter", 80), COUNTER)
    assert "allowed without a limit: the service counter.default.svc.cluster.local has no port 80; it has 8081" in line
    [line] = lines(check_rate_limits, service("other", more=", failureModeDeny: true"), COUNTER)
    assert line.endswith("requests are refused: there is no service other.default.svc.cluster.local")


def test_tokens_in_conditions_and_descriptors() -> None:
    when = "when: [{key: 'request.auth.claims[plan]', VALUES: [gold]}]"
    asking = "{host: counter, port: 8081, domain: d, descriptors: [{entries: [{key: a, by: request.auth.principal}]}]}"
    document = limit(f"{{limits: [{{requests: 1, per: second, {when}}}], service: {asking}}}")
    first, second = lines(check_rate_limits, document.replace("VALUES", "values"), COUNTER)
    assert "no request has request.auth.claims[plan], " in first
    assert "this applies to no request" in first
    assert "no request has request.auth.principal, " in second
    assert "the service gets no request" in second
    assert len(lines(check_rate_limits, document.replace("VALUES", "notValues"), COUNTER)) == 1
