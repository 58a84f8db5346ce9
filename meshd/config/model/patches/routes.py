"""Translates the settings of routes, virtual hosts and route tables, and new routes that respond themselves. Pure.

The header changes of a route come first, then those of its virtual host, then those of the table, as in Envoy.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import look_up, look_up_text
from meshd.config.model.patches.effects import Change, Effect, SettingsTranslator, set_fields
from meshd.config.model.patches.filters.fields import fractional_percent
from meshd.config.model.patches.headers import combine_operations, read_header_operations
from meshd.config.model.patches.patch import Patch
from meshd.config.model.patches.upgrades import read_upgrades
from meshd.config.model.patches.values import Message
from meshd.config.model.unsupported.parts import ACTIONS
from meshd.config.validation.fields import check_regex
from meshd.config.validation.virtual_service import RETRY_ON
from meshd.policy.headers.edits import check_host
from meshd.protocol.snapshot.envoy import REDIRECT_STATUSES
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, MatchKind, Redirect, RouteMatch, StringMatch
from meshd.protocol.snapshot.route import (
    DirectResponse,
    Forward,
    Origin,
    RetryPolicy,
    Route,
    VirtualHost,
    written_conditions,
)

_RETRY_CONDITIONS: Final = RETRY_ON - {"envoy-ratelimited", "retriable-headers", "http3-post-connect-failure"}
_ENVOY_RETRY: Final = RetryPolicy(attempts=1, on=(), ignore_previous_hosts=False, host_selection_attempts=1)
"""Envoy's defaults, for a route without retries."""
_SAMPLING_FIELDS: Final = ("random_sampling", "client_sampling", "overall_sampling")
_ENVOY_SAMPLING: Final = (10_000, 10_000, 10_000)
"""Envoy's defaults for a route with ``tracing``. They replace the settings of the listener."""
_MAX_BACKOFF_FACTOR: Final = 10
_PATHS: Final = {"prefix": MatchKind.PREFIX, "path": MatchKind.EXACT, "path_separated_prefix": MatchKind.PATH_PREFIX}
_STRINGS: Final = {"exact": MatchKind.EXACT, "prefix": MatchKind.PREFIX, "suffix": MatchKind.SUFFIX}


def _read_headers(value: Message) -> Iterator[Effect]:
    request = read_header_operations(value, "request_headers_to_add", "request_headers_to_remove")
    response = read_header_operations(value, "response_headers_to_add", "response_headers_to_remove")
    if (request, response) != (HeaderOperations(), HeaderOperations()):
        yield Change(Route, _with_headers, ((request, response),), accumulates=True)


def _with_headers(route: Route, *changes: tuple[HeaderOperations, HeaderOperations]) -> Route:
    requests, responses = zip((route.request_headers, route.response_headers), *changes, strict=True)
    return attrs.evolve(
        route, request_headers=combine_operations(requests), response_headers=combine_operations(responses)
    )


def _read_host(value: Message) -> Iterator[Effect]:
    yield from _read_headers(value)
    # meshd always sends this header, as Istio does.
    value.ignore("include_request_attempt_count")
    if value.has("retry_policy"):
        yield Change(Route, _with_default_retries, tuple(_retries(value.message("retry_policy"))))
    if value.choice("require_tls", ("ALL",), "NONE") == "ALL":
        yield set_fields(VirtualHost, require_tls=True)


def _read_route(value: Message) -> Iterator[Effect]:
    yield from _read_headers(value)
    if name := value.text("name"):
        yield set_fields(Route, name=name)
    # meshd does not pass the name to other proxies, which have their own.
    value.message("decorator").ignore("propagate")
    if operation := value.message("decorator").text("operation"):
        yield set_fields(Route, operation=operation)
    if value.has("tracing"):
        tracing = value.message("tracing")
        shares = (
            fractional_percent(tracing.message(each)).per_million // 100 if tracing.has(each) else None
            for each in _SAMPLING_FIELDS
        )
        yield Change(Route, _with_sampling, tuple(shares))
    if (local_action := _local_action(value)) is not None:
        yield set_fields(Route, action=local_action)
    action = value.message("route")
    limits = action.message("max_stream_duration")
    for name in ("max_stream_duration", "grpc_timeout_header_max"):
        if limits.duration(name):
            limits.refuse(name, "with a value other than 0s")
    timeout = action.duration("timeout")
    if action.has("timeout") or limits.present:
        # With max_stream_duration, Envoy ignores the timeout of the route.
        yield Change(Route, _with_forward, (("timeout", 0.0 if limits.present else timeout),))
    if action.has("retry_policy"):
        yield Change(Route, _with_retries, tuple(_retries(action.message("retry_policy"))))
    if rewrites := tuple(_rewrites(action)):
        yield Change(Route, _with_rewrites, rewrites)
    yield from read_upgrades(action, Route)


