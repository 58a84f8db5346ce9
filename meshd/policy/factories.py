"""The factories of the filters that few proxies have. Each imports its filter, so a proxy loads only what it uses."""

# ruff: noqa: D103 - the filters have the documentation

from __future__ import annotations

from typing import TYPE_CHECKING

from meshd.features import load_part
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.filters import (
    AccessLists,
    Adapter,
    BodyLimit,
    ChallengeResponses,
    CredentialRemoval,
    CustomMatch,
    ExternalAuthorization,
    FilterSpec,
    GlobalRateLimit,
    HeaderPolicies,
    HttpsRedirect,
    LocalRateLimit,
    LocalSites,
    Password,
    Quotas,
    RateLimits,
    RateLimitService,
    ResponseCompression,
    ResponseDecompression,
    RouteAuthorization,
    RoutePasswords,
    TokenRequirements,
    TokenRules,
)
from meshd.protocol.snapshot.lua import LuaScript
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.mutations import HeaderMutations
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.rbac import ConnectionRbac, RbacRules
from meshd.protocol.snapshot.tracing import Tracing
from meshd.request.exchange import AnyConnectionFilter, Filter, HeadFilter

if TYPE_CHECKING:
    from meshd.policy.localhost import LocalSitesFilter

AnyFilter = HeadFilter | Filter


def _feature_filter(feature: str, specification: FilterSpec, context: FilterContext) -> AnyFilter:
    created: AnyFilter = load_part(feature, "filter")(specification, context)
    return created


def tracer(specification: Tracing, context: FilterContext) -> AnyFilter | None:
    from meshd.telemetry.tracing.filter import make_tracer

    return make_tracer(specification, context.kept, context.rng.random)


def challenge_responder(specification: ChallengeResponses, _context: FilterContext) -> AnyFilter:
    from meshd.policy.challenge import ChallengeResponder

    return ChallengeResponder(specification)


def compressor(specification: HeaderPolicies | ResponseCompression, context: FilterContext) -> AnyFilter:
    from meshd.policy.compression.filter import Compressor

    return Compressor(specification, context)


def error_pages(_specification: HeaderPolicies, _context: FilterContext) -> AnyFilter:
    from meshd.policy.error_pages import ErrorPages

    return ErrorPages()


def header_rules(specification: HeaderPolicies, _context: FilterContext) -> AnyFilter:
    from meshd.policy.headers.filter import HeaderRules

    return HeaderRules(specification)


def connection_rbac(specification: ConnectionRbac, _context: FilterContext) -> AnyConnectionFilter:
    from meshd.policy.authz.rbac import ConnectionRbacFilter

    return ConnectionRbacFilter(specification)


def authorizer(specification: ExternalAuthorization, context: FilterContext) -> AnyFilter:
    from meshd.policy.ext_authz.filter import ExternalAuthorizer

    return ExternalAuthorizer(specification, context)


def connection_authorizer(specification: ExternalAuthorization, context: FilterContext) -> AnyConnectionFilter:
    from meshd.policy.ext_authz.filter import ConnectionAuthorizer

    return ConnectionAuthorizer(specification, context)


def tokens(specification: TokenRules, context: FilterContext) -> AnyFilter:
    from meshd.policy.jwt.filter import make_tokens

    return make_tokens(specification, context)


def access_list(specification: AccessLists, context: FilterContext) -> AnyFilter:
    from meshd.policy.lists.filter import make_access_list

    return make_access_list(specification, context)


def connection_access_list(specification: AccessLists, context: FilterContext) -> AnyConnectionFilter:
    from meshd.policy.lists.filter import ConnectionAccessCheck

    return ConnectionAccessCheck(specification, context)


def shared_limits(specification: RateLimits, context: FilterContext) -> AnyFilter:
    from meshd.policy.limits.leases.filter import SharedLimits

    return SharedLimits(specification, context)


def service_limiter(specification: RateLimitService, context: FilterContext) -> AnyFilter:
    from meshd.policy.limits.service import ServiceLimiter

    return ServiceLimiter(specification, context)


def password(specification: Password, context: FilterContext) -> AnyFilter:
    from meshd.policy.passwords.filter import PasswordFilter

    return PasswordFilter(specification, context)


def route_passwords(specification: RoutePasswords, context: FilterContext) -> AnyFilter:
    from meshd.policy.passwords.sites import RoutePasswordFilter

    return RoutePasswordFilter(specification, context)


def credential_remover(specification: CredentialRemoval, context: FilterContext) -> AnyFilter:
    from meshd.policy.passwords.sites import CredentialRemover

    return CredentialRemover(specification, context)


def https_redirector(specification: HttpsRedirect, _context: FilterContext) -> AnyFilter:
    from meshd.policy.https_redirect import HttpsRedirector

    return HttpsRedirector(specification)


def local_sites(specification: LocalSites, context: FilterContext) -> LocalSitesFilter:
    from meshd.policy.localhost import LocalSitesFilter

    return LocalSitesFilter(specification, context.log_default)


def quota(specification: Quotas, context: FilterContext) -> AnyFilter:
    from meshd.policy.limits.quota import QuotaFilter

    return QuotaFilter(specification, context)


def mixer(specification: MixerRules, context: FilterContext) -> AnyFilter:
    return _feature_filter("mixer", specification, context)


def adapter(specification: Adapter, context: FilterContext) -> AnyFilter:
    from meshd.policy.adapters.filter import make_adapter

    return make_adapter(specification, context)


def response_script(specification: LuaScript, context: FilterContext) -> AnyFilter | None:
    from meshd.policy.lua.filter import make_script

    return make_script(specification, context, side=1)


def request_script(specification: LuaScript, context: FilterContext) -> AnyFilter | None:
    from meshd.policy.lua.filter import make_script

    return make_script(specification, context, side=0)


def body_limiter(specification: BodyLimit, _context: FilterContext) -> AnyFilter:
    from meshd.policy.body_limit import BodyLimiter

    return BodyLimiter(specification)


def nginx_location(specification: NginxLocation, context: FilterContext) -> AnyFilter:
    return _feature_filter("nginx", specification, context)


def route_authorizer(specification: RouteAuthorization, context: FilterContext) -> AnyFilter:
    from meshd.policy.ext_authz.filter import make_route_authorizer

    return make_route_authorizer(specification, context)


def required_tokens(specification: TokenRequirements, context: FilterContext) -> AnyFilter:
    from meshd.policy.jwt.requirements import RequiredTokens

    return RequiredTokens(specification, context)


def rbac(specification: RbacRules, _context: FilterContext) -> AnyFilter:
    from meshd.policy.authz.rbac import RbacFilter

    return RbacFilter(specification)


def custom_matcher(specification: CustomMatch, _context: FilterContext) -> AnyFilter:
    from meshd.policy.ext_authz.filter import CustomMatcher

    return CustomMatcher(specification)


def local_limiter(specification: LocalRateLimit, context: FilterContext) -> AnyFilter:
    from meshd.policy.limits.local import LocalLimiter

    return LocalLimiter(specification, context)


def global_limiter(specification: GlobalRateLimit, context: FilterContext) -> AnyFilter:
    from meshd.policy.limits.remote import GlobalLimiter

    return GlobalLimiter(specification, context)


def header_mutator(specification: HeaderMutations, _context: FilterContext) -> AnyFilter:
    from meshd.policy.headers.mutations import HeaderMutator

    return HeaderMutator(specification)


def decompressor(specification: ResponseDecompression, _context: FilterContext) -> AnyFilter:
    from meshd.policy.compression.decompressor import Decompressor

    return Decompressor(specification)
