"""On which proxies, ports and hosts each protection is in force. Pure.

Everything is computed on demand, so a question about one resource compiles only the proxies that it selects.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import cached_property, lru_cache
from itertools import product
from typing import Any, TypeAlias

import attrs

from meshd.analysis.analyzers.typos import Names
from meshd.analysis.explain.config import MeshConfiguration, account_of, address_of, no_sidecar_reason
from meshd.analysis.explain.first_hop import gateway_names, named_gateway
from meshd.analysis.explain.request import ExplainRequest
from meshd.analysis.protections.effects import ANY_LABEL, Effect
from meshd.analysis.protections.entrances import CompiledProxy, Entrance, compile_proxy
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.policies.selection import applies_to, protections_of
from meshd.config.compiler.servers import servers_of
from meshd.config.compiler.view import PolicyCandidates, ProxyView, targets_of
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.security import PeerAuthentication
from meshd.config.model.discovery.kubernetes import DEFAULT_GATEWAY, GATEWAY_LABELS, GATEWAY_PROXY, KnownWorkload
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import APP_PORT, selects
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.hosts import covers, resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, TEST_ACCOUNT, ProxyAttributes, with_workload_group_labels
from meshd.config.model.replacement import replaced_labels, replaced_namespace, selects_labels
from meshd.config.model.resource import NamedResource, selector_labels, target_refs
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.protocol.snapshot.names import parse_cluster_name

Policy: TypeAlias = NamedResource[Any]
Label: TypeAlias = tuple[str, str]


class Evidence(Enum):
    """How a proxy is known."""

    RUNNING = auto()
    DESCRIBED = auto()
    ASSUMED = auto()
    """Only a Service or a Gateway selects it, so it may have more labels."""


@attrs.frozen(eq=False)
class KnownProxy:
    """The proxies of one workload."""

    scope: ProxyAttributes
    evidence: Evidence

    @property
    def is_gateway(self) -> bool:
        """Whether it is a gateway."""
        return self.scope.kind == GATEWAY

    def __str__(self) -> str:
        name = self.scope.name.rpartition("/")[2]
        if self.is_gateway and (self.evidence is Evidence.ASSUMED or not name):
            return "the gateway"
        return f"{'the gateway ' if self.is_gateway else ''}{name}" or "the sidecar"


def has_targets(policy: Policy) -> bool:
    """Whether it has ``targetRefs`` instead of a selector."""
    return not isinstance(policy.resource, PeerAuthentication) and bool(target_refs(policy.resource))


def selects_proxy(policy: Policy, namespace: str, labels: Mapping[str, str], root_namespace: str) -> bool:
    """Whether the compiler considers a policy for a proxy."""
    if isinstance(policy.resource, PeerAuthentication):
        selector = selector_labels(policy.resource)
        return policy.namespace in {namespace, root_namespace} and selects(selector.items(), labels)
    return applies_to(policy, namespace, labels, root_namespace)


class Coverage:
    """The protections of one configuration.

    Args:
        config: The resources and the running proxies.
        earlier: ``compiled`` of an earlier configuration, whose unchanged proxies are not compiled again.
        has_identities: Whether sidecars have the certificates for mutual TLS.
    """

    def __init__(
        self, config: MeshConfiguration, earlier: CompiledProxies | None = None, *, has_identities: bool = True
    ) -> None:
        self._has_identities = has_identities
        self.config, self.mesh = config, config.mesh
        self.policies = protections_of(config.mesh)
        self.compiled = CompiledProxies(config.mesh, earlier)
        self._flow = MeshDataflow()
        self._by_namespace: dict[str, list[KnownProxy]] = {}
        self._selections: dict[str | None, dict[int, list[KnownProxy]]] = {}
        self._selecting: dict[KnownProxy, tuple[Policy, ...]] = {}
        self._by_proxy: dict[KnownProxy, CompiledProxy] = {}
        self._by_label: dict[str, dict[Label, list[KnownProxy]]] = {}

    @cached_property
    def _running(self) -> Mapping[str, list[KnownProxy]]:
        replicas: dict[Hashable, KnownProxy] = {}
        for declared in self.config.proxies:
            # A proxy without its WorkloadGroup gets no configuration.
            with suppress(ConfigError):
                scope = with_workload_group_labels(declared, self.mesh.workload_groups)
                key = (scope.kind, scope.namespace, scope.labels, scope.app_ports)
                replicas.setdefault(key, KnownProxy(scope, Evidence.RUNNING))
        ordered = sorted(replicas.values(), key=lambda proxy: proxy.scope.name)
        return grouped((proxy.scope.namespace, proxy) for proxy in ordered)

    @cached_property
    def gateway_selectors(self) -> set[tuple[Label, ...]]:
        """The labels that make a workload a gateway."""
        selectors = {tuple(gateway.resource.selector.items()) for gateway in self.mesh.gateways}
        return (selectors - {()}) | {(GATEWAY_PROXY,), (("istio", GATEWAY_LABELS["istio"]),)}

    @cached_property
    def _gateway_workloads(self) -> list[KnownWorkload]:
        pods = self.config.pods
        selected = [workload for selector in sorted(self.gateway_selectors) for workload in pods.select(dict(selector))]
        return selected + [workload for workload in pods.everything if GATEWAY_NAME in workload.labels]

    @cached_property
    def gateways(self) -> list[KnownProxy]:
        """The gateways of all namespaces."""
        running = [proxy for proxies in self._running.values() for proxy in proxies]
        gateways = [proxy for proxy in running if proxy.is_gateway]
        for workload in self._gateway_workloads:
            labels = set(workload.labels.items())
            others = (*gateways, *self._running.get(workload.namespace, ()))
            is_known = any(
                proxy.scope.namespace == workload.namespace and labels.issubset(proxy.scope.labels) for proxy in others
            )
            if workload.document is not None and not is_known:
                gateways.append(KnownProxy(attrs.evolve(_scope_of(workload), kind=GATEWAY), Evidence.DESCRIBED))
        served = {name for proxy in gateways for name in self._served_by(proxy.scope)}
        # A Gateway of the Gateway API may get proxies of its own, and others share them by their selector.
        unserved = {
            gateway_names(gateway) if gateway.gateway_api else gateway.resource.selector: gateway
            for gateway in self.mesh.gateways
            if f"{gateway.namespace}/{gateway.name}" not in served
        }
        for gateway in unserved.values():
            scope, _ = named_gateway(self.config, ExplainRequest(through=gateway_names(gateway)[1]))
            gateways.append(KnownProxy(scope, Evidence.ASSUMED))
        if not any(proxy.evidence is not Evidence.ASSUMED or is_default_gateway(proxy) for proxy in gateways):
            gateways.append(KnownProxy(attrs.evolve(_scope_of(DEFAULT_GATEWAY), kind=GATEWAY), Evidence.ASSUMED))
        return gateways

    def _served_by(self, scope: ProxyAttributes) -> set[str]:
        return {server.name for server in servers_of(self.mesh.gateways, scope, targets_of(self.mesh, scope))}

    @cached_property
    def _services(self) -> Mapping[str, list[Service]]:
        return grouped((service.namespace, service) for service in self.mesh.services if service.selector)

    @cached_property
    def namespaces(self) -> list[str]:
        """The namespaces that may have sidecars."""
        return sorted({*self._running, *self.config.pods.by_namespace, *self._services})

    def sidecars(self, namespace: str) -> list[KnownProxy]:
        """The sidecars of a namespace. A Service stands for its workloads while it has none."""
        if namespace not in self._by_namespace:
            self._by_namespace[namespace] = [*self._find_sidecars(namespace)]
        return self._by_namespace[namespace]

    def _find_sidecars(self, namespace: str) -> Iterator[KnownProxy]:
        running = [proxy for proxy in self._running.get(namespace, ()) if not proxy.is_gateway]
        yield from running
        known = _LabelSets(proxy.scope.labels for proxy in running)
        described: set[Hashable] = set()
        gateways = set(map(id, self._gateway_workloads))
        workloads = self.config.pods.by_namespace.get(namespace, ())
        for workload in workloads:
            is_running = running and (APP_PORT in workload.annotations or known.has(workload.labels.items()))
            if is_running or id(workload) in gateways or no_sidecar_reason(self.config, workload):
                continue
            scope = _scope_of(workload)
            if (scope.labels, scope.app_ports) not in described:
                described.add((scope.labels, scope.app_ports))
                yield KnownProxy(scope, Evidence.DESCRIBED)
        yield from self._awaited_sidecars(namespace, running, known)

    def _awaited_sidecars(self, namespace: str, running: list[KnownProxy], known: _LabelSets) -> Iterator[KnownProxy]:
        # A standalone sidecar that lacks the labels of the Service for its port is the workload that was meant.
        unlabelled = (
            proxy.scope for proxy in running if not (self.config.complete or targets_of(self.mesh, proxy.scope))
        )
        own_ports = {port for scope in unlabelled for port in scope.app_ports}
        for service in self._services.get(namespace, ()):
            if own_ports and any(port.target in own_ports for port in service.ports):
                continue
            labels = dict(service.selector)
            if known.has(service.selector) or self.config.pods.select(labels, namespace) or GATEWAY_NAME in labels:
                continue
            if not any(selects_labels(selector, labels) for selector in self.gateway_selectors):
                scope = ProxyAttributes(namespace=namespace, name=service.name, labels=service.selector)
                yield KnownProxy(scope, Evidence.ASSUMED)

    @cached_property
    def _policy_index(self) -> Mapping[tuple[str, Label | None], list[int]]:
        """The positions of the policies, by their namespace and the rarest label of their selector."""
        index: dict[tuple[str, Label | None], list[int]] = {}
        for position, policy in enumerate(self.policies):
            keys = [(policy.namespace, label) for label in selector_labels(policy.resource).items()]
            rarest = min(keys, key=lambda key: len(index.get(key, ())), default=None)
            index.setdefault(rarest or (policy.namespace, None), []).append(position)
        return index

    def selecting(self, proxy: KnownProxy) -> tuple[Policy, ...]:
        """The policies that select a proxy."""
        if proxy not in self._selecting:
            own, labels, root = proxy.scope.namespace, dict(proxy.scope.labels), self.mesh.root_namespace
            pairs = {None, *labels.items(), *replaced_labels(labels).items()}
            keys = product({own, root, replaced_namespace(own, labels)}, pairs)
            positions = sorted(position for key in keys for position in self._policy_index.get(key, ()))
            candidates = (self.policies[position] for position in positions)
            self._selecting[proxy] = tuple(policy for policy in candidates if selects_proxy(policy, own, labels, root))
        return self._selecting[proxy]

    def selected(self, policy: Policy) -> list[KnownProxy]:
        """The proxies that a policy selects, the gateways first."""
        namespaces: Iterable[str] = [policy.namespace]
        if policy.namespace == self.mesh.root_namespace:
            labels = selector_labels(policy.resource)
            namespaces = self._namespaces_with(labels) if labels else self.namespaces
        return [proxy for namespace in (None, *namespaces) for proxy in self._selection(namespace).get(id(policy), ())]

    def _selection(self, namespace: str | None) -> Mapping[int, list[KnownProxy]]:
        """The sidecars of a namespace, or with None the gateways, by the id of each policy that selects them."""
        if namespace not in self._selections:
            proxies = self.gateways if namespace is None else self.sidecars(namespace)
            pairs = ((id(policy), proxy) for proxy in proxies for policy in self.selecting(proxy))
            self._selections[namespace] = grouped(pairs)
        return self._selections[namespace]

    def _namespaces_with(self, labels: Mapping[str, str]) -> list[str]:
        described = {workload.namespace for workload in self.config.pods.select(labels)}
        return sorted(described.union(self._namespaces_by_label.get(next(iter(labels.items())), ())))

    @cached_property
    def _namespaces_by_label(self) -> Mapping[Label, list[str]]:
        scopes = (proxy.scope for proxies in self._running.values() for proxy in proxies)
        pairs = {(label, scope.namespace) for scope in scopes for label in scope.labels}
        pairs.update((label, service.namespace) for service in self.mesh.services for label in service.selector)
        return grouped(pairs)

    def can_replace(self, other: str, resource: str) -> bool:
        """Whether another resource may have the purpose of this one. A block list does not replace an allow list."""
        if other.partition(" ")[0] != resource.partition(" ")[0]:
            return False
        return self._actions.get(other) in {"ALLOW", self._actions.get(resource)}

    @cached_property
    def _actions(self) -> Mapping[str, str]:
        with_action = (policy for policy in self.policies if hasattr(policy.resource, "action"))
        return {str(policy): policy.resource.action.name for policy in with_action}

    def policy_named(self, resource: str) -> Policy | None:
        """The policy of ``Kind namespace/name``."""
        return self._by_name.get(resource)

    @cached_property
    def _by_name(self) -> Mapping[str, Policy]:
        return {str(policy): policy for policy in self.policies}

    @cached_property
    def is_project(self) -> bool:
        """Whether it is the mesh of ``meshd up``."""
        return self.config.is_project

    @cached_property
    def accounts(self) -> Names:
        """The known identities, as ``NAMESPACE/ACCOUNT``."""
        pairs = {(scope.namespace, scope.service_account) for scope in self.config.proxies}
        pairs.update((each.namespace, account_of(each)) for each in self.config.pods.everything if each.document)
        if self.is_project:
            pairs.update((DEFAULT_NAMESPACE, account) for account in (*self.config.project_lines, TEST_ACCOUNT))
        return _account_names(frozenset(pairs))

    @cached_property
    def caller_namespaces(self) -> Names:
        """The namespaces that exist, or have workloads or services."""
        declared = (document.name for document in self.config.documents if document.kind == "Namespace")
        return Names({*declared, *self.namespaces})

    @cached_property
    def published_hosts(self) -> set[str]:
        """The services to which a gateway sends traffic."""
        clusters = (name for proxy in self.gateways for each in self.compile(proxy).entrances for name in each.clusters)
        return {parts.host for name in clusters if (parts := parse_cluster_name(name))}

    def view(self, proxy: KnownProxy) -> ProxyView:
        """The compiler's indexes for a proxy."""
        return ProxyView(self.mesh, proxy.scope, self._flow, candidates=_candidates(self.selecting(proxy)))

    def compile(self, proxy: KnownProxy) -> CompiledProxy:
        """The entrances of a proxy; none if it gets no configuration, which has its own finding."""
        if proxy not in self._by_proxy:
            policies = self.selecting(proxy)
            try:
                compiled = self.compiled.get(self.view(proxy), policies)
            except ConfigError:
                compiled = CompiledProxy((), {})
            if not (self._has_identities or proxy.is_gateway):
                anonymous = [attrs.evolve(entrance, identifies_callers=False) for entrance in compiled.entrances]
                compiled = attrs.evolve(compiled, entrances=anonymous)
            self._by_proxy[proxy] = compiled
        return self._by_proxy[proxy]

    def effects(self, policy: Policy, proxy: KnownProxy) -> Sequence[Effect]:
        """The effects of a policy at all entrances of a proxy."""
        return self.compile(proxy).effects.get(str(policy), ())

    def covered(self, resource: str, proxy: KnownProxy) -> Iterator[Entrance]:
        """The entrances of a proxy at which a resource is in force. They may repeat."""
        compiled = self.compile(proxy)
        if proxy.is_gateway:
            for effect in compiled.effects.get(resource, ()):
                yield from (entrance for entrance, _ in compiled.covered_at_gateway(effect))
            return
        for entrance in compiled.entrances:
            if any(self._covers_port(effect, entrance, compiled) for effect in entrance.effects.get(resource, ())):
                yield entrance
        if compiled.other_ports is None:
            return
        declared = {*compiled.target_ports, *(entrance.port for entrance in compiled.entrances)}
        for effect in compiled.other_ports.effects.get(resource, ()):
            named = (attrs.evolve(compiled.other_ports, port=port) for port in effect.ports if port not in declared)
            yield from (entrance for entrance in named if self._covers_port(effect, entrance, compiled))

    def _covers_port(self, effect: Effect, entrance: Entrance, compiled: CompiledProxy) -> bool:
        if effect.is_unconditional:
            return True
        if not effect.operation.hosts or not compiled.services:
            return any(entrance.is_covered(effect, host) for host in (*effect.hosts, ANY_LABEL))
        names = self.names_of(compiled)
        hosts = [host for host in effect.hosts if any(covers(name, host.partition(":")[0]) for name in names)]
        return any(entrance.is_covered(effect, host) for host in (*hosts, *names))

    def names_of(self, compiled: CompiledProxy) -> list[str]:
        """The hosts with which callers and routes reach a sidecar."""
        names = []
        for service in compiled.services:
            parts = service.split(".")
            names += [".".join(parts[: end + 1]) for end in range(len(parts))]
            names += self._routed_hosts.get(service, ())
        return names

    @cached_property
    def _routed_hosts(self) -> Mapping[str, list[str]]:
        hosts: dict[str, list[str]] = {}
        for routes in self.mesh.virtual_services:
            for rule in routes.resource.http:
                rewritten = [rule.rewrite.authority] if rule.rewrite and rule.rewrite.authority else []
                for target in rule.route:
                    service = resolve(target.destination.host, routes.namespace)
                    hosts.setdefault(service, []).extend(rewritten or routes.resource.hosts)
        return hosts

    def gets_requests(self, service: Service, port: int) -> bool:
        """Whether a route sends HTTP requests to a port. It need not name the only port of a service."""
        if port in service.default_ports and (service.host, 0) in self._http_destinations:
            return True
        return (service.host, port) in self._http_destinations

    @cached_property
    def _http_destinations(self) -> set[tuple[str, int]]:
        destinations = set()
        for routes in self.mesh.virtual_services:
            for rule in routes.resource.http:
                for target in rule.route:
                    port = target.destination.port
                    destinations.add((resolve(target.destination.host, routes.namespace), port.number if port else 0))
        return destinations

    def sidecars_of(self, service: Service) -> list[KnownProxy]:
        """The sidecars that a service selects."""
        if service.namespace not in self._by_label:
            pairs = ((label, proxy) for proxy in self.sidecars(service.namespace) for label in proxy.scope.labels)
            self._by_label[service.namespace] = grouped(pairs)
        groups = [self._by_label[service.namespace].get(label, []) for label in service.selector]
        candidates = min(groups, key=len) if groups else []
        return [proxy for proxy in candidates if selects(service.selector, dict(proxy.scope.labels))]


