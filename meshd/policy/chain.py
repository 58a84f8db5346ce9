"""Creates the filters of a filter chain from their configuration, in the order in which they process a request.

A new filter needs a module with its class, a value in ``protocol/snapshot/filters.py`` and a line in ``FILTERS``. If it
has a kind of its own, it also needs a module and a line in ``config/extensions``.

The order is Istio's: authorization first, then limits, then the changes that a route makes. This order applies within a
filter chain and within a route, for any order of their specifications. The filters of a filter chain come before
those of its routes. An ``InsertedFilter`` names its own position. ``meshd explain`` and the access log show the names in this list.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any

import attrs

from meshd.errors import ConfigError
from meshd.exchange import ForConnections, Named
from meshd.policy.authz.filter import ConnectionAuthorization, RequestAuthorization
from meshd.policy.context import FilterContext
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
    ExternalAuthorization,
    Fault,
    FilterSpec,
    GlobalRateLimit,
    GrpcWeb,
    HeaderEdit,
    HeaderMutations,
    HeaderPolicies,
    InsertedFilter,
    LocalRateLimit,
    LocalReplies,
    Quotas,
    RateLimits,
    RateLimitService,
    ResponseCompression,
    ResponseDecompression,
    RouteCors,
    TokenRequirements,
    TokenRules,
)
from meshd.protocol.snapshot.lua import LuaScript
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.tracing import Tracing
from meshd.telemetry.metrics.prometheus import Registry

Factory = Callable[[Any, FilterContext], Any]
"""Creates the filter of a specification; None if it has nothing to do. May raise ``ConfigError``."""


@attrs.frozen
class FilterRegistration:
    """One type of specification with its filters.

    There can be several in ``requests``, and at most one in ``connections``.
    """

    name: str
    specification: type
    requests: tuple[Factory, ...]
    connections: Factory | None = None


def _plain(constructor: Callable[[Any], Any]) -> Factory:
    """A filter that needs only its specification."""
    return lambda specification, _context: constructor(specification)


def _counted(constructor: Callable[[Any, Registry], Any]) -> Factory:
    """A filter that counts its decisions."""
    return lambda specification, context: constructor(specification, context.registry)


# These functions import their filters, so that a proxy loads only the filters that it has.


def _authorizer(specification: ExternalAuthorization, context: FilterContext) -> Any:
    from meshd.policy.ext_authz.filter import ExternalAuthorizer

    return ExternalAuthorizer(specification, context)


def _connection_authorizer(specification: ExternalAuthorization, context: FilterContext) -> Any:
    from meshd.policy.ext_authz.filter import ConnectionAuthorizer

    return ConnectionAuthorizer(specification, context)


def _tokens(specification: TokenRules, context: FilterContext) -> Any:
    from meshd.policy.jwt.filter import make_tokens

    return make_tokens(specification, context)


def _rate_limit_service(specification: RateLimitService, context: FilterContext) -> Any:
    from meshd.policy.limits.service import ServiceLimiter

    return ServiceLimiter(specification, context)


def _shared_limits(specification: RateLimits, context: FilterContext) -> Any:
    if not any(limit.shared for limit in specification.limits):
        return None
    from meshd.policy.limits.leases.filter import SharedLimits

    return SharedLimits(specification, context)


def _mixer(specification: MixerRules, context: FilterContext) -> Any:
    from meshd.policy.mixer.filter import make_mixer_filter

    return make_mixer_filter(specification, context)


def _access_list(specification: AccessLists, context: FilterContext) -> Any:
    from meshd.policy.lists.filter import make_access_list

    return make_access_list(specification, context)


def _connection_access_list(specification: AccessLists, context: FilterContext) -> Any:
    from meshd.policy.lists.filter import CompiledLists, ConnectionAccessCheck

    return ConnectionAccessCheck(CompiledLists(specification, context))


def _header_policy(specification: HeaderPolicies, _context: FilterContext) -> Any:
    from meshd.policy.headers.filter import HeaderRules

    return HeaderRules(specification)


def _compressor(specification: HeaderPolicies, context: FilterContext) -> Any:
    if all(rule.compression is None for rule in specification.rules):
        return None
    from meshd.policy.compression.filter import Compressor

    return Compressor(specification, context)


def _error_pages(specification: HeaderPolicies, _context: FilterContext) -> Any:
    if all(rule.error_page is None for rule in specification.rules):
        return None
    from meshd.policy.error_pages import ErrorPages

    return ErrorPages()


def _quota(specification: Quotas, context: FilterContext) -> Any:
    from meshd.policy.limits.quota import QuotaFilter

    return QuotaFilter(specification, context)


def _adapter(specification: Adapter, context: FilterContext) -> Any:
    from meshd.policy.adapters.filter import make_adapter

    return make_adapter(specification, context)


def _script(side: int) -> Factory:
    def make(specification: LuaScript, context: FilterContext) -> Any:
        from meshd.policy.lua.filter import make_script

        return make_script(specification, context, side)

    return make


def _required_tokens(specification: TokenRequirements, context: FilterContext) -> Any:
    from meshd.policy.jwt.requirements import RequiredTokens

    return RequiredTokens(specification, context)


def _local_limit(specification: LocalRateLimit, context: FilterContext) -> Any:
    from meshd.policy.limits.local import LocalLimiter

    return LocalLimiter(specification, context)


def _global_limit(specification: GlobalRateLimit, context: FilterContext) -> Any:
    from meshd.policy.limits.remote import GlobalLimiter

    return GlobalLimiter(specification, context)


def _header_mutations(specification: HeaderMutations, _context: FilterContext) -> Any:
    from meshd.policy.headers.mutations import HeaderMutator

    return HeaderMutator(specification)


def _fixed_compressor(specification: ResponseCompression, context: FilterContext) -> Any:
    from meshd.policy.compression.filter import Compressor

    return Compressor(specification, context)


def _decompressor(specification: ResponseDecompression, _context: FilterContext) -> Any:
    from meshd.policy.compression.decompressor import Decompressor

    return Decompressor(specification)


def _challenge(specification: ChallengeResponses, _context: FilterContext) -> Any:
    from meshd.policy.challenge import ChallengeResponder

    return ChallengeResponder(specification)


def _body_limit(specification: BodyLimit, _context: FilterContext) -> Any:
    from meshd.policy.body_limit import BodyLimiter

    return BodyLimiter(specification)


def _nginx(specification: NginxLocation, context: FilterContext) -> Any:
    from meshd.policy.nginx.filter import LocationFilter

    return LocationFilter(specification, context)


def _tracer(specification: Tracing, context: FilterContext) -> Any:
    from meshd.telemetry.tracing.filter import make_tracer

    return make_tracer(specification, context.kept, context.rng)


FILTERS: tuple[FilterRegistration, ...] = (
    FilterRegistration("tracing", Tracing, (_tracer,)),
    # The authority cannot fulfil the conditions of any policy.
    FilterRegistration("certificate-challenge", ChallengeResponses, (_challenge,)),
    # This filter comes before all policies. So they see the same request as the application, and no changed path
    # bypasses them.
    FilterRegistration("header-policy", HeaderPolicies, (_compressor, _error_pages, _header_policy)),
    FilterRegistration("external-authorization", ExternalAuthorization, (_authorizer,), _connection_authorizer),
    FilterRegistration("tokens", TokenRules, (_tokens,)),
    FilterRegistration(
        "authorization", Authorization, (_counted(RequestAuthorization),), _counted(ConnectionAuthorization)
    ),
    FilterRegistration("access-list", AccessLists, (_access_list,), _connection_access_list),
    FilterRegistration("rate-limit", RateLimits, (_shared_limits, RateLimiter)),
    FilterRegistration("rate-limit-service", RateLimitService, (_rate_limit_service,)),
    FilterRegistration("quota", Quotas, (_quota,)),
    FilterRegistration("mixer", MixerRules, (_mixer,)),
    FilterRegistration("adapter", Adapter, (_adapter,)),
    FilterRegistration("lua", LuaScript, (_script(1), _script(0))),
    FilterRegistration("body-limit", BodyLimit, (_body_limit,)),
    FilterRegistration("ingress-nginx", NginxLocation, (_nginx,)),
    FilterRegistration("grpc-web", GrpcWeb, (_plain(GrpcWebCalls),)),
    FilterRegistration("fault", Fault, (make_delay, make_abort)),
    FilterRegistration("cors", Cors, (_plain(CrossOrigin),)),
    FilterRegistration("headers", HeaderEdit, (_plain(HeaderEdits),)),
    # Only EnvoyFilters have these, and their patches define the positions.
    FilterRegistration("required-tokens", TokenRequirements, (_required_tokens,)),
    FilterRegistration("local-rate-limit", LocalRateLimit, (_local_limit,)),
    FilterRegistration("global-rate-limit", GlobalRateLimit, (_global_limit,)),
    FilterRegistration("header-mutation", HeaderMutations, (_header_mutations,)),
    FilterRegistration("compressor", ResponseCompression, (_fixed_compressor,)),
    FilterRegistration("decompressor", ResponseDecompression, (_decompressor,)),
    FilterRegistration("route-cors", RouteCors, (lambda _specification, _context: EarlyCrossOrigin(),)),
    # Responses to errors do not pass the filters, so ``proxy/http/replies.py`` applies these settings.
    FilterRegistration("local-replies", LocalReplies, ()),
    # Its own position is that of the router, which follows all filters.
    FilterRegistration("router", InsertedFilter, ()),
)


def registrations_in_order(specifications: Collection[FilterSpec]) -> tuple[tuple[FilterRegistration, FilterSpec], ...]:
    """Specifications with their lines, in the order of the list.

    Raises:
        ConfigError: a specification has no line.
    """
    if not specifications:
        return ()
    positions = {registration.specification: position for position, registration in enumerate(FILTERS)}
    for specification in specifications:
        if type(specification) not in positions:
            raise ConfigError(f"{type(specification).__name__} is not a filter")
    by_name = {registration.name: position for position, registration in enumerate(FILTERS)}

    def place(each: FilterSpec) -> float:
        if not isinstance(each, InsertedFilter):
            return positions[type(each)]
        if each.before not in by_name:
            raise ConfigError(f"{each.before} is not a position for a filter", origin=each.resource)
        return by_name[each.before] - 0.5

    ordered = sorted(specifications, key=place)
    return tuple((FILTERS[positions[type(each)]], each) for each in ordered)


def build_filters(specifications: Collection[FilterSpec], context: FilterContext) -> tuple[Named, ...]:
    """Create the filters of a filter chain or a route in their order.

    Raises:
        ConfigError: a specification is invalid.
    """
    filters: list[Named] = []
    for registration, specification in registrations_in_order(specifications):
        if isinstance(specification, InsertedFilter):
            filters += _inserted(specification, context)
        items = (make(specification, context) for make in registration.requests)
        filters += (Named(registration.name, item) for item in items if item is not None)
    return tuple(filters)


def _inserted(specification: InsertedFilter, context: FilterContext) -> Iterable[Named]:
    def build(specifications: Iterable[FilterSpec]) -> list[Named]:
        # The access log and ``meshd why`` show this name, which must not contain spaces.
        of = f"[{specification.resource.replace(' ', '/')}]"
        return [Named(one.name + of, one.item) for each in specifications for one in build_filters((each,), context)]

    if not specification.variants:
        return build(specification.filters)
    from meshd.policy.inserted import by_route

    variants = {each.key: build(each.filters) for each in specification.variants}
    return by_route(specification.name, {"": build(specification.filters), **variants})


def build_connection_filters(
    specifications: Collection[FilterSpec], context: FilterContext
) -> tuple[ForConnections, ...]:
    """Create the filters for the TCP connections of a filter chain in their order.

    Raises:
        ConfigError: a specification is invalid, or not for connections.
    """
    filters: list[ForConnections] = []
    for registration, specification in registrations_in_order(specifications):
        if registration.connections is None:
            raise ConfigError(f"{type(specification).__name__} is not a filter for connections")
        filters.append(registration.connections(specification, context))
    return tuple(filters)
