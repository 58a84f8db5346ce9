"""Translates Envoy's ``local_ratelimit`` and ``ratelimit``, and the actions of routes and virtual hosts. Pure.

Source: ``envoy/extensions/filters/http/{local_ratelimit,ratelimit}/v3`` and ``RateLimit`` in
``envoy/config/route/v3/route_components.proto``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.model.patches.effects import HttpTranslator, RouteValue, SettingsTranslator, Site
from meshd.config.model.patches.filters.clusters import GrpcService, grpc_service
from meshd.config.model.patches.filters.fields import (
    FILTERS,
    header_matches,
    header_mutations,
    http_status,
    metadata_path,
    query_matches,
    require_all_requests,
    runtime_percent,
)
from meshd.config.model.patches.values import Message
from meshd.errors import ConfigError
from meshd.protocol.snapshot.filters import (
    ActionSource,
    GlobalRateLimit,
    LocalRateLimit,
    RateLimitAction,
    RateLimitService,
    TokenBucket,
)
from meshd.protocol.snapshot.matches import RouteMatch

LOCAL_NAME: Final = "envoy.filters.http.local_ratelimit"
GLOBAL_NAME: Final = "envoy.filters.http.ratelimit"
MIN_FILL_INTERVAL: Final = 0.05
DEFAULT_TIMEOUT: Final = 0.02
"""Envoy's minimum of ``fill_interval``, and its default timeout for the service."""

Actions = tuple[tuple[RateLimitAction, ...], ...]
"""The actions of each descriptor."""

# The actions.


def _action(message: Message) -> RateLimitAction:
    if (action := message.message("request_headers")).present:
        path, optional = (action.text("header_name").lower(),), action.flag("skip_if_absent")
        return RateLimitAction(action.text("descriptor_key"), ActionSource.HEADER, path=path, optional=optional)
    if (action := message.message("query_parameters")).present:
        path, optional = (action.text("query_parameter_name"),), action.flag("skip_if_absent")
        return RateLimitAction(action.text("descriptor_key"), ActionSource.PARAMETER, path=path, optional=optional)
    if message.message("remote_address").present:
        return RateLimitAction("remote_address", ActionSource.ADDRESS)
    if (action := message.message("masked_remote_address")).present:
        lengths = (
            action.integer("v4_prefix_mask_len", 32, maximum=32),
            action.integer("v6_prefix_mask_len", 128, maximum=128),
        )
        return RateLimitAction("masked_remote_address", ActionSource.ADDRESS, prefix_lengths=lengths)
    if (action := message.message("generic_key")).present:
        return _constant(action, "generic_key")
    if (action := message.message("header_value_match")).present:
        return _constant(action, "header_match", RouteMatch(headers=tuple(header_matches(action.messages("headers")))))
    if (action := message.message("query_parameter_value_match")).present:
        return _constant(
            action, "query_match", RouteMatch(query=tuple(query_matches(action.messages("query_parameters"))))
        )
    if (action := message.message("metadata")).present:
        action.only("source", "DYNAMIC")
        return RateLimitAction(
            action.text("descriptor_key"),
            ActionSource.METADATA,
            action.text("default_value"),
            metadata_path(action.message("metadata_key"), "key"),
            action.flag("skip_if_absent"),
        )
    return message.refuse_unread("actions")


def _constant(message: Message, key: str, match: RouteMatch | None = None) -> RateLimitAction:
    value = message.text("descriptor_value")
    invert = match is not None and not message.flag("expect_match", default=True)
    return RateLimitAction(message.text("descriptor_key") or key, value=value, match=match, invert=invert)


def _rate_limits(message: Message) -> Iterator[tuple[int, tuple[RateLimitAction, ...]]]:
    """The entries of ``rate_limits``, each with its stage."""
    for each in message.messages("rate_limits"):
        yield each.integer("stage"), tuple(map(_action, each.messages("actions")))


def _filter_actions(config: Message) -> Actions:
    return tuple(actions for _, actions in _rate_limits(config))


