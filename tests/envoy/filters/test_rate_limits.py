"""Rate limits as Envoy counts them."""

from __future__ import annotations

import attrs
import pytest

from meshd.envoy.filters.chain import http_filters, table_filters
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.errors import ConfigError
from meshd.protocol.snapshot.filters import (
    AuthorizationRule,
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
    omitted = []
    [made] = http_filters((RateLimits((LIMIT,)),), (), omitted.append)
    [descriptor] = made["typed_config"]["descriptors"]
    assert descriptor["token_bucket"] == {"max_tokens": 5, "tokens_per_fill": 60, "fill_interval": "60s"}
    assert omitted, "each filter chain counts for itself"


def test_limits_that_are_tried_refuse_nobody() -> None:
    tried = attrs.evolve(LIMIT, rule=1, dry_run=True)
    made = http_filters((RateLimits((LIMIT, tried)),), (), lambda _: None)
    shares = [each["typed_config"]["filter_enforced"]["default_value"]["numerator"] for each in made]
    assert shares == [100, 0]


@pytest.mark.parametrize(
    ("limit", "message"),
    [
        (attrs.evolve(LIMIT, shared=True), "remove shared from RateLimit default/web"),
        (attrs.evolve(LIMIT, by=("request.host",)), "cannot count requests by request.host"),
        (attrs.evolve(LIMIT, by=("request.auth.claims[plan]",)), "cannot count requests by"),
    ],
)
def test_what_envoy_counts_otherwise_is_refused(limit: RateLimit, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        http_filters((RateLimits((limit,)),), (), lambda _: None)


def test_a_service_that_counts_is_not_asked_about_questions() -> None:
    assert names(SERVICE, port=80) == ["ratelimit"]
    assert names(SERVICE, port=8081) == []
    assert names(SERVICE) == ["rbac", "ratelimit"], "a rule tells its own port from others"


def test_a_service_that_cannot_be_asked() -> None:
    unknown = attrs.evolve(SERVICE, problem="there is none")
    assert names(unknown) == []
    assert names(attrs.evolve(unknown, failure_deny=True)) == ["rbac"]
    assert names(attrs.evolve(unknown, failure_deny=True, dry_run=True)) == []


def test_a_descriptor_for_some_requests_needs_a_value() -> None:
    descriptor = RateLimitDescriptor((DescriptorEntry("path", by="request.path"),), AuthorizationRule())
    with pytest.raises(ConfigError, match="an entry with a value"):
        names(attrs.evolve(SERVICE, descriptors=(descriptor,)))


def test_a_route_configuration_counts_for_all_its_chains() -> None:
    both = RateLimits((LIMIT, attrs.evolve(LIMIT, rule=1, dry_run=True)))
    made = http_filters((both,), (), lambda _: None, by_table=True)
    assert all("descriptors" not in each["typed_config"] for each in made)
    values = table_filters((both, SERVICE))
    assert [*values] == [each["name"] for each in made]
    assert all(each["descriptors"] and each["token_bucket"] for each in values.values())
