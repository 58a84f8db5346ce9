"""Opens the parts that judge calls: their record, the guards of changes, and incidents."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

import attrs

from meshd.analysis.traffic.fields import ComparedParts, comparing_rules, secret_names_of
from meshd.app.control.ca import Ca
from meshd.app.control.effects import scope_of
from meshd.app.control.pipeline import ConfigPipeline
from meshd.app.control.proxies import ProxyRegistry
from meshd.app.control.startup import Startup
from meshd.app.control.state import OpenState
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.control.api.requests import Refusal
from meshd.control.features import FeatureParts, rollout_rows
from meshd.control.graph.activity import ServiceActivity
from meshd.control.graph.builder import report_interval, report_lateness
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.guards.watch import ChangeGuards
from meshd.control.health.incidents.changes import ChangeScopes
from meshd.control.health.incidents.downtime_watch import DowntimeWatch
from meshd.control.health.incidents.watch import IncidentWatch
from meshd.control.health.notifications.log import IncidentLog
from meshd.control.peers.table import Peers
from meshd.incremental.lists import ListMapper
from meshd.masking import is_secret_name
from meshd.protocol.messages.calls import MAX_SECRET_NAMES, MAX_VALUES, ComparedNames, RecordedCalls

if TYPE_CHECKING:
    from meshd.app.control.explain import Explainer
    from meshd.protocol.messages.evaluation import TrafficRequest

GUARDS_DIRECTORY: Final = "guards"
NAME_SEARCH_INTERVAL = 30.0
"""Seconds between two searches for compared names. In a large mesh, one search takes a part of a second."""


@attrs.frozen(eq=False)
class Watchers:
    """The parts that the checks and the API ask about calls."""

    activity: ServiceActivity
    explainer: Callable[[], Explainer]
    """Loads its modules for the first request. Raises Refusal before the first configuration."""
    calls: RecordedCallsApi
    guards: ChangeGuards
    incidents: IncidentWatch


def open_watchers(
    startup: Startup,
    state: OpenState,
    ca: Ca,
    registry: ProxyRegistry,
    pipeline: ConfigPipeline,
    *,
    features: Sequence[FeatureParts],
) -> Watchers:
    """Create them with the recorded calls of the last run."""
    clock, nodes, graph, inventory = startup.deps.wall_clock, registry.nodes, registry.graph, registry.inventory

    def mesh() -> Mesh | None:
        return state.publisher.mesh

    history = pipeline.changer.history
    rollouts = partial(rollout_rows, features)
    activity = ServiceActivity(graph, nodes, inventory, clock, lambda: history.recorded.changes, rollouts)
    downtimes = DowntimeWatch(inventory, graph, clock)

    @cache
    def explainer() -> Explainer:
        if reason := pipeline.unready_reason():
            raise Refusal(503, "not_ready", reason, retry_after=1)
        from meshd.app.control.explain import Explainer

        return Explainer(
            documents=lambda: pipeline.documents,
            findings=lambda: pipeline.findings,
            mesh=mesh,
            work=startup.deps.work,
            clock=clock,
            authority=ca.authority,
            nodes=nodes,
            activity=activity,
        )

    def proposal_delay() -> float:
        """The record of a server covers days. In ``meshd up``, the only call of a kind may be a second old."""
        is_project = any(document.is_project_default for document in pipeline.documents)
        return report_lateness(len(nodes), is_relayed=False) if is_project else 0.0

    names, evaluate = ComparedNameSearch(mesh, clock), partial(_evaluate, explainer, pipeline, registry.peers)
    calls = RecordedCallsApi(state.directory / "calls.jsonl", clock, mesh, names, evaluate, proposal_delay)
    calls.load()
    scopes = ChangeScopes()
    guards = ChangeGuards(
        pipeline.changer,
        graph,
        state.directory / GUARDS_DIRECTORY,
        clock,
        name=lambda: registry.peers.local().name,
        interval=lambda: report_interval(len(nodes)),
        scope_of=lambda old, new: scope_of(old, new, mesh(), nodes.local_and_remote, graph),
        routes=calls.route_reports,
        record=calls,
        on_change=scopes.add,
    )
    incidents = IncidentWatch(
        graph, calls.route_reports, activity, clock, downtimes, long_polls=calls.long_polls, scopes=scopes, mesh=mesh
    )
    log = IncidentLog(incidents.entries)
    startup.add_jobs(calls.run, guards.run, guards.follow_history, incidents.run, log.run)
    return Watchers(activity, explainer, calls, guards, incidents)


async def _evaluate(
    get_explainer: Callable[[], Explainer],
    pipeline: ConfigPipeline,
    peers: Peers,
    calls: Sequence[RecordedCalls],
    request: TrafficRequest,
) -> bytes:
    explainer = get_explainer()
    from meshd.app.control.traffic import evaluate

    silent = tuple(node.scope for node in explainer.nodes.local_and_remote if not node.counts_calls)
    builder, lost = pipeline.mesh_builder.copy(), [each.name for each in peers.lost]
    task = partial(evaluate, calls, silent, request, clock=explainer.clock, builder=builder, lost=lost)
    return await explainer.evaluate(task)


@attrs.define(eq=False)
class ComparedNameSearch:
    """Finds the headers and claims that the rules of the mesh compare, for the proxies' reports about calls."""

    mesh: Callable[[], Mesh | None]
    clock: Callable[[], float]
    _found: ComparedNames = attrs.field(default=ComparedNames(), init=False)
    _mesh: Mesh | None = attrs.field(default=None, init=False)
    _searched_at: float = attrs.field(default=0.0, init=False)
    _lists: ListMapper = attrs.field(factory=ListMapper, init=False)

    def __call__(self) -> ComparedNames:
        """The names, at most ``NAME_SEARCH_INTERVAL`` old. Headers with secret names are never recorded."""
        mesh, now = self.mesh(), self.clock()
        if (
            mesh is not None
            and mesh is not self._mesh
            and (self._mesh is None or now >= self._searched_at + NAME_SEARCH_INTERVAL)
        ):
            self._mesh, self._searched_at = mesh, now
            names = set(self._lists.map("names", _compared_names, comparing_rules(mesh)))
            headers = sorted({name for each, _, _ in names for name in each if not is_secret_name(name)})
            claims = sorted({name for _, each, _ in names for name in each})
            secrets = sorted({name for _, _, each in names for name in each})
            self._found = ComparedNames(
                tuple(headers[:MAX_VALUES]), tuple(claims[:MAX_VALUES]), tuple(secrets[:MAX_SECRET_NAMES])
            )
        return self._found


def _compared_names(rule: NamedResource[Any]) -> tuple[tuple[str, ...], tuple[str, ...], frozenset[str]]:
    parts = ComparedParts.of_rules(rule)
    return tuple(parts.headers), tuple(parts.claims), secret_names_of(rule)
