"""Joins what the platforms and the proxies know about each instance, and keeps the results.

It reads only the memory of the control plane, and only when somebody asks. An instance that works is read again only
when one of its sources has changed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs
import trio

from meshd.config.documents.source import ListedClusters
from meshd.config.kinds.pods import has_ended
from meshd.config.kinds.registry import CORE
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.graph.builder import HOUR, CallReports, Report
from meshd.control.instances.containers import Container, Containers
from meshd.control.instances.endpoints import read_endpoints
from meshd.control.instances.instance import Instance, InstanceId, Platform, State, follow_instance
from meshd.control.instances.kubernetes import as_last_known, pod_id, read_pod, read_unlisted_pod
from meshd.control.instances.missing import gets_proxy, read_missing_pods, workload_of
from meshd.control.instances.processes import Demand, read_process
from meshd.control.instances.reach import failed_connects, unreachable_reason
from meshd.control.instances.sidecars import Proxy, silent_proxy
from meshd.control.instances.starts import StartHistory, record_starts
from meshd.control.registry.pods import PodIndex, is_injected
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node, NodeKey, absence_reason
from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.control.sources.kubernetes.shortages import Shortage
from meshd.control.sources.sidecars.workloads import Workload
from meshd.grouping import grouped
from meshd.incremental.persistent import ChunkCache, difference
from meshd.protocol.messages.docker import ContainerStatus
from meshd.protocol.messages.graph import SERVER
from meshd.protocol.messages.proxy import GoneContainer

MAX_AGE: Final = 1.0
"""Seconds after which the instances are read again, although no source has announced a change."""
MAX_SETTLED_AGE: Final = 60.0
"""The same while the time alone can change none of them."""
MAX_REPORTERS: Final = 20_000
"""Further proxies have no starts and restarts, and are forgotten when they leave."""


class _Sources(NamedTuple):
    """All facts about one instance."""

    pod: Document | None = None
    container: Container | None = None
    proxy: Proxy | None = None
    is_current: bool = True
    """False while the cluster of the pod cannot be read."""

    def has_any_label(self, labels: set[tuple[str, str]]) -> bool:
        if not labels:
            return False
        if self.pod is not None:
            return not labels.isdisjoint(self.pod.labels.items())
        return self.proxy is not None and not labels.isdisjoint(self.proxy.scope.labels)


@attrs.define(eq=False)
class _Reporter:
    """A proxy that has sent a report."""

    node: Node
    history: StartHistory = StartHistory()
    reported_at: float = 0.0
    owner: str = ""
    """Its service, or else its workload."""
    has_calls: bool = False
    served_at: float = -math.inf
    """trio's clock: when it has last reported a call with mutual TLS."""


def _live_pods(documents: Iterable[Document]) -> Iterator[Document]:
    for document in documents:
        is_pod = document.kind == "Pod" and document.key.group == CORE
        if is_pod and not has_ended(document.status):
            yield document


def _namespaces(documents: Iterable[Document]) -> Iterator[Document]:
    for document in documents:
        if document.kind == "Namespace" and document.key.group == CORE:
            yield from (document, *document.elsewhere)


