"""Virtual hosts with their routes and route matches. One route of meshd can become several routes of Envoy. Pure.

The results of the split are routes of a snapshot, too. Each has the same effect on its requests as the original
route.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Final

import attrs

from meshd.envoy.filters.aliases import new_path_settings, route_metadata
from meshd.envoy.filters.chain import SESSION_FILTER, route_filters, route_session
from meshd.envoy.filters.delegation import HTTPS_REDIRECT, ROUTE_DIGEST
from meshd.envoy.filters.localhost import CLAIMED_CLIENT
from meshd.envoy.filters.rbac_matchers import claim_principal
from meshd.envoy.filters.reasons import reason_option
from meshd.envoy.formats import escape_format, header_edits
from meshd.envoy.routes.actions import (
    IDEMPOTENT,
    direct_response,
    forward_action,
    redirect_action,
    retries_processed_requests,
    safe_retry_policy,
    split_by_timeout,
    split_header_operations,
)
from meshd.envoy.unsupported import check_retries, check_route
from meshd.envoy.values import (
    HEADER_MUTATION,
    METADATA_NAMESPACE,
    Json,
    extension,
    header_matcher,
    header_option,
    non_empty,
    string_matcher,
    typed,
)
from meshd.errors import ConfigError
from meshd.net.http.headers import GRPC_CONTENT_TYPE
from meshd.policy.https_redirect import redirects_to_https
from meshd.protocol.snapshot.claims import claim_path
from meshd.protocol.snapshot.cluster import Hashing
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.filters import Cors, Fault, FilterSpec
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, MatchKind, QueryMatch, StringMatch
from meshd.protocol.snapshot.route import (
    CALLER_RETRIES_HEADER,
    DirectResponse,
    Forward,
    Redirect,
    Route,
    RouteMatch,
    Session,
    VirtualHost,
    WeightedCluster,
    operation_name,
)

WITHOUT_PORT: Final = StringMatch(MatchKind.REGEX, r"[^:]*|\[.*\]")
"""An authority without a port."""

_DEFAULT_PORTS: Final = {"http": 80, "https": 443}


def split_route(route: Route, port: int, scheme: str) -> Iterator[Route]:
    """The routes that Envoy needs for a route whose requests arrive with this port and scheme. The first match applies."""
    action = route.action
    if isinstance(action, Redirect):
        yield from _split_redirect(route, action, port, scheme)
    elif isinstance(action, Forward):
        for each in _split_by_session(route, action, tls=scheme == "https"):
            for by_protocol in _split_by_fault(each):
                yield from _split_by_method(by_protocol)
    else:
        yield route


def add_header_condition(route: Route, name: str, condition: StringMatch) -> Route:
    """A route with one more header condition."""
    headers = (*route.match.headers, HeaderMatch(name, condition))
    return attrs.evolve(route, match=attrs.evolve(route.match, headers=headers))


def _split_redirect(route: Route, redirect: Redirect, port: int, scheme: str) -> Iterator[Route]:
    """Envoy writes every port of a redirect, as in ``http://shop:80/``. So it gets no default port."""
    new_port = port if redirect.port_from_request else redirect.port
    with_port = attrs.evolve(route, action=attrs.evolve(redirect, port=new_port, port_from_request=False))
    if not new_port or new_port != _DEFAULT_PORTS.get(redirect.scheme or scheme):
        yield with_port
        return
    without_port = attrs.evolve(route, action=attrs.evolve(redirect, port=0, port_from_request=False))
    if redirect.host:
        yield without_port
        return
    yield add_header_condition(without_port, ":authority", WITHOUT_PORT)
    yield with_port


def _split_by_fault(route: Route) -> Iterator[Route]:
    """With ``grpcStatus``, Envoy would respond with the status 200 to clients that do not use gRPC."""
    for_http: list[FilterSpec] = []
    for spec in route.filters:
        if isinstance(spec, Fault) and spec.abort is not None and spec.abort.http_status < 0 <= spec.abort.grpc_status:
            abort = attrs.evolve(spec.abort, http_status=spec.abort.status_for_http)
            for_http.append(attrs.evolve(spec, abort=abort))
        else:
            for_http.append(spec)
    if tuple(for_http) == route.filters:
        yield route
        return
    # Envoy selects the route before it converts gRPC-Web, so the condition is ``is_grpc_or_web``.
    yield add_header_condition(route, "content-type", StringMatch(MatchKind.PREFIX, GRPC_CONTENT_TYPE.decode()))
    yield attrs.evolve(route, filters=tuple(for_http))


