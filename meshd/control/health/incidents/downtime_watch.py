"""Follows the downtimes of all services by the inventory, also without calls."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Final

import attrs

from meshd.control.graph.builder import CallReports
from meshd.control.health.incidents.downtime import Downtime, ServiceState, follow_downtimes, service_state
from meshd.control.instances.instance import Instance, State
from meshd.control.instances.inventory import Inventory

NEW_SILENCE_TIME: Final = 60.0
"""Seconds in which the silence of a proxy can start a downtime. Later, another instance has taken its place."""


@attrs.define(eq=False)
class DowntimeWatch:
    """The services whose instances have problems, and their downtimes."""

    _inventory: Inventory
    _reports: CallReports
    _wall_clock: Callable[[], float]
    states: Mapping[str, ServiceState] = attrs.field(factory=dict, init=False)
    downtimes: tuple[Downtime, ...] = attrs.field(default=(), init=False)

    def update(self) -> None:
        """Read the present instances."""
        now = self._wall_clock()
        continuing = {downtime.service for downtime in self.downtimes if not downtime.has_ended}
        last_good_calls = cache(partial(_last_good_calls, self._reports))

        def counts(instance: Instance) -> bool:
            """A proxy stays silent for a day, and may only have lost its link to the control plane."""
            if instance.state is not State.SILENT:
                return True
            is_new = instance.owner in continuing or now < instance.since + NEW_SILENCE_TIME
            is_called = bool(instance.host) or instance.is_gateway
            return is_new and is_called and last_good_calls().get(instance.workload, 0.0) <= instance.since

        services = {instance.owner for instance in self._inventory.all() if instance.has_problem} | continuing
        self.states = {
            service: service_state(service, [*filter(counts, self._inventory.of(service))])
            for service in sorted(services)
        }
        self.downtimes = follow_downtimes(self.downtimes, self.states, now)


def _last_good_calls(reports: CallReports) -> dict[str, float]:
    """Return when other proxies have last seen a good call to or from each workload."""
    latest: dict[str, float] = {}
    for account in reports.accounts:
        key = account.key
        other = key.source if key.reporter == key.target else key.target
        latest[other] = max(latest.get(other, 0.0), account.history.last_good)
    return latest
