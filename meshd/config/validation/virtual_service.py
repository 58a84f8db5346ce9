"""Validates VirtualServices with their routes, destinations, CORS policies and fault injection. Pure.

``matches.py`` checks the match conditions and header operations.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Iterator, Sequence
from http import HTTPStatus
from typing import TypeAlias

from meshd.config.kinds.networking.virtual_service import (
    Abort,
    CorsPolicy,
    Delay,
    Destination,
    HTTPDirectResponse,
    HTTPFaultInjection,
    HTTPMatchRequest,
    HTTPRedirect,
    HTTPRetry,
    HTTPRewrite,
    HTTPRoute,
    HTTPRouteDestination,
    L4MatchAttributes,
    RouteDestination,
    TLSMatchAttributes,
    VirtualService,
)
from meshd.config.kinds.problems import Problem, error, no_effect, warning, with_paths
from meshd.config.model.hosts import MESH, NameIndex, covers, is_ip
from meshd.config.validation import fields, selectors
from meshd.config.validation.matches import (
    check_gateway_names,
    check_headers,
    check_http_match,
    host_header_changes,
    is_claim,
    only_errors,
)
from meshd.config.yaml.document import Document, Path
from meshd.net.http.h2.frames import CODES as HTTP2_CODES
from meshd.units import KIB


def check_destinations(routes: Sequence[HTTPRouteDestination | RouteDestination], path: Path) -> Iterator[Problem]:
    """The destinations of a route and their weights."""
    for route_path, route in with_paths(routes, *path):
        yield from check_destination(route.destination, (*route_path, "destination"))
        yield from fields.check_not_negative(route.weight, (*route_path, "weight"))
    if len(routes) > 1 and sum(route.weight for route in routes) == 0:
        yield error(path, "the sum of the weights is 0, so no destination gets requests", at_value=False)


def check_destination(target: Destination, path: Path) -> Iterator[Problem]:
    """Host, subset and port."""
    if target.host == "*":
        yield error((*path, "host"), '"*" is not a valid destination: write the name of a service')
    else:
        yield from fields.check_wildcard_host(target.host, (*path, "host"))
    if target.subset:
        yield from check_subset_name(target.subset, (*path, "subset"))
    if target.port is not None:
        yield from fields.check_port(target.port.number, (*path, "port", "number"))


def check_subset_name(name: str, path: Path) -> Iterator[Problem]:
    """The name of a subset of a DestinationRule."""
    if not fields.LABEL.fullmatch(name):
        yield error(path, f'"{name}" is not a valid subset name: use letters, digits and "-", at most 63 characters')


# Validation of CORS policies.

METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE", "*")


def check_cors_policy(policy: CorsPolicy, path: Path) -> Iterator[Problem]:
    """Istio's rules for a CorsPolicy."""
    for origin_path, origin in with_paths(policy.allowOrigins, *path, "allowOrigins"):
        if not (origin.exact or origin.prefix or origin.regex):
            yield error(origin_path, "an origin needs one of exact, prefix or regex with a value")
        else:
            yield from fields.check_string_match(origin, origin_path)
    for index, method in enumerate(policy.allowMethods):
        if method not in METHODS:
            yield error(
                (*path, "allowMethods", index), f'"{method}" is not an HTTP method: use one of {", ".join(METHODS)}'
            )
    for name in ("allowHeaders", "exposeHeaders"):
        for index, header in enumerate(getattr(policy, name)):
            if header != "*":
                yield from fields.check_header_name(header, (*path, name, index))
    if policy.maxAge is not None:
        yield from fields.check_duration(policy.maxAge, (*path, "maxAge"))
        if policy.maxAge >= fields.MIN_DURATION and not float(policy.maxAge).is_integer():
            yield error((*path, "maxAge"), "browsers accept only whole seconds for maxAge")


# Validation of fault injection.

GRPC_CODES = (
    *("OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS"),
    *("PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED"),
    *("INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED"),
)
"""gRPC's status codes, each at the index of its number."""

MIN_PERCENT = 0.0001
"""The smallest percentage, because Envoy counts in millionths."""


def http2_error(text: str) -> int:
    """The number of an HTTP/2 error code, given by its name (``REFUSED_STREAM``) or its number; -1 if it is neither."""
    name = text.strip().upper()
    if name in HTTP2_CODES:
        return HTTP2_CODES.index(name)
    return int(name) if name.isdecimal() and name.isascii() and len(name) < 3 and int(name) < len(HTTP2_CODES) else -1


