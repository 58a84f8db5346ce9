"""Local and global rate limits, and the request attributes that they count by. Pure.

Envoy compares values exactly as the client writes them. If a client could write the same value in several ways, each
spelling would have its own limit, so such attributes are refused.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from meshd.envoy.filters import rbac
from meshd.envoy.filters.rbac import ConnectionOrigin, RuleWriter, request_mark_action, request_mark_filter
from meshd.envoy.filters.rbac_matchers import PAYLOAD
from meshd.envoy.grpc import grpc_service
from meshd.envoy.values import Json, duration, extension
from meshd.errors import ConfigError
from meshd.policy.authz.rules import HEADER_KEY
from meshd.policy.metadata import TOKENS_NAME
from meshd.protocol.snapshot.claims import claim_path
from meshd.protocol.snapshot.filters import (
    AuthorizationPolicy,
    AuthorizationRule,
    DescriptorEntry,
    Operation,
    RateLimit,
    RateLimits,
    RateLimitService,
)
from meshd.protocol.snapshot.spellings import with_all_spellings

ADDRESS: Final = "masked_remote_address"
_STRING_CLAIMS: Final = frozenset({("iss",), ("sub",), ("jti",)})
"""Claims that are always texts (RFC 7519, section 4.1).

For others, Envoy would count numbers and lists together.
"""
_PRINCIPAL: Final = "connection.uri_san_peer_certificate"
_EXPRESSIONS: Final[Mapping[str, str]] = {
    "source.principal": f"has({_PRINCIPAL}) ? {_PRINCIPAL} : ''",
    "request.path": "request.url_path",
    "request.method": "request.method",
}


def local_rate_limit_actions(attribute: str, key: str) -> list[tuple[str, Json]]:
    """Actions that produce a request's value ("" if it has none), and the keys of the result.

    Raises:
        ConfigError: Envoy cannot count by this attribute.
    """
    if attribute == "remote.ip":
        # An IPv6 client usually has a whole network of addresses.
        return [(ADDRESS, {ADDRESS: {"v4_prefix_mask_len": 32, "v6_prefix_mask_len": 64}})]
    if attribute in _EXPRESSIONS:
        return [(key, _expression_action(key, _EXPRESSIONS[attribute]))]
    if header := HEADER_KEY.fullmatch(attribute):
        name = header[1].lower()
        return [(key, _expression_action(key, f"'{name}' in request.headers ? request.headers['{name}'] : ''"))]
    paths = [("iss",), ("sub",)] if attribute == "request.auth.principal" else [_claim_path(attribute)]
    return [(f"{key}.{path[0]}", _claim_action(f"{key}.{path[0]}", path, default_value="-")) for path in paths]


def rate_limit_service_action(attribute: str, key: str) -> Json:
    """An action that sends a request's value to a service. Without a value, nothing is sent.

    Raises:
        ConfigError: Envoy would send another value than meshd's own proxy.
    """
    if header := HEADER_KEY.fullmatch(attribute):
        return {"request_headers": {"header_name": header[1].lower(), "descriptor_key": key}}
    if attribute in {"request.path", "request.method"}:
        return _expression_action(key, _EXPRESSIONS[attribute])
    if attribute == "remote.ip" and key == "remote_address":
        return {"remote_address": {}}
    return _claim_action(key, _claim_path(attribute))


def _claim_path(attribute: str) -> tuple[str, ...]:
    path = claim_path(attribute.removeprefix("request.auth.claims"))
    if path not in _STRING_CLAIMS:
        raise ConfigError(
            f"Envoy cannot count requests by {attribute}: start this proxy without --envoy, or remove the attribute"
        )
    return path


def _expression_action(key: str, text: str) -> Json:
    kind = "envoy.extensions.rate_limit_descriptors.expr.v3.Descriptor"
    return {"extension": extension("envoy.rate_limit_descriptors.expr", kind, descriptor_key=key, text=text)}


def _claim_action(key: str, path: tuple[str, ...], **settings: str) -> Json:
    claim = {"key": TOKENS_NAME, "path": [{"key": each} for each in (PAYLOAD, *path)]}
    return {"metadata": {"descriptor_key": key, "metadata_key": claim, **settings}}


MAX_BUCKETS: Final = 10_000
"""Maximum number of buckets of one limit with ``by``, as in ``policy/limits/buckets.py``."""
COUNTER: Final = "envoy.filters.http.local_ratelimit"
STATISTICS: Final = "http_local_rate_limiter"
_UNLIMITED: Final = {"max_tokens": 2**32 - 1, "tokens_per_fill": 2**32 - 1, "fill_interval": "1s"}
_FILTERS: Final = "envoy.extensions.filters.http"
_RATE_LIMITED_HEADERS: Final = [{"header": {"key": "x-envoy-ratelimited", "value": "true"}}]
"""The response header that prevents retries by the caller's proxy."""


