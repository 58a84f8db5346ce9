"""The HTTP and network filters of a filter chain in their order, and their settings for single routes. Pure.

A filter chain contains each filter with settings for single routes once, without settings of its own.

If Envoy does not support a security filter, the configuration is refused with the name of its resource. Without the
filter, more requests would pass.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby
from typing import Any, Final

import attrs

from meshd.envoy.differences import Difference, ReportDifference
from meshd.envoy.filters import aliases, ext_authz, jwt, rate_limits, rbac, scopes
from meshd.envoy.filters.compressor import compressors
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.formats import header_mutations, request_mutations
from meshd.envoy.values import (
    HEADER_MUTATION,
    Json,
    duration,
    extension,
    fraction,
    non_empty,
    string_matcher,
    typed,
)
from meshd.errors import ConfigError
from meshd.protocol.snapshot.filters import (
    AccessLists,
    Adapter,
    Authorization,
    BodyLimit,
    ChallengeResponses,
    Cors,
    ExternalAuthorization,
    Fault,
    FaultAbort,
    FilterSpec,
    GrpcWeb,
    HeaderEdit,
    HeaderPolicies,
    Quotas,
    RateLimits,
    RateLimitService,
    RouteAuthorization,
    Scoped,
    TokenRules,
)
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.protections import covers_route_rewrites
from meshd.protocol.snapshot.route import Forward, RouteTable, Session
from meshd.protocol.snapshot.tracing import Tracing

SESSION_FILTER: Final = "envoy.filters.http.stateful_session"
"""A chain contains the filter once, without settings. Each route has its own settings."""

_SESSION_PER_ROUTE: Final = "envoy.extensions.filters.http.stateful_session.v3.StatefulSessionPerRoute"
_SESSION_STATE: Final = "envoy.extensions.http.stateful_session"


def session_filters(tables: Iterable[RouteTable]) -> list[Json]:
    """The filter for the sessions of a chain's routes; [] if no route has any."""
    actions = (route.action for table in tables for host in table.virtual_hosts for route in host.routes)
    if any(isinstance(action, Forward) and action.session is not None for action in actions):
        return [extension(SESSION_FILTER, "envoy.extensions.filters.http.stateful_session.v3.StatefulSession")]
    return []


def route_session(session: Session, *, tls: bool) -> Json:
    """The value of ``SESSION_FILTER`` in ``typed_per_filter_config``.

    Clients send the server's address in the same form as to meshd's own proxy (``proxy/upstream/affinity.py``).
    """
    return typed(_SESSION_PER_ROUTE, stateful_session={"session_state": _session_state(session, tls=tls)})


def _session_state(session: Session, *, tls: bool) -> Json:
    if session.header:
        settings = typed(f"{_SESSION_STATE}.header.v3.HeaderBasedSessionState", name=session.header)
        return {"name": "envoy.http.stateful_session.header", "typed_config": settings}
    cookie: Json = {"name": session.cookie, "path": session.path}
    if session.lifetime:
        # Envoy has one lifetime for the cookie and for its content, so such a cookie also survives the end of a browser
        # session.
        cookie["ttl"] = duration(max(1, round(session.lifetime)))
    if session.guarded:
        cookie["attributes"] = [{"name": "SameSite", "value": "Lax"}, *([{"name": "Secure"}] if tls else [])]
    return extension(
        "envoy.http.stateful_session.cookie", f"{_SESSION_STATE}.cookie.v3.CookieBasedSessionState", cookie=cookie
    )


# Filters with settings for single routes: faults, CORS, and header changes.

_EXTENSIONS: Final = "envoy.extensions.filters.http"


def fault(spec: Fault) -> Json:
    """An ``HTTPFault``. It has the same form in a filter chain and in a route.

    Raises:
        ConfigError: Envoy does not support the fault.
    """
    result: Json = {}
    delay = spec.delay
    if delay is not None and delay.seconds > 0:
        if delay.exponential:
            raise ConfigError(
                "Envoy does not support exponentialDelay: use fixedDelay, or start this proxy without --envoy"
            )
        result["delay"] = {"fixed_delay": duration(delay.seconds), "percentage": fraction(delay.percent)}
    if spec.abort is not None:
        result["abort"] = _fault_abort(spec.abort)
    return typed(f"{_EXTENSIONS}.fault.v3.HTTPFault", **result)


def _fault_abort(abort: FaultAbort) -> Json:
    if abort.http2_error >= 0:
        raise ConfigError("Envoy cannot reset streams as a fault: use httpStatus, or start this proxy without --envoy")
    status = {"http_status": abort.http_status} if abort.http_status >= 0 else {"grpc_status": abort.grpc_status}
    return {**status, "percentage": fraction(abort.percent)}


def cors(spec: Cors) -> Json:
    """A ``CorsPolicy``."""
    return typed(
        f"{_EXTENSIONS}.cors.v3.CorsPolicy",
        allow_origin_string_match=[string_matcher(each) for each in spec.origins],
        **non_empty(allow_methods=spec.allow_methods, allow_headers=spec.allow_headers),
        **non_empty(expose_headers=spec.expose_headers, max_age=spec.max_age),
        allow_credentials=spec.allow_credentials,
        forward_not_matching_preflights=spec.forward_unmatched_preflights,
    )


