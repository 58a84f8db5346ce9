"""The filters of RateLimits: those that Envoy counts itself (``counters.py``), and those of a service. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs

from meshd.envoy.filters import counters, rbac
from meshd.envoy.filters.attributes import attribute_filters, cel_string, state_key
from meshd.envoy.filters.rbac import ConnectionOrigin, RuleWriter, request_mark_filter
from meshd.envoy.filters.rbac_matchers import ANY
from meshd.envoy.grpc import grpc_service
from meshd.envoy.values import HEADER_MUTATION, Json, duration, extension, header_option
from meshd.protocol.snapshot.differences import Difference, ReportDifference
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

STATISTICS: Final = "http_local_rate_limiter"
_FILTERS: Final = "envoy.extensions.filters.http"
_WITH_CONTROL_CHARACTER: Final = {"safe_regex": {"regex": r"\C*[\x00-\x08\x0a-\x1f\x7f]\C*"}}


def local_rate_limit_http_filters(spec: RateLimits, origin: ConnectionOrigin) -> list[Json]:
    """The HTTP filters of limits that a proxy counts itself, those in dry run last."""
    attributes = [attribute for limit in spec.limits for attribute in limit.by]
    filters = [*attribute_filters(attributes, verified=origin.verified), *_refuse_invalid_claims(attributes, origin)]
    if any(limit.adds_headers for limit in spec.limits):
        mutations = [{"append": _copy_result(name)} for name in counters.REMAINING_HEADERS]
        filters.append(extension("meshd.remaining", HEADER_MUTATION, mutations={"response_mutations": mutations}))
    for dry_run in (False, True):
        by_counter = counters.counted_limits(limit for limit in spec.limits if limit.dry_run is dry_run)
        if not by_counter:
            continue
        for name, limits in by_counter.items():
            filters += _scope_marks(name, limits, origin)
        if not dry_run:
            # A request that a later counter refuses must not count in an earlier one.
            filters += [_call(name, limits, only_tests=True) for name, limits in list(by_counter.items())[1:]]
        filters += [_call(name, limits, only_tests=False) for name, limits in by_counter.items()]
        filters.append(_refusal(dry_run=dry_run))
    return filters


def report_ambiguous_headers(spec: RateLimits, report: ReportDifference) -> None:
    """Report ``rateLimitHeaders`` if a request certainly has several buckets."""
    limits = [limit for limit in spec.limits if limit.adds_headers and not (limit.dry_run or limit.shared)]
    scopes = [limit.only for limit in limits]
    if len(limits) > 1 and (None in scopes or len(set(scopes)) < len(scopes)):
        problem = (
            "if several limits allow a request, Envoy's x-ratelimit headers do not always describe the emptiest bucket"
        )
        for limit in limits:
            report(Difference(problem, "set rateLimitHeaders only in a RateLimit with one limit", limit.resource))


def _refuse_invalid_claims(attributes: Sequence[str], origin: ConnectionOrigin) -> list[Json]:
    """Counters get the values as headers, so a claim with a line break would make the call fail, and avoid the limit."""
    principals = []
    for attribute in dict.fromkeys(attributes):
        if attribute.startswith("request.auth."):
            principals.append({"filter_state": {"key": state_key(attribute), "string_match": _WITH_CONTROL_CHARACTER}})
    if not principals:
        return []
    policies = {"control-character-in-counted-claim": {"permissions": [ANY], "principals": principals}}
    return [rbac.rbac_filter(origin, rules={"action": "DENY", "policies": policies})]


def _scope_marks(name: str, limits: Sequence[RateLimit], origin: ConnectionOrigin) -> list[Json]:
    """A mark for each limit with a scope, and one for the counter if all its limits have one."""
    scopes = {limit.rule: with_all_spellings(limit.only) for limit in limits if limit.only is not None}
    marks = [request_mark_filter(f"{name} {rule}", [scope], origin) for rule, scope in scopes.items()]
    if len(scopes) == len(limits):
        marks.append(request_mark_filter(name, list(scopes.values()), origin))
    return marks


def _call(name: str, limits: Sequence[RateLimit], *, only_tests: bool) -> Json:
    scopes = []
    for limit in limits:
        if limit.only is None:
            scopes.append((limit, "0"))
        else:
            mark = rbac.mark_key(f"{name} {limit.rule}")
            scopes.append((limit, f"%DYNAMIC_METADATA({rbac.HTTP_FILTER}:{mark})%"))
    call = counters.counter_call(name, scopes, only_tests=only_tests)
    if all(limit.only is not None for limit in limits):
        is_marked = {
            "filter": rbac.HTTP_FILTER,
            "path": [{"key": rbac.mark_key(name)}],
            "value": {"present_match": True},
        }
        call["typed_config"]["filter_enabled_metadata"] = is_marked
    return call


def _refusal(*, dry_run: bool) -> Json:
    """An empty bucket for limited requests, which so get the response flag, gRPC status and metrics of a rate limit."""
    verdict = counters.LIMITED_IN_DRY_RUN if dry_run else counters.LIMITED
    metadata_key = {"key": counters.RESULT_NAMESPACE, "path": [{"key": verdict}]}
    empty = {"max_tokens": 0, "fill_interval": "1s"}
    return extension(
        "meshd.rate_limit",
        counters.LOCAL_RATE_LIMIT,
        stat_prefix=STATISTICS,
        filter_enabled=counters.ALWAYS,
        filter_enforced=_runtime_fraction(enabled=not dry_run),
        rate_limited_as_resource_exhausted=True,
        # The first header prevents retries by the caller's proxy.
        response_headers_to_add=[header_option("x-envoy-ratelimited", "true"), _copy_result("retry-after")],
        rate_limits=[{"actions": [{"metadata": {"descriptor_key": "limited", "metadata_key": metadata_key}}]}],
        descriptors=[{"entries": [{"key": "limited", "value": "true"}], "token_bucket": empty}],
    )


def _copy_result(header: str) -> Json:
    return header_option(header, counters.result_format(header))


def _runtime_fraction(*, enabled: bool) -> Json:
    return {"default_value": {"numerator": 100 if enabled else 0}}


def rate_limit_service_http_filters(spec: RateLimitService, origin: ConnectionOrigin) -> list[Json]:
    """The HTTP filters that call a rate limit service."""
    if origin.port in spec.own_ports:
        return []
    service_ports = () if origin.port else spec.own_ports
    if spec.problem:
        return _unreachable_service(spec, service_ports, origin)
    attributes = [entry.by for descriptor in spec.descriptors for entry in descriptor.entries if entry.by]
    filters = attribute_filters(attributes, verified=origin.verified)
    limits = []
    for index, descriptor in enumerate(spec.descriptors):
        mark = ""
        rule = _without_ports(descriptor.only, service_ports)
        if rule is not None:
            mark = f"{spec.resource} descriptor {index}"
            filters.append(request_mark_filter(mark, [with_all_spellings(rule)], origin))
        limits.append({"actions": [_entry_action(entry, mark) for entry in descriptor.entries]})
    return [*filters, _service_filter(spec, limits)]


def _without_ports(rule: AuthorizationRule | None, service_ports: tuple[int, ...]) -> AuthorizationRule | None:
    if not service_ports:
        return rule
    rule = rule or AuthorizationRule()
    operations = rule.operations or (Operation(),)
    return attrs.evolve(
        rule, operations=tuple(attrs.evolve(each, not_ports=(*each.not_ports, *service_ports)) for each in operations)
    )


def _entry_action(entry: DescriptorEntry, mark: str) -> Json:
    """The expression fails for a request without the attribute or the mark, and Envoy then omits the descriptor."""
    text = f"filter_state['{state_key(entry.by)}']" if entry.by else cel_string(entry.value)
    if mark:
        text = f"metadata.filter_metadata['{rbac.HTTP_FILTER}'][{cel_string(rbac.mark_key(mark))}] != '' ? {text} : ''"
    kind = "envoy.extensions.rate_limit_descriptors.expr.v3.Descriptor"
    return {"extension": extension("envoy.rate_limit_descriptors.expr", kind, descriptor_key=entry.key, text=text)}


def _service_filter(spec: RateLimitService, limits: Sequence[Json]) -> Json:
    service = grpc_service(spec.cluster, spec.host, spec.timeout)
    return extension(
        "envoy.filters.http.ratelimit",
        f"{_FILTERS}.ratelimit.v3.RateLimit",
        domain=spec.domain,
        timeout=duration(spec.timeout),
        enable_retry_after_header=True,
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
