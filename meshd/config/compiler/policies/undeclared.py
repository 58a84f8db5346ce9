"""Denies the TCP connections that would skip a Password, an AccessList, an Adapter or an HTTP authorizer. Pure.

At a port without a declared protocol, the client decides whether a sidecar reads its bytes as HTTP. The application may
still find a request in them, with any host, path and header. So only the conditions for the connection limit the denial.
"""

from __future__ import annotations

import attrs

from meshd.protocol.snapshot.filters import (
    AccessLists,
    Adapter,
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    ExternalAuthorization,
    FilterSpec,
    Operation,
    Scoped,
)


def tcp_denials(http: tuple[FilterSpec, ...], tcp: tuple[FilterSpec, ...], port: int) -> tuple[FilterSpec, ...]:
    """The additional filters for the TCP chains of such a port (0: of any port), given those for HTTP and for TCP."""
    policies = []
    for spec in http:
        names = ", ".join(_skipped_resources(spec, tcp))
        rules = tuple(_for_connections(rule) for rule in _scope(spec, port) if not port or rule.includes_port(port))
        if names and rules:
            reason = (
                f"{names} can check only HTTP requests, and this connection has another protocol: declare the port as "
                "tcp, in its service or with --protocol"
            )
            policies.append(AuthorizationPolicy(names.replace(" ", "_"), rules, reason=reason))
    return (Authorization(deny=tuple(policies)),) if policies else ()


def _skipped_resources(spec: FilterSpec, tcp: tuple[FilterSpec, ...]) -> tuple[str, ...]:
    """The resources of a filter for HTTP that the filters for TCP do not enforce."""
    inner = spec.filter if isinstance(spec, Scoped) else spec
    if isinstance(inner, AccessLists):
        is_enforced = spec in tcp
        return tuple(each.resource for each in inner.lists if each.by.startswith("request.") or not is_enforced)
    if isinstance(spec, Scoped):
        return spec.resources
    if isinstance(spec, ExternalAuthorization):
        is_enforced = any(isinstance(each, ExternalAuthorization) for each in tcp)
        return () if is_enforced else (f"authorizer {spec.provider}",)
    return (spec.resource,) if isinstance(spec, Adapter) else ()


def _scope(spec: FilterSpec, port: int) -> tuple[AuthorizationRule, ...]:
    """The rules that select the requests of a filter at this port."""
    if isinstance(spec, ExternalAuthorization):
        return () if port in spec.own_ports else tuple(rule for policy in spec.policies for rule in policy.rules)
    return (spec.rule if isinstance(spec, Scoped) else AuthorizationRule(),)


def _for_connections(rule: AuthorizationRule) -> AuthorizationRule:
    """The rule without its conditions for requests."""
    sources = [attrs.evolve(source, request_principals=(), not_request_principals=()) for source in rule.sources]
    operations = [Operation(ports=operation.ports, not_ports=operation.not_ports) for operation in rule.operations]
    conditions = [condition for condition in rule.conditions if not condition.key.startswith("request.")]
    return AuthorizationRule(tuple(sources), tuple(operations), tuple(conditions))