def check_fault_injection(fault: HTTPFaultInjection, path: Path) -> Iterator[Problem]:
    """Istio's rules for an HTTPFaultInjection."""
    if fault.delay is None and fault.abort is None:
        yield error(path, "a fault needs delay or abort", at_value=False)
    yield from fields.check_optional(_check_delay, fault.delay, (*path, "delay"))
    yield from fields.check_optional(_check_abort, fault.abort, (*path, "abort"))


def _check_delay(delay: Delay, path: Path) -> Iterator[Problem]:
    if delay.exponentialDelay is not None:
        yield _rejected_by_istio((*path, "exponentialDelay"))
        yield from fields.check_exclusive(delay, path, "fixedDelay", "exponentialDelay")
    elif delay.fixedDelay is None:
        yield no_effect(path, "without a fixedDelay there is no delay")
    yield from fields.check_duration(delay.fixedDelay, (*path, "fixedDelay"))
    yield from fields.check_duration(delay.exponentialDelay, (*path, "exponentialDelay"))
    yield from fields.check_percent(delay.percentage, (*path, "percentage", "value"), minimum=MIN_PERCENT)
    yield from fields.check_percent(delay.percent, (*path, "percent"))
    if delay.percentage is None and delay.percent is None:
        yield _without_percentage(path)


def _check_abort(abort: Abort, path: Path) -> Iterator[Problem]:
    present = fields.given_fields(abort, ("httpStatus", "grpcStatus", "http2Error"))
    yield from fields.check_at_most_one(present, path)
    if not present:
        yield warning(path, "without httpStatus or grpcStatus there is no abort")
    if abort.http2Error is not None:
        yield _rejected_by_istio((*path, "http2Error"))
        if http2_error(abort.http2Error) < 0:
            message = f'"{abort.http2Error}" is not an HTTP/2 error code such as REFUSED_STREAM'
            yield error((*path, "http2Error"), message)
    yield from fields.check_optional(fields.check_response_status, abort.httpStatus, (*path, "httpStatus"))
    if abort.grpcStatus is not None and abort.grpcStatus not in GRPC_CODES:
        yield error((*path, "grpcStatus"), f'"{abort.grpcStatus}" is not a gRPC status such as UNAVAILABLE')
    yield from fields.check_percent(abort.percentage, (*path, "percentage", "value"), minimum=MIN_PERCENT)
    if abort.percentage is None:
        yield _without_percentage(path)


def _rejected_by_istio(path: Path) -> Problem:
    return warning(path, "meshd supports this field; Istio has it but rejects documents that set it")


def _without_percentage(path: Path) -> Problem:
    return no_effect(path, "without a percentage it has no effect: add percentage: {value: 100}")


# Validation of a single HTTP route of a VirtualService: its actions and settings.


RETRY_ON = frozenset(
    {
        # HTTP
        "5xx",
        "gateway-error",
        "reset",
        "reset-before-request",
        "connect-failure",
        "envoy-ratelimited",
        "retriable-4xx",
        "refused-stream",
        "retriable-status-codes",
        "retriable-headers",
        "http3-post-connect-failure",
        # gRPC
        "cancelled",
        "deadline-exceeded",
        "internal",
        "resource-exhausted",
        "unavailable",
    }
)
"""Envoy's retry conditions."""

_STATUSES = frozenset(str(status.value) for status in HTTPStatus)

MAX_BODY_SIZE = 1024 * KIB
LARGE_BODY_SIZE = 100 * KIB


def check_http_route(route: HTTPRoute, path: Path, *, delegated: bool = False) -> Iterator[Problem]:
    """Istio's rules for one entry of ``http``. The caller checks the destinations of ``route``.

    ``delegated``: the VirtualService has no hosts, so it is a delegate of others.
    """
    yield from _check_actions(route, path, delegated=delegated)
    yield from fields.check_each(check_http_match, route.match, (*path, "match"))
    if route.redirect is not None:
        yield from _check_redirect(route.redirect, route, (*path, "redirect"))
    yield from fields.check_optional(_check_direct_response, route.directResponse, (*path, "directResponse"))
    if route.rewrite is not None:
        yield from check_rewrite(route.rewrite, (*path, "rewrite"), fields.check_uri_path, fields.check_host_header)
    yield from fields.check_duration(route.timeout, (*path, "timeout"))
    yield from fields.check_optional(check_retries, route.retries, (*path, "retries"))
    yield from fields.check_optional(check_fault_injection, route.fault, (*path, "fault"))
    yield from fields.check_optional(check_cors_policy, route.corsPolicy, (*path, "corsPolicy"))
    yield from _check_mirrors(route, path)
    yield from check_headers(route.headers, (*path, "headers"))
    yield from _check_one_authority(route, path)
    for index, each in enumerate(route.route):
        yield from check_headers(each.headers, (*path, "route", index, "headers"))