def header_edit(spec: HeaderEdit) -> Json:
    """``HeaderMutationPerRoute``.

    Raises:
        ConfigError: The changes apply only to some requests.
    """
    if spec.when:
        raise ConfigError(
            "Envoy can only change the headers of all requests of a route: start this proxy without --envoy"
        )
    edits = {
        "request_mutations": request_mutations(spec.request),
        "response_mutations": header_mutations(spec.response),
    }
    return typed(f"{_EXTENSIONS}.header_mutation.v3.HeaderMutationPerRoute", mutations=edits)


def header_policies(spec: HeaderPolicies) -> Json:
    """The HTTP filter for header changes of all requests.

    Raises:
        ConfigError: A rule has conditions, or changes the route.
    """
    rules = spec.rules
    for rule in rules:
        if rule.matches or rule.prefix or rule.path or rule.regex or rule.host or rule.redirect is not None:
            raise ConfigError(
                "Envoy can only change the headers of all requests, without conditions: start this proxy without --envoy, or remove match, "
                f"rewrite and redirect from rule {rule.rule}",
                origin=rule.resource,
            )
    edits = {
        "request_mutations": [each for rule in rules for each in request_mutations(rule.request)],
        "response_mutations": [each for rule in rules for each in header_mutations(rule.response)],
    }
    return extension("header policies", HEADER_MUTATION, mutations=edits)


@attrs.frozen
class PerRouteFilter:
    """A filter with settings for single routes."""

    name: str
    """The name under which a route has settings for it."""
    message_type: str
    """The type of the filter's message in a chain, where it has no settings."""
    settings: Callable[[Any], Json]

    @property
    def without_settings(self) -> Json:
        """A filter that only has an effect for routes with settings."""
        return extension(self.name, self.message_type)


PER_ROUTE_FILTERS: Final[Mapping[type, PerRouteFilter]] = {
    Fault: PerRouteFilter("envoy.filters.http.fault", f"{_EXTENSIONS}.fault.v3.HTTPFault", fault),
    Cors: PerRouteFilter("envoy.filters.http.cors", f"{_EXTENSIONS}.cors.v3.Cors", cors),
    HeaderEdit: PerRouteFilter("envoy.filters.http.header_mutation", HEADER_MUTATION, header_edit),
}
"""In the order in which requests pass them."""


# A snapshot's filters in Envoy's form, in the order in which requests pass them.

MAX_EARLY_DATA_SIZE: Final = 64 * 1024
"""Maximum number of bytes of a client that wait until the upstream connection is open."""

Writer = Callable[[Any, ConnectionOrigin], list[Json]]
"""The function that translates each type of filter."""


def _header_policies(spec: HeaderPolicies, _origin: ConnectionOrigin) -> list[Json]:
    # Responses pass the filters from last to first, so the compressors get the changed headers.
    return [*compressors(spec.rules), header_policies(spec)]


def _refusing_writer(kind: str, resources: Callable[[Any], Iterable[str]]) -> Writer:
    def write(spec: Any, _origin: ConnectionOrigin) -> list[Json]:
        named = ", ".join(dict.fromkeys(resources(spec)))
        raise ConfigError(f"Envoy does not support {kind}: start this proxy without --envoy, or remove {named}")

    return write


def _no_filters(_spec: Any, _origin: ConnectionOrigin) -> list[Json]:
    return []


def _grpc_web(_spec: GrpcWeb, _origin: ConnectionOrigin) -> list[Json]:
    return [extension("envoy.filters.http.grpc_web", "envoy.extensions.filters.http.grpc_web.v3.GrpcWeb")]


_AT_ROUTES_ONLY: Final = _refusing_writer("such header changes for all routes of a port", lambda spec: [str(spec)])

HTTP_WRITERS: Final[Mapping[type, Writer]] = {
    # The connection manager contains it: see ``envoy/tracing.py``.
    Tracing: _no_filters,
    # With an Envoy, the gateway uses only TLS-ALPN-01, which needs no filter.
    ChallengeResponses: _no_filters,
    HeaderPolicies: _header_policies,
    ExternalAuthorization: ext_authz.ext_authz_filters,
    TokenRules: lambda spec, _origin: jwt.jwt_authn_http_filters(spec),
    Authorization: rbac.authorization_filters,
    AccessLists: rbac.access_list_filters,
    Scoped: scopes.scoped_filters,
    RateLimits: rate_limits.local_rate_limit_http_filters,
    RateLimitService: rate_limits.rate_limit_service_http_filters,
    Quotas: _refusing_writer("Quotas", lambda each: (quota.allowance.name for quota in each.quotas)),
    MixerRules: _refusing_writer("rules of Istio 1.4's Mixer", lambda each: (rule.resource for rule in each.rules)),
    Adapter: _refusing_writer("Adapters", lambda each: (each.resource,)),
    BodyLimit: _refusing_writer("such limits for the size of bodies", lambda each: (each.resource,)),
    GrpcWeb: _grpc_web,
    Fault: _AT_ROUTES_ONLY,
    Cors: _AT_ROUTES_ONLY,
    HeaderEdit: _AT_ROUTES_ONLY,
}
"""The order of ``policy/chain.py``. A configuration with any other filter is refused."""

