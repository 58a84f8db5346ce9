"""Reduces a configuration to the part that concerns calls to some hosts. Pure.

The snapshots of a proxy for all services of a large mesh need seconds. A simulation needs a part for each called host,
so indexes find its resources.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import product
from typing import Final, NamedTuple, TypeVar
from zlib import crc32

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.first_hop import is_gateway
from meshd.analysis.explain.routing import BriefSelector
from meshd.analysis.traffic.simulation import CallConfiguration, Callers
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.networking.proxies import Sidecar
from meshd.config.kinds.security import AuthorizationPolicy
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import NameIndex, resolve
from meshd.config.model.providers import authorizer_of
from meshd.config.model.replacement import ISTIO_NAMESPACE, replaced_namespace
from meshd.config.model.resource import NamedResource, selector_labels, target_refs
from meshd.config.model.routing.rules import destination_hosts
from meshd.grouping import grouped
from meshd.protocol.messages.calls import CallKind
from meshd.request.exchange import namespace_of

T = TypeVar("T")

UNKNOWN_ADDRESSES: Final = "240.240"
"""The block of addresses for services whose addresses are unknown. Source: Istio assigns addresses of this block itself."""


class _Workload(NamedTuple):
    namespace: str
    labels: Mapping[str, str]


@attrs.frozen(eq=False)
class Narrowing:
    """The indexes of one configuration. Their values are positions in the fields of its mesh."""

    config: MeshConfiguration
    callers: Callers

    def to(self, hosts: Iterable[str], kinds: Iterable[CallKind]) -> CallConfiguration:
        """The part of the configuration for some kinds of calls, which go to these hosts."""
        mesh, called = self.config.mesh, frozenset(filter(None, hosts))
        rules = _at(mesh.virtual_services, (index for host in called for index in self._routes.overlapping(host)))
        needed = called.union(*map(destination_hosts, rules), self._deciding_hosts)
        services = self._services_of(needed)
        workloads = (*self._gateways, *(each for service in services for each in self._workloads_of(service)))
        namespaces = self._namespaces(kinds, services, workloads)
        destinations = (index for host in needed for index in self._destination_rules.overlapping(host))
        part = attrs.evolve(
            mesh,
            services=tuple(map(_with_address, services)),
            by_host={each.host: tuple(map(_with_address, mesh.by_host[each.host])) for each in services},
            virtual_services=rules,
            destination_rules=_at(mesh.destination_rules, destinations),
            authorization_policies=self._policies_of([each.labels for each in workloads], namespaces),
            sidecars=self._sidecars_in(namespaces),
        )
        narrowed = self.config.with_mesh(part)
        narrowed.select_route = BriefSelector()
        return CallConfiguration(narrowed, self.callers)

    def _services_of(self, hosts: Iterable[str]) -> tuple[Service, ...]:
        """The services with these hosts, and those with a wildcard that overlaps with one."""
        exact, wildcards = self._services
        found = (index for host in hosts for index in (*exact.get(host, ()), *wildcards.overlapping(host)))
        return _at(self.config.mesh.services, found)

    def _workloads_of(self, service: Service) -> Iterator[_Workload]:
        for each in self.config.workloads_of(service):
            yield _Workload(each.namespace, each.labels)
        for backend in self.config.mesh.backends_at(service):
            yield _Workload(backend.namespace, backend.labels)

    def _namespaces(
        self, kinds: Iterable[CallKind], services: Iterable[Service], workloads: Iterable[_Workload]
    ) -> set[str] | None:
        """The namespaces whose policies and Sidecars may apply to the proxies of some calls; None for all."""
        mesh = self.config.mesh
        if mesh.waypoints is not None:
            return None
        namespaces = {mesh.root_namespace, ISTIO_NAMESPACE, *(each.namespace for each in services)}
        for kind in kinds:
            if kind.gateway:
                return None
            namespaces.add(namespace_of(kind.caller) or DEFAULT_NAMESPACE)
        for each in workloads:
            namespaces |= {each.namespace, replaced_namespace(each.namespace, each.labels)}
        return namespaces

    def _policies_of(
        self, labels: Sequence[Mapping[str, str]], namespaces: set[str] | None
    ) -> tuple[NamedResource[AuthorizationPolicy], ...]:
        """The policies that may apply to workloads with these labels; all if no workload is known."""
        policies = self.config.mesh.authorization_policies
        if not labels:
            return policies
        pairs = {None, *(pair for each in labels for pair in each.items())}
        keys = product(pairs, [None] if namespaces is None else ["", *namespaces])
        candidates = _at(policies, (index for key in keys for index in self._policies.get(key, ())))
        return tuple(each for each in candidates if _selects_any(each, labels))

    def _sidecars_in(self, namespaces: set[str] | None) -> tuple[NamedResource[Sidecar], ...]:
        sidecars = self.config.mesh.sidecars
        if namespaces is None:
            return sidecars
        return _at(sidecars, (index for each in namespaces for index in self._sidecars.get(each, ())))

    @cached_property
    def _routes(self) -> NameIndex[int]:
        rules = enumerate(self.config.mesh.virtual_services)
        return NameIndex(
            (resolve(host, each.namespace), index) for index, each in rules for host in each.resource.hosts
        )

    @cached_property
    def _destination_rules(self) -> NameIndex[int]:
        rules = enumerate(self.config.mesh.destination_rules)
        return NameIndex((resolve(each.resource.host, each.namespace), index) for index, each in rules)

    @cached_property
    def _services(self) -> tuple[Mapping[str, list[int]], NameIndex[int]]:
        hosts = [(each.host, index) for index, each in enumerate(self.config.mesh.services)]
        return grouped(hosts), NameIndex((host, index) for host, index in hosts if host.startswith("*"))

    @cached_property
    def _policies(self) -> Mapping[tuple[tuple[str, str] | None, str | None], list[int]]:
        """By the rarest label of their selector, and by their namespace: "" with targets, and None for all."""
        policies = self.config.mesh.authorization_policies
        selectors = [tuple(selector_labels(each.resource).items()) for each in policies]
        counts = Counter(pair for selector in selectors for pair in selector)
        return grouped(
            ((min(selector, key=counts.__getitem__, default=None), namespace), index)
            for index, (policy, selector) in enumerate(zip(policies, selectors, strict=True))
            for namespace in (None, "" if target_refs(policy.resource) else policy.namespace)
        )

    @cached_property
    def _sidecars(self) -> Mapping[str, list[int]]:
        return grouped((each.namespace, index) for index, each in enumerate(self.config.mesh.sidecars))

    @cached_property
    def _gateways(self) -> list[_Workload]:
        config = self.config
        running = [_Workload(each.namespace, dict(each.labels)) for each in config.proxies if each.kind == "gateway"]
        written = (each for each in config.pods.everything if is_gateway(config, each.labels))
        return [*running, *(_Workload(each.namespace, each.labels) for each in written)]

    @cached_property
    def _deciding_hosts(self) -> set[str]:
        """The services that proxies ask about calls. Without them, a proxy would refuse these calls."""
        mesh = self.config.mesh
        authorizers = filter(None, map(authorizer_of, mesh.config.extensionProviders))
        hosts = {each.service.rpartition("/")[2] for each in authorizers}
        for each in mesh.extensions:
            if each.kind == "RateLimit" and (service := each.resource.service) is not None:
                hosts.add(resolve(service.host, each.namespace))
        return hosts


def _at(members: Sequence[T], positions: Iterable[int]) -> tuple[T, ...]:
    return tuple(members[index] for index in sorted(set(positions)))


def _selects_any(policy: NamedResource[AuthorizationPolicy], labels: Iterable[Mapping[str, str]]) -> bool:
    return any(selects(selector_labels(policy.resource).items(), each) for each in labels)


def _with_address(service: Service) -> Service:
    """A service with an address. Files do not contain the addresses that a cluster assigns, but TCP calls need one."""
    if service.addresses or service.headless:
        return service
    high, low = divmod(crc32(service.host.encode()) & 0xFFFF, 256)
    return attrs.evolve(service, addresses=(f"{UNKNOWN_ADDRESSES}.{high}.{low}",))
