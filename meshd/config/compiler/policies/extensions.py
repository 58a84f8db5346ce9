"""Compiles the policies of ``meshd.dev`` with the functions of their kinds (``config/extensions``). Pure."""

from __future__ import annotations

from typing import Any

import attrs

from meshd.config.compiler.http import path_normalization
from meshd.config.compiler.policies.authz import compile_authorization
from meshd.config.compiler.policies.selection import policies_for_workload
from meshd.config.compiler.providers import service_cluster
from meshd.config.compiler.routes.http import compile_header_edits, compile_redirect
from meshd.config.compiler.routes.matches import route_match
from meshd.config.compiler.view import ProxyView
from meshd.config.extensions.abc import CompiledFilters, ServiceCluster
from meshd.config.extensions.registry import POLICY_KINDS
from meshd.config.kinds.fields import Map
from meshd.config.kinds.networking.virtual_service import Headers, HTTPMatchRequest, HTTPRedirect
from meshd.config.kinds.security import ALL_SPELLINGS, Action, AuthorizationPolicy, Rule
from meshd.config.model.providers import find_service
from meshd.config.model.resource import NamedResource
from meshd.config.model.secrets import policy_secret
from meshd.protocol.snapshot.filters import AuthorizationRule, Operation
from meshd.protocol.snapshot.matches import HeaderOperations, Redirect, RouteMatch
from meshd.protocol.snapshot.matching import compile_any
from meshd.protocol.snapshot.spellings import host_pattern


def compile_extensions(
    view: ProxyView, trust_domains: tuple[str, ...], *, tokens: bool, attached: tuple[NamedResource[Any], ...] = ()
) -> CompiledFilters:
    """The filters of one proxy. ``trust_domains`` and ``tokens`` are as in ``compile_authorization``.

    ``attached`` are the policies for its waypoints.
    """
    mesh, scope = view.mesh, view.scope
    candidates = (view.candidates or mesh).extensions
    policies = (*policies_for_workload(candidates, scope.namespace, scope.labels, mesh.root_namespace), *attached)
    compiler = _Compiler(view, trust_domains, tokens)
    compiled = CompiledFilters()
    for kind in POLICY_KINDS:
        selected = [each for each in policies if each.kind == kind.name]
        if selected and kind.compile is not None:
            compiled += kind.compile(selected, compiler)
    secrets = filter(None, map(policy_secret, policies))
    return attrs.evolve(
        compiled, secrets=tuple(each for each in secrets if (scope.namespace, each) in mesh.gateway_secrets)
    )


@attrs.frozen
class _Compiler:
    """The ``Compiler`` that the kinds get."""

    view: ProxyView
    trust_domains: tuple[str, ...]
    tokens: bool

    @property
    def is_gateway(self) -> bool:
        return self.view.is_gateway

    @property
    def path_normalization(self) -> str:
        return path_normalization(self.view.mesh.config)

    def match(self, match: HTTPMatchRequest) -> RouteMatch | None:
        return route_match(match)

    def headers(self, headers: Headers | None) -> tuple[HeaderOperations, HeaderOperations]:
        compiled = compile_header_edits(headers)
        return compiled.request, compiled.response

    def redirect(self, redirect: HTTPRedirect) -> Redirect | None:
        return compile_redirect(redirect)

    def rule(self, policy: NamedResource[Any], rule: Rule) -> AuthorizationRule | None:
        return None if rule == Rule() else self._denial(policy, rule, tcp=False)

    def scope(self, policy: NamedResource[Any], rule: Rule, *, tcp: bool = False) -> AuthorizationRule:
        compiled = self._denial(policy, rule, tcp=tcp)
        return attrs.evolve(compiled, operations=tuple(map(self._without_own_hosts, compiled.operations)))

    def _without_own_hosts(self, operation: Operation) -> Operation:
        """A service has many names, and its sidecar forwards requests with any host."""
        if self.is_gateway or not operation.hosts:
            return operation
        holds = compile_any(map(host_pattern, operation.hosts))
        hosts = (each.service.host.encode().split(b".") for each in self.view.targets)
        names = (b".".join(parts[: end + 1]) for parts in hosts for end in range(len(parts)))
        return attrs.evolve(operation, hosts=()) if any(map(holds, names)) else operation

    def secret(self, policy: NamedResource[Any]) -> str:
        return policy_secret(policy)

    def _denial(self, policy: NamedResource[Any], rule: Rule, *, tcp: bool) -> AuthorizationRule:
        # As for a DENY rule. Proxies add the other spellings of a scope themselves.
        literal = Map({ALL_SPELLINGS: "false"})
        denial = AuthorizationPolicy(rules=(rule,), action=Action.DENY)
        named = NamedResource("AuthorizationPolicy", policy.namespace, policy.name, denial, annotations=literal)
        compiled = compile_authorization((named,), self.trust_domains, tcp=tcp, tokens=self.tokens)
        assert compiled is not None
        return compiled.deny[0].rules[0]

    def service(self, host: str, port: int, namespace: str) -> ServiceCluster:
        return service_cluster(self.view, find_service(self.view.mesh, host, port, namespace), port)
