"""Rate limits as Envoy counts them."""

from __future__ import annotations

import attrs
import pytest

from meshd.envoy.filters.chain import http_filters
from meshd.envoy.filters.counters import counter_routes
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.protocol.snapshot.filters import (
    DescriptorEntry,
    FilterSpec,
    RateLimit,
    RateLimitDescriptor,
    RateLimits,
    RateLimitService,
)

LIMIT = RateLimit("RateLimit default/web", 0, requests=60, seconds=60.0, burst=5)
SERVICE = RateLimitService(
    "RateLimit default/asked",
    "shop",
    (RateLimitDescriptor((DescriptorEntry("kind", "all"),)),),
    cluster="counter",
    own_ports=(8081,),
)


def names(*filters: FilterSpec, port: int = 0) -> list[str]:
    """Of the HTTP filters."""
    made = http_filters(filters, (), lambda _: None, origin=ConnectionOrigin(port=port))
    return [each["name"].rpartition(".")[2] for each in made]


def test_a_limit_is_a_bucket() -> None:
    route = counter_routes("a", [LIMIT])["virtual_hosts"][0]["routes"][-1]
    [descriptor] = route["typed_per_filter_config"]["buckets"]["descriptors"]
    assert descriptor["token_bucket"] == {"max_tokens": 5, "tokens_per_fill": 60, "fill_interval": "60s"}
    assert names(RateLimits((LIMIT,))) == ["counter", "rate_limit"]


def test_limits_that_are_tried_refuse_nobody() -> None:
    tried = attrs.evolve(LIMIT, resource="RateLimit default/trial", dry_run=True)
    made = http_filters((RateLimits((LIMIT, tried)),), (), lambda _: None)
    shares = [each["typed_config"]["filter_enforced"]["default_value"]["numerator"] for each in made[1::2]]
    assert shares == [100, 0]


def test_a_service_that_counts_is_not_asked_about_questions() -> None:
    assert names(SERVICE, port=80) == ["ratelimit"]
    assert names(SERVICE, port=8081) == []
    assert names(SERVICE) == ["rbac", "ratelimit"], "a rule tells its own port from others"


def test_a_service_that_cannot_be_asked() -> None:
    unknown = attrs.evolve(SERVICE, problem="there is none")
    assert names(unknown) == []
    assert names(attrs.evolve(unknown, failure_deny=True)) == ["rbac"]
    assert names(attrs.evolve(unknown, failure_deny=True, dry_run=True)) == []


def test_headers_for_several_buckets_are_reported() -> None:
    first, differences = attrs.evolve(LIMIT, adds_headers=True), []
    http_filters([RateLimits((first,))], (), pytest.fail)
    http_filters([RateLimits((first, attrs.evolve(first, rule=1)))], (), differences.append)
    assert {difference.resource for difference in differences} == {LIMIT.resource}


def test_a_claim_with_a_line_break_does_not_reach_the_counter() -> None:
    by_user = attrs.evolve(LIMIT, by=("request.auth.principal",))
    assert names(RateLimits((by_user,))) == ["attributes", "rbac", "counter", "rate_limit"]