class CompiledProxies:
    """Compiles the sidecars with the same policies and ports once, such as the versions of a service."""

    def __init__(self, mesh: Mesh, earlier: CompiledProxies | None) -> None:
        self._settings: object = (mesh.config, mesh.envoy_filters, mesh.proxy_configs)
        bound = [routes for routes in mesh.virtual_services if routes.resource.gateways]
        self._routes: object = (mesh.gateways, bound, mesh.services, mesh.nginx)
        self._results: dict[Hashable, CompiledProxy] = {}
        self._earlier: Mapping[Hashable, CompiledProxy] = {}
        self._has_same_routes = False
        # The policies of waypoints reach a sidecar without selecting it.
        if earlier is not None and earlier._settings == self._settings and mesh.waypoints is None:
            self._earlier = earlier._results
            self._has_same_routes = earlier._routes == self._routes

    def get(self, view: ProxyView, policies: tuple[Policy, ...]) -> CompiledProxy:
        """The result for a proxy with the policies that select it."""
        scope = view.scope
        key: Hashable = (policies, view.targets, scope)
        if not view.is_gateway and view.mesh.waypoints is None:
            own_labels = tuple(label for label in scope.labels if label[0].startswith("meshd."))
            key = (policies, view.targets, view.own_sidecar, scope.app_ports, scope.protocols, own_labels)
        compiled = self._results.get(key)
        if compiled is None:
            if self._has_same_routes or not view.is_gateway:
                compiled = self._earlier.get(key)
            compiled = self._results[key] = compiled or compile_proxy(view, set(map(str, policies)))
        return compiled


