"""Connects the Rollouts with the other parts of a control plane, and shows them as metrics."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import attrs

from meshd.app.control.components import Components
from meshd.app.control.kubernetes.store import is_kubernetes
from meshd.app.control.settings import ControlSettings
from meshd.app.control.stores import is_etcd
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.graph.builder import report_interval
from meshd.control.registry.status import Node
from meshd.control.releases.rollout_files import DIRECTORY, ProgressFiles
from meshd.control.releases.rollouts import RolloutDependencies, Rollouts
from meshd.protocol.messages.builds import BUILD
from meshd.protocol.messages.rollouts import RolloutRow
from meshd.telemetry.metrics.prometheus import Registry


def open_rollouts(
    settings: ControlSettings, components: Components, publish: Callable[[], None], shared_problem: Callable[[], str]
) -> Rollouts:
    """Create the Rollouts. ``shared_problem`` returns why the shared state cannot be used."""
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
        instances=lambda: _instances(context.nodes.local_and_remote),
        report_interval=lambda: report_interval(len(context.nodes)),
    )
    rollouts = Rollouts(deps)
    context.graph.listeners.append(rollouts.add_report)
    context.rollouts.rows, context.rollouts.command = rollouts.rows, rollouts.command
    return rollouts


def _instances(nodes: Iterable[Node]) -> Iterator[ProxyAttributes]:
    for node in nodes:
        has_build = BUILD in dict(node.scope.labels)
        if node.workload.registration.ports and not has_build:
            # The container has a build, but a sidecar up to 0.4.0 does not report it.
            yield attrs.evolve(node.scope, labels=(*node.scope.labels, (BUILD, "")))
        elif node.workload.serves or node.pod or has_build:
            yield node.scope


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