def _read_host(value: Message) -> Iterator[RouteValue]:
    if limits := tuple(_rate_limits(value)):
        yield from (RouteValue(name, limits) for name in (LOCAL_NAME, GLOBAL_NAME))


def _read_route(value: Message) -> Iterator[RouteValue]:
    return _read_host(value.message("route"))


HOST_ACTIONS: Final = SettingsTranslator(_read_host, "`rate_limits`")
ROUTE_ACTIONS: Final = SettingsTranslator(_read_route, "`route.rate_limits`")


def _actions_at(site: Site, stage: int, host_option: str) -> Actions:
    """The actions of the route and its virtual host. ``host_option`` is the value of ``vh_rate_limits``."""
    levels: dict[str, list[tuple[int, tuple[RateLimitAction, ...]]]] = {"HTTP_ROUTE": [], "VIRTUAL_HOST": []}
    for each in site.route_values:
        assert isinstance(each.value, tuple)
        levels[each.level] += each.value
    merged = levels["HTTP_ROUTE"]
    if host_option == "INCLUDE" or (host_option == "OVERRIDE" and not merged):
        merged += levels["VIRTUAL_HOST"]
    return tuple(actions for entry_stage, actions in merged if entry_stage == stage)


def _host_option(config: Message) -> str:
    return config.choice("vh_rate_limits", ("INCLUDE", "IGNORE"), "OVERRIDE")


def _refusal_status(config: Message, name: str) -> int:
    status = http_status(config, name, 429)
    return status if status >= 400 else 429


def _adds_headers(config: Message) -> bool:
    # YAML 1.1 reads OFF as false.
    config.only("enable_x_ratelimit_headers", "DRAFT_VERSION_03", "OFF", False)  # noqa: FBT003 - a value of the field
    return bool(config.raw("enable_x_ratelimit_headers") == "DRAFT_VERSION_03")


# Local limits.


@attrs.frozen
class _LocalSettings:
    limit: LocalRateLimit
    stage: int
    host_option: str
    omitted: tuple[str, ...]
    """Those of ``_SHARES`` that it does not set."""


_SHARES: Final = ("filter_enabled", "filter_enforced")


def _read_local(config: Message) -> _LocalSettings:
    # meshd keeps more buckets for wildcards than Envoy, which forgets a bucket earlier.
    config.ignore("stat_prefix", "max_dynamic_descriptors")
    config.only_off("local_rate_limit_per_downstream_connection")
    buckets = [_bucket(config, ())] if config.has("token_bucket") else []
    for each in config.messages("descriptors"):
        entries = tuple((entry.text("key"), entry.text("value")) for entry in each.messages("entries"))
        if not entries:
            each.refuse("entries", ", which must not be empty")
        buckets.append(_bucket(each, entries))
    limit = LocalRateLimit(
        "",
        "",
        tuple(buckets),
        enabled=runtime_percent(config, "filter_enabled", 0),
        enforced=runtime_percent(config, "filter_enforced", 0),
        actions=_filter_actions(config),
        always_default=config.flag("always_consume_default_token_bucket", default=True),
        status=_refusal_status(config, "status"),
        adds_headers=_adds_headers(config),
        refusal_headers=header_mutations(config, "response_headers_to_add"),
        unenforced_headers=header_mutations(config, "request_headers_to_add_when_not_enforced"),
        resource_exhausted=config.flag("rate_limited_as_resource_exhausted"),
    )
    omitted = tuple(name for name in _SHARES if not config.has(name))
    return _LocalSettings(limit, config.integer("stage"), _host_option(config), omitted)


def _local_idle_reason(settings: _LocalSettings) -> str:
    limit = settings.limit
    # A header for the requests above the limit shows that it is only meant to observe them.
    omitted = [name for name in settings.omitted if name != "filter_enforced" or not limit.unenforced_headers]
    if limit.buckets and omitted:
        return f"without {' and '.join(omitted)}, it applies to 0% of the requests; set default_value.numerator to 100"
    return ""


