"""The actions of routes, with path rewrites, header edits and retry policies. Pure.

A path rewrite has the same result as in ``policy/rewrites.py``. Envoy replaces a prefix literally, while
meshd keeps whole segments and a slash at the beginning of a path.

For header edits, meshd reads all values before it writes. Envoy removes headers first, and then finds no value. But
it applies the changes of a destination before those of the route, so values that a destination has written can be
there.

The conditions for retries are the same, with one exception. After a lost connection, it is unknown whether the server
processed the request. With the conditions ``reset``, ``5xx`` or ``gateway-error``, Envoy repeats every request, so an
order could be placed twice. meshd repeats only requests that are safe to repeat (``proxy/http/retries.py``). So
``split_route`` gives other requests a policy without these conditions.

Source of Istio's configuration for Envoy: its ``pilot/pkg/networking/core/route/route.go``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

import attrs

from meshd.envoy.formats import header_edits
from meshd.envoy.values import Json, duration, extension, fraction, non_empty
from meshd.errors import REFUSED_STREAM_REASON, ConfigError
from meshd.protocol.snapshot.cluster import Hashing
from meshd.protocol.snapshot.envoy import REDIRECT_STATUSES
from meshd.protocol.snapshot.matches import HeaderOperations, MatchKind, StringMatch
from meshd.protocol.snapshot.route import (
    DirectResponse,
    Forward,
    Mirror,
    Redirect,
    RetryPolicy,
    Rewrite,
    WeightedCluster,
)

IDEMPOTENT: Final = ("GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE")
"""Methods that are safe to repeat (RFC 9110, section 9.2.2)."""
NO_TIMEOUT: Final = {"grpc_timeout_header_max": "0s"}
"""The ``max_stream_duration`` of a route on which only the header of a gRPC request sets a timeout."""
GRPC_TIMEOUT: Final = {"name": "grpc-timeout", "string_match": {"safe_regex": {"regex": "0*[1-9][0-9]*[HMSmun]"}}}
"""A valid timeout of a gRPC request, which is not 0."""


def prefix_replacement(path: StringMatch | None, new: str) -> Json | None:
    """The replacement of the part that a route's match covers; None if the route has no prefix match."""
    kind = MatchKind.PRESENT if path is None else path.kind
    old = "/" if path is None or kind is MatchKind.PRESENT else path.value
    if kind is MatchKind.PATH_PREFIX:
        old, new = old.rstrip("/"), new.rstrip("/")
        if not old:
            return {"prefix_rewrite": absolute_path(f"{new}/")}
    elif kind not in {MatchKind.PREFIX, MatchKind.PRESENT}:
        return None
    if new:
        return {"prefix_rewrite": absolute_path(new)}
    # Nothing remains except the slash with which every path begins.
    case = "(?i)" if path is not None and path.ignore_case else ""
    return substitution(f"{case}^{re.escape(old)}/?", "/")


def substitution(pattern: str, replacement: str) -> Json:
    """Replaces every match of an expression."""
    return {"regex_rewrite": {"pattern": {"regex": pattern}, "substitution": replacement}}


def absolute_path(path: str) -> str:
    """A path, which begins with a slash."""
    return path if path.startswith("/") else f"/{path}"


# Header changes whose values read a header that the same changes remove, for example to rename it.

_HEADER_OPERATORS: Final = {
    "request": re.compile(r"%REQ\(([^)]*)\)", re.IGNORECASE),
    "response": re.compile(r"%RESP\(([^)]*)\)", re.IGNORECASE),
}


def reads_removed(operations: HeaderOperations, side: str) -> bool:
    """Whether Envoy would read a removed header."""
    return bool(operations.remove) and any(
        _value_reads_removed(value, operations, side) for _, value in (*operations.set, *operations.add)
    )


