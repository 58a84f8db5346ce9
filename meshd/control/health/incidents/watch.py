"""Applies the rules for incidents after the reports of proxies, and keeps their last result."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import Final

import attrs
import trio

from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import destination_hosts
from meshd.control.graph.activity import ServiceActivity
from meshd.control.graph.builder import SLOT, CallReports, Report, build_graph_edges, service_of
from meshd.control.graph.routes import RouteReports
from meshd.control.health.incidents.changes import ChangeScopes
from meshd.control.health.incidents.downtime_entries import join_downtimes
from meshd.control.health.incidents.downtime_watch import DowntimeWatch
from meshd.control.health.incidents.entries import Entry, incident_entries
from meshd.control.health.incidents.history import CallGraph, History, owners_of
from meshd.control.health.incidents.rules import Assessment, Incident, assess
from meshd.control.health.incidents.screening import Screening

MAX_SEARCHES: Final = 20
"""The services that a round searches first. Those that have waited longest are chosen."""
MAX_SWEEPS: Final = 4
"""The rounds in a row that search all services without a symptom, because many have got worse together."""
PAUSE_FACTOR: Final = 20.0
"""A round is followed by a pause this many times as long, so a large outage takes little CPU time."""
MAX_PAUSE: Final = 20.0
"""Seconds. After a longer pause, a short incident would be missed."""
SEARCH_PERIOD: Final = 30.0
"""Seconds after the slots of a worse report are complete, within which a symptom has lasted long enough to be found."""


@attrs.define(eq=False)
class IncidentWatch:
    """The incidents of a mesh. It reads the reports of proxies from its creation on."""

    _reports: CallReports
    _routes: RouteReports
    _activity: ServiceActivity
    _wall_clock: Callable[[], float]
    _downtimes: DowntimeWatch
    _long_polls: Callable[[str], Iterable[str]] = attrs.field(kw_only=True)
    """Returns the paths that a service declares."""
    _scopes: ChangeScopes = attrs.field(kw_only=True)
    _mesh: Callable[[], Mesh | None] = attrs.field(kw_only=True)
    _screening: Screening = attrs.field(factory=Screening, init=False)
    _assessment: Assessment = attrs.field(factory=Assessment, init=False)
    _shown: Sequence[Incident] = attrs.field(default=(), init=False)
    """Its incidents, except while many services still wait for their search."""
    _graph: CallGraph = attrs.field(factory=lambda: CallGraph.of((), {}), init=False)
    _generation: int = attrs.field(default=0, init=False)
    _searched_at: dict[str, float] = attrs.field(factory=dict, init=False)
    _sweeps_left: int = attrs.field(default=0, init=False)
    _rules: Sequence[NamedResource[VirtualService]] = attrs.field(default=(), init=False)
    _routed: frozenset[str] = attrs.field(default=frozenset(), init=False)
    """The destinations of these rules."""
    _reported: trio.Event = attrs.field(factory=trio.Event, init=False)

    def __attrs_post_init__(self) -> None:
        self._reports.readers.append(self._read)

    def entries(self) -> Sequence[Entry]:
        """Return the incidents that continue, and then those that have ended within the last hour.

        Each call also follows the downtimes, so it must come every few seconds, as from ``IncidentLog``.
        """
        self._downtimes.update()
        entries = incident_entries(self._shown, self._wall_clock())
        return join_downtimes(entries, self._downtimes.downtimes, self._downtimes.states)

    def _read(self, report: Report) -> None:
        self._screening.add(report)
        self._routes.add_hanging(report)
        self._reported.set()

    async def run(self) -> None:
        """Assess the mesh whenever a slot is complete, until cancelled. A mesh without bad calls costs nothing."""
        # After a bug has ended this job, its last result must not stay for ever.
        self._assessment, self._shown, pause = Assessment(), (), 0.0
        while True:
            if not (self._assessment.traces or self._worse_services()):
                self._reported = trio.Event()
                await self._reported.wait()
            until_next_slot = SLOT - (self._wall_clock() - self._activity.lateness) % SLOT
            await trio.sleep(max(until_next_slot, pause))
            began = trio.current_time()
            await self.update()
            pause = 0.0 if self._sweeps_left else min(PAUSE_FACTOR * (trio.current_time() - began), MAX_PAUSE)

    async def update(self) -> None:
        """Assess the mesh once. If that finds new symptoms, all services that have got worse are searched."""
        worse = self._worse_services()
        self._searched_at = {service: self._searched_at.get(service, 0.0) for service in worse}
        if not (worse or self._assessment.traces):
            self._sweeps_left, self._shown = 0, self._assessment.incidents
            return
        history, assessment = self._history(), self._assessment
        if not self._sweeps_left:
            first = sorted(worse, key=self._searched_at.__getitem__)[:MAX_SEARCHES]
            assessment = await self._assess(history, assessment, first, only_new=False)
            if len(first) < len(worse) and assessment.services - self._assessment.services:
                self._sweeps_left = MAX_SWEEPS
        if self._sweeps_left:
            known = assessment.services
            others = [service for service in worse if service not in known]
            assessment = await self._assess(history, assessment, others, only_new=True)
            has_spread = bool(assessment.services - self._assessment.services)
            self._sweeps_left = self._sweeps_left - 1 if has_spread else 0
        self._assessment = assessment
        # The next sweep can take longer than a notification waits for further incidents.
        if not self._sweeps_left or len(set(worse) - assessment.services) <= MAX_SEARCHES:
            self._shown = assessment.incidents

    async def _assess(
        self, history: History, before: Assessment, services: Sequence[str], *, only_new: bool
    ) -> Assessment:
        self._searched_at |= dict.fromkeys(services, history.now)
        steps = assess(history, before, services, only_new=only_new)
        while True:
            try:
                next(steps)
            except StopIteration as stop:
                assessment: Assessment = stop.value
                return assessment
            await trio.lowlevel.checkpoint()

    def _worse_services(self) -> list[str]:
        nodes = self._reports.nodes
        worse = self._screening.worse_since(self._wall_clock() - self._activity.lateness - SEARCH_PERIOD)
        return list(dict.fromkeys(service_of(nodes[target]) if target in nodes else target for target in worse))

    def _history(self) -> History:
        reports, activity = self._reports, self._activity
        instances = activity.by_service()
        if reports.generation != self._generation:
            self._generation = reports.generation
            edges = build_graph_edges(reports.accounts, reports.nodes)
            self._graph = CallGraph.of(edges, owners_of(instances, activity.served))
        return History(
            self._graph,
            self._wall_clock(),
            activity.lateness,
            instances=instances,
            served=activity.served,
            routes=self._routes.histories,
            events=activity.mesh_events,
            streams=cache(self._routes.streams),
            declared_polls=self._long_polls,
            concerns=self._scopes.concerns,
            is_configured=self._is_configured,
        )

    def _is_configured(self, host: str) -> bool:
        mesh = self._mesh()
        if mesh is None or host in mesh.by_host:
            return True
        if mesh.virtual_services is not self._rules:
            self._rules = mesh.virtual_services
            self._routed = frozenset(each for rule in self._rules for each in destination_hosts(rule))
        return host in self._routed
