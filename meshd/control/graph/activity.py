"""Finds the instances of each service and its events, for incidents, ``meshd describe`` and the console."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

import attrs

from meshd.control.graph.builder import HOUR, MINUTE, CallReports, Window, complete_window, report_lateness
from meshd.control.graph.events import change_events, events_between, instance_events, rollout_events
from meshd.control.graph.instances import Instance, Instances, Location, instance_rows
from meshd.control.registry.pods import PodIndex, is_injected
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node, NodeKey
from meshd.control.sources.sidecars.workloads import Workload
from meshd.control.store.changes import Change
from meshd.grouping import grouped
from meshd.protocol.messages.builds import BUILD_CREATED
from meshd.protocol.messages.docker import ContainerStatus
from meshd.protocol.messages.operator import Event, InstanceTraffic
from meshd.protocol.messages.rollouts import RolloutRow


@attrs.define(eq=False)
class ServiceActivity:
    """Reads the reports of proxies from its creation on."""

    _reports: CallReports
    _nodes: Nodes
    _wall_clock: Callable[[], float]
    _changes: Callable[[], Iterable[Change]] = tuple
    _rollouts: Callable[[], Iterable[RolloutRow]] = tuple
    containers: Callable[[], Mapping[str, Sequence[ContainerStatus]]] = dict
    """Returns what the agents of Docker machines report, by machine."""
    instances: Instances = attrs.field(init=False)
    _started: float = attrs.field(init=False)
    _pods: PodIndex = attrs.field(factory=PodIndex, init=False)

    def __attrs_post_init__(self) -> None:
        self._started = self._wall_clock()
        self.instances = Instances(self._locate)
        self._reports.readers.append(self.instances.add)
        self._nodes.on_leave = self.instances.note_leave

    @property
    def nodes(self) -> Nodes:
        """The registry of the proxies."""
        return self._nodes

    @property
    def lateness(self) -> float:
        """The seconds after which all proxies have reported a moment."""
        return report_lateness(len(self._nodes.local_and_remote), is_relayed=bool(self._nodes.remote))

    def window(self, seconds: float) -> Window:
        """Return the last seconds for which all reports have arrived."""
        return complete_window(self._wall_clock(), seconds, self.lateness, self._started)

    def by_service(self) -> Mapping[str, Sequence[Instance]]:
        """Return the instances by the host of their service, or else by the ID of their workload."""
        self._follow_pods()
        self._follow_containers()
        nodes = self._reports.nodes

        def service_of(instance: Instance) -> str:
            node = nodes.get(instance.workload)
            return (node.service if node is not None else instance.service) or instance.workload

        return grouped((service_of(instance), instance) for instance in self.instances)

    def last_good_calls(self) -> dict[str, float]:
        """Return when other proxies have last seen a good call to or from each workload."""
        latest: dict[str, float] = {}
        for account in self._reports.accounts:
            key = account.key
            other = key.source if key.reporter == key.target else key.target
            latest[other] = max(latest.get(other, 0.0), account.history.last_good)
        return latest

    def rows(self, service: str) -> tuple[InstanceTraffic, ...]:
        """Return the last minute of each instance of a service."""
        return self._rows_of(self.by_service().get(service, ()))

    def rows_of_workloads(self, namespace: str, workloads: Sequence[tuple[str, str]]) -> tuple[InstanceTraffic, ...]:
        """Return the same for the workloads with these names and addresses, whichever service they count for.

        A registered workload has the name of its proxy, which its service account may follow. A pod has its own name,
        and an address without a port.
        """
        self._follow_pods()
        self._follow_containers()
        names = {each for name, _ in workloads for each in (name, name.rpartition(".")[0])}
        hosts = {address for _, address in workloads if address}
        own = [
            instance
            for instance in self.instances
            if instance.workload.startswith(f"{namespace}/")
            and (instance.location.name in names or instance.location.host in hosts)
        ]
        return self._rows_of(own)

    def _rows_of(self, own: Sequence[Instance]) -> tuple[InstanceTraffic, ...]:
        return instance_rows(self.instances, own, self.window(MINUTE), self._wall_clock())

    def events(self, service: str) -> tuple[Event, ...]:
        """Return the events of a service within the last hour."""
        own = self.by_service().get(service, ())
        events = (*self.mesh_events(service), *instance_events(own))
        now = self._wall_clock()
        return events_between(events, now - HOUR, now)

    def mesh_events(self, service: str) -> tuple[Event, ...]:
        """Return the changes of the configuration, and the last step of a service's Rollout."""
        return (*change_events(self._changes()), *rollout_events(self._rollouts(), service))

    def _follow_pods(self) -> None:
        pods = self._nodes.pods
        if pods.has_same_pods(self._pods):
            return
        self._pods = pods
        for instance in self.instances:
            if (node := self._node_of(instance.key)) is not None:
                restarts, last_exit = pods.restarts_of(node.workload)
                # The kubelet forgets the last end of a container when it removes that container.
                if restarts:
                    instance.note_platform(restarts, last_exit)

    def _follow_containers(self) -> None:
        by_machine = self.containers()
        if not by_machine:
            return
        restarted = {
            container_hostname(status.name, machine): status
            for machine, statuses in by_machine.items()
            for status in statuses
            if status.restarts
        }
        machines = tuple(container_hostname("", machine) for machine in by_machine)
        for instance in self.instances:
            hostname = instance.location.machine
            if status := restarted.get(hostname):
                instance.note_platform(status.restarts, status.finished or self._wall_clock())
            elif instance.restarts and hostname.endswith(machines) and not self.instances.has_left(instance):
                # Docker counts from 0 again when a user starts the container.
                instance.note_platform(0, 0.0)

    def _node_of(self, key: object) -> Node | None:
        assert isinstance(key, NodeKey)
        return self._nodes.get(key) or self._nodes.remote.get(key)

    def _locate(self, key: object) -> Location | None:
        assert isinstance(key, NodeKey)
        if (node := self._node_of(key)) is not None:
            # The restarts of a new instance's pod must be read, even if no pod changes.
            self._pods = PodIndex()
            return _location_of(node.workload)
        silent = self._nodes.silent.get(key)
        if silent is None:
            return None
        return _location_of(silent.endpoint[0]) if silent.endpoint else Location(key.name)


def _location_of(workload: Workload) -> Location:
    # The proxy of a pod has this word instead of a service in its name.
    machine = workload.hostname.removeprefix("sidecar.")
    return Location(workload.node, *workload.place, machine, is_injected(workload) or is_container(workload))


def is_container(workload: Workload) -> bool:
    """Whether the agent of a Docker machine has started this sidecar."""
    return bool(workload.registration.ports) or BUILD_CREATED in dict(workload.registration.labels)


def container_hostname(container: str, machine: str) -> str:
    """Return ``Workload.hostname`` for the sidecar of a container."""
    return f"{container}.{machine}".replace("_", "-")