def split_header_operations(operations: HeaderOperations, side: str) -> tuple[HeaderOperations, HeaderOperations]:
    """The same changes in two parts: the first reads the headers that the second removes."""
    if not reads_removed(operations, side):
        return HeaderOperations(), operations
    moved = [pair for pair in operations.add if _value_reads_removed(pair[1], operations, side)]
    early = HeaderOperations(
        set=(
            *(pair for pair in operations.set if _value_reads_removed(pair[1], operations, side)),
            # A header that is removed before it is added is replaced.
            *(pair for pair in moved if pair[0] in operations.remove),
        ),
        add=tuple(pair for pair in moved if pair[0] not in operations.remove),
    )
    written = {name for name, _ in (*early.set, *early.add)}
    return early, attrs.evolve(
        operations,
        remove=tuple(name for name in operations.remove if name not in written),
        set=tuple(pair for pair in operations.set if pair not in early.set),
        add=tuple(pair for pair in operations.add if pair not in moved),
    )


def _value_reads_removed(value: str, operations: HeaderOperations, side: str) -> bool:
    read = {name for found in _HEADER_OPERATORS[side].findall(value) for name in found.lower().split("?")}
    return not read.isdisjoint(operations.remove)


# The retry conditions of a request, in Envoy's form.

_BY_STATUS: Final = "retriable-status-codes"
_RESET_CONDITIONS: Final[Mapping[str, tuple[int, ...]]] = {
    "reset": (),
    "5xx": tuple(range(500, 600)),
    "gateway-error": (502, 503, 504),
}
"""Conditions for lost connections, with the responses that they also include."""
_UNSENT_CONDITIONS: Final = ("connect-failure", "refused-stream", "reset-before-request")
"""Conditions that are only true if the server has not seen the request."""

_UNREACHABLE: Final = {"name": "x-meshd-reason", "string_match": {"safe_regex": {"regex": r"(URX,)?UF\C*"}}}
"""The response of another proxy that has not passed the request to its application. It counts as a failed connection."""
_REFUSED: Final = {"name": "x-meshd-reason", "string_match": {"safe_regex": {"regex": rf"{REFUSED_STREAM_REASON}\C*"}}}
_UNANSWERED: Final = {"name": "x-meshd-reason", "string_match": {"safe_regex": {"regex": "U[CR](;.*)?|(URX,)?UF.*"}}}
"""The response of a sidecar that has got none from its application. It counts as a reset."""
_REPORTED_CONDITIONS: Final = {"connect-failure": _UNREACHABLE, "refused-stream": _REFUSED}

_MAX_HOST_SELECTIONS: Final = 60
"""Maximum number of attempts to select another endpoint for a retry.

An endpoint that refuses connections has no open requests, so Envoy's least-request balancer prefers it: of two
endpoints, it selects that one three times out of four. With Istio's value of five, one request out of forty would
find no other endpoint. If all endpoints have failed, the last selection counts.
"""
_PREVIOUS_HOSTS: Final = extension(
    "envoy.retry_host_predicates.previous_hosts",
    "envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate",
)
_PREVIOUS_PRIORITIES: Final = extension(
    "envoy.retry_priorities.previous_priorities",
    "envoy.extensions.retry.priority.previous_priorities.v3.PreviousPrioritiesConfig",
    update_frequency=2,
)
"""After every second attempt, as Istio interprets ``retryRemoteLocalities``."""


def retries_processed_requests(policy: RetryPolicy | None) -> bool:
    """Whether Envoy would repeat requests that the server may have processed."""
    return policy is not None and policy.attempts > 0 and not _RESET_CONDITIONS.keys().isdisjoint(policy.conditions)


def safe_retry_policy(policy: RetryPolicy) -> RetryPolicy:
    """A policy that retries the same responses, and only requests that no server has seen."""
    codes = set(policy.status_codes) if _BY_STATUS in policy.conditions else set()
    codes.update(code for word in policy.conditions for code in _RESET_CONDITIONS.get(word, ()))
    conditions = [word for word in policy.conditions if word not in _RESET_CONDITIONS]
    on = (*conditions, *_UNSENT_CONDITIONS, *((_BY_STATUS,) if codes else ()))
    return attrs.evolve(policy, on=tuple(dict.fromkeys(on)), status_codes=tuple(sorted(codes)))


