"""Creates the filters of a filter chain from their configuration, in the order in which they process a request.

A new filter needs a module with its class, a value in ``protocol/snapshot/filters.py`` with its gate in ``formats.py``,
and a line in ``FILTERS``. If few proxies use it, a function in ``factories.py`` imports it. If it has a kind of its own, it
also needs a module and a line in ``config/extensions``.

* Keep the state of a request with ``Exchange.set_state``, and call mesh services with ``Exchange.send_subrequest``.
* For ``from``, ``to`` and ``when``, wrap its value in ``Scoped``. ``compile_scope`` in ``authz/rules.py`` then decides,
  and Envoy fails closed. Find rules of your own with ``authz/index.py``.
* Before it changes the host or path, call ``remember_url`` in ``authz/aliases.py``. Add a row to
  ``tests/security/test_rewrites.py``.
* Before it keeps or copies a body, call ``Exchange.reserve_memory``; ``hold_body`` already counts its result. Add a row
  to ``tests/robustness/test_held_bodies.py``.
* If it also decides about running streams, add it to ``review.py``, which ``proxy/downstream/streams.py`` calls.
* Run a background task with ``proxy/tasks.py``, which stops it once no configuration needs it.

The order is Istio's: authorization first, then limits, then the changes that a route makes. This order applies within a
filter chain and within a route, for any order of their specifications. The filters of a filter chain come before
those of its routes. An ``InsertedFilter`` names its own position. ``meshd explain`` and the access log show the names in this list.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, Final, Generic, TypeVar

import attrs

from meshd.errors import ConfigError
from meshd.net.http.headers import ResponseHead
from meshd.policy import factories
from meshd.policy.authz.filter import ConnectionAuthorization, RequestAuthorization
from meshd.policy.context import FilterContext
from meshd.policy.cors import CrossOrigin, EarlyCrossOrigin
from meshd.policy.factories import AnyFilter
from meshd.policy.faults import make_abort, make_delay
from meshd.policy.grpc_web import GrpcWebCalls
from meshd.policy.headers.edits import HeaderEdits
from meshd.policy.limits.filter import RateLimiter
from meshd.policy.scopes import ScopedConnectionFilter, merge_checks, scoped_filter
from meshd.protocol.snapshot.filters import (
    AccessLists,
    Adapter,
    Authorization,
    BodyLimit,
    ChallengeResponses,
    Cors,
    CredentialRemoval,
    CustomMatch,
    ExternalAuthorization,
    Fault,
    FilterSpec,
    GlobalRateLimit,
    GrpcWeb,
    HeaderEdit,
    HeaderPolicies,
    HttpsRedirect,
    InsertedFilter,
    LocalRateLimit,
    LocalSites,
    Password,
    Quotas,
    RateLimits,
    RateLimitService,
    ResponseCompression,
    ResponseDecompression,
    RouteAuthorization,
    RouteCors,
    RoutePasswords,
    Scoped,
    TokenRequirements,
    TokenRules,
)
from meshd.protocol.snapshot.lua import LuaScript
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.mutations import HeaderMutations, LocalReplies
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.rbac import ConnectionRbac, RbacRules
from meshd.protocol.snapshot.tracing import Tracing
from meshd.request.exchange import AnyConnectionFilter, Exchange, NamedFilter, Reply
from meshd.telemetry.metrics.prometheus import Registry

Spec = TypeVar("Spec")
Result = TypeVar("Result")

Factory = Callable[[Spec, FilterContext], AnyFilter | None]
"""Creates the filter of a specification; None if it has nothing to do. May raise ``ConfigError``."""


def _from_factories(
    registration: FilterRegistration[Any], specification: Any, context: FilterContext
) -> Iterator[NamedFilter]:
    for make in registration.requests:
        if (item := make(specification, context)) is not None:
            identity, reroutes = getattr(item, "identity", specification), registration.reroutes(specification)
            yield NamedFilter(registration.name, item, identity, reroutes, getattr(item, "for_replies", None))


@attrs.frozen
class FilterRegistration(Generic[Spec]):
    """One type of specification with its filters.

    There can be several in ``requests``, and at most one in ``connections``.
    """

    name: str
    specification: type[Spec]
    requests: tuple[Factory[Spec], ...]
    connections: Callable[[Spec, FilterContext], AnyConnectionFilter] | None = None
    reroutes: Callable[[Spec], bool] = lambda specification: getattr(specification, "reroute", False)
    """Whether the filters of a specification can ask for another route."""
    before: Callable[[Spec], str] = lambda _specification: ""
    """The name of the registration before which a specification runs; "" for the position of this one."""
    build: Callable[[FilterRegistration[Spec], Spec, FilterContext], Iterable[NamedFilter]] = _from_factories


def _plain_factory(constructor: Callable[[Spec], Result]) -> Callable[[Spec, FilterContext], Result]:
    """A filter that needs only its specification."""
    return lambda specification, _context: constructor(specification)


def _counting_factory(constructor: Callable[[Spec, Registry], Result]) -> Callable[[Spec, FilterContext], Result]:
    """A filter that counts its decisions."""
    return lambda specification, context: constructor(specification, context.registry)


def _only_if(predicate: Callable[[Spec], bool], make: Factory[Spec]) -> Factory[Spec]:
    return lambda specification, context: make(specification, context) if predicate(specification) else None


_HEADER_POLICY: tuple[Factory[HeaderPolicies], ...] = (
    _only_if(lambda policies: any(rule.compression is not None for rule in policies.rules), factories.compressor),
    _only_if(lambda policies: any(rule.error_page is not None for rule in policies.rules), factories.error_pages),
    factories.header_rules,
)
_SHARED_LIMITS = _only_if(lambda limits: any(limit.shared for limit in limits.limits), factories.shared_limits)
_COMPRESSOR: Factory[ResponseCompression] = _only_if(lambda each: not each.superseded, factories.compressor)


def _edits_before_check(specification: RouteAuthorization, _context: FilterContext) -> HeaderEdits:
    return HeaderEdits(HeaderEdit(specification.request_headers))


def _build_inserted(
    _: FilterRegistration[InsertedFilter], specification: InsertedFilter, context: FilterContext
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


def _build_scoped(_: FilterRegistration[Scoped], scoped: Scoped, context: FilterContext) -> Iterator[NamedFilter]:
    for each in build_filters((scoped.filter,), context):
        yield attrs.evolve(each, item=scoped_filter(scoped, each.item), identity=scoped)


def _scoped_connections(scoped: Scoped, context: FilterContext) -> AnyConnectionFilter:
    return ScopedConnectionFilter(scoped, build_connection_filters((scoped.filter,), context)[0])


# With a declared type, mypy would not compare the specification of each line with its factories.
FILTERS: Final = (
    FilterRegistration("tracing", Tracing, (factories.tracer,)),
    # The certificate authority cannot fulfil the conditions of any policy.
    FilterRegistration("certificate-challenge", ChallengeResponses, (factories.challenge_responder,)),
    # It needs the host that the client has sent.
    FilterRegistration("localhost", LocalSites, (factories.local_sites,), factories.local_sites),
    # This filter comes before all policies. So they see the same request as the application, and no changed path
    # bypasses them.
    FilterRegistration("header-policy", HeaderPolicies, _HEADER_POLICY),
    FilterRegistration("network-rbac", ConnectionRbac, (), factories.connection_rbac),
    FilterRegistration("https-redirect", HttpsRedirect, (factories.https_redirector,)),
    FilterRegistration(
        "external-authorization", ExternalAuthorization, (factories.authorizer,), factories.connection_authorizer
    ),
    FilterRegistration("tokens", TokenRules, (factories.tokens,)),
    FilterRegistration(
        "authorization",
        Authorization,
        (lambda rules, context: RequestAuthorization(rules, context.registry, context.log_default),),
        _counting_factory(ConnectionAuthorization),
    ),
    FilterRegistration("access-list", AccessLists, (factories.access_list,), factories.connection_access_list),
    # It has the position and the name of the filter that it contains.
    FilterRegistration("scope", Scoped, (), _scoped_connections, build=_build_scoped),
    FilterRegistration("rate-limit", RateLimits, (_SHARED_LIMITS, RateLimiter)),
    FilterRegistration("rate-limit-service", RateLimitService, (factories.service_limiter,)),
    # Rate limits also count wrong passwords, but quotas do not.
    FilterRegistration("password", Password, (factories.password,)),
    FilterRegistration("route-password", RoutePasswords, (factories.route_passwords,)),
    FilterRegistration("credentials", CredentialRemoval, (factories.credential_remover,)),
    FilterRegistration("quota", Quotas, (factories.quota,)),
    FilterRegistration("mixer", MixerRules, (factories.mixer,)),
    FilterRegistration("adapter", Adapter, (factories.adapter,)),
    # Every script can call clearRouteCache().
    FilterRegistration(
        "lua", LuaScript, (factories.response_script, factories.request_script), reroutes=lambda _script: True
    ),
    FilterRegistration(
        "body-limit", BodyLimit, (_only_if(lambda limit: not limit.superseded, factories.body_limiter),)
    ),
    FilterRegistration("ingress-nginx", NginxLocation, (factories.nginx_location,)),
    FilterRegistration("grpc-web", GrpcWeb, (_plain_factory(GrpcWebCalls),)),
    FilterRegistration("fault", Fault, (make_delay, make_abort)),
    FilterRegistration("cors", Cors, (_plain_factory(CrossOrigin),)),
    FilterRegistration("headers", HeaderEdit, (_plain_factory(HeaderEdits),)),
    # It follows CORS, because browsers send preflight requests without credentials.
    FilterRegistration("route-authorization", RouteAuthorization, (_edits_before_check, factories.route_authorizer)),
    # Only EnvoyFilters have these, and their patches define the positions.
    FilterRegistration(
        "required-tokens",
        TokenRequirements,
        (factories.required_tokens,),
        reroutes=lambda tokens: any(each.reroute for each in tokens.providers),
    ),
    FilterRegistration("rbac", RbacRules, (factories.rbac,)),
    FilterRegistration("custom-rules", CustomMatch, (factories.custom_matcher,)),
    FilterRegistration("local-rate-limit", LocalRateLimit, (factories.local_limiter,)),
    FilterRegistration("global-rate-limit", GlobalRateLimit, (factories.global_limiter,)),
    FilterRegistration("header-mutation", HeaderMutations, (factories.header_mutator,)),
    FilterRegistration("compressor", ResponseCompression, (_COMPRESSOR,)),
    FilterRegistration("decompressor", ResponseDecompression, (factories.decompressor,)),
    FilterRegistration("route-cors", RouteCors, (lambda _specification, _context: EarlyCrossOrigin(),)),
    # Responses to errors do not pass the filters, so ``proxy/http/replies.py`` applies these settings.
    FilterRegistration("local-replies", LocalReplies, ()),
    # Its own position is that of the router, which follows all filters.
    FilterRegistration("router", InsertedFilter, (), before=lambda inserted: inserted.before, build=_build_inserted),
)

_NEEDS_NO_KEEPER: Final = (RateLimits, Quotas, BodyLimit, Fault, Cors, GrpcWeb, LocalReplies)
"""These filters do not change the head of a request, or call ``Exchange.keep_head`` themselves."""


class _HeadKeeper:
    decides_only = True

    def request(self, exchange: Exchange) -> Reply | None:
        exchange.keep_head()
        return None

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass


_HEAD_KEEPER: Final = NamedFilter("keep-head", _HeadKeeper())


class _Order:
    """The positions in ``FILTERS``."""

    def __init__(self, registrations: Sequence[FilterRegistration[Any]]) -> None:
        self.registrations = registrations
        self.by_type = {registration.specification: index for index, registration in enumerate(self.registrations)}
        self._by_name = {registration.name: index for index, registration in enumerate(self.registrations)}

    def position(self, specification: FilterSpec) -> float:
        if isinstance(specification, Scoped):
            return self.position(specification.filter)
        position = self.by_type.get(type(specification))
        if position is None:
            raise ConfigError(f"{type(specification).__name__} is not a filter")
        if not (before := self.registrations[position].before(specification)):
            return position
        if before not in self._by_name:
            raise ConfigError(f"{before} is not a position for a filter", origin=getattr(specification, "resource", ""))
        return self._by_name[before] - 0.5


_ORDER: Final = _Order(FILTERS)


def position_of(specification: FilterSpec) -> float:
    """A number that is smaller for a filter that runs earlier. Raises as ``registrations_in_order``."""
    return _ORDER.position(specification)


def registrations_in_order(
    specifications: Collection[FilterSpec],
) -> tuple[tuple[FilterRegistration[Any], FilterSpec], ...]:
    """Specifications with their registrations, in the order of ``FILTERS``.

    Raises:
        ConfigError: a specification has no registration.
    """
    if not specifications:
        return ()
    order = _Order(FILTERS)
    ordered = sorted(specifications, key=order.position)
    return tuple((order.registrations[order.by_type[type(each)]], each) for each in ordered)


def build_filters(specifications: Collection[FilterSpec], context: FilterContext) -> tuple[NamedFilter, ...]:
    """Create the filters of a filter chain or a route in their order.

    Raises:
        ConfigError: a specification is invalid.
    """
    ordered = registrations_in_order(specifications)
    filters = (built for registration, each in ordered for built in registration.build(registration, each, context))
    return tuple(merge_checks(filters)) if ordered else ()


def build_proxy_filters(specifications: Collection[FilterSpec], context: FilterContext) -> tuple[NamedFilter, ...]:
    """The same, with a step that keeps the head for ``review.py`` before a filter after the policies can change it."""
    order = _Order(FILTERS)
    ordered = sorted(specifications, key=order.position)
    for index, specification in enumerate(ordered):
        if order.position(specification) > order.by_type.get(AccessLists, -1) and not isinstance(
            specification, _NEEDS_NO_KEEPER
        ):
            return (*build_filters(ordered[:index], context), _HEAD_KEEPER, *build_filters(ordered[index:], context))
    return build_filters(ordered, context)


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