def _bucket(message: Message, entries: tuple[tuple[str, str], ...]) -> TokenBucket:
    bucket = message.message("token_bucket")
    seconds = bucket.duration("fill_interval")
    if seconds < MIN_FILL_INTERVAL:
        bucket.refuse("fill_interval", ", which must be at least 0.05s")
    return TokenBucket(bucket.integer("max_tokens"), bucket.integer("tokens_per_fill", 1, minimum=1), seconds, entries)


def _build_local(settings: _LocalSettings, site: Site) -> Iterator[LocalRateLimit]:
    settings = site.route or settings
    limit = settings.limit
    if limit.buckets and limit.enabled.per_million:
        actions = limit.actions or _actions_at(site, settings.stage, settings.host_option)
        yield attrs.evolve(limit, resource=site.resource, scope=f"{site.patch} {site.route_key}", actions=actions)


_LOCAL_TYPES: Final = (f"{FILTERS}.local_ratelimit.v3.LocalRateLimit",)
LOCAL_RATE_LIMIT: Final = HttpTranslator(
    LOCAL_NAME,
    _LOCAL_TYPES,
    _read_local,
    _build_local,
    "token buckets, descriptors with wildcards, shares, status and headers",
    _LOCAL_TYPES,
    _read_local,
    has_state=True,
    idle_reason=_local_idle_reason,
    requirement="a token_bucket with filter_enabled above 0%",
)

# Limits of a service.


@attrs.frozen
class _GlobalSettings:
    limit: GlobalRateLimit
    service: GrpcService
    stage: int


@attrs.frozen
class _GlobalRouteSettings:
    host_option: str = "OVERRIDE"
    actions: Actions = ()
    domain: str = ""


def _read_global(config: Message) -> _GlobalSettings:
    config.ignore("stat_prefix")
    config.only("request_type", "", "both")
    require_all_requests(config, "filter_enabled")
    require_all_requests(config, "filter_enforced")
    server = config.message("rate_limit_service")
    server.only("transport_api_version", "V3", "AUTO")
    # Envoy uses only the timeout of the filter.
    server.message("grpc_service").duration("timeout")
    service = RateLimitService(
        "",
        config.text("domain"),
        (),
        timeout=config.duration("timeout", DEFAULT_TIMEOUT),
        failure_deny=config.flag("failure_mode_deny"),
        adds_headers=_adds_headers(config),
    )
    limit = GlobalRateLimit(
        service,
        _filter_actions(config),
        status=_refusal_status(config, "rate_limited_status"),
        error_status=http_status(config, "status_on_error", 500),
        marks_refusals=not config.flag("disable_x_envoy_ratelimited_header"),
        refusal_headers=header_mutations(config, "response_headers_to_add"),
        resource_exhausted=config.flag("rate_limited_as_resource_exhausted"),
    )
    return _GlobalSettings(limit, grpc_service(server.message("grpc_service")), config.integer("stage"))


def _read_global_route(config: Message) -> _GlobalRouteSettings:
    return _GlobalRouteSettings(_host_option(config), _filter_actions(config), config.text("domain"))


def _build_global(settings: _GlobalSettings, site: Site) -> Iterator[GlobalRateLimit]:
    route, limit = site.route or _GlobalRouteSettings(), settings.limit
    actions = route.actions or limit.actions or _actions_at(site, settings.stage, route.host_option)
    service = attrs.evolve(limit.service, resource=site.resource, domain=route.domain or limit.service.domain)
    try:
        cluster = site.cluster(settings.service.cluster)
    except ConfigError as error:
        # A missing service is a failure, for which `failure_mode_deny` decides.
        service = attrs.evolve(service, problem=error.message)
    else:
        service = attrs.evolve(service, cluster=cluster.cluster, host=settings.service.authority or cluster.host)
    if actions:
        yield attrs.evolve(limit, service=service, actions=actions)


GLOBAL_RATE_LIMIT: Final = HttpTranslator(
    GLOBAL_NAME,
    (f"{FILTERS}.ratelimit.v3.RateLimit",),
    _read_global,
    _build_global,
    "the service, stages, status and headers; actions for headers, parameters, addresses, constants and metadata",
    (f"{FILTERS}.ratelimit.v3.RateLimitPerRoute",),
    _read_global_route,
    requirement="rate_limits",
)