def local_rate_limit_http_filters(spec: RateLimits, origin: ConnectionOrigin) -> list[Json]:
    """The HTTP filters of limits that a proxy counts itself, those in dry run last.

    Raises:
        ConfigError: All proxies share a counter, or Envoy cannot count by an attribute.
    """
    for each in spec.limits:
        if each.shared:
            raise ConfigError(
                f"Envoy cannot share counters: start this proxy without --envoy, or remove shared from {each.resource}"
            )
    marks = [
        request_mark_filter(_limit_name(each), _limit_name(each), with_all_spellings(each.only), origin)
        for each in spec.limits
        if each.only is not None
    ]
    return marks + counting_filters(spec)


def counting_filters(spec: RateLimits) -> list[Json]:
    """The filters that count."""
    groups = ([each for each in spec.limits if each.dry_run is dry_run] for dry_run in (False, True))
    return [_counting_filter(group) for group in groups if group]


def route_configured_rate_limit_filter(counter: Json) -> Json:
    """A filter that gets its limits from the route configuration of a request."""
    kind = counter["typed_config"]["@type"]
    return counter | {"typed_config": {"@type": kind, "stat_prefix": STATISTICS}}


def route_rate_limit_config(counter: Json) -> Json:
    """The limits in a route configuration. Envoy also requires a bucket for requests without a limit."""
    return {**counter["typed_config"], "token_bucket": _UNLIMITED, "always_consume_default_token_bucket": False}


def _limit_name(limit: RateLimit) -> str:
    return f"{limit.resource} {limit.rule}"


def _counting_filter(limits: Sequence[RateLimit]) -> Json:
    parts = [_limit_descriptors(each) for each in limits]
    dry_run = limits[0].dry_run
    return extension(
        f"{COUNTER}.tried" if dry_run else COUNTER,
        f"{_FILTERS}.local_ratelimit.v3.LocalRateLimit",
        stat_prefix=STATISTICS,
        filter_enabled=_runtime_fraction(enabled=True),
        filter_enforced=_runtime_fraction(enabled=not dry_run),
        max_dynamic_descriptors=MAX_BUCKETS,
        rate_limited_as_resource_exhausted=True,
        response_headers_to_add=_RATE_LIMITED_HEADERS,
        rate_limits=[actions for actions, _ in parts],
        descriptors=[descriptor for _, descriptor in parts],
    )


def _runtime_fraction(*, enabled: bool) -> Json:
    return {"default_value": {"numerator": 100 if enabled else 0}}


