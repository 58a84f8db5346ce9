"""The HTTP and network filters of a filter chain in their order, and their settings for single routes. Pure.

A filter chain contains each filter with settings for single routes once, without settings of its own.

The supervisor enforces the policies of ``delegation.py``, and ``substitutes.py`` replaces those that neither of them can.
A chain with any other unknown filter is refused, because more requests would pass without it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.envoy.filters import aliases, delegation, ext_authz, headers, jwt, lists, rate_limits, rbac
from meshd.envoy.filters.challenges import challenge_filter
from meshd.envoy.filters.compressor import report_compression
from meshd.envoy.filters.localhost import local_sites_filters
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.filters.substitutes import resources_of, with_substitutes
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
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.filters import (
    AccessLists,
    Authorization,
    ChallengeResponses,
    Cors,
    ExternalAuthorization,
    Fault,
    FaultAbort,
    FilterSpec,
    GrpcWeb,
    HeaderEdit,
    HeaderPolicies,
    LocalSites,
    RateLimits,
    RateLimitService,
    RouteAuthorization,
    Scoped,
    TokenRules,
)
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

Writer = Callable[[Any, ConnectionOrigin], list[Json]]
"""The function that translates each type of filter."""


def _no_filters(_spec: Any, _origin: ConnectionOrigin) -> list[Json]:
    return []


def _grpc_web(_spec: GrpcWeb, _origin: ConnectionOrigin) -> list[Json]:
    return [extension("envoy.filters.http.grpc_web", "envoy.extensions.filters.http.grpc_web.v3.GrpcWeb")]


HTTP_WRITERS: Final[Mapping[type, Writer]] = {
    # The connection manager contains it: see ``envoy/tracing.py``.
    Tracing: _no_filters,
    ChallengeResponses: lambda spec, _origin: [challenge_filter(spec)],
    LocalSites: local_sites_filters,
    HeaderPolicies: headers.header_policy_filters,
    ExternalAuthorization: ext_authz.ext_authz_filters,
    TokenRules: lambda spec, _origin: jwt.jwt_authn_http_filters(spec),
    Authorization: rbac.authorization_filters,
    AccessLists: lists.access_list_filters,
    Scoped: lists.scoped_filters,
    RateLimits: rate_limits.local_rate_limit_http_filters,
    RateLimitService: rate_limits.rate_limit_service_http_filters,
    GrpcWeb: _grpc_web,
    delegation.Delegated: delegation.call_filters,
}
"""A configuration with any other filter is refused."""

NETWORK_WRITERS: Final[Mapping[type, Writer]] = {
    kind: HTTP_WRITERS[kind]
    for kind in (LocalSites, ExternalAuthorization, Authorization, AccessLists, Scoped, delegation.Delegated)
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
    result = _translate(HTTP_WRITERS, with_substitutes(filters, report), origin)
    routes = [route for table in tables for host in table.virtual_hosts for route in host.routes]
    for spec in filters:
        if isinstance(spec, HeaderPolicies):
            headers.report_url_changes(spec, report)
            for rule in spec.rules:
                report_compression(rule, report)
        elif isinstance(spec, RateLimits):
            rate_limits.report_ambiguous_headers(spec, report)
        elif isinstance(spec, ExternalAuthorization) and spec.unrouted and any(route.match.claims for route in routes):
            raise ConfigError(
                "Envoy cannot call an external authorizer for requests whose route depends on a token: start "
                "this proxy without --envoy, or remove claims from the matches of its VirtualServices",
                origin=next(iter(resources_of(spec)), ""),
            )
    route_types = {type(each) for route in routes for each in route.filters}
    return result + [each.without_settings for kind, each in PER_ROUTE_FILTERS.items() if kind in route_types]


def route_filters(filters: Sequence[FilterSpec], report: ReportDifference, resource: str = "") -> Json:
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
            problem = 'Envoy sends exposeHeaders: ["*"] as it is, but with allowCredentials, browsers need the names'
            report(Difference(problem, "list the names of the headers", resource))
        result[per_route.name] = per_route.settings(spec)
    return result


def network_filters(
    filters: Sequence[FilterSpec], report: ReportDifference, *, origin: ConnectionOrigin = ConnectionOrigin()
) -> list[Json]:
    """The filters for connections, which precede the last one of a chain.

    Raises:
        ConfigError: Envoy does not support a security filter.
    """
    return _translate(
        NETWORK_WRITERS, with_substitutes(filters, report), attrs.evolve(origin, http=False, rewrites=False)
    )


def _translate(writers: Mapping[type, Writer], filters: Sequence[FilterSpec], origin: ConnectionOrigin) -> list[Json]:
    for each in filters:
        if type(each) not in HTTP_WRITERS and not delegation.is_delegated(each, http=True):
            raise ConfigError(
                f"Envoy does not support the filter {type(each).__name__}: start this proxy without --envoy, or remove "
                "its resource",
                origin=getattr(each, "resource", ""),
            )
    result: list[Json] = []
    has_new_path = False
    for step in delegation.in_order(filters, http=origin.http):
        if type(step) not in writers:
            raise ConfigError(f"{type(step).__name__} is not a filter for connections")
        specs = step.filters if isinstance(step, delegation.Delegated) else (step,)
        if origin.rewrites and not has_new_path and any(map(covers_route_rewrites, specs)):
            result += aliases.new_path_filters()
            has_new_path = True
        result += writers[type(step)](step, origin)
        if isinstance(step, ExternalAuthorization | TokenRules) or any(map(delegation.changes_route, specs)):
            # It may have selected another route.
            has_new_path = False
    return result
