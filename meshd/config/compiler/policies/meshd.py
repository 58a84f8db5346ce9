"""Compiles the policies of `meshd.dev`: AccessList, Adapter, HeaderPolicy, Quota and RateLimit. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

import attrs

from meshd.config.compiler.policies.authz import compile_authorization
from meshd.config.compiler.policies.selection import policies_for_workload
from meshd.config.compiler.providers import service_access
from meshd.config.compiler.routes.http import compile_redirect, edits
from meshd.config.compiler.routes.matches import route_match
from meshd.config.compiler.view import ProxyView
from meshd.config.kinds import meshd as api
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest
from meshd.config.kinds.security import Action, AuthorizationPolicy, Rule
from meshd.config.model.providers import counter_of
from meshd.config.model.resource import NamedResource
from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Adapter,
    AuthorizationRule,
    Compression,
    DescriptorEntry,
    ErrorPage,
    HeaderPolicies,
    HeaderRule,
    Quota,
    Quotas,
    RateLimit,
    RateLimitDescriptor,
    RateLimits,
    RateLimitService,
)
from meshd.protocol.snapshot.limits import Allowance
from meshd.protocol.snapshot.route import RouteMatch

# Conversion of AccessLists to filters of a proxy.


def compile_access_lists(
    policies: Iterable[NamedResource[api.AccessList]],
    namespace: str,
    labels: tuple[tuple[str, str], ...],
    root_namespace: str,
) -> AccessLists | None:
    """The access lists of a workload, from its own namespace and the root namespace; None if there are none."""
    found = [_list(policy) for policy in policies_for_workload(policies, namespace, labels, root_namespace)]
    return AccessLists(tuple(found)) if found else None


def _list(policy: NamedResource[api.AccessList]) -> AccessList:
    said = policy.resource
    allows = said.action is api.Action.ALLOW
    return AccessList(
        resource=f"AccessList {policy.namespace}/{policy.name}",
        allows=allows,
        by=said.by,
        entries=said.entries,
        file=said.file,
        url=said.url,
        refresh=said.refresh,
        content=said.content if isinstance(said, api.AccessListRead) else "",
        fail_open=not allows if said.failOpen is None else said.failOpen,
    )


# Conversion of Adapters to filters of a proxy.


def compile_adapters(
    policies: Iterable[NamedResource[api.Adapter]],
    namespace: str,
    labels: tuple[tuple[str, str], ...],
    root_namespace: str,
) -> tuple[Adapter, ...]:
    """The adapters of a workload: those of the root namespace first, then by name."""
    return tuple(_adapter(policy) for policy in policies_for_workload(policies, namespace, labels, root_namespace))


def _adapter(policy: NamedResource[api.Adapter]) -> Adapter:
    said = policy.resource
    resource = f"Adapter {policy.namespace}/{policy.name}"
    return Adapter(
        resource, said.file, said.name, json.dumps(dict(sorted(said.settings.items()))), said.timeout, said.failOpen
    )


# Conversion of HeaderPolicies to filters of a proxy.


def compile_header_policies(
    policies: Iterable[NamedResource[api.HeaderPolicy]],
    namespace: str,
    labels: tuple[tuple[str, str], ...],
    root_namespace: str,
) -> HeaderPolicies | None:
    """The header policies of a workload, those of the root namespace first, then by name; None if there are none."""
    rules = [
        _rule(policy, index, rule)
        for policy in policies_for_workload(policies, namespace, labels, root_namespace)
        for index, rule in enumerate(policy.resource.rules)
    ]
    return HeaderPolicies(tuple(rules)) if rules else None


def _rule(policy: NamedResource[api.HeaderPolicy], index: int, rule: api.HeaderRule) -> HeaderRule:
    changed = edits(rule.headers)
    found = HeaderRule(
        f"HeaderPolicy {policy.namespace}/{policy.name}",
        index,
        tuple(map(_match, rule.match)),
        changed.request,
        changed.response,
        compression=None if rule.compression is None else _compression(rule.compression),
        error_page=None if rule.errorPage is None else ErrorPage(rule.errorPage.html, rule.errorPage.statuses),
    )
    if rule.rewrite is not None:
        pattern = rule.rewrite.uriRegexRewrite
        found = attrs.evolve(
            found,
            host=rule.rewrite.authority,
            prefix=rule.rewrite.uri,
            regex=None if pattern is None else (pattern.match, pattern.rewrite),
        )
    redirect = None if rule.redirect is None else compile_redirect(rule.redirect)
    if redirect is None:
        return found
    # The proxy computes a value with an operator for each request.
    made = "%" in redirect.host
    return attrs.evolve(
        found,
        host=redirect.host if made else found.host,
        prefix=found.prefix or redirect.prefix or "",
        path=redirect.path,
        redirect=attrs.evolve(redirect, path="", prefix=None, host="" if made else redirect.host),
    )


def _compression(compression: api.Compression) -> Compression:
    return Compression(
        tuple(each.value for each in compression.algorithms),
        tuple(each.lower() for each in compression.contentTypes),
        compression.minLength,
    )


def _match(match: api.RequestMatch) -> RouteMatch:
    fields = {field.name: getattr(match, field.name) for field in attrs.fields(api.RequestMatch)}
    found = route_match(HTTPMatchRequest(**fields))
    # Only conditions on token claims never match, and validation rejects them.
    assert found is not None
    return found


# Conversion of Quotas to filters of a proxy.


def compile_quotas(
    policies: Iterable[NamedResource[api.Quota]],
    namespace: str,
    labels: tuple[tuple[str, str], ...],
    root_namespace: str,
) -> Quotas | None:
    """The quotas of a workload, from its own namespace and the root namespace; None if there are none."""
    found = [quota_of(policy) for policy in policies_for_workload(policies, namespace, labels, root_namespace)]
    return Quotas(tuple(found)) if found else None


def quota_of(policy: NamedResource[api.Quota]) -> Quota:
    """The quota of one document."""
    said = policy.resource
    return Quota(
        Allowance(str(policy), said.amount, period=said.per.value, time_zone=said.timeZone),
        by=said.by,
        cost=said.cost,
        cost_header=said.costHeader.lower(),
        failure_deny=said.failureModeDeny,
        told=said.quotaHeaders,
        redis=said.redis,
        dry_run=policy.dry_run,
    )


# Conversion of RateLimits to filters of a proxy.

SECONDS: Final = {api.Unit.SECOND: 1.0, api.Unit.MINUTE: 60.0, api.Unit.HOUR: 3600.0}


@attrs.frozen
class Callers:
    """How the proxy identifies callers, as in ``compile_authorization``."""

    trust_domains: tuple[str, ...] = ()
    tokens: bool = False

    def rule(self, policy: NamedResource[api.RateLimit], rule: Rule) -> AuthorizationRule | None:
        """The requests to which a part of a policy applies; None means all."""
        if rule == Rule():
            return None
        # As for a DENY rule: a different spelling of the same request must not bypass a limit.
        denial = AuthorizationPolicy(rules=(rule,), action=Action.DENY)
        owned = NamedResource("AuthorizationPolicy", policy.namespace, policy.name, denial)
        found = compile_authorization((owned,), self.trust_domains, tcp=False, tokens=self.tokens)
        assert found is not None
        return found.deny[0].rules[0]


def rate_limits_for(
    policies: Iterable[NamedResource[api.RateLimit]],
    namespace: str,
    labels: tuple[tuple[str, str], ...],
    root_namespace: str,
) -> tuple[NamedResource[api.RateLimit], ...]:
    """The policies for a workload, from its own namespace and the root namespace."""
    return tuple(policies_for_workload(policies, namespace, labels, root_namespace))


def compile_rate_limits(
    policies: Iterable[NamedResource[api.RateLimit]], callers: Callers = Callers()
) -> RateLimits | None:
    """The limits that a workload's proxy counts itself, from the result of ``concerning``; None if there are none."""
    found = [
        _limit(policy, index, limit, callers)
        for policy in policies
        for index, limit in enumerate(policy.resource.limits)
    ]
    return RateLimits(tuple(found)) if found else None