def _split_by_method(route: Route) -> Iterator[Route]:
    """Requests that the server may have processed are only repeated if this is safe."""
    assert isinstance(route.action, Forward)
    retry, method = route.action.retry, route.match.method
    # With the condition ``reset`` below, Envoy would also repeat a try that has timed out.
    if retry is None or not (retries_processed_requests(retry) or (retry.is_exclusive and not retry.per_try_timeout)):
        yield route
        return
    safe = route
    if retries_processed_requests(retry):
        safe = attrs.evolve(route, action=attrs.evolve(route.action, retry=safe_retry_policy(retry)))
    else:
        # ``retry_after_reset`` adds this condition anyway. Here, it also covers the resets that a sidecar reports.
        with_resets = attrs.evolve(retry, on=(*retry.conditions, "reset"))
        route = attrs.evolve(route, action=attrs.evolve(route.action, retry=with_resets))
    if retry.is_exclusive:
        edits = attrs.evolve(route.request_headers, set=(*route.request_headers.set, (CALLER_RETRIES_HEADER, "1")))
        route = attrs.evolve(route, request_headers=edits)
    if method is not None and method.kind is MatchKind.EXACT:
        yield route if method.value in IDEMPOTENT else safe
        return
    yield add_header_condition(route, ":method", StringMatch(MatchKind.REGEX, "|".join(IDEMPOTENT)))
    yield safe


def _split_by_session(route: Route, forward: Forward, *, tls: bool) -> Iterator[Route]:
    """A session also stays with one of several destinations.

    Envoy first selects the destination, and only then the session's server in it. So a second cookie contains the
    destination, and each destination has a route for its cookie.
    """
    session = forward.session
    if session is None or not session.cookie or len(forward.clusters) == 1:
        yield route
        return
    for each in forward.clusters:
        single = attrs.evolve(forward, clusters=(each,))
        cookie = rf"(?:.*;)? *{re.escape(_destination_cookie(session))}={_destination_token(each)}(?:;.*)?"
        yield add_header_condition(attrs.evolve(route, action=single), "cookie", StringMatch(MatchKind.REGEX, cookie))
    marked = attrs.evolve(
        forward, clusters=tuple(_with_destination_cookie(each, session, tls=tls) for each in forward.clusters)
    )
    yield attrs.evolve(route, action=marked)


def _destination_cookie(session: Session) -> str:
    return f"{session.cookie}-to"


def _destination_token(weighted: WeightedCluster) -> str:
    """An opaque name for a destination. It does not depend on the other destinations of the route."""
    return hashlib.sha256(weighted.cluster.encode()).hexdigest()[:12]


def _with_destination_cookie(weighted: WeightedCluster, session: Session, *, tls: bool) -> WeightedCluster:
    """A destination whose responses identify it."""
    parts = [
        f"{_destination_cookie(session)}={_destination_token(weighted)}",
        escape_format(f"Path={session.path}"),
        "HttpOnly",
    ]
    parts += [f"Max-Age={max(1, round(session.lifetime))}"] if session.lifetime else []
    parts += ["SameSite=Lax", *(["Secure"] if tls else [])] if session.guarded else []
    before = weighted.response_headers
    edits = attrs.evolve(before, add=(*before.add, ("set-cookie", "; ".join(parts))))
    return attrs.evolve(weighted, response_headers=edits)


# The conditions of a route, as Envoy's ``RouteMatch``.

_ANY_PATH: Final = {"prefix": "/"}
_SEGMENTS: Final = re.compile(r"[^?#]+[^?#/]")
"""Paths that Envoy's prefix match by segments accepts."""


def route_match(match: RouteMatch) -> Json:
    """A ``RouteMatch`` for the same requests."""
    pseudo_headers = ((":method", match.method), (":authority", match.authority), (":scheme", match.scheme))
    headers = [header_matcher(each) for each in match.headers]
    headers += [
        header_matcher(HeaderMatch(name, condition)) for name, condition in pseudo_headers if condition is not None
    ]
    return path_match(match.path) | non_empty(
        headers=headers,
        query_parameters=[_query_matcher(each) for each in match.query],
        dynamic_metadata=[_claim_matcher(each) for each in match.claims],
    )


def path_match(path: StringMatch | None) -> Json:
    """A path without its query."""
    if path is None or path.kind is MatchKind.PRESENT:
        return dict(_ANY_PATH)
    result: Json
    if path.kind is MatchKind.EXACT:
        result = {"path": path.value}
    elif path.kind is MatchKind.PREFIX:
        result = {"prefix": path.value}
    elif path.kind is MatchKind.PATH_PREFIX and not path.value.rstrip("/"):
        return dict(_ANY_PATH)
    elif path.kind is MatchKind.PATH_PREFIX and _SEGMENTS.fullmatch(path.value.rstrip("/")):
        result = {"path_separated_prefix": path.value.rstrip("/")}
    else:
        return {"safe_regex": {"regex": _path_regex(path)}}
    if path.ignore_case:
        result["case_sensitive"] = False
    return result


