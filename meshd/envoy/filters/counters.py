"""The token buckets of RateLimits, and the filter with which a request takes its tokens. Pure.

Envoy keeps buckets inside of the filter chain or route configuration that defines them, and refills them at each change
of it. Extension config discovery also creates new ones for each chain. So each RateLimit gets a *counter*: an internal
listener, whose route configuration contains nothing but the buckets. All chains call it as an HTTP authorizer, inside of
Envoy's process. It always responds with 200, and its headers become metadata of the request.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from meshd.envoy.filters.attributes import state_key
from meshd.envoy.values import Json, duration, extension, header_option, request_mutation_filter, status_filter, typed
from meshd.protocol.snapshot.filters import RateLimit, RateLimits
from meshd.protocol.snapshot.listener import Listener

COUNTER_PREFIX: Final = "meshd-counter-"
RESULT_NAMESPACE: Final = "envoy.filters.http.ext_authz"
"""The metadata with the response headers of counters."""
LIMITED: Final = "x-meshd-limited"
LIMITED_IN_DRY_RUN: Final = "x-meshd-limited-in-dry-run"
REMAINING_HEADERS: Final = ("x-ratelimit-limit", "x-ratelimit-remaining", "x-ratelimit-reset")
MAX_BUCKETS: Final = 10_000
"""Maximum number of buckets of one limit with ``by``, as in ``policy/limits/buckets.py``."""
LOCAL_RATE_LIMIT: Final = "envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit"
ALWAYS: Final = {"default_value": {"numerator": 100}}

_UNLIMITED: Final = 2**32 - 1
_MAX_HEADERS_KB: Final = 8192
"""The largest value that Envoy accepts."""
_TIMEOUT: Final = "60s"
"""The call never leaves its thread, so only a stopped process takes this long."""
_BUCKETS: Final = "buckets"
_REFUND: Final = "refund"
"""With this header, each bucket gets its token back at once. Envoy has no other way to test a bucket."""
_ONLY_TESTS: Final = "only-tests"


def counted_limits(limits: Iterable[RateLimit]) -> dict[str, list[RateLimit]]:
    """The limits that Envoy can count, by the names of their counters. Listener, cluster and routes have this name."""
    counters: dict[str, dict[int, RateLimit]] = {}
    for limit in limits:
        if not limit.shared:
            name = COUNTER_PREFIX + limit.resource.rpartition(" ")[2]
            counters.setdefault(name, {})[limit.rule] = limit
    return {name: list(by_rule.values()) for name, by_rule in counters.items()}


def counters_of(listeners: Iterable[Listener]) -> dict[str, list[RateLimit]]:
    """The ``counted_limits`` of all filter chains."""
    limits: list[RateLimit] = []
    for listener in listeners:
        for chain in listener.every_chain:
            if chain.http is None:
                continue
            for spec in chain.http.filters:
                if isinstance(spec, RateLimits):
                    limits += spec.limits
    return counted_limits(limits)


def result_format(header: str) -> str:
    """The format for a response header of the counters."""
    return f"%DYNAMIC_METADATA({RESULT_NAMESPACE}:{header})%"


def counter_call(name: str, scopes: Sequence[tuple[RateLimit, str]], *, only_tests: bool) -> Json:
    """The HTTP filter that calls a counter.

    Args:
        name: The name of the counter.
        scopes: Its limits, each with a format that is empty for requests outside of its scope.
        only_tests: Whether the counter only says if a token is left.
    """
    # The call has the client's method, and Envoy refuses QUERY without a content type.
    headers = {_REFUND: "1", LIMITED: result_format(LIMITED), "content-type": "text/plain"}
    if only_tests:
        headers[_ONLY_TESTS] = "1"
    for limit, scope in scopes:
        headers[_scope_header(limit)] = scope
        for attribute in limit.by:
            # Envoy sends no empty header, but requests without the attribute share a bucket.
            headers[state_key(attribute)] = f"<%FILTER_STATE({state_key(attribute)}:PLAIN)%>"
    results = (LIMITED, LIMITED_IN_DRY_RUN, "retry-after", *REMAINING_HEADERS)
    service = {
        "server_uri": {"uri": "http://counter", "cluster": name, "timeout": _TIMEOUT},
        "path_override": "/",
        "authorization_request": {"headers_to_add": [{"key": key, "value": value} for key, value in headers.items()]},
        "authorization_response": {"dynamic_metadata_from_headers": {"patterns": [{"exact": key} for key in results]}},
    }
    return extension(
        "meshd.counter",
        "envoy.extensions.filters.http.ext_authz.v3.ExtAuthz",
        stat_prefix="counter",
        http_service=service,
        # Open connections keep their filters after a RateLimit and its counter are removed.
        failure_mode_allow=True,
        emit_client_span=False,
    )


def counter_cluster(name: str) -> Json:
    """The ``Cluster`` of a counter."""
    endpoint = {"endpoint": {"address": {"envoy_internal_address": {"server_listener_name": name}}}}
    thresholds = dict.fromkeys(("max_connections", "max_pending_requests", "max_requests"), _UNLIMITED)
    return {
        "name": name,
        "alt_stat_name": f"{name};",
        "type": "STATIC",
        "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": [endpoint]}]},
        "circuit_breakers": {"thresholds": [thresholds]},
    }


def counter_listener(name: str, routes_source: Json) -> Json:
    """The ``Listener`` of a counter. It does not depend on the limits, so no connection keeps old ones.

    A request that one limit refuses must not count for the others. So it passes the buckets twice, the first time
    with a refund.
    """
    buckets = extension(_BUCKETS, LOCAL_RATE_LIMIT, stat_prefix="counter")
    mutations: list[Json] = [{"remove": _REFUND}, {"append": header_option(_REFUND, f"%REQ({_ONLY_TESTS})%")}]
    router = extension("envoy.filters.http.router", "envoy.extensions.filters.http.router.v3.Router")
    is_limited = status_filter(429)
    manager = extension(
        "envoy.filters.network.http_connection_manager",
        "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix=f"{name};",
        codec_type="HTTP1",
        http_protocol_options={"allow_custom_methods": True},
        rds={"config_source": routes_source, "route_config_name": name},
        http_filters=[buckets, request_mutation_filter("end of test", mutations), buckets, router],
        local_reply_config={"mappers": [{"filter": is_limited, "status_code": 200}]},
        generate_request_id=False,
        max_request_headers_kb=_MAX_HEADERS_KB,
        common_http_protocol_options={"idle_timeout": "0s", "max_headers_count": _UNLIMITED},
    )
    return {
        "name": name,
        "stat_prefix": name,
        "internal_listener": {},
        "bypass_overload_manager": True,
        "filter_chains": [{"filters": [manager]}],
    }


def counter_routes(name: str, limits: Sequence[RateLimit]) -> Json:
    """The ``RouteConfiguration`` of a counter."""
    verdict = LIMITED_IN_DRY_RUN if limits[0].dry_run else LIMITED
    buckets = typed(
        LOCAL_RATE_LIMIT,
        stat_prefix="counter",
        filter_enabled=ALWAYS,
        filter_enforced=ALWAYS,
        # Envoy requires a bucket for requests without a limit.
        token_bucket={"max_tokens": _UNLIMITED, "tokens_per_fill": _UNLIMITED, "fill_interval": "1s"},
        always_consume_default_token_bucket=False,
        max_dynamic_descriptors=MAX_BUCKETS,
        enable_retry_after_header=True,
        response_headers_to_add=[header_option(verdict, "true")],
        rate_limits=[charge for limit in limits for charge in _charges(limit)],
        descriptors=[_descriptor(limit) for limit in limits],
    )
    response = {"direct_response": {"status": 200}}
    already_limited = {"match": {"prefix": "/", "headers": [{"name": LIMITED, "present_match": True}]}, **response}
    counted = {"match": {"prefix": "/"}, "typed_per_filter_config": {_BUCKETS: buckets}, **response}
    return {"name": name, "virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [already_limited, counted]}]}


def _scope_header(limit: RateLimit) -> str:
    return f"limit-{limit.rule}"


def _headers(limit: RateLimit) -> list[str]:
    return [_scope_header(limit), *map(state_key, limit.by), _REFUND]


def _charges(limit: RateLimit) -> list[Json]:
    """Two entries of ``rate_limits`` with the same descriptor: one takes a token, and one refunds it."""
    *values, if_refunded = (
        {"request_headers": {"header_name": name, "descriptor_key": name}} for name in _headers(limit)
    )
    always = {"generic_key": {"descriptor_key": _REFUND, "descriptor_value": "1"}}
    option = {"x_ratelimit_option": "DRAFT_VERSION_03" if limit.adds_headers and not limit.dry_run else "OFF"}
    return [
        {"actions": [*values, always], **option},
        {"actions": [*values, if_refunded], "hits_addend": {"number": 1, "is_negative_hits": True}, **option},
    ]


def _descriptor(limit: RateLimit) -> Json:
    """An entry without a value has a bucket for each value."""
    bucket = {"max_tokens": limit.burst, "tokens_per_fill": limit.requests, "fill_interval": duration(limit.seconds)}
    return {"entries": [{"key": name} for name in _headers(limit)], "token_bucket": bucket}