def _limit(policy: NamedResource[api.RateLimit], index: int, limit: api.Limit, callers: Callers) -> RateLimit:
    return RateLimit(
        resource=f"RateLimit {policy.namespace}/{policy.name}",
        rule=index,
        requests=limit.requests,
        seconds=SECONDS[limit.per],
        burst=limit.requests if limit.burst is None else limit.burst,
        by=limit.by,
        only=callers.rule(policy, Rule(limit.from_, limit.to, limit.when)),
        dry_run=policy.dry_run,
        told=policy.resource.rateLimitHeaders and not policy.dry_run,
        shared=policy.resource.shared,
        redis=policy.resource.redis,
    )


# Rate limit services: the data that a proxy sends to them, and a cluster for each.


@attrs.frozen
class CompiledRateLimits:
    """The result for a workload's RateLimits."""

    filters: tuple[RateLimits | RateLimitService, ...] = ()
    clusters: tuple[Cluster, ...] = ()
    """The clusters that the workload needs in addition to those of its routes."""
    endpoints: tuple[EndpointGroup, ...] = ()


def compile_all_rate_limits(world: ProxyView, callers: Callers) -> CompiledRateLimits:
    """The RateLimits of one proxy: first the limits that it counts itself, then the services."""
    mesh, scope = world.mesh, world.scope
    if not mesh.rate_limits:
        return CompiledRateLimits()
    policies = rate_limits_for(mesh.rate_limits, scope.namespace, scope.labels, mesh.root_namespace)
    own = compile_rate_limits(policies, callers)
    asked = [_asked(world, each, each.resource.service, callers) for each in policies if each.resource.service]
    return CompiledRateLimits(
        (*([own] if own is not None else ()), *(found for each in asked for found in each.filters)),
        tuple(found for each in asked for found in each.clusters),
        tuple(found for each in asked for found in each.endpoints),
    )


def _asked(
    world: ProxyView, policy: NamedResource[api.RateLimit], said: api.RateLimitService, callers: Callers
) -> CompiledRateLimits:
    made = RateLimitService(
        resource=f"RateLimit {policy.namespace}/{policy.name}",
        domain=said.domain,
        descriptors=tuple(
            RateLimitDescriptor(
                tuple(DescriptorEntry(entry.key, entry.value, entry.by) for entry in each.entries),
                callers.rule(policy, Rule(each.from_, each.to, each.when)),
            )
            for each in said.descriptors
        ),
        timeout=said.timeout,
        failure_deny=said.failureModeDeny,
        dry_run=policy.dry_run,
        told=policy.resource.rateLimitHeaders and not policy.dry_run,
    )
    try:
        service = counter_of(world.mesh, said, policy.namespace)
    except ConfigError as error:
        return CompiledRateLimits((attrs.evolve(made, trouble=error.message),))
    way = service_access(world, service, said.port)
    made = attrs.evolve(made, host=service.host, cluster=way.cluster, own_ports=way.own_ports(world))
    return CompiledRateLimits((made,), way.clusters, way.endpoints)
