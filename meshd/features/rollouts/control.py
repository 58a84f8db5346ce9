"""Connects the Rollouts with the other parts of a control plane, and shows them as metrics."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

import attrs

from meshd.app.control.ca import Ca
from meshd.app.control.kubernetes.store import SCHEME, is_kubernetes, server_for_url
from meshd.app.control.pipeline import ConfigPipeline
from meshd.app.control.proxies import ProxyRegistry
from meshd.app.control.startup import Startup
from meshd.app.control.state import OpenState
from meshd.app.control.store_url import is_etcd
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.control.features import ConsolePage, FeatureParts
from meshd.control.graph.builder import report_interval
from meshd.control.guards.causes import CallGraph
from meshd.features.rollouts.analyzers.deployments import CANNOT_HOLD, REMOVES_OLD_PODS
from meshd.features.rollouts.analyzers.services import BYPASSED, CANNOT_SHIFT, admission_findings
from meshd.features.rollouts.api import RolloutApi
from meshd.features.rollouts.kubernetes.intents import assess
from meshd.features.rollouts.kubernetes.reporter import RolloutReporter
from meshd.features.rollouts.releases.files import DIRECTORY, ProgressFiles
from meshd.features.rollouts.releases.rollouts import RolloutDependencies, Rollouts
from meshd.features.rollouts.releases.status import check_rollouts
from meshd.grouping import grouped
from meshd.protocol.messages.health import Check
from meshd.protocol.messages.rollouts import RolloutRow
from meshd.telemetry.metrics.prometheus import Registry


def open_rollouts(
    startup: Startup, state: OpenState, ca: Ca, registry: ProxyRegistry, pipeline: ConfigPipeline
) -> FeatureParts:
    """Create the Rollouts with their API, their check and their metrics."""
    rollouts = _create_rollouts(startup, state, ca, registry, pipeline)

    def rows() -> tuple[RolloutRow, ...]:
        return rows_with_findings(rollouts.rows(), (*pipeline.cross_findings(), *pipeline.added_findings()))

    api = RolloutApi(rows, rollouts.command, lambda: state.publisher.mesh is not None)
    metrics = RolloutMetrics(startup.metrics)
    return FeatureParts(
        operator_routes=api.handlers,
        pages={"rollouts": ConsolePage(api.show, api.refuse_console)},
        checks={Check.ROLLOUTS: lambda: check_rollouts(rows())},
        admission_warnings=admission_findings,
        update_metrics=lambda: metrics.update(rows()),
        read_state=rollouts.refresh,
        rollouts=rows,
    )


def _create_rollouts(
    startup: Startup, state: OpenState, ca: Ca, registry: ProxyRegistry, pipeline: ConfigPipeline
) -> Rollouts:
    """Create the Rollouts, and let the pipeline publish their decisions."""
    settings, clock, nodes, peers = startup.settings, startup.deps.wall_clock, registry.nodes, registry.peers
    # Control planes with a directory as their store know each other only through a common state directory.
    shares_state = settings.shares_state or not (is_etcd(settings.store) or is_kubernetes(settings.store))

    def may_decide() -> bool:
        # Without the shared state, nothing is stored, and each control plane rolls back for its own proxies.
        if not shares_state or state.shared_problem():
            return True
        return peers.is_read and all(peers.local().name < each.name for each in peers.running)

    files = ProgressFiles(state.directory / DIRECTORY)
    state.required.load(files.load)
    deps = RolloutDependencies(
        files=files,
        agreement=ca.authority.agreement,
        audit=state.audit.write,
        wall_clock=clock,
        mesh=lambda: state.publisher.mesh,
        publish=pipeline.on_status,
        may_decide=may_decide,
        instances=registry.inventory.with_crashed,
        callers=lambda host: CallGraph.of(registry.graph).callers_of(host),
        report_interval=lambda: report_interval(len(nodes)),
    )
    rollouts = Rollouts(deps)
    registry.graph.listeners.append(rollouts.add_report)
    pipeline.status_writers.append(rollouts.with_status)
    startup.add_jobs(rollouts.run)
    if is_kubernetes(settings.store):
        _report_to_cluster(startup, rollouts, pipeline)
    return rollouts


def _report_to_cluster(startup: Startup, rollouts: Rollouts, pipeline: ConfigPipeline) -> None:
    """Show the state of Rollouts in the cluster that is the store."""
    reporter = RolloutReporter(
        server_for_url(str(startup.settings.store).removeprefix(SCHEME), startup.deps),
        rollouts.summaries,
        rollouts.may_decide,
        assess,
        rollouts.set_intents,
        startup.deps.wall_clock,
        pipeline.cross_findings,
    )
    pipeline.finding_sources.append(reporter.findings)
    startup.add_jobs(partial(pipeline.after_publishing, reporter.run))


def rows_with_findings(rows: Sequence[RolloutRow], findings: Iterable[Finding]) -> tuple[RolloutRow, ...]:
    """Add why a Rollout has no effect. It is no warning of the row, because `meshd check` already shows the finding."""
    codes = CANNOT_SHIFT.code, BYPASSED.code, CANNOT_HOLD.code, REMOVES_OLD_PODS.code
    by_resource = grouped((each.resource, each) for each in findings if each.code in codes) if rows else {}

    def with_findings(row: RolloutRow) -> RolloutRow:
        own = by_resource.get(f"Rollout {row.namespace}/{row.name}", ())
        reasons = (finding.message for finding in own if finding.level is not Level.ERROR)
        errors = dict.fromkeys(finding.message for finding in own if finding.level is Level.ERROR)
        return attrs.evolve(row, message="; ".join((row.message, *reasons)), errors=tuple(errors))

    return tuple(map(with_findings, rows))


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