def _with_sampling(route: Route, *shares: int | None) -> Route:
    merged = zip(route.sampling or _ENVOY_SAMPLING, shares, strict=True)
    random, client, overall = (old if new is None else new for old, new in merged)
    return attrs.evolve(route, sampling=(random, client, overall))


def _with_forward(route: Route, *fields: tuple[str, Any]) -> Route:
    if not isinstance(route.action, Forward):
        return route
    return attrs.evolve(route, action=attrs.evolve(route.action, **dict(fields)))


def _retries(policy: Message) -> Iterator[tuple[str, Any]]:
    on = tuple(filter(None, (each.strip() for each in policy.text("retry_on").split(","))))
    if not _RETRY_CONDITIONS.issuperset(on):
        policy.refuse("retry_on", "with this value")
    predicates = policy.messages("retry_host_predicate")
    for each in predicates:
        if not (each.typed().type or each.text("name")).endswith(("PreviousHostsPredicate", "previous_hosts")):
            each.refuse("name", "with this value")
        each.ignore("name")
    backoff = policy.message("retry_back_off")
    base = backoff.duration("base_interval")
    fields = {
        "on": written_conditions(on),
        "attempts": policy.integer("num_retries"),
        "status_codes": policy.integers("retriable_status_codes"),
        "per_try_timeout": policy.duration("per_try_timeout"),
        "base_interval": base,
        "max_interval": backoff.duration("max_interval", base * _MAX_BACKOFF_FACTOR),
        "ignore_previous_hosts": bool(predicates),
        "host_selection_attempts": policy.integer("host_selection_retry_max_attempts"),
    }
    # 0 changes nothing in Istio's merge, but the author wants no retries.
    return (each for each in fields.items() if each[1] or (each[0] == "attempts" and policy.has("num_retries")))


def _with_retries(route: Route, *fields: tuple[str, Any]) -> Route:
    if not isinstance(route.action, Forward):
        return route
    current = route.action.retry or _ENVOY_RETRY
    new = attrs.evolve(current, **dict(fields))
    codes = tuple(dict.fromkeys((*current.status_codes, *new.status_codes)))
    return _with_forward(route, ("retry", attrs.evolve(new, status_codes=codes)))


def _with_default_retries(route: Route, *fields: tuple[str, Any]) -> Route:
    """The policy of a virtual host applies only to routes without one."""
    return _with_retries(route, *fields) if isinstance(route.action, Forward) and route.action.retry is None else route


def _rewrites(action: Message) -> Iterator[tuple[str, Any]]:
    if host := action.text("host_rewrite_literal"):
        check_host(host)
        yield "host", host
    if action.has("regex_rewrite"):
        rewrite = action.message("regex_rewrite")
        substitution = _printable_text(rewrite, "substitution")
        yield from (("regex", (_pattern(rewrite.message("pattern"), substitution), substitution)), ("prefix", None))
        yield "full", None
    elif prefix := _printable_text(action, "prefix_rewrite"):
        yield from (("prefix", prefix), ("regex", None), ("full", None))


def _with_rewrites(route: Route, *fields: tuple[str, Any]) -> Route:
    if not isinstance(route.action, Forward):
        return route
    return _with_forward(route, ("rewrite", attrs.evolve(route.action.rewrite, **dict(fields))))


def _printable_text(message: Message, name: str) -> str:
    """A text that becomes a part of a request line or a header."""
    value = message.text(name)
    if not all("!" <= each <= "~" for each in value):
        message.refuse(name, ", which may only contain the characters of a URL")
    return value


def _pattern(matcher: Message, replacement: str | None = None) -> str:
    matcher.ignore("google_re2")
    pattern = matcher.text("regex")
    if not pattern or any(check_regex(pattern, (), replacement)):
        matcher.refuse("regex", ", which is not a valid expression")
    return pattern