def _limit_descriptors(limit: RateLimit) -> tuple[Json, Json]:
    """The entries of a limit in ``rate_limits`` and in ``descriptors``."""
    name = _limit_name(limit)
    entries: list[Json] = [{"key": "limit", "value": name}]
    actions = [_generic_key_action("limit", name) if limit.only is None else request_mark_action(name, "limit")]
    for attribute in limit.by:
        for key, action in local_rate_limit_actions(attribute, attribute):
            # Any value. Each value has its own bucket.
            entries.append({"key": key})
            actions.append(action)
    bucket = {
        "max_tokens": limit.burst,
        "tokens_per_fill": limit.requests,
        "fill_interval": duration(limit.seconds),
    }
    described: Json = {"actions": actions, "x_ratelimit_option": "DRAFT_VERSION_03" if limit.adds_headers else "OFF"}
    return described, {"entries": entries, "token_bucket": bucket}


def _generic_key_action(key: str, value: str) -> Json:
    return {"generic_key": {"descriptor_key": key, "descriptor_value": value}}


def rate_limit_service_http_filters(spec: RateLimitService, origin: ConnectionOrigin) -> list[Json]:
    """The HTTP filters that call a rate limit service.

    Raises:
        ConfigError: Envoy would send another value of an attribute than meshd.
    """
    if origin.port in spec.own_ports:
        return []
    service_ports = () if origin.port else spec.own_ports
    if spec.problem:
        return _unreachable_service(spec, service_ports, origin)
    marks, limits = [], []
    for index, each in enumerate(spec.descriptors):
        name = f"{spec.resource} asks {index}"
        actions = [_entry_action(entry) for entry in each.entries]
        rule = _without_ports(each.only, service_ports)
        if rule is not None:
            position = next((position for position, entry in enumerate(each.entries) if not entry.by), -1)
            if position < 0:
                raise ConfigError(
                    "Envoy can only select the requests of a descriptor by an entry with a value: add a value, or "
                    "start this proxy without --envoy",
                    origin=spec.resource,
                )
            chosen = each.entries[position]
            marks.append(request_mark_filter(name, chosen.value, with_all_spellings(rule), origin))
            actions[position] = request_mark_action(name, chosen.key)
        limits.append({"actions": actions})
    return [*marks, _service_filter(spec, limits)]


def _without_ports(rule: AuthorizationRule | None, service_ports: tuple[int, ...]) -> AuthorizationRule | None:
    if not service_ports:
        return rule
    rule = rule or AuthorizationRule()
    operations = rule.operations or (Operation(),)
    return attrs.evolve(
        rule, operations=tuple(attrs.evolve(each, not_ports=(*each.not_ports, *service_ports)) for each in operations)
    )


def _entry_action(entry: DescriptorEntry) -> Json:
    return rate_limit_service_action(entry.by, entry.key) if entry.by else _generic_key_action(entry.key, entry.value)


def _service_filter(spec: RateLimitService, limits: Sequence[Json]) -> Json:
    service = grpc_service(spec.cluster, spec.host, spec.timeout)
    return extension(
        "envoy.filters.http.ratelimit",
        f"{_FILTERS}.ratelimit.v3.RateLimit",
        domain=spec.domain,
        timeout=duration(spec.timeout),
        failure_mode_deny=spec.failure_deny,
        rate_limited_as_resource_exhausted=True,
        rate_limit_service={"grpc_service": service, "transport_api_version": "V3"},
        enable_x_ratelimit_headers="DRAFT_VERSION_03" if spec.adds_headers else "OFF",
        filter_enforced=_runtime_fraction(enabled=not spec.dry_run),
        rate_limits=list(limits),
    )


def _unreachable_service(
    spec: RateLimitService, service_ports: tuple[int, ...], origin: ConnectionOrigin
) -> list[Json]:
    """A filter that denies the requests for an unreachable service, if its failures deny requests."""
    if spec.dry_run or not spec.failure_deny:
        return []
    rules = tuple(_without_ports(each.only, service_ports) or AuthorizationRule() for each in spec.descriptors)
    policies = RuleWriter(origin, denies=True).policies([AuthorizationPolicy(spec.resource, rules)])
    return [rbac.rbac_filter(origin, rules={"action": "DENY", "policies": policies})]