class _LabelSets:
    def __init__(self, label_sets: Iterable[Iterable[Label]]) -> None:
        self._by_label = grouped((label, labels) for labels in map(frozenset, label_sets) for label in labels)

    def has(self, selector: Collection[Label]) -> bool:
        groups = [self._by_label.get(label, []) for label in selector]
        return bool(groups) and any(labels.issuperset(selector) for labels in min(groups, key=len))


@lru_cache(maxsize=1)
def _account_names(pairs: frozenset[tuple[str, str]]) -> Names:
    """Their index of typos is expensive, and most changes leave the accounts as they are."""
    return Names(f"{namespace}/{account}" for namespace, account in pairs if account)


def is_default_gateway(proxy: KnownProxy) -> bool:
    """Whether it has the label of the usual ingress gateway."""
    return ("istio", GATEWAY_LABELS["istio"]) in proxy.scope.labels


def _scope_of(workload: KnownWorkload) -> ProxyAttributes:
    port = workload.annotations.get(APP_PORT, "")
    return ProxyAttributes(
        namespace=workload.namespace,
        name=workload.name,
        labels=workload.labels.items(),
        address=address_of(workload),
        app_ports=(int(port),) if port.isdecimal() else (),
    )


def _candidates(policies: Sequence[Policy]) -> PolicyCandidates:
    by_kind = grouped((policy.kind, policy) for policy in policies)
    return PolicyCandidates(
        tuple(by_kind.pop("PeerAuthentication", ())),
        tuple(by_kind.pop("RequestAuthentication", ())),
        tuple(by_kind.pop("AuthorizationPolicy", ())),
        tuple(policy for listed in by_kind.values() for policy in listed),
    )