def _path_regex(path: StringMatch) -> str:
    if path.kind is MatchKind.SUFFIX:
        return f"{'(?i)' if path.ignore_case else ''}.*{re.escape(path.value)}"
    regex: str = string_matcher(path)["safe_regex"]["regex"]
    return regex


def _query_matcher(parameter: QueryMatch) -> Json:
    if parameter.match.kind is MatchKind.PRESENT:
        return {"name": parameter.name, "present_match": True}
    return {"name": parameter.name, "string_match": string_matcher(parameter.match)}


def _claim_matcher(condition: HeaderMatch) -> Json:
    """A condition on a verified token. Requests without a token have no values."""
    result: Json = claim_principal(claim_path(condition.name), condition.match)["sourced_metadata"]["metadata_matcher"]
    return result | non_empty(invert=condition.invert)


# Virtual hosts and their routes in Envoy's form.

NameRoute = Callable[[Route], str]
"""Returns the digest by which Envoy names a route to the supervisor (``filters/delegation.py``)."""

NO_HASHING: Final[Mapping[str, Hashing]] = MappingProxyType({})
TLS_REDIRECT: Final = Route(
    "",
    RouteMatch(headers=(HeaderMatch("x-forwarded-proto", StringMatch(MatchKind.EXACT, "https"), invert=True),)),
    Redirect(scheme="https"),
)
"""For virtual hosts that require TLS.

Envoy's own option (``require_tls``) redirects clients to ``https://shop:80/``.
"""
CORRECTIONS: Final = extension("meshd.corrections", HEADER_MUTATION) | {"disabled": True}
"""The HTTP filter that changes the headers of Envoy's own responses. It runs only for routes with settings for it."""
_GATEWAY_TABLES: Final = ("http.", "https.")
_MAX_DIRECT_BODY_SIZE: Final = 4096
"""The largest body of a direct response in Envoy's default settings."""


@attrs.frozen
class RouteContext:
    """The parameters for the translation of a route."""

    report: ReportDifference
    hashing: Mapping[str, Hashing] = NO_HASHING
    """The hash settings of clusters, by their names. In Envoy, they belong to routes."""
    port: int = 0
    """The port on which requests of the table arrive."""
    scheme: str = "http"
    """Their scheme."""
    virtual_host: str = ""
    name_route: NameRoute | None = None
    """Only if Envoy asks the supervisor about requests of the table."""


def configuration(name: str, virtual_hosts: list[Json]) -> Json:
    """A ``RouteConfiguration``."""
    bodies = (
        len(text.encode())
        for host in virtual_hosts
        for route in host["routes"]
        for text in route.get("direct_response", {}).get("body", {}).values()
    )
    longest = max(bodies, default=0)
    result: Json = {"name": name, "virtual_hosts": virtual_hosts, "validate_clusters": False}
    if name.startswith(_GATEWAY_TABLES):
        result["request_headers_to_remove"] = [CLAIMED_CLIENT]
    return result | ({"max_direct_response_body_size_bytes": longest} if longest > _MAX_DIRECT_BODY_SIZE else {})


def _tls_redirects(host: VirtualHost) -> Iterator[Route]:
    redirect = Redirect(scheme="https", status=host.tls_status)
    if host.tls_ports is not None:
        plain_port, tls_port = host.tls_ports
        match = attrs.evolve(TLS_REDIRECT.match, authority=StringMatch(MatchKind.SUFFIX, f":{plain_port}"))
        yield Route("", match, attrs.evolve(redirect, port=tls_port))
    if host.require_tls:
        yield attrs.evolve(TLS_REDIRECT, action=redirect)


def virtual_host(host: VirtualHost, domains: list[str], context: RouteContext) -> Json:
    """A ``VirtualHost`` for these domains.

    Raises:
        ConfigError: Envoy does not support a setting that changes the result of requests.
    """
    context = attrs.evolve(context, virtual_host=host.name)
    for route in host.routes:
        check_retries(route, context.report)
    listed = (*_tls_redirects(host), *host.routes)
    return {
        "name": host.name,
        "domains": domains,
        "routes": [
            result
            for route in listed
            for each in split_route(route, context.port, context.scheme)
            for result in _routes(each, context)
        ],
        "include_request_attempt_count": True,
        **({"request_headers_to_remove": [CALLER_RETRIES_HEADER]} if host.name.startswith("inbound|") else {}),
        "metadata": {"filter_metadata": {METADATA_NAMESPACE: {"name": host.name}}},
    }


