"""Collects what Docker, Kubernetes and the sidecars know about the instances of each service, also without calls."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final

import attrs
import trio

from meshd.config.model.discovery.kubernetes import controller_of
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import service_host
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.graph.activity import ServiceActivity
from meshd.control.health.incidents.downtime import Downtime, ServiceState, follow_downtimes
from meshd.control.health.incidents.faults import (
    Fault,
    container_fault,
    pod_fault,
    process_fault,
    sidecar_fault,
    silence_fault,
)
from meshd.control.health.lines import first_details
from meshd.control.registry.silent import SilentProxy
from meshd.control.registry.status import Node, workload_of
from meshd.grouping import grouped
from meshd.net.timers import next_tick

INTERVAL: Final = 5.0
"""Seconds between two rounds. A round reads only the memory of the control plane."""
NEW_SILENCE_TIME: Final = 60.0
"""Seconds in which the silence of a proxy can start a downtime. Later, another instance has taken its place."""


@attrs.define(eq=False)
class PlatformWatch:
    """The faults of all services, and their downtimes."""

    _activity: ServiceActivity
    _wall_clock: Callable[[], float]
    _published: Callable[[], object] = lambda: None
    """Returns the mesh, once there is one."""
    _gone: Callable[[], Collection[str]] = tuple
    """Returns the hosts of the services that have lost all their proxies, and that nobody has removed."""
    states: Mapping[str, ServiceState] = attrs.field(factory=dict, init=False)
    downtimes: tuple[Downtime, ...] = attrs.field(default=(), init=False)

    async def run(self) -> None:
        """Update regularly, until cancelled."""
        while True:
            await trio.sleep_until(next_tick(INTERVAL))
            self.update()

    def update(self) -> None:
        """Read the present facts."""
        now, published = self._wall_clock(), self._published()
        mesh = published if isinstance(published, Mesh) else None
        sidecars = grouped(self._sidecars())
        pods = list(self._faulty_pods(mesh, now))
        found = grouped(
            (
                *((service, fault) for service, fault, _ in pods),
                *self._container_faults(),
                *self._process_faults(now),
                *_sidecar_faults(sidecars),
            )
        )
        # An owner that still reports knows better why its instance is silent.
        silent = grouped(self._silence_faults(now))
        found = {**silent, **found}
        # A Service can publish the addresses of pods that are not ready.
        stopped = {pod.status.get("podIP") for _, fault, pod in pods if fault.last_crash is None}
        states = {}
        for service in (*found, *(each.service for each in self.downtimes if not each.has_ended)):
            faults = _one_per_instance(found.get(service, ()))
            has_sidecar = _has_working_sidecar(sidecars.get(service, ()), faults)
            # Without a service, nothing tells which instances do the same work.
            is_unknown = "/" in service and service not in silent
            works = has_sidecar or is_unknown or _has_other_endpoint(mesh, service, stopped)
            states[service] = ServiceState(faults, works)
        self.states = states
        self.downtimes = follow_downtimes(self.downtimes, states, now)

    def describe_faults(self, service: str) -> tuple[str, ...]:
        """Return the facts of the last round that the workloads of a service do not show."""
        faults = self.states.get(service, ServiceState()).faults
        return first_details([fault.text for fault in faults if fault.needs_warning])

    def _sidecars(self) -> Iterator[tuple[str, Node]]:
        for node in self._activity.nodes.local_and_remote:
            registration = node.workload.registration
            if registration.kind == "sidecar" and registration.service:
                yield service_host(registration.service, node.workload.namespace), node

    def _silence_faults(self, now: float) -> Iterator[tuple[str, Fault]]:
        """A proxy stays in the list for a day, and may only have lost its link to the control plane."""
        continuing = {each.service for each in self.downtimes if not each.has_ended}
        silent = [
            (service, proxy)
            for service, proxy in self._silent_proxies()
            if service in continuing or now < proxy.listed_since + NEW_SILENCE_TIME
        ]
        seen_working = self._activity.last_good_calls() if silent else {}
        for service, proxy in silent:
            if seen_working.get(proxy.workload.id, 0.0) <= proxy.listed_since:
                yield service, silence_fault(proxy)

    def _silent_proxies(self) -> Iterator[tuple[str, SilentProxy]]:
        nodes = self._activity.nodes
        for proxy in nodes.silent:
            if proxy.endpoint and proxy.node.service and not proxy.injected:
                yield service_host(proxy.node.service, proxy.node.namespace), proxy
        gateways = [proxy for proxy in nodes.silent if proxy.workload.kind == "gateway"]
        running = {workload_of(node).id for node in nodes.local_and_remote} if gateways else set()
        yield from ((proxy.workload.id, proxy) for proxy in gateways if proxy.workload.id not in running)

    def _container_faults(self) -> Iterator[tuple[str, Fault]]:
        for machine, statuses in self._activity.containers().items():
            for status in statuses:
                if fault := container_fault(status, machine):
                    yield status.host, fault

    def _faulty_pods(self, mesh: Mesh | None, now: float) -> Iterator[tuple[str, Fault, Document]]:
        if mesh is None:
            return
        for pods in self._activity.nodes.pods.with_problems.values():
            for pod in pods:
                if fault := pod_fault(pod, now):
                    yield _service_of(pod, mesh), fault, pod

    def _process_faults(self, now: float) -> Iterator[tuple[str, Fault]]:
        instances, gone = self._activity.instances, self._gone()
        for service, own in self._activity.by_service().items():
            for instance in own:
                if instance.location.has_platform or not (instance.restart_times or instance.has_failed):
                    continue
                # An instance that has left was stopped, replaced or removed, unless its service misses it.
                if instances.has_left(instance) and not (instance.has_failed and service in gone):
                    continue
                if fault := process_fault(instance, own, now):
                    yield service, fault


def _sidecar_faults(sidecars: Mapping[str, Iterable[Node]]) -> Iterator[tuple[str, Fault]]:
    now = trio.current_time()
    for service, nodes in sidecars.items():
        for node in nodes:
            if now >= node.start_deadline and (fault := sidecar_fault(node.workload)):
                yield service, fault


def _service_of(pod: Document, mesh: Mesh) -> str:
    """Return the host of the oldest service that selects a pod, as in the metrics, or else the ID of its workload."""
    for service in mesh.serving.candidates(pod.namespace, pod.labels.items(), ""):
        if selects(service.selector, pod.labels):
            return service.host
    return f"{pod.namespace}/{controller_of(pod.name, pod.labels, pod.status)}"


def _has_working_sidecar(nodes: Iterable[Node], faults: Iterable[Fault]) -> bool:
    """A container without an open port may be a worker, unless its agent reports a fault."""
    faulty = {fault.instance for fault in faults}
    for node in nodes:
        registration = node.workload.registration
        problem = registration.problem if node.workload.hostname in faulty else registration.failure
        if not problem:
            return True
    return False


def _has_other_endpoint(mesh: Mesh | None, host: str, stopped: Collection[object]) -> bool:
    """Whether a service has a ready pod, or an endpoint from a registry or a file."""
    if mesh is None:
        return False
    backends = (backend for service in mesh.by_host.get(host, ()) for backend in mesh.backends_at(service))
    return any(not (each.registered or each.unready or each.host in stopped) for each in backends)


def _one_per_instance(faults: Iterable[Fault]) -> tuple[Fault, ...]:
    """Keep the most important fault of each instance. Of equal ones, the first is from the platform, and says more."""
    merged = []
    for own in grouped((fault.instance, fault) for fault in faults).values():
        fault = max(own, key=lambda each: each.kind)
        if any(each.is_unhealthy for each in own):
            fault = attrs.evolve(fault, is_unhealthy=True, last_crash=None)
        merged.append(fault)
    return tuple(sorted(merged, key=lambda fault: (-fault.kind, fault.instance)))
