"""The services that a proxy's own workload belongs to, and the ports at which it serves them. Pure.

The search uses an index and caches its results, because each change repeats it for every proxy.

Source: Istio's ``pilot/pkg/model/context.go`` (``SetServiceTargets``) and the registries' ``GetProxyServiceTargets``:
by the selector of a service of the proxy's own namespace, or by an endpoint with the proxy's address.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from meshd.caches import put_or_reset
from meshd.config.model.discovery.localities import split_locality
from meshd.config.model.discovery.services import Port, Service
from meshd.config.model.discovery.workloads import Backends, app_port, selects
from meshd.config.model.proxy import ProxyAttributes
from meshd.incremental.persistent import SortedMap, changed_keys, difference, update_groups

MAX_CACHED_PROXIES: Final = 20_000
"""The maximum number of proxies in the cache."""

_ServiceGroups = SortedMap[tuple[str, ...], tuple[Service, ...]]


@attrs.frozen
class Target:
    """One port of a service, and the workload's port that serves it."""

    service: Service
    port: Port
    number: int
    is_assumed: bool = False
    """The target port has a name, and neither an endpoint nor the proxy has reported its number."""


@attrs.frozen
class _Index:
    """The services by host and namespace, by one label of each selector, and by the addresses of their endpoints."""

    by_key: _ServiceGroups = attrs.field(factory=SortedMap)
    by_label: _ServiceGroups = attrs.field(factory=SortedMap)
    by_address: _ServiceGroups = attrs.field(factory=SortedMap)


@attrs.define
class ProxyServiceIndex:
    """The search for services. It is created with a mesh, and builds its index at the first use."""

    _services: tuple[Service, ...]
    _backends: Mapping[tuple[str, str], Backends]
    _cached_index: _Index | None = attrs.field(default=None, init=False, eq=False, repr=False)
    _targets: dict[ProxyAttributes, tuple[frozenset[tuple[str, str]], tuple[Target, ...]]] = attrs.field(
        factory=dict, init=False, eq=False, repr=False
    )
    """The results by proxy, each with the services that were checked."""

    def targets(self, scope: ProxyAttributes) -> tuple[Target, ...]:
        """The services of a proxy's workload, the oldest first, then by host.

        Services of other namespaces do not count. Otherwise every namespace could take over the ports of a workload.
        """
        cached = self._targets.get(scope)
        if cached is None:
            candidates = self.candidates(scope.namespace, scope.labels, scope.address)
            targets = tuple(
                Target(service, port, number, is_assumed)
                for service in candidates
                for port in service.ports
                for number, is_assumed in sorted(self._workload_ports(scope, service, port).items())
            )
            checked = frozenset((each.host, each.namespace) for each in candidates)
            cached = put_or_reset(self._targets, scope, (checked, targets), MAX_CACHED_PROXIES)
        return cached[1]

    def _workload_ports(self, scope: ProxyAttributes, service: Service, port: Port) -> dict[int, bool]:
        """The workload's ports for a service's port, by its selector and endpoints, each with ``is_assumed``."""
        ports = {}
        if service.selector and selects(service.selector, dict(scope.labels)):
            served = app_port(service, port, {}, scope.app_ports)
            if served is not None and (not scope.app_ports or served in scope.app_ports):
                ports[served] = isinstance(port.target, str) and not scope.app_ports
        if scope.address:
            for backend in dict(self._backends[service.host, service.namespace]).get(port.number, ()):
                is_served = not scope.app_ports or backend.app_port in scope.app_ports
                if backend.host == scope.address and is_served:
                    ports[backend.app_port] = False
        return ports

    def candidates(self, namespace: str, labels: Iterable[tuple[str, str]], address: str) -> list[Service]:
        """The services of a namespace that select a workload with these labels, or have an endpoint at its address.

        Each appears once, the oldest first, then by host. Some may need other labels that the workload does not have.
        """
        index = self._index()
        services = {service for pair in labels for service in index.by_label.get((namespace, *pair), ())}
        services.update(index.by_address.get((namespace, address), ()) if address else ())
        return sorted(services, key=lambda each: (each.age_key[0], each.host, each.age_key, each.export_to))

    def locality_and_node(self, namespace: str, address: str) -> tuple[str, str]:
        """The locality and the node of the workload with an address, as far as documents contain them."""
        result = ("", "")
        for service in self.candidates(namespace, (), address):
            for _, listed in self._backends[service.host, namespace]:
                for each in (each for each in listed if each.host == address):
                    location = (each.locality if split_locality(each.locality).region else "", each.node)
                    result = location if any(location) else result
        return result

    def moved(
        self, backends: Mapping[tuple[str, str], Backends], services: tuple[Service, ...] | None = None
    ) -> ProxyServiceIndex:
        """The same with other endpoints, and with other services if they are given."""
        after = ProxyServiceIndex(self._services if services is None else services, backends)
        if self._cached_index is None:
            return after
        gone, appeared = (
            [service for service in side if not service.alias] for side in difference(self._services, after._services)
        )
        keys = {*changed_keys(self._backends, backends), *((each.host, each.namespace) for each in (*gone, *appeared))}
        by_key = update_groups(self._cached_index.by_key, _index_by_key(gone), _index_by_key(appeared))
        by_label = update_groups(
            self._cached_index.by_label, _index_by_label(gone), labelled := _index_by_label(appeared)
        )
        removed = _index_by_address(self._cached_index.by_key, self._backends, keys)
        added = _index_by_address(by_key, backends, keys)
        after._cached_index = _Index(by_key, by_label, update_groups(self._cached_index.by_address, removed, added))
        addresses, labels = {key for key, _ in added}, {key for key, _ in labelled}
        after._targets = {
            scope: cached
            for scope, cached in self._targets.items()
            if cached[0].isdisjoint(keys)
            and (scope.namespace, scope.address) not in addresses
            and not (labels and any((scope.namespace, *pair) in labels for pair in scope.labels))
        }
        return after

    def _index(self) -> _Index:
        if self._cached_index is None:
            empty = ProxyServiceIndex((), {})
            empty._cached_index = _Index()
            self._cached_index = empty.moved(self._backends, self._services)._index()
        return self._cached_index


def _index_by_key(services: Iterable[Service]) -> list[tuple[tuple[str, ...], Service]]:
    return [((each.host, each.namespace), each) for each in services]


def _index_by_label(services: Iterable[Service]) -> list[tuple[tuple[str, ...], Service]]:
    return [((each.namespace, *each.selector[0]), each) for each in services if each.selector]


def _index_by_address(
    services: _ServiceGroups, backends: Mapping[tuple[str, str], Backends], keys: Iterable[tuple[str, str]]
) -> list[tuple[tuple[str, ...], Service]]:
    """The services with these keys, once for the namespace and address of each endpoint."""
    return [((key[1], host), each) for key in keys for each in services.get(key, ()) for host in _hosts(backends[key])]


def _hosts(backends: Backends) -> set[str]:
    return {backend.host for _, listed in backends for backend in listed}