def _local_action(value: Message) -> DirectResponse | Redirect | None:
    if value.has("direct_response"):
        response = value.message("direct_response")
        if not response.has("status"):
            value.refuse("direct_response", "without a status")
        return DirectResponse(
            response.integer("status", minimum=200, maximum=599), response.message("body").text("inline_string")
        )
    if not value.has("redirect"):
        return None
    redirect = value.message("redirect")
    host = redirect.text("host_redirect")
    check_host(host)
    return Redirect(
        REDIRECT_STATUSES[redirect.choice("response_code", REDIRECT_STATUSES, "MOVED_PERMANENTLY")],
        "https" if redirect.flag("https_redirect") else redirect.choice("scheme_redirect", ("http", "https")),
        host,
        redirect.integer("port_redirect", maximum=65535),
        path=_printable_text(redirect, "path_redirect"),
        prefix=_printable_text(redirect, "prefix_rewrite") or None,
    )


def read_new_route(patch: Patch, value: Message) -> Iterator[Effect]:
    """A route with a direct response or a redirect, at the position of its patch."""
    local_action = _local_action(value)
    if local_action is None:
        value.refuse("route", "in a new route")
    route = Route(
        value.text("name"),
        _match(value.message("match")),
        local_action,
        response_headers=read_header_operations(value, "response_headers_to_add", "response_headers_to_remove"),
        origin=Origin(patch.resource, patch.index, section="configPatches"),
    )
    neighbour = look_up(patch.match, "routeConfiguration", "vhost", "route")
    yield Change(VirtualHost, _with_route, (route, patch.operation, neighbour))


def _match(match: Message) -> RouteMatch:
    ignore_case = not match.flag("case_sensitive", default=True)
    name = next((each for each in _PATHS if match.has(each)), "")
    if name:
        path = StringMatch(_PATHS[name], match.text(name), ignore_case)
    else:
        path = StringMatch(MatchKind.REGEX, _pattern(match.message("safe_regex")))
    return RouteMatch(path, headers=tuple(map(_header_match, match.messages("headers"))))


def _header_match(header: Message) -> HeaderMatch:
    name, strings = header.text("name").lower(), header.message("string_match")
    if not name or name.startswith(":") or name == "host":
        header.refuse("name", "with this value")
    match = StringMatch(MatchKind.PRESENT)
    header.only("present_match", True)  # noqa: FBT003 - a value of the field
    for form, kind in _STRINGS.items():
        if strings.has(form):
            match = StringMatch(kind, strings.text(form), strings.flag("ignore_case"))
        elif header.has(f"{form}_match"):
            match = StringMatch(kind, header.text(f"{form}_match"))
    if strings.has("safe_regex"):
        match = StringMatch(MatchKind.REGEX, _pattern(strings.message("safe_regex")))
    return HeaderMatch(name, match)


def _end_of_copies(host: VirtualHost, first: int) -> int:
    """The index after a route. During a release, its copies for browsers come first, and have the same origin."""
    _, copies = next(groupby(host.routes[first:], lambda route: (route.origin, route.name, route.match.path)))
    return first + len(list(copies))


def _with_route(host: VirtualHost, route: Route, operation: str, neighbour: Any) -> VirtualHost:
    """Source: ``patchHTTPRoutes`` in Istio's ``rc_patch.go``."""
    name, action = look_up_text(neighbour, "name"), ACTIONS.get(look_up_text(neighbour, "action"), object)
    matched = (
        index for index, each in enumerate(host.routes) if name in ("", each.name) and isinstance(each.action, action)
    )
    if operation == "ADD" or neighbour is None:
        index = len(host.routes) if operation in ("ADD", "INSERT_AFTER") else 0
    elif (first := next(matched, None)) is None:
        return host
    else:
        index = {"INSERT_FIRST": 0, "INSERT_BEFORE": first}.get(operation, _end_of_copies(host, first))
    return attrs.evolve(host, routes=(*host.routes[:index], route, *host.routes[index:]))


_HEADERS: Final = "headers to add, also with `ADD_IF_ABSENT` and `OVERWRITE_IF_EXISTS`, and to remove"
TABLE: Final = SettingsTranslator(_read_headers, _HEADERS)
HOST: Final = SettingsTranslator(_read_host, "headers, `retry_policy`, `require_tls`")
ROUTE: Final = SettingsTranslator(
    _read_route,
    "headers, `name`, `decorator`, the sampling in `tracing`, `timeout`, `retry_policy`, "
    "`prefix_rewrite`, `regex_rewrite`, `host_rewrite_literal`, "
    "`upgrade_configs`, `direct_response`, `redirect`; new routes with one of the last two",
)