def retry_policy(policy: RetryPolicy) -> Json:
    """A ``RetryPolicy``."""
    reasons = [reason for condition, reason in _REPORTED_CONDITIONS.items() if condition in policy.conditions]
    if retries_processed_requests(policy):
        reasons.append(_UNANSWERED)
    on = (*policy.conditions, "retriable-headers") if reasons else policy.conditions
    result: Json = {
        "retry_on": ",".join(on),
        "num_retries": policy.attempts,
        "host_selection_retry_max_attempts": policy.host_selection_attempts + _MAX_HOST_SELECTIONS,
        "retry_back_off": {
            "base_interval": duration(policy.base_interval),
            "max_interval": duration(max(policy.base_interval, policy.max_interval)),
        },
    }
    return result | non_empty(
        retriable_status_codes=list(policy.status_codes),
        retriable_headers=reasons,
        per_try_timeout=duration(policy.per_try_timeout) if policy.per_try_timeout else None,
        retry_host_predicate=[_PREVIOUS_HOSTS] if policy.ignore_previous_hosts else None,
        retry_priority=_PREVIOUS_PRIORITIES if policy.remote_localities else None,
    )


# The action of a route, as Envoy's ``RouteAction``, ``RedirectAction`` and ``DirectResponseAction``.

Edits = tuple[HeaderOperations, HeaderOperations]
"""Header changes of a request, and of its response."""

SIDES: Final = ("request", "response")
NO_EDITS: Final[Edits] = (HeaderOperations(), HeaderOperations())

_CLUSTER_NOT_FOUND_CODES: Final = {404: "NOT_FOUND", 500: "INTERNAL_SERVER_ERROR", 503: "SERVICE_UNAVAILABLE"}
_REDIRECTS: Final = {status: name for name, status in REDIRECT_STATUSES.items()}


def forward_action(
    forward: Forward, path: StringMatch | None, hashing: Mapping[str, Hashing], early: Edits = NO_EDITS
) -> Json:
    """A ``RouteAction``.

    Args:
        forward: The action.
        path: The path condition of the route. A rewrite may replace the matched part.
        hashing: The hash settings of the clusters, by their names.
        early: Header changes before those of the route.

    Raises:
        ConfigError: Envoy does not support the status for a missing cluster, or the value of a header.
    """
    result = _clusters(forward, early) | _rewrite(forward.rewrite, path) | {"timeout": duration(forward.timeout)}
    # With a timeout, ``split_by_timeout`` has the route for gRPC requests with a shorter one.
    if not forward.timeout:
        result["max_stream_duration"] = dict(NO_TIMEOUT)
    if forward.missing_cluster_status not in _CLUSTER_NOT_FOUND_CODES:
        status = forward.missing_cluster_status
        raise ConfigError(
            f"Envoy does not support status {status} for a destination that does not exist: only 404, 500 or 503"
        )
    return result | non_empty(
        cluster_not_found_response_code=_CLUSTER_NOT_FOUND_CODES[forward.missing_cluster_status],
        hash_policy=list(_hash_settings(forward, hashing)),
        retry_policy=retry_policy(forward.retry) if forward.retry is not None and forward.retry.attempts > 0 else None,
        request_mirror_policies=[_mirror(each) for each in forward.mirrors],
    )


def split_by_timeout(route: Json, forward: Forward) -> list[Json]:
    """Return a route in Envoy's form, and before it another one if gRPC requests may set a shorter timeout.

    In one route, Envoy uses either the route's timeout or that of the request (``max_stream_duration``). The field for
    both, ``max_grpc_timeout``, is deprecated.
    """
    if not forward.timeout:
        return [route]
    match, action = route["match"], dict(route["route"])
    del action["timeout"]
    action["max_stream_duration"] = {"grpc_timeout_header_max": duration(forward.timeout)}
    headers = [*match.get("headers", ()), GRPC_TIMEOUT]
    return [route | {"match": match | {"grpc": {}, "headers": headers}, "route": action}, route]


def _clusters(forward: Forward, early: Edits) -> Json:
    """The destinations. ``early`` has header changes before those of the route."""
    if len(forward.clusters) > 1:
        return {"weighted_clusters": {"clusters": [_weighted_cluster(each, early) for each in forward.clusters]}}
    (only,) = forward.clusters
    if early == NO_EDITS and only == WeightedCluster(only.cluster, only.weight):
        return {"cluster": only.cluster}
    # A single destination gets all requests, whatever its weight.
    return {"weighted_clusters": {"clusters": [_weighted_cluster(attrs.evolve(only, weight=1), early)]}}


