"""Joins the instances of each service with their calls and its events, for incidents, ``meshd describe`` and the console."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

import attrs

from meshd.config.model.hosts import namespace_of
from meshd.control.graph.builder import HOUR, MINUTE, CallReports, Window, complete_window, report_lateness
from meshd.control.graph.events import change_events, events_between, instance_events, rollout_events
from meshd.control.graph.served import CallsByProxy, ServedCalls, instance_row
from meshd.control.instances.instance import Instance
from meshd.control.instances.inventory import Inventory
from meshd.control.instances.summary import summarize
from meshd.control.registry.proxies import Nodes
from meshd.control.store.changes import Change
from meshd.grouping import grouped
from meshd.protocol.messages.operator import Event, GraphNode, InstanceSummary, InstanceTraffic
from meshd.protocol.messages.rollouts import RolloutRow


@attrs.define(eq=False)
class ServiceActivity:
    """Reads the reports of proxies from its creation on."""

    _reports: CallReports
    _nodes: Nodes
    _inventory: Inventory
    _wall_clock: Callable[[], float]
    _changes: Callable[[], Iterable[Change]]
    _rollouts: Callable[[], Iterable[RolloutRow]]
    _served: CallsByProxy = attrs.field(factory=CallsByProxy, init=False)
    _started: float = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._started = self._wall_clock()
        self._reports.readers.append(self._served.add)

    @property
    def lateness(self) -> float:
        """The seconds after which all proxies have reported a moment."""
        return report_lateness(len(self._nodes.local_and_remote), is_relayed=bool(self._nodes.remote))

    @property
    def served(self) -> Mapping[object, ServedCalls]:
        """The calls by ``Instance.proxy``."""
        return self._served.calls

    @property
    def known_seconds(self) -> float:
        """How far back the reports reach, at most an hour."""
        return min(HOUR, self._wall_clock() - min(self._started, self._reports.first_call))

    def window(self, seconds: float) -> Window:
        """Return the last seconds for which all reports have arrived."""
        return complete_window(self._wall_clock(), seconds, self.lateness, self._started, self._reports.first_call)

    def is_partial(self, seconds: float) -> bool:
        """Whether the control plane started within the last seconds."""
        return self.window(seconds).seconds < complete_window(self._wall_clock(), seconds, self.lateness, 0.0).seconds

    def by_service(self) -> Mapping[str, Sequence[Instance]]:
        """Return the instances that have reported within the last hour, under the name for which their calls count."""
        nodes, served = self._reports.nodes, self.served

        def service_of(instance: Instance) -> str:
            node = nodes.get(instance.workload)
            return instance.owner if node is None else node.service or node.id

        return grouped(
            (service_of(instance), instance) for instance in self._inventory.all() if instance.proxy in served
        )

    def instances(self, name: str) -> Sequence[Instance]:
        """Return the present instances of a service by its host, or of a workload by its ID."""
        if "/" not in name:
            return self._inventory.of(name)
        return [instance for instance in self._inventory.all() if instance.is_present and instance.workload == name]

    def instance_at(self, namespace: str, name: str) -> Sequence[Instance]:
        """Return the instance whose pod or proxy has a name, if there is one."""
        own = (each for each in self._inventory.all() if each.is_present and each.namespace == namespace)
        return [each for each in own if name in (each.id.name, each.proxy and each.proxy.name)]

    def rows(self, instances: Iterable[Instance], seconds: float = MINUTE) -> tuple[InstanceTraffic, ...]:
        """Return the state and the last seconds of each instance, the faulty ones first."""
        window = self.window(seconds)
        rows = (instance_row(instance, self.served.get(instance.proxy), window) for instance in instances)
        return tuple(sorted(rows, key=lambda row: (not row.faulty, -row.errors, row.name)))

    def rows_of(self, name: str, seconds: float = MINUTE) -> tuple[InstanceTraffic, ...]:
        """Return the rows of a service or workload. An instance that has left has one while it has recent calls."""
        left = (instance for instance in self.by_service().get(name, ()) if not instance.is_present)
        return (*self.rows(self.instances(name), seconds), *(row for row in self.rows(left, seconds) if row.rate))

    def without_proxies(self, known: Collection[GraphNode]) -> Iterator[GraphNode]:
        """Yield the services that the graph lacks, because none of their instances has a proxy."""
        names = {name for node in known for name in (node.id, node.service)}
        for host in self._inventory.gone():
            if host not in names:
                names.add(host)
                yield GraphNode(host, host, namespace_of(host), "service", host)
        for instance in self._inventory.all():
            if instance.is_in_mesh and instance.is_present and instance.services:
                if names.isdisjoint((instance.workload, *instance.services)):
                    yield GraphNode(instance.owner, instance.owner, instance.namespace, "service", instance.owner)

    def summaries(self, nodes: Iterable[GraphNode]) -> Iterator[InstanceSummary]:
        """Yield the summaries of the services and workloads of these nodes."""
        by_workload = grouped((each.workload, each) for each in self._inventory.all() if each.is_present)
        own = [node for node in nodes if node.kind not in ("outside", "unknown")]
        for host in dict.fromkeys(node.service for node in own if node.service):
            yield summarize(host, self._inventory.of(host))
        yield from (summarize(node.id, by_workload[node.id]) for node in own if node.id in by_workload)

    def events(self, service: str) -> tuple[Event, ...]:
        """Return the events of a service within the last hour."""
        own = {instance.id: instance for instance in (*self.by_service().get(service, ()), *self.instances(service))}
        created = [instance for instance in own.values() if not instance.is_missing]
        events = (*self.mesh_events(service), *instance_events(created))
        now = self._wall_clock()
        return events_between(events, now - HOUR, now)

    def mesh_events(self, service: str) -> tuple[Event, ...]:
        """Return the changes of the configuration, and the last step of a service's Rollout."""
        return (*change_events(self._changes()), *rollout_events(self._rollouts(), service))
