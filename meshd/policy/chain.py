"""Creates the filters of a filter chain from their configuration, in the order in which they process a request.

A new filter needs a module with its class, a value in ``protocol/snapshot/filters.py`` and a line in ``FILTERS``. If it
has a kind of its own, it also needs a module and a line in ``config/extensions``.

The order is Istio's: authorization first, then limits, then the changes that a route makes. This order applies within a
filter chain and within a route, for any order of their specifications. The filters of a filter chain come before
those of its routes. An ``InsertedFilter`` names its own position. ``meshd explain`` and the access log show the names in this list.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any

import attrs

from meshd.errors import ConfigError
from meshd.policy.authz.filter import ConnectionAuthorization, RequestAuthorization
from meshd.policy.context import FilterContext, Lazy
from meshd.policy.cors import CrossOrigin, EarlyCrossOrigin
from meshd.policy.faults import make_abort, make_delay
from meshd.policy.grpc_web import GrpcWebCalls
from meshd.policy.headers.edits import HeaderEdits
from meshd.policy.limits.filter import RateLimiter
from meshd.protocol.snapshot.filters import (
    AccessLists,
    Adapter,
    Authorization,
    BodyLimit,
    ChallengeResponses,
    Cors,
    CustomMatch,
    ExternalAuthorization,
    Fault,
    FilterSpec,
    GlobalRateLimit,
    GrpcWeb,
    HeaderEdit,
    HeaderPolicies,
    InsertedFilter,
    LocalRateLimit,
    Quotas,
    RateLimits,
    RateLimitService,
    ResponseCompression,
    ResponseDecompression,
    RouteAuthorization,
    RouteCors,
    TokenRequirements,
    TokenRules,
)
from meshd.protocol.snapshot.lua import LuaScript
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.mutations import HeaderMutations, LocalReplies
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.rbac import ConnectionRbac, RbacRules
from meshd.protocol.snapshot.tracing import Tracing
from meshd.request.exchange import AnyConnectionFilter, NamedFilter
from meshd.telemetry.metrics.prometheus import Registry

Factory = Callable[[Any, FilterContext], Any]
"""Creates the filter of a specification; None if it has nothing to do. May raise ``ConfigError``."""


def _from_factories(
    registration: FilterRegistration, specification: Any, context: FilterContext
) -> Iterator[NamedFilter]:
    for make in registration.requests:
        if (item := make(specification, context)) is not None:
            identity, reroutes = getattr(item, "identity", specification), registration.reroutes(specification)
            yield NamedFilter(registration.name, item, identity, reroutes, getattr(item, "for_replies", None))


@attrs.frozen
class FilterRegistration:
    """One type of specification with its filters.

    There can be several in ``requests``, and at most one in ``connections``.
    """

    name: str
    specification: type
    requests: tuple[Factory, ...]
    connections: Factory | None = None
    reroutes: Callable[[Any], bool] = lambda specification: getattr(specification, "reroute", False)
    """Whether the filters of a specification can ask for another route."""
    before: Callable[[Any], str] = lambda _specification: ""
    """The name of the registration before which a specification runs; "" for the position of this one."""
    build: Callable[[FilterRegistration, Any, FilterContext], Iterable[NamedFilter]] = _from_factories


def _plain_factory(constructor: Callable[[Any], Any]) -> Factory:
    """A filter that needs only its specification."""
    return lambda specification, _context: constructor(specification)


def _counting_factory(constructor: Callable[[Any, Registry], Any]) -> Factory:
    """A filter that counts its decisions."""
    return lambda specification, context: constructor(specification, context.registry)


def _only_if(predicate: Callable[[Any], bool], make: Factory) -> Factory:
    return lambda specification, context: make(specification, context) if predicate(specification) else None


_COMPRESSOR = Lazy("compression.filter", "Compressor")
_HEADER_POLICY = (
    _only_if(lambda policies: any(rule.compression is not None for rule in policies.rules), _COMPRESSOR),
    _only_if(
        lambda policies: any(rule.error_page is not None for rule in policies.rules),
        lambda _specification, _context: Lazy("error_pages", "ErrorPages")(),
    ),
    _plain_factory(Lazy("headers.filter", "HeaderRules")),
)
_SHARED_LIMITS = _only_if(
    lambda limits: any(limit.shared for limit in limits.limits), Lazy("limits.leases.filter", "SharedLimits")
)


_ROUTE_AUTHORIZER = Lazy("ext_authz.filter", "make_route_authorizer")


def _edits_before_check(specification: RouteAuthorization, _context: FilterContext) -> HeaderEdits:
    return HeaderEdits(HeaderEdit(specification.request_headers))


def _script(side: int) -> Factory:
    return lambda specification, context: Lazy("lua.filter", "make_script")(specification, context, side)


def _tracer(specification: Tracing, context: FilterContext) -> Any:
    from meshd.telemetry.tracing.filter import make_tracer

    return make_tracer(specification, context.kept, context.rng.random)


def _build_inserted(
    _: FilterRegistration, specification: InsertedFilter, context: FilterContext
) -> Iterable[NamedFilter]:
    def build(specifications: Iterable[FilterSpec]) -> list[NamedFilter]:
        # The access log and ``meshd why`` show this name, which must not contain spaces.
        suffix = f"[{specification.resource.replace(' ', '/')}]"
        filters = (built for each in specifications for built in build_filters((each,), context))
        return [attrs.evolve(each, name=each.name + suffix) for each in filters]

    if not specification.variants:
        return build(specification.filters)
    from meshd.policy.inserted import route_variant_steps

    variants = {each.key: build(each.filters) for each in specification.variants}
    return route_variant_steps(specification.name, {"": build(specification.filters), **variants})


FILTERS: tuple[FilterRegistration, ...] = (
    FilterRegistration("tracing", Tracing, (_tracer,)),
    # The certificate authority cannot fulfil the conditions of any policy.
    FilterRegistration(
        "certificate-challenge", ChallengeResponses, (_plain_factory(Lazy("challenge", "ChallengeResponder")),)
    ),
    # This filter comes before all policies. So they see the same request as the application, and no changed path
    # bypasses them.
    FilterRegistration("header-policy", HeaderPolicies, _HEADER_POLICY),
    FilterRegistration("network-rbac", ConnectionRbac, (), _plain_factory(Lazy("authz.rbac", "ConnectionRbacFilter"))),
    FilterRegistration(
        "external-authorization",
        ExternalAuthorization,
        (Lazy("ext_authz.filter", "ExternalAuthorizer"),),
        Lazy("ext_authz.filter", "ConnectionAuthorizer"),
    ),
    FilterRegistration("tokens", TokenRules, (Lazy("jwt.filter", "make_tokens"),)),
    FilterRegistration(
        "authorization",
        Authorization,
        (_counting_factory(RequestAuthorization),),
        _counting_factory(ConnectionAuthorization),
    ),
    FilterRegistration(
        "access-list",
        AccessLists,
        (Lazy("lists.filter", "make_access_list"),),
        Lazy("lists.filter", "ConnectionAccessCheck"),
    ),
    FilterRegistration("rate-limit", RateLimits, (_SHARED_LIMITS, RateLimiter)),
    FilterRegistration("rate-limit-service", RateLimitService, (Lazy("limits.service", "ServiceLimiter"),)),
    FilterRegistration("quota", Quotas, (Lazy("limits.quota", "QuotaFilter"),)),
    FilterRegistration("mixer", MixerRules, (Lazy("mixer.filter", "make_mixer_filter"),)),
    FilterRegistration("adapter", Adapter, (Lazy("adapters.filter", "make_adapter"),)),
    # Side 1 handles responses, and side 0 requests. Every script can call clearRouteCache().
    FilterRegistration("lua", LuaScript, (_script(side=1), _script(side=0)), reroutes=lambda _script: True),
    FilterRegistration(
        "body-limit",
        BodyLimit,
        (_only_if(lambda limit: not limit.superseded, _plain_factory(Lazy("body_limit", "BodyLimiter"))),),
    ),
    FilterRegistration("ingress-nginx", NginxLocation, (Lazy("nginx.filter", "LocationFilter"),)),
    FilterRegistration("grpc-web", GrpcWeb, (_plain_factory(GrpcWebCalls),)),
    FilterRegistration("fault", Fault, (make_delay, make_abort)),
    FilterRegistration("cors", Cors, (_plain_factory(CrossOrigin),)),
    FilterRegistration("headers", HeaderEdit, (_plain_factory(HeaderEdits),)),
    # It follows CORS, because browsers send preflight requests without credentials.
    FilterRegistration("route-authorization", RouteAuthorization, (_edits_before_check, _ROUTE_AUTHORIZER)),
    # Only EnvoyFilters have these, and their patches define the positions.
    FilterRegistration(
        "required-tokens",
        TokenRequirements,
        (Lazy("jwt.requirements", "RequiredTokens"),),
        reroutes=lambda tokens: any(each.reroute for each in tokens.providers),
    ),
    FilterRegistration("rbac", RbacRules, (_plain_factory(Lazy("authz.rbac", "RbacFilter")),)),
    FilterRegistration("custom-rules", CustomMatch, (_plain_factory(Lazy("ext_authz.filter", "CustomMatcher")),)),
    FilterRegistration("local-rate-limit", LocalRateLimit, (Lazy("limits.local", "LocalLimiter"),)),
    FilterRegistration("global-rate-limit", GlobalRateLimit, (Lazy("limits.remote", "GlobalLimiter"),)),
    FilterRegistration(
        "header-mutation", HeaderMutations, (_plain_factory(Lazy("headers.mutations", "HeaderMutator")),)
    ),
    FilterRegistration("compressor", ResponseCompression, (_only_if(lambda each: not each.superseded, _COMPRESSOR),)),
    FilterRegistration(
        "decompressor", ResponseDecompression, (_plain_factory(Lazy("compression.decompressor", "Decompressor")),)
    ),
    FilterRegistration("route-cors", RouteCors, (lambda _specification, _context: EarlyCrossOrigin(),)),
    # Responses to errors do not pass the filters, so ``proxy/http/replies.py`` applies these settings.
    FilterRegistration("local-replies", LocalReplies, ()),
    # Its own position is that of the router, which follows all filters.
    FilterRegistration("router", InsertedFilter, (), before=lambda inserted: inserted.before, build=_build_inserted),
)


def registrations_in_order(specifications: Collection[FilterSpec]) -> tuple[tuple[FilterRegistration, FilterSpec], ...]:
    """Specifications with their registrations, in the order of ``FILTERS``.

    Raises:
        ConfigError: a specification has no registration.
    """
    if not specifications:
        return ()
    positions = {registration.specification: position for position, registration in enumerate(FILTERS)}
    for specification in specifications:
        if type(specification) not in positions:
            raise ConfigError(f"{type(specification).__name__} is not a filter")
    by_name = {registration.name: position for position, registration in enumerate(FILTERS)}

    def sort_key(each: FilterSpec) -> float:
        position = positions[type(each)]
        if not (before := FILTERS[position].before(each)):
            return position
        if before not in by_name:
            raise ConfigError(f"{before} is not a position for a filter", origin=getattr(each, "resource", ""))
        return by_name[before] - 0.5

    ordered = sorted(specifications, key=sort_key)
    return tuple((FILTERS[positions[type(each)]], each) for each in ordered)


def build_filters(specifications: Collection[FilterSpec], context: FilterContext) -> tuple[NamedFilter, ...]:
    """Create the filters of a filter chain or a route in their order.

    Raises:
        ConfigError: a specification is invalid.
    """
    ordered = registrations_in_order(specifications)
    return tuple(built for registration, each in ordered for built in registration.build(registration, each, context))


def build_connection_filters(
    specifications: Collection[FilterSpec], context: FilterContext
) -> tuple[AnyConnectionFilter, ...]:
    """Create the filters for the TCP connections of a filter chain in their order.

    Raises:
        ConfigError: a specification is invalid, or not for connections.
    """
    filters: list[AnyConnectionFilter] = []
    for registration, specification in registrations_in_order(specifications):
        if registration.connections is None:
            raise ConfigError(f"{type(specification).__name__} is not a filter for connections")
        filters.append(registration.connections(specification, context))
    return tuple(filters)