def _weighted_cluster(weighted: WeightedCluster, early: Edits) -> Json:
    result: Json = {"name": weighted.cluster, "weight": weighted.weight}
    for side, base, more in zip(SIDES, (weighted.request_headers, weighted.response_headers), early, strict=True):
        if reads_removed(base, side):
            raise ConfigError(
                "Envoy removes headers before it reads them: move the header removals of destination "
                f"{weighted.cluster} to the headers of the whole rule"
            )
        result |= header_edits(attrs.evolve(base, set=(*base.set, *more.set), add=(*base.add, *more.add)), side)
    return result | non_empty(host_rewrite_literal=weighted.host_rewrite)


def _rewrite(rewrite: Rewrite, path: StringMatch | None) -> Json:
    result = non_empty(host_rewrite_literal=rewrite.host)
    if rewrite.regex is not None:
        return result | substitution(*rewrite.regex)
    if rewrite.prefix is not None:
        changed = prefix_replacement(path, rewrite.prefix)
        return result | (_full_path_rewrite(path, rewrite.prefix) if changed is None else changed)
    return result if rewrite.full is None else result | _full_path_rewrite(path, rewrite.full)


def _full_path_rewrite(path: StringMatch | None, new: str) -> Json:
    """A path that replaces the whole original one."""
    if path is not None and path.kind is MatchKind.EXACT:
        return {"prefix_rewrite": absolute_path(new)}
    return substitution("^.*$", absolute_path(new).replace("\\", "\\\\"))


def _mirror(mirror: Mirror) -> Json:
    """A mirrored request must equal the original. By default, Envoy changes its host and adds a trace."""
    return {
        "cluster": mirror.cluster,
        "runtime_fraction": {"default_value": fraction(mirror.percent)},
        "trace_sampled": False,
        "disable_shadow_host_suffix_append": True,
    }


def _hash_settings(forward: Forward, hashing: Mapping[str, Hashing]) -> Iterator[Json]:
    """The hash settings: with several destinations, those of any of them (``proxy/upstream/affinity.py``)."""
    is_single = len(forward.clusters) == 1
    for each in forward.clusters:
        settings = hashing.get(each.cluster) if is_single or each.weight else None
        policy = hash_policy(settings) if settings is not None else None
        if policy is not None:
            yield policy


def hash_policy(hashing: Hashing) -> Json | None:
    """A ``HashPolicy``; None if no part of the request is hashed."""
    if hashing.header:
        return {"header": {"header_name": hashing.header}}
    if hashing.cookie is not None:
        cookie = hashing.cookie
        ttl = None if cookie.ttl is None else duration(cookie.ttl)
        attributes = [{"name": name, "value": value} for name, value in cookie.attributes]
        return {"cookie": {"name": cookie.name, "path": cookie.path} | non_empty(ttl=ttl, attributes=attributes)}
    if hashing.query:
        return {"query_parameter": {"name": hashing.query}}
    return {"connection_properties": {"source_ip": True}} if hashing.source else None


def redirect_action(redirect: Redirect, path: StringMatch | None) -> Json:
    """A ``RedirectAction``.

    Args:
        redirect: The new location. ``split_route`` has already set the port.
        path: The path condition of the route. The redirect may replace the matched part.
    """
    result: Json = {"response_code": _REDIRECTS[redirect.status]}
    result |= non_empty(scheme_redirect=redirect.scheme, host_redirect=redirect.host, port_redirect=redirect.port)
    if redirect.prefix is not None:
        changed = prefix_replacement(path, redirect.prefix)
        result |= {"path_redirect": absolute_path(redirect.prefix)} if changed is None else changed
    elif redirect.path:
        result["path_redirect"] = absolute_path(redirect.path)
    return result


def direct_response(action: DirectResponse) -> Json:
    """A ``DirectResponseAction``."""
    body = non_empty(inline_bytes=action.binary_body) or non_empty(inline_string=action.body)
    return {"status": action.status} | non_empty(body=body)
