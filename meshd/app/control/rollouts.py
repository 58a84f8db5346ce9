"""Connects the Rollouts with the other parts of a control plane, and shows them as metrics."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, partial

import attrs

from meshd.analysis.analyzers.meshd.deployments import CANNOT_HOLD, REMOVES_OLD_PODS
from meshd.analysis.analyzers.meshd.rollouts import BYPASSED, CANNOT_SHIFT
from meshd.app.control.components import Components
from meshd.app.control.kubernetes.store import is_kubernetes
from meshd.app.control.settings import ControlSettings
from meshd.app.control.stores import is_etcd
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.control.graph.activity import ServiceActivity
from meshd.control.graph.builder import CallReports, report_interval
from meshd.control.registry.status import Node
from meshd.control.releases.builds import Registered
from meshd.control.releases.causes import CallGraph
from meshd.control.releases.rises import accounts_by_caller
from meshd.control.releases.rollout_files import DIRECTORY, ProgressFiles
from meshd.control.releases.rollouts import RolloutDependencies, Rollouts
from meshd.grouping import grouped
from meshd.protocol.messages.builds import BUILD
from meshd.protocol.messages.rollouts import RolloutRow
from meshd.telemetry.metrics.prometheus import Registry


def open_rollouts(
    settings: ControlSettings,
    components: Components,
    publish: Callable[[], None],
    shared_problem: Callable[[], str],
    analyzed: Callable[[], Iterable[Finding]],
) -> Rollouts:
    """Create the Rollouts. ``shared_problem`` returns why the shared state cannot be used, and ``analyzed`` the findings."""
    context = components.api_context
    # Control planes with a directory as their store know each other only through a common state directory.
    shares_state = settings.shares_state or not (is_etcd(settings.store) or is_kubernetes(settings.store))

    def may_decide() -> bool:
        # Without the shared state, nothing is stored, and each control plane rolls back for its own proxies.
        if not shares_state or shared_problem():
            return True
        peers = context.peers
        return peers.is_read and all(peers.local().name < each.name for each in peers.running)

    files = ProgressFiles(components.state / DIRECTORY)
    components.required_state.load(files.load)
    deps = RolloutDependencies(
        files=files,
        agreement=components.authority.agreement,
        audit=components.audit.write,
        wall_clock=context.wall_clock,
        mesh=lambda: components.publisher.mesh,
        publish=publish,
        may_decide=may_decide,
        instances=lambda: _instances(context.nodes.local_and_remote, context.activity),
        callers=partial(_callers, context.graph),
        report_interval=lambda: report_interval(len(context.nodes)),
    )
    rollouts = Rollouts(deps)
    context.graph.listeners.append(rollouts.add_report)
    context.rollouts.rows = lambda: _with_findings(rollouts.rows(), analyzed())
    context.rollouts.command = rollouts.command
    return rollouts


def _callers(reports: CallReports, host: str) -> set[str]:
    graph = CallGraph(accounts_by_caller(reports.accounts, reports.nodes), reports.nodes)
    return graph.services_above(edge for edge in graph.edges if edge[1] == host)


def _with_findings(rows: Sequence[RolloutRow], findings: Iterable[Finding]) -> tuple[RolloutRow, ...]:
    """Add why a Rollout has no effect. It is no warning of the row, because `meshd check` already shows the finding."""
    codes = CANNOT_SHIFT.code, BYPASSED.code, CANNOT_HOLD.code, REMOVES_OLD_PODS.code
    by_resource = grouped((each.resource, each) for each in findings if each.code in codes) if rows else {}

    def with_findings(row: RolloutRow) -> RolloutRow:
        own = by_resource.get(f"Rollout {row.namespace}/{row.name}", ())
        reasons = (finding.message for finding in own if finding.level is not Level.ERROR)
        errors = dict.fromkeys(finding.message for finding in own if finding.level is Level.ERROR)
        return attrs.evolve(row, message="; ".join((row.message, *reasons)), errors=tuple(errors))

    return tuple(map(with_findings, rows))


def _instances(nodes: Iterable[Node], activity: ServiceActivity | None) -> Iterator[Registered]:
    @cache
    def restarts_by_proxy() -> dict[object, int]:
        services = activity.by_service().values() if activity is not None else ()
        return {instance.key: instance.restarts for instances in services for instance in instances}

    def restarts_of(node: Node) -> int | None:
        return restarts_by_proxy().get(node.key)

    for node in nodes:
        scope, registration = node.scope, node.workload.registration
        labels = dict(scope.labels)
        if registration.ports and BUILD not in labels:
            # The container has a build, but its registration has no room for more labels.
            scope = attrs.evolve(scope, labels=(*scope.labels, (BUILD, "")))
        elif not (node.workload.serves or node.pod or BUILD in labels):
            continue
        is_serving = registration.healthy and not registration.problem
        yield Registered(scope, node.key.name, is_serving, partial(restarts_of, node))


class RolloutMetrics:
    """Two series for each Rollout, and a third after a failed deployment."""

    def __init__(self, registry: Registry) -> None:
        names = ("service", "service_namespace")
        self._percent = registry.gauge(
            "meshd_rollout_canary_percent", "The share of the requests that the new version gets.", names
        )
        self._phase = registry.gauge(
            "meshd_rollout_phase_timestamp_seconds",
            "When the phase or step of a Rollout began.",
            (*names, "phase", "stable", "canary", "cause"),
        )
        self._deploy_failure = registry.gauge(
            "meshd_rollout_deploy_failure_timestamp_seconds", "When a deployment failed without a verdict.", names
        )

    def update(self, rows: Iterable[RolloutRow]) -> None:
        self._percent.clear()
        self._phase.clear()
        self._deploy_failure.clear()
        for row in rows:
            service = (row.service, row.namespace)
            self._percent.labels(*service).set(row.percent)
            self._phase.labels(*service, row.phase, row.stable or "", row.canary or "", row.cause).set(row.since)
            if row.deploy_failed_at:
                self._deploy_failure.labels(*service).set(row.deploy_failed_at)