def domains_of(host: Json) -> list[str]:
    """The domains of a ``VirtualHost``. One from a patch may have any value there."""
    domains = host.get("domains")
    return [str(each) for each in domains] if isinstance(domains, list) else []


def without_domains(hosts: Iterable[Json], taken: Container[str]) -> Iterator[Json]:
    """The virtual hosts without some domains. Those that have no others are left out."""
    for host in hosts:
        if rest := [each for each in domains_of(host) if each not in taken]:
            yield host | {"domains": rest}


def _routes(route: Route, context: RouteContext) -> list[Json]:
    check_route(route, context.report)
    result = _route(route, context)
    return split_by_timeout(result, route.action) if isinstance(route.action, Forward) else [result]


def _route(route: Route, context: RouteContext) -> Json:
    action, path = route.action, route.match.path
    request, response = route.request_headers, route.response_headers
    early_request = early_response = HeaderOperations()
    if isinstance(action, Forward):
        early_request, request = split_header_operations(request, "request")
        early_response, response = split_header_operations(response, "response")
    if any(isinstance(each, Cors) and each.origins for each in route.filters):
        # Caches must store the responses for different origins separately.
        response = attrs.evolve(response, add=(*response.add, ("vary", "origin")))
    result: Json = {"name": route.name, "match": route_match(route.match)}
    try:
        result |= header_edits(request, "request") | header_edits(response, "response")
        match action:
            case Forward():
                result["route"] = forward_action(action, path, context.hashing, (early_request, early_response))
                result["decorator"] = {"operation": operation_name(route, context.virtual_host), "propagate": False}
            case Redirect():
                result["redirect"] = redirect_action(action, path)
            case DirectResponse():
                result["direct_response"] = direct_response(action)
    except ConfigError as error:
        raise ConfigError(error.message, origin=route.origin.resource or f"route {route.name}") from error
    if isinstance(action, DirectResponse) and action.reason:
        result["response_headers_to_add"] = [
            *result.get("response_headers_to_add", ()),
            reason_option("-", action.reason),
        ]
    filters = _filters(route, context)
    metadata: Json = {}
    if route.origin.resource:
        metadata = {"resource": route.origin.resource, "rule": route.origin.rule, "match": route.origin.match}
    if context.name_route is not None:
        metadata[ROUTE_DIGEST] = context.name_route(route)
        if redirects_to_https(route):
            metadata[HTTPS_REDIRECT] = True
    if isinstance(action, Forward):
        filters |= new_path_settings(result)
        metadata |= route_metadata(action)
    return result | non_empty(
        typed_per_filter_config=filters,
        metadata={"filter_metadata": {METADATA_NAMESPACE: metadata}} if metadata else None,
        stat_prefix=route.stat_prefix,
    )


def _corrections(route: Route, context: RouteContext) -> Iterator[Json]:
    """The route's changes in the filter ``CORRECTIONS``."""
    if any(isinstance(spec, Cors) and spec.origins for spec in route.filters):
        # The response to a preflight does not get the headers of its route.
        yield header_option("vary", "origin", "ADD_IF_ABSENT")
    redirect = route.action
    if isinstance(redirect, Redirect) and redirect.port == _DEFAULT_PORTS.get(redirect.scheme or context.scheme):
        # Envoy can replace the port of the request, but cannot remove it. An empty value changes nothing.
        location, pattern = "response.headers['location']", f"'^([a-z]+://[^/]*):{redirect.port}(/.*)$'"
        has_port = f"'location' in response.headers && {location}.matches({pattern})"
        value = rf"%CEL({has_port} ? re.extract({location}, {pattern}, r'\1\2') : '')%"
        yield header_option("location", value, "OVERWRITE_IF_EXISTS")


def _filters(route: Route, context: RouteContext) -> Json:
    result = route_filters(route.filters, context.report, route.origin.resource)
    if corrections := [{"append": option} for option in _corrections(route, context)]:
        result[CORRECTIONS["name"]] = typed(f"{HEADER_MUTATION}PerRoute", mutations={"response_mutations": corrections})
    if isinstance(route.action, Forward) and route.action.session is not None:
        if route.action.session.header and len(route.action.clusters) > 1:
            context.report(
                Difference(
                    "with Envoy, a session by a header does not stay with one of several destinations",
                    "use a cookie",
                    route.origin.resource,
                )
            )
        result[SESSION_FILTER] = route_session(route.action.session, tls=context.scheme == "https")
    return result