NETWORK_WRITERS: Final[Mapping[type, Writer]] = {
    kind: HTTP_WRITERS[kind] for kind in (ExternalAuthorization, Authorization, AccessLists, Scoped)
}


def http_filters(
    filters: Sequence[FilterSpec],
    tables: Sequence[RouteTable],
    report: ReportDifference,
    *,
    origin: ConnectionOrigin = ConnectionOrigin(),
) -> list[Json]:
    """The HTTP filters of a chain, without the router.

    Args:
        filters: The chain's own filters.
        tables: The route tables of its requests. Every filter that any route configures must be in the chain.
        report: Called with each setting that has another effect with Envoy.
        origin: The known properties of its connections.

    Raises:
        ConfigError: Envoy does not support a security filter.
    """
    result = _translate(HTTP_WRITERS, filters, origin)
    scopes.report_closed_scopes(filters, report)
    routes = [route for table in tables for host in table.virtual_hosts for route in host.routes]
    unrouted = any(isinstance(each, ExternalAuthorization) and each.unrouted for each in filters)
    if unrouted and any(route.match.claims for route in routes):
        raise ConfigError(
            "Envoy cannot call an external authorizer for requests whose route depends on a token: start "
            "this proxy without --envoy, or remove claims from the matches of its VirtualServices"
        )
    route_types = {type(each) for route in routes for each in route.filters}
    return result + [each.without_settings for kind, each in PER_ROUTE_FILTERS.items() if kind in route_types]


def route_filters(filters: Sequence[FilterSpec], report: ReportDifference) -> Json:
    """The settings of a route's own filters in its ``typed_per_filter_config``, in addition to those for its sessions.

    Raises:
        ConfigError: Envoy does not support the filter for single routes.
    """
    result: Json = {}
    for spec in filters:
        if isinstance(spec, NginxLocation):
            raise ConfigError(
                "Envoy does not support the Ingresses of ingress-nginx: start this gateway without --envoy, or remove "
                f"{spec.resource}"
            )
    for spec in filters:
        if isinstance(spec, RouteAuthorization):
            result |= ext_authz.route_authorizer_settings(spec)
            continue
        per_route = PER_ROUTE_FILTERS.get(type(spec))
        if per_route is None or per_route.name in result:
            raise ConfigError(f"Envoy does not support {type(spec).__name__} for single routes")
        if isinstance(spec, Cors) and spec.allow_credentials and "*" in spec.expose_headers:
            report(
                Difference(
                    'Envoy does not support exposeHeaders: ["*"] with allowCredentials: browsers need the names of the headers'
                )
            )
        result[per_route.name] = per_route.settings(spec)
    return result


def network_filters(filters: Sequence[FilterSpec], *, origin: ConnectionOrigin = ConnectionOrigin()) -> list[Json]:
    """The filters for connections, which precede the last one of a chain.

    Raises:
        ConfigError: Envoy does not support a security filter.
    """
    return _translate(NETWORK_WRITERS, filters, attrs.evolve(origin, http=False, rewrites=False))


def upstream_connect_options(filters: Sequence[FilterSpec], report: ReportDifference) -> Json:
    """Fields of the ``tcp_proxy`` after ``network_filters``.

    Envoy checks policies when the client's first byte arrives. By then, a server that sends first would already have
    sent data. So if a policy may refuse clients, Envoy connects to the server only after the client has sent data.
    """
    if not any(isinstance(each, ExternalAuthorization | AccessLists | Scoped) or _can_refuse(each) for each in filters):
        return {}
    report(Difference("Envoy does not support connections to servers that send first, if a policy applies to them"))
    return {"upstream_connect_mode": "ON_DOWNSTREAM_DATA", "max_early_data_bytes": MAX_EARLY_DATA_SIZE}


def _can_refuse(spec: FilterSpec) -> bool:
    return isinstance(spec, Authorization) and bool(spec.deny or spec.allow is not None)


def _translate(writers: Mapping[type, Writer], filters: Sequence[FilterSpec], origin: ConnectionOrigin) -> list[Json]:
    order = {kind: position for position, kind in enumerate(writers)}
    for each in filters:
        if type(each) not in HTTP_WRITERS:
            raise ConfigError(
                f"Envoy does not support the filter {type(each).__name__}: start this proxy without --envoy, or remove "
                "its resource",
                origin=getattr(each, "resource", ""),
            )
        if type(each) not in order:
            raise ConfigError(f"{type(each).__name__} is not a filter for connections")
    ordered = sorted(filters, key=lambda each: order[type(each)])
    result: list[Json] = []
    for kind, group in groupby(ordered, type):
        specs = list(group)
        # A filter of an earlier kind may have selected another route.
        if origin.rewrites and any(map(covers_route_rewrites, specs)):
            result += aliases.new_path_filters()
        for spec in specs:
            result += writers[kind](spec, origin)
    return result