class Inventory:
    """The instances of a mesh. It reads the reports of proxies from its creation on.

    Args:
        nodes: The proxies, and the pods.
        reports: The reports of the proxies, which have their starts.
        containers: What the agents of Docker machines report. None without that feature.
        mesh: Returns the published mesh, once there is one.
        gone: Returns the hosts of the services that have lost all their proxies, and that nobody has removed.
        clusters: The events of pods, and the controllers that lack pods.
        wall_clock: Seconds since the epoch.
    """

    def __init__(
        self,
        nodes: Nodes,
        reports: CallReports,
        *,
        containers: Containers | None,
        mesh: Callable[[], Mesh | None],
        gone: Callable[[], Collection[str]],
        clusters: ClusterDetails,
        wall_clock: Callable[[], float],
    ) -> None:
        self._nodes = nodes
        self.containers = containers
        self._mesh = mesh
        self.gone = gone
        self._clusters = clusters
        self._wall_clock = wall_clock
        self._reporters: dict[NodeKey, _Reporter] = {}
        self._pods = ChunkCache(_live_pods)
        self._namespaces = ChunkCache(_namespaces)
        self._short_since: dict[Shortage, float] = {}
        self._pod_index = PodIndex()
        self._places: dict[NodeKey, tuple[Workload, InstanceId]] = {}
        self._sources: Mapping[InstanceId, _Sources] = {}
        self._instances: Mapping[InstanceId, Instance] = {}
        self._by_service: Mapping[str, Sequence[Instance]] = {}
        self._crashed: Mapping[str, Sequence[Instance]] = {}
        self._read_mesh: Mesh | None = None
        self._read_inputs: tuple[object, ...] = ()
        self._read_at = -math.inf
        self._is_settled = False
        reports.readers.append(self._read_report)
        nodes.on_leave.add(self._note_leave)

    def of(self, service: str) -> tuple[Instance, ...]:
        """Return the present instances of a service, by its host. Those without a service are under their workload."""
        self._update()
        known = self._by_service.get(service, ())
        endpoints = () if self._read_mesh is None else read_endpoints(self._read_mesh, service, known)
        return (*known, *endpoints)

    def with_crashed(self, service: str) -> tuple[Instance, ...]:
        """Return those that exist, and those that have left after a crash. Nobody lists a process that is not started again."""
        created = [instance for instance in self.of(service) if not instance.is_missing]
        return (*created, *self._crashed.get(service, ()))

    def all(self) -> Collection[Instance]:
        """Return all pods, containers and processes, also those that are no longer present."""
        self._update()
        return self._instances.values()

    def forbidden_controllers(self) -> list[str]:
        """Return the kinds whose missing pods are unknown, because their cluster denies the permission."""
        by_cluster = grouped((cluster, str(resource)) for cluster, resource in self._clusters.forbidden())
        return [", ".join(kinds) + (f" in the cluster {name}" if name else "") for name, kinds in by_cluster.items()]

    def container_at(self, proxy: str, address: str) -> str:
        """See ``Containers``."""
        return "" if self.containers is None else self.containers.container_at(proxy, address)

    def gone_containers(self, hosts: tuple[str, ...]) -> tuple[GoneContainer, ...]:
        """See ``Containers``."""
        return () if self.containers is None else tuple(self.containers.gone_containers(hosts))

    def _read_report(self, report: Report) -> None:
        key = report.key
        assert isinstance(key, NodeKey)
        node = self._nodes.get_recent(key) or self._nodes.remote.get(key)
        if node is not None and key not in self._reporters and len(self._reporters) < MAX_REPORTERS:
            self._reporters[key] = _Reporter(node)
        reporter = self._reporters.get(key)
        if reporter is None:
            return
        reporter.node, reporter.reported_at = node or reporter.node, report.now
        reporter.owner = report.reporter.service or report.reporter.id
        reporter.has_calls |= any(row.way == SERVER or report.reporter.kind == "gateway" for row, _ in report.rows)
        if any(row.way == SERVER and row.secure for row, _ in report.rows):
            reporter.served_at = trio.current_time()
        if report.starts is not None:
            self._set_history(reporter, record_starts(reporter.history, report.starts, report.now))

    def _note_leave(self, key: NodeKey) -> None:
        if (reporter := self._reporters.get(key)) is not None:
            self._set_history(reporter, attrs.evolve(reporter.history, has_unregistered=True))

    def _set_history(self, reporter: _Reporter, history: StartHistory) -> None:
        if history is not reporter.history:
            reporter.history, self._read_at = history, -math.inf

    def _update(self) -> None:
        now, mesh = self._wall_clock(), self._mesh()
        statuses = {} if self.containers is None else self.containers.statuses()
        nodes, listed = self._nodes, self._nodes.listed_clusters()
        shortages = self._clusters.shortages()
        inputs = (
            nodes.unsaved,
            nodes.interruptions,
            nodes.failure_reports,
            nodes.pods,
            id(mesh),
            statuses,
            listed,
            shortages,
        )
        max_age = MAX_SETTLED_AGE if self._is_settled else MAX_AGE
        if inputs == self._read_inputs and 0 <= now - self._read_at < max_age:
            return
        selectors = _changed_selectors(self._read_mesh, mesh)
        self._read_inputs, self._read_at, self._read_mesh = inputs, now, mesh
        sources = self._find_sources(statuses, listed, now)
        demand = self._demand()
        instances = {}
        for instance_id, own in sources.items():
            instance = self._instances.get(instance_id)
            has_changed = own != self._sources.get(instance_id) or own.has_any_label(selectors)
            if instance is None or has_changed or not _is_settled(instance):
                seen = self._read(instance_id, own, mesh, now, demand)
                instance = follow_instance(instance, seen, now)
            instances[instance_id] = instance
        for seen in self._find_missing_pods(shortages, instances.values(), mesh, now):
            instances[seen.id] = follow_instance(self._instances.get(seen.id), seen, now)
        self._sources, self._instances = sources, instances
        self._is_settled = all(map(_is_settled, instances.values()))
        self._group_by_service(instances)

    def _group_by_service(self, instances: Mapping[InstanceId, Instance]) -> None:
        present = (instance for instance in instances.values() if instance.is_present)
        self._by_service = grouped((host, each) for each in present for host in each.services or (each.workload,))
        crashed = (instance for instance in instances.values() if instance.crashes and not instance.is_present)
        self._crashed = grouped((host, each) for each in crashed for host in each.services)

    def _read(
        self, instance_id: InstanceId, sources: _Sources, mesh: Mesh | None, now: float, demand: Demand
    ) -> Instance:
        pod, container, proxy, is_current = sources
        if pod is not None:
            instance = read_pod(pod, proxy, mesh, now, self._clusters.events.of)
            return instance if is_current else as_last_known(instance)
        if instance_id.platform is Platform.DOCKER:
            assert self.containers is not None
            return self.containers.read_container(instance_id, container, proxy, mesh)
        assert proxy is not None
        if instance_id.platform is Platform.KUBERNETES:
            return read_unlisted_pod(instance_id, proxy, mesh)
        return read_process(instance_id, proxy, mesh, now, demand)

    def _find_missing_pods(
        self, shortages: Sequence[Shortage], existing: Iterable[Instance], mesh: Mesh | None, now: float
    ) -> list[Instance]:
        self._short_since = {shortage: self._short_since.get(shortage, now) for shortage in shortages}
        if not shortages:
            return []
        namespaces = {(each.cluster, each.name): each.labels for each in self._namespaces(self._nodes.documents)}
        # A sidecar that the user has added can have any name.
        with_proxy = {instance.workload for instance in existing if instance.is_pod and instance.is_in_mesh}
        missing = []
        for shortage, since in self._short_since.items():
            labels: Mapping[str, str] = namespaces.get((shortage.cluster, shortage.namespace), {})
            if workload_of(shortage) in with_proxy or gets_proxy(shortage, labels, mesh):
                missing += read_missing_pods(shortage, now - since, mesh, self._clusters.events.of)
        return missing

    def _demand(self) -> Demand:
        last_starts: dict[str, float] = {}
        for key, reporter in self._reporters.items():
            if self._nodes.get(key) or key in self._nodes.remote:
                last_starts[reporter.owner] = max(last_starts.get(reporter.owner, 0.0), reporter.history.started)
        called = {reporter.owner for reporter in self._reporters.values() if reporter.has_calls}
        return Demand(called, frozenset(self.gone()), last_starts)

    def _find_sources(
        self, statuses: Mapping[str, Sequence[ContainerStatus]], listed: ListedClusters, now: float
    ) -> dict[InstanceId, _Sources]:
        sources = {}
        for pod in self._pods(self._nodes.documents):
            sources[pod_id(pod)] = _Sources(pod, is_current=listed.complete or pod.cluster in listed.names)
        for machine, of_machine in statuses.items():
            for status in of_machine:
                container = Container(machine, status)
                sources[container.id] = _Sources(container=container)
        places = self._places if self._nodes.pods.has_same_pods(self._pod_index) else {}
        self._places, self._pod_index = {}, self._nodes.pods
        for proxy in self._proxies(now):
            workload, instance_id = places.get(proxy.key, (None, None))
            if instance_id is None or workload != proxy.workload or proxy.has_left:
                instance_id = _find_place(proxy, self._pod_index, self.containers)
            self._places[proxy.key] = proxy.workload, instance_id
            own = sources.get(instance_id, _Sources())
            if own.proxy is not None:
                # A container has the name of the one that it has replaced, or a pod has several proxies.
                instance_id, own = InstanceId(instance_id.platform, proxy.key.spiffe_id, proxy.key.name), _Sources()
            sources[instance_id] = own._replace(proxy=proxy)
        return sources

    def _proxies(self, now: float) -> Iterator[Proxy]:
        """Yield the registered proxies, then the silent ones, then those that have left, the latest first."""
        nodes, trio_time = self._nodes, trio.current_time()
        left, tunnels = dict(self._reporters), nodes.tunnels()
        failures = failed_connects(nodes, trio_time)

        def history_of(key: NodeKey) -> StartHistory:
            reporter = left.pop(key, None)
            return StartHistory() if reporter is None else reporter.history

        for node in nodes.local_and_remote:
            is_connected = node.key in nodes.remote_connected or not absence_reason(node, trio_time, nodes.limits.ttl)
            is_starting = trio_time < node.start_deadline
            workload = tunnels.with_route(node.workload)
            served_at = left[node.key].served_at if node.key in left else -math.inf
            reason = unreachable_reason(node, failures, served_at)
            history = history_of(node.key)
            yield Proxy(
                node.key, workload, node.scope, history, is_starting, not is_connected, unreachable_reason=reason
            )
        for silent in nodes.silent:
            key = NodeKey(silent.spiffe_id, silent.node.name)
            if key not in nodes.remote:
                yield silent_proxy(silent, history_of(key))
        for key, reporter in sorted(left.items(), key=lambda pair: -pair[1].reported_at):
            if reporter.reported_at < now - HOUR:
                del self._reporters[key]
            else:
                yield Proxy(key, reporter.node.workload, reporter.node.scope, reporter.history, has_left=True)


