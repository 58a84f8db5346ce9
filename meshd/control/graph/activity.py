"""Joins the instances of each service with their calls and its events, for incidents, ``meshd describe`` and the console."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

import attrs

from meshd.control.graph.builder import HOUR, MINUTE, CallReports, Window, complete_window, report_lateness
from meshd.control.graph.events import change_events, events_between, instance_events, rollout_events
from meshd.control.graph.served import CallsByProxy, ServedCalls, instance_row
from meshd.control.instances.instance import Instance
from meshd.control.instances.inventory import Inventory
from meshd.control.registry.proxies import Nodes
from meshd.control.store.changes import Change
from meshd.grouping import grouped
from meshd.protocol.messages.operator import Event, InstanceTraffic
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

    def window(self, seconds: float) -> Window:
        """Return the last seconds for which all reports have arrived."""
        return complete_window(self._wall_clock(), seconds, self.lateness, self._started)

    def by_service(self) -> Mapping[str, Sequence[Instance]]:
        """Return the instances that have reported within the last hour, under the name for which their calls count."""
        nodes, served = self._reports.nodes, self.served

        def service_of(instance: Instance) -> str:
            node = nodes.get(instance.workload)
            return instance.owner if node is None else node.service or node.id

        return grouped(
            (service_of(instance), instance) for instance in self._inventory.all() if instance.proxy in served
        )

    def rows(self, service: str) -> tuple[InstanceTraffic, ...]:
        """Return the last minute of each instance of a service."""
        return self._rows_of(self.by_service().get(service, ()))

    def rows_of_workloads(self, namespace: str, workloads: Sequence[tuple[str, str]]) -> tuple[InstanceTraffic, ...]:
        """Return the same for the workloads with these names and addresses, whichever service they count for.

        A registered workload has the name of its proxy, which its service account may follow. A pod has its own name,
        and an address without a port.
        """
        names = {each for name, _ in workloads for each in (name, name.rpartition(".")[0])}
        hosts = {address for _, address in workloads if address}
        own = []
        for instance in self._inventory.all():
            if instance.proxy is not None and instance.proxy in self.served and instance.namespace == namespace:
                if instance.proxy.name in names or instance.host in hosts:
                    own.append(instance)
        return self._rows_of(own)

    def _rows_of(self, instances: Iterable[Instance]) -> tuple[InstanceTraffic, ...]:
        window, rows = self.window(MINUTE), []
        for instance in instances:
            row = instance_row(instance, self.served[instance.proxy], window)
            if instance.is_present or row.rate:
                rows.append(row)
        return tuple(sorted(rows, key=lambda row: row.name))

    def events(self, service: str) -> tuple[Event, ...]:
        """Return the events of a service within the last hour."""
        own = self.by_service().get(service, ())
        events = (*self.mesh_events(service), *instance_events(own))
        now = self._wall_clock()
        return events_between(events, now - HOUR, now)

    def mesh_events(self, service: str) -> tuple[Event, ...]:
        """Return the changes of the configuration, and the last step of a service's Rollout."""
        return (*change_events(self._changes()), *rollout_events(self._rollouts(), service))