def _check_actions(route: HTTPRoute, path: Path, *, delegated: bool) -> Iterator[Problem]:
    """Exactly one of route, redirect, directResponse and delegate, and only the fields that belong to it."""
    if route.delegate is not None and delegated:
        yield error((*path, "delegate"), "a delegate cannot have delegates: write the route here")
    elif route.delegate is not None:
        yield from _check_delegating_route(route, path)
        return
    actions = [name for name in ("route", "redirect", "directResponse", "delegate") if getattr(route, name)]
    if not actions:
        yield error(path, "the route has no action: set route, redirect or directResponse", at_value=False)
    elif len(actions) > 1:
        yield error(path, f"{' and '.join(actions)} cannot be combined: choose one", at_value=False)
    local_action = next((name for name in actions if name in ("redirect", "directResponse")), None)
    for name in ("fault", "rewrite"):
        if local_action is not None and getattr(route, name) is not None:
            yield error((*path, name), f"{name} cannot be combined with {local_action}", at_value=False)


def _check_delegating_route(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    """Fields that are not allowed beside ``delegate``, because the delegate sets them."""
    for name in ("route", "redirect"):
        if getattr(route, name):
            yield error((*path, name), f"delegate and {name} cannot be combined: choose one", at_value=False)
    if route.directResponse is not None:
        reason = "the rules of the delegate set the response: this has no effect"
        yield no_effect((*path, "directResponse"), reason)


def _check_one_authority(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    """Only one field may change the host of the request."""
    names = host_header_changes(route.headers)
    if route.rewrite is not None and route.rewrite.authority and names:
        yield error((*path, "rewrite", "authority"), "headers.request sets the authority too: choose one")
    elif len(names) > 1:
        yield error((*path, "headers", "request"), f"{' and '.join(names)} both set the authority: choose one")


def _check_redirect(redirect: HTTPRedirect, route: HTTPRoute, path: Path) -> Iterator[Problem]:
    if redirect.uri and redirect.prefixRewrite:
        yield error(path, "uri and prefixRewrite cannot both be given: choose one", at_value=False)
    yield from fields.check_exclusive(redirect, path, "port", "derivePort")
    texts = (redirect.uri, redirect.prefixRewrite, redirect.authority, redirect.scheme)
    if not any(texts) and redirect.port is None and redirect.derivePort is None:
        yield error(path, "a redirect needs uri, authority, scheme, port or prefixRewrite", at_value=False)
    yield from check_redirect_target(redirect, path, fields.check_uri_path, fields.check_host_header)
    if redirect.prefixRewrite and any(match.uri is not None and match.uri.prefix is None for match in route.match):
        yield error((*path, "prefixRewrite"), "prefixRewrite needs matches on the prefix of a uri")
    code = redirect.redirectCode
    if code and not 300 <= code <= 399:
        yield error((*path, "redirectCode"), f"{code} is not a redirect status: use 301, 302, 303, 307 or 308")
    elif code and code not in (301, 302, 303, 307, 308):
        yield error((*path, "redirectCode"), f"the proxy cannot send {code}: use 301, 302, 303, 307 or 308")


TextCheck: TypeAlias = Callable[[str, Path], Iterator[Problem]]


def check_redirect_target(
    redirect: HTTPRedirect, path: Path, check_path: TextCheck, check_host: TextCheck
) -> Iterator[Problem]:
    """The parts of the new URL. A HeaderPolicy has its own checks for path and host, because they can have operators."""
    if redirect.scheme not in ("", "http", "https"):
        yield error((*path, "scheme"), f'"{redirect.scheme}" is not a scheme: use http or https')
    if redirect.port:
        yield from fields.check_port(redirect.port, (*path, "port"))
    for name in ("uri", "prefixRewrite"):
        yield from check_path(getattr(redirect, name), (*path, name))
    yield from check_host(redirect.authority, (*path, "authority"))


def _check_direct_response(response: HTTPDirectResponse, path: Path) -> Iterator[Problem]:
    yield from fields.check_response_status(response.status, (*path, "status"))
    if response.body is None:
        return
    if response.body.string is not None and response.body.bytes is not None:
        yield error((*path, "body"), "a body is either string or bytes: choose one", at_value=False)
    size = len(response.body.string.encode()) if response.body.string else 0
    if response.body.bytes is not None:
        size = len(base64.b64decode(response.body.bytes))
    if size > MAX_BODY_SIZE:
        yield error((*path, "body"), f"the body has {size} bytes, more than {MAX_BODY_SIZE} (1MB)", at_value=False)
    elif size > LARGE_BODY_SIZE:
        yield warning((*path, "body"), f"the body has {size} bytes; every proxy keeps it in memory")


def check_rewrite(rewrite: HTTPRewrite, path: Path, check_path: TextCheck, check_host: TextCheck) -> Iterator[Problem]:
    """A rewrite must change the host, or the path in one way. The checks are those of ``check_redirect_target``."""
    pattern = rewrite.uriRegexRewrite
    if rewrite.uri and pattern is not None:
        yield error(path, "uri and uriRegexRewrite cannot both be given: choose one", at_value=False)
    if not (rewrite.uri or rewrite.authority or pattern is not None):
        yield error(path, "a rewrite needs uri, uriRegexRewrite or authority", at_value=False)
    yield from check_path(rewrite.uri, (*path, "uri"))
    yield from check_host(rewrite.authority, (*path, "authority"))
    if pattern is not None:
        rewrite_path = (*path, "uriRegexRewrite")
        if not pattern.match or not pattern.rewrite:
            yield error(rewrite_path, "set both match and rewrite", at_value=False)
        if pattern.match:
            yield from fields.check_regex(pattern.match, (*rewrite_path, "match"), pattern.rewrite)
        yield from fields.check_uri_path(pattern.rewrite, (*rewrite_path, "rewrite"))


def check_retries(policy: HTTPRetry, path: Path) -> Iterator[Problem]:
    """Istio's rules for an HTTPRetry."""
    yield from fields.check_not_negative(policy.attempts, (*path, "attempts"))
    yield from fields.check_duration(policy.perTryTimeout, (*path, "perTryTimeout"))
    yield from fields.check_duration(policy.backoff, (*path, "backoff"))
    others = (policy.perTryTimeout, policy.retryOn or None, policy.retryRemoteLocalities)
    if not policy.attempts and any(other is not None for other in others):
        given = "0 attempts turn retries off" if policy.attempts == 0 else "retries are off without attempts"
        yield error((*path, "attempts"), f"{given}: set attempts, or remove the other fields")
    for token in policy.retryOn.split(","):
        word = token.strip()
        if word and word not in RETRY_ON and word not in _STATUSES:
            yield error((*path, "retryOn"), f'"{word}" is not a retry condition or a status such as 503')


def _check_mirrors(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    if route.mirror is not None and route.mirrors:
        yield error(path, "mirror and mirrors cannot both be given: choose one", at_value=False)
    if route.mirrorPercent is not None:
        yield from fields.check_percent(route.mirrorPercent, (*path, "mirrorPercent"))
        yield warning((*path, "mirrorPercent"), 'mirrorPercent is deprecated: use "mirrorPercentage: {value: ...}"')
    yield from fields.check_percent(route.mirrorPercentage, (*path, "mirrorPercentage", "value"))
    if route.mirror is not None:
        yield from check_destination(route.mirror, (*path, "mirror"))
    elif route.mirrorPercentage is not None or route.mirrorPercent is not None:
        name = "mirrorPercentage" if route.mirrorPercentage is not None else "mirrorPercent"
        yield no_effect((*path, name), "without a mirror it has no effect")
    for policy_path, policy in with_paths(route.mirrors, *path, "mirrors"):
        yield from check_destination(policy.destination, (*policy_path, "destination"))
        yield from fields.check_percent(policy.percentage, (*policy_path, "percentage", "value"))


# Validation of a single VirtualService: hosts, gateways, TLS and TCP routes.


def validate(document: Document) -> Iterator[Problem]:
    """Istio's rules for a VirtualService."""
    service: VirtualService = document.resource
    path: Path = ("spec",)
    if service.hosts:
        yield from _check_hosts(service, (*path, "hosts"))
    else:
        yield from _check_delegate(service, path)
    yield from check_gateway_names(service.gateways, (*path, "gateways"))
    if not (service.http or service.tls or service.tcp):
        yield error(path, "there are no routes: set http, tls or tcp", at_value=False)
    for route_path, route in with_paths(service.http, *path, "http"):
        yield from check_http_route(route, route_path, delegated=not service.hosts)
        yield from check_destinations(route.route, (*route_path, "route"))
        if _in_mesh(service):
            reason = "only gateways can match claims: set gateways, without mesh"
            yield from check_no_claims(route.match, (*route_path, "match"), reason)
    for tls_path, tls in with_paths(service.tls, *path, "tls"):
        if not tls.match:
            yield error(tls_path, "a tls route needs a match with sniHosts", at_value=False)
        for index, attributes in enumerate(tls.match):
            yield from _check_tls_match(attributes, service, (*tls_path, "match", index))
        yield from _check_stream_destinations(tls.route, tls_path)
    for tcp_path, tcp in with_paths(service.tcp, *path, "tcp"):
        yield from only_errors(fields.check_each(_check_l4_match, tcp.match, (*tcp_path, "match")))
        yield from _check_stream_destinations(tcp.route, tcp_path)
    yield from selectors.check_export_to(service.exportTo, (*path, "exportTo"), document.namespace)


def _in_mesh(service: VirtualService) -> bool:
    """Whether the VirtualService applies to sidecars too."""
    return not service.gateways or MESH in service.gateways


def _check_delegate(service: VirtualService, path: Path) -> Iterator[Problem]:
    """A VirtualService without hosts is a delegate, and then it may only have HTTP routes."""
    for name in ("gateways", "tls", "tcp"):
        if getattr(service, name):
            yield error(
                (*path, name),
                f"a VirtualService without hosts is a delegate and cannot have {name}: add hosts",
                at_value=False,
            )


def _check_hosts(service: VirtualService, path: Path) -> Iterator[Problem]:
    in_mesh = _in_mesh(service)
    sni = not in_mesh and any(match.sniHosts for route in service.tls for match in route.match)
    positions = NameIndex((host, index) for index, host in enumerate(service.hosts))
    for index, host in enumerate(service.hosts):
        host_path = (*path, index)
        if not is_ip(host):
            yield from fields.check_sni_host(host, host_path) if sni else fields.check_wildcard_host(host, host_path)
        if in_mesh and host == "*":
            yield error(host_path, 'the host "*" is not allowed in the mesh: bind it to a gateway, or write host names')
        earlier = (service.hosts[position] for position in positions.overlapping(host) if position < index)
        if (other := next(earlier, None)) is not None:
            yield error(host_path, f'"{host}" and "{other}" overlap, so a request can match both: remove one')


def check_no_claims(matches: Iterable[HTTPMatchRequest], path: Path, reason: str) -> Iterator[Problem]:
    """Conditions in a place where no proxy has verified a token."""
    for index, match in enumerate(matches):
        for field in ("headers", "withoutHeaders"):
            for name in filter(is_claim, getattr(match, field)):
                yield error((*path, index, field, name), reason, at_value=False)


def _check_stream_destinations(routes: Sequence[RouteDestination], path: Path) -> Iterator[Problem]:
    if not routes:
        yield error(path, "there is no destination: set route", at_value=False)
    yield from check_destinations(routes, (*path, "route"))


def _check_tls_match(match: TLSMatchAttributes, service: VirtualService, path: Path) -> Iterator[Problem]:
    if not match.sniHosts:
        yield error((*path, "sniHosts"), "there are no sniHosts")
    for sni_path, sni in with_paths(match.sniHosts, *path, "sniHosts"):
        if is_ip(sni):
            yield warning(sni_path, f"{sni} is an IP address: TLS clients do not send one as SNI", at_value=True)
            continue
        yield from (
            fields.check_wildcard_host(sni, sni_path)
            if MESH in service.gateways
            else fields.check_sni_host(sni, sni_path)
        )
        if service.hosts and not any(covers(host, sni) for host in service.hosts):
            service_hosts = ", ".join(service.hosts)
            yield error(
                sni_path, f'the SNI host "{sni}" is not one of the hosts of this VirtualService ({service_hosts})'
            )
    yield from _check_l4_match(match, path)


def _check_l4_match(match: L4MatchAttributes | TLSMatchAttributes, path: Path) -> Iterator[Problem]:
    yield from fields.check_each(fields.check_subnet, match.destinationSubnets, (*path, "destinationSubnets"))
    if match.port:
        yield from fields.check_port(match.port, (*path, "port"))
    yield from fields.check_labels(match.sourceLabels, (*path, "sourceLabels"))
    yield from check_gateway_names(match.gateways, (*path, "gateways"))
    if match.sourceNamespace:
        yield from fields.check_foreign_namespace(match.sourceNamespace, (*path, "sourceNamespace"))