def _find_place(proxy: Proxy, pods: PodIndex, containers: Containers | None) -> InstanceId:
    """Return the ID of the pod, container or process of a proxy."""
    # The address of a proxy that has left may belong to another pod by now.
    pod = None if proxy.has_left else pods.pod_of(proxy.workload)
    if pod is not None:
        return pod_id(pod)
    platform = Platform.KUBERNETES if is_injected(proxy.workload) else Platform.PROCESS
    container = None if containers is None else containers.container_id(proxy.workload)
    return container or InstanceId(platform, proxy.key.spiffe_id, proxy.key.name)


def _is_settled(instance: Instance) -> bool:
    """Whether it stays the same until one of its sources changes."""
    if instance.is_in_crash_loop:
        return False
    if instance.is_pod:
        # The time limits of a start run out, and events arrive later than the status.
        return instance.state not in (State.STARTING, State.WAITING, State.FAILED, State.HELD)
    if instance.id.platform is Platform.PROCESS and instance.crashes and not instance.is_registered:
        # Whether it is missed depends on the other instances.
        return False
    # Nothing announces the end of a start period, or the return of a proxy.
    return instance.state not in (State.STARTING, State.UNKNOWN)


def _changed_selectors(before: Mesh | None, mesh: Mesh | None) -> set[tuple[str, str]]:
    """Return the labels in the selectors of the services that have changed."""
    removed, added = difference(before.services if before else (), mesh.services if mesh else ())
    return {label for service in set(removed) ^ set(added) for label in service.selector}
