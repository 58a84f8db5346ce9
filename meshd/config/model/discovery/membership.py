"""The services that a proxy's own workload belongs to, and the ports at which it serves them. Pure.

The search uses an index, because each change repeats it for every proxy. Several threads read it, so it has no cache.

Source: Istio's ``pilot/pkg/model/context.go`` (``SetServiceTargets``) and the registries' ``GetProxyServiceTargets``:
by the selector of a service of the proxy's own namespace, or by an endpoint with the proxy's address.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import attrs

from meshd.config.model.discovery.localities import split_locality
from meshd.config.model.discovery.services import Port, Service
from meshd.config.model.discovery.workloads import Backend, Backends, app_port, selects
from meshd.config.model.proxy import SERVICE_LABEL, ProxyAttributes
from meshd.incremental.persistent import SortedMap, changed_keys, difference, update_groups
from meshd.protocol.messages.proxy import WORKLOAD_NAME

_Registry = tuple[tuple[Service, ...], Mapping[tuple[str, str], Backends]]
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

    def updated(self, before: _Registry, after: _Registry) -> _Index:
        """The index of ``after``, if this is the one of ``before``."""
        (old_services, old_backends), (services, backends) = before, after
        gone, appeared = ([each for each in side if not each.alias] for side in difference(old_services, services))
        keys = {*changed_keys(old_backends, backends), *((each.host, each.namespace) for each in (*gone, *appeared))}
        by_key = update_groups(self.by_key, _index_by_key(gone), _index_by_key(appeared))
        by_label = update_groups(self.by_label, _index_by_label(gone), _index_by_label(appeared))
        removed, added = _index_by_address(self.by_key, old_backends, keys), _index_by_address(by_key, backends, keys)
        return _Index(by_key, by_label, update_groups(self.by_address, removed, added))


@attrs.frozen
class ProxyServiceIndex:
    """The search for services. It is created with a mesh."""

    _services: tuple[Service, ...]
    _backends: Mapping[tuple[str, str], Backends]
    _index: _Index = attrs.field(eq=False, repr=False)

    @_index.default
    def _build_index(self) -> _Index:
        # A mesh that has only its rules so far needs none.
        return _Index().updated(((), {}), (self._services, self._backends)) if self._backends else _Index()

    def targets(self, scope: ProxyAttributes) -> tuple[Target, ...]:
        """The services of a proxy's workload, the oldest first, then by host.

        Services of other namespaces do not count. Otherwise every namespace could take over the ports of a workload.
        """
        return tuple(
            Target(service, port, number, is_assumed)
            for service in self.candidates(scope.namespace, scope.labels, scope.address)
            for port in service.ports
            for number, is_assumed in sorted(self._workload_ports(scope, service, port).items())
        )

    def _workload_ports(self, scope: ProxyAttributes, service: Service, port: Port) -> dict[int, bool]:
        """The workload's ports for a service's port, by its selector and endpoints, each with ``is_assumed``."""
        ports = {}
        if service.selector and selects(service.selector, dict(scope.labels)):
            served = app_port(service, port, {}, scope.app_ports)
            if served is not None and (not scope.app_ports or served in scope.app_ports):
                ports[served] = isinstance(port.target, str) and not scope.app_ports
        if scope.address:
            for backend in dict(self._backends[service.host, service.namespace]).get(port.number, ()):
                if _is_own_backend(backend, service, scope):
                    ports[backend.app_port] = False
        return ports

    def candidates(self, namespace: str, labels: Iterable[tuple[str, str]], address: str) -> list[Service]:
        """The services of a namespace that select a workload with these labels, or have an endpoint at its address.

        Each appears once, the oldest first, then by host. Some may need other labels that the workload does not have.
        """
        index = self._index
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
        after = self._services if services is None else services, backends
        return ProxyServiceIndex(*after, self._index.updated((self._services, self._backends), after))


def _is_own_backend(backend: Backend, service: Service, scope: ProxyAttributes) -> bool:
    """Whether an endpoint of a service is the workload of a proxy.

    Sidecars on one machine have the same address, and can have the same application port. So a registered endpoint
    must also have the proxy's values of the labels for which the service has selected it.
    """
    if backend.host != scope.address or (scope.app_ports and backend.app_port not in scope.app_ports):
        return False
    if not backend.registered:
        return True
    own_labels = {WORKLOAD_NAME: scope.name, **dict(scope.labels)}
    names = (SERVICE_LABEL, *(name for name, _ in service.selector))
    return all(backend.labels.get(name) == own_labels.get(name) for name in names)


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
