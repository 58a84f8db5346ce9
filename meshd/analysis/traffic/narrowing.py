"""Reduces a configuration to the part that concerns calls to some hosts. Pure.

The snapshots of a proxy for all services of a large mesh need seconds. A simulation needs a part for each called host,
so indexes find its resources. Clients can invent any number of hosts, so hosts with the same resources share a part.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain, product
from typing import Final, NamedTuple, TypeVar
from zlib import crc32

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.first_hop import is_gateway
from meshd.analysis.explain.routing import BriefSelector
from meshd.analysis.traffic.simulation import CallConfiguration, Callers
from meshd.analysis.traffic.values import ANY_TEXT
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
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.request.exchange import namespace_of

T = TypeVar("T")

UNKNOWN_ADDRESSES: Final = "240.240"
"""The block of addresses for services whose addresses are unknown. Source: Istio assigns addresses of this block itself."""


class _Workload(NamedTuple):
    namespace: str
    labels: Mapping[str, str]


class Selection(NamedTuple):
    """The positions of the resources that name the hosts of a call."""

    routes: frozenset[int]
    services: frozenset[int]
    destination_rules: frozenset[int]


@attrs.frozen(eq=False)
class Narrowing:
    """The indexes of one configuration. Their values are positions in the fields of its mesh."""

    config: MeshConfiguration
    callers: Callers

    def select(self, kind: CallKind) -> Selection:
        """Calls with the same selection can share a part of the configuration."""
        return self._selection(self._hosts_of(kind))

    def to(self, kinds: Collection[CallKind]) -> CallConfiguration:
        """The part of the configuration for some kinds of calls."""
        mesh = self.config.mesh
        called = {host for kind in kinds for host in self._hosts_of(kind)}
        rules = _at(mesh.virtual_services, self._selection(called).routes)
        needed = self._selection(called.union(*map(destination_hosts, rules), self._deciding_hosts))
        services = _at(mesh.services, needed.services)
        workloads = (*self._gateways, *(each for service in services for each in self._workloads_of(service)))
        namespaces = self._namespaces(kinds, services, workloads)
        part = attrs.evolve(
            mesh,
            services=tuple(map(_with_address, services)),
            by_host={each.host: tuple(map(_with_address, mesh.by_host[each.host])) for each in services},
            virtual_services=rules,
            destination_rules=_at(mesh.destination_rules, needed.destination_rules),
            authorization_policies=self._policies_of([each.labels for each in workloads], namespaces),
            sidecars=self._sidecars_in(namespaces),
        )
        narrowed = self.config.with_mesh(part)
        narrowed.select_route = BriefSelector()
        return CallConfiguration(narrowed, self.callers)

    def _hosts_of(self, kind: CallKind) -> list[str]:
        hosts = [kind.service]
        # Only the proxy of a caller routes by the Host header.
        if kind.host and kind.caller:
            hosts.append(resolve(kind.host, namespace_of(kind.caller)))
        # An asterisk from a client is no wildcard. As one, it would select the whole mesh.
        return [host if host in self.config.mesh.by_host else host.replace("*", ANY_TEXT) for host in hosts if host]

    def _selection(self, hosts: Collection[str]) -> Selection:
        exact, wildcards = self._services
        return Selection(
            frozenset(index for host in hosts for index in self._routes.overlapping(host)),
            frozenset(index for host in hosts for index in (*exact.get(host, ()), *wildcards.overlapping(host))),
            frozenset(index for host in hosts for index in self._destination_rules.overlapping(host)),
        )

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


def group_calls(calls: Iterable[RecordedCalls], sides: Sequence[Narrowing]) -> list[list[RecordedCalls]]:
    """The calls that can share a part of each configuration. Groups, callers and calls with most requests come first."""
    busiest = sorted(calls, key=lambda each: -each.count)
    # A configuration keeps only some snapshots, so the calls of a caller must follow each other.
    by_caller = grouped((recorded.kind.caller, recorded) for recorded in busiest)
    groups: dict[tuple[Selection, ...], list[RecordedCalls]] = {}
    for recorded in chain.from_iterable(by_caller.values()):
        groups.setdefault(tuple(side.select(recorded.kind) for side in sides), []).append(recorded)
    return sorted(groups.values(), key=lambda group: -sum(each.count for each in group))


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
