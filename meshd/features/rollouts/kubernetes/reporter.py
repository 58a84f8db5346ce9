"""Tells Rollouts what their Deployments want, and shows their state in the cluster. It writes to no Deployment."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

import attrs
import trio

from meshd.certs.spiffe.svid import utc_text
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.endpoints import ServiceKey
from meshd.config.model.discovery.split import service_key
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Key
from meshd.control.kubernetes.status import path_of
from meshd.control.sources.kubernetes.client import CONFLICT, FORBIDDEN, MISSING, ApiServer
from meshd.control.sources.kubernetes.kinds import collection_path
from meshd.features.rollouts.kubernetes.deployments import Deployment
from meshd.features.rollouts.kubernetes.status import events_of, held_pods, hold_event, status_of
from meshd.features.rollouts.kubernetes.watch import DeploymentWatch
from meshd.features.rollouts.releases.intent import Intent
from meshd.features.rollouts.releases.status import RolloutSummary
from meshd.grouping import grouped
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import MINUTES, SECONDS

log = logging.getLogger(__name__)

CHECK_INTERVAL: Final = 1 * SECONDS
RESYNC_INTERVAL: Final = 30 * SECONDS
"""For the figures in a message, which change with each report."""
RETRY_INTERVAL: Final = 5 * SECONDS
EVENT_INTERVAL: Final = 30 * MINUTES
"""Between two Events about a pod that stays held. Kubernetes deletes an Event after an hour."""
_FAILED: Final = "a Rollout cannot be shown in its cluster"
_PERMISSIONS: Final = (
    'grant "get" on rollouts.meshd.dev, "update" on rollouts/status and "create" on events '
    "to the control plane's service account"
)


@attrs.frozen
class Assessment:
    """What the workloads of its service mean for a Rollout."""

    intents: tuple[Intent, ...]
    findings: tuple[Finding, ...]
    owners: Mapping[str, str] = attrs.field(factory=dict)
    """The names of its Deployments, by those of their ReplicaSets."""


@attrs.define(eq=False)
class _Report:
    """What was last done for one Rollout."""

    summary: RolloutSummary
    state: object = None
    due: float = -math.inf
    findings: tuple[Finding, ...] = ()
    explained: dict[tuple[str, str], float] = attrs.field(factory=dict)
    """When each held pod has last got an Event, by its UID and the phase."""
    problems: ProblemLog = attrs.field(factory=lambda: ProblemLog(log, _FAILED))


@attrs.define(eq=False)
class RolloutReporter:
    """Every control plane reads the Deployments, and the one that decides about releases writes.

    Args:
        server: The cluster.
        summaries: Returns the Rollouts.
        may_write: Whether this control plane writes.
        assess: Gets the Deployments of a Rollout's namespace, or None if they may not be read.
        set_intents: Gets the result.
        wall_clock: Seconds since 1970.
        analyzed: Returns the findings of the analysis of all resources.
    """

    server: ApiServer
    summaries: Callable[[], Iterable[RolloutSummary]]
    may_write: Callable[[], bool]
    assess: Callable[[RolloutSummary, Sequence[Deployment] | None], Assessment]
    set_intents: Callable[[ServiceKey, Sequence[Intent], Mapping[str, str]], None]
    wall_clock: Callable[[], float]
    analyzed: Callable[[], Iterable[Finding]]
    _reports: dict[Key, _Report] = attrs.field(factory=dict, init=False)
    _watches: dict[str, DeploymentWatch] = attrs.field(factory=dict, init=False)

    def findings(self) -> tuple[Finding, ...]:
        """Return the findings about the Deployments."""
        return tuple(finding for each in self._reports.values() for finding in each.findings)

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            # A slow write must not delay the intents.
            nursery.start_soon(self._keep_writing)
            while True:
                summaries = tuple(self.summaries())
                self._watch_namespaces({summary.document.namespace for summary in summaries}, nursery)
                self._assess_all(summaries)
                await trio.sleep(CHECK_INTERVAL)

    def _watch_namespaces(self, namespaces: set[str], nursery: trio.Nursery) -> None:
        for namespace in self._watches.keys() - namespaces:
            self._watches.pop(namespace).stop()
        for namespace in namespaces - self._watches.keys():
            watch = self._watches[namespace] = DeploymentWatch(self.server, namespace)
            nursery.start_soon(watch.run)

    def _assess_all(self, summaries: Sequence[RolloutSummary]) -> None:
        by_namespace = {namespace: watch.current() for namespace, watch in self._watches.items()}
        before, self._reports = self._reports, {}
        for summary in summaries:
            document = summary.document
            report = self._reports[document.key] = before.get(document.key) or _Report(summary)
            report.summary = summary
            deployments = by_namespace[document.namespace]
            if deployments is not None or self._watches[document.namespace].is_forbidden:
                assessment = self.assess(summary, deployments)
                report.findings = assessment.findings
                self.set_intents(service_key(document), assessment.intents, assessment.owners)

    async def _keep_writing(self) -> None:
        while True:
            analyzed = self.analyzed() if self._reports else ()
            findings = grouped((each.resource, each) for each in analyzed if each.level is not Level.INFO)
            for report in tuple(self._reports.values()):
                document = report.summary.document
                if self.may_write() and not document.derived:
                    await self._update(report, report.summary, (*report.findings, *findings.get(str(document.key), ())))
                if self.may_write():
                    await self._explain_holds(report, report.summary)
            await trio.sleep(CHECK_INTERVAL / 2)

    async def _explain_holds(self, report: _Report, summary: RolloutSummary) -> None:
        """The kubelet shows only the status of a failed probe, so ``kubectl describe pod`` needs an Event."""
        now, before, report.explained = trio.current_time(), report.explained, {}
        for instance, reason in held_pods(summary):
            key = instance.pod.uid, summary.row.phase
            report.explained[key] = before.get(key, -math.inf)
            if now < report.explained[key] + EVENT_INTERVAL:
                continue
            report.explained[key] = now
            event = hold_event(instance, reason, summary.row, utc_text(self.wall_clock()))
            try:
                await self.server.exchange("POST", collection_path("v1", instance.namespace, "events"), event)
            except ServiceError as error:
                # The status reports a missing permission.
                log.debug(
                    "a pod that a Rollout keeps unready cannot get its Event",
                    extra={"object": instance.title, "error": str(error)},
                )
                report.explained[key] = now - EVENT_INTERVAL + RESYNC_INTERVAL

    async def _update(self, report: _Report, summary: RolloutSummary, findings: Sequence[Finding]) -> None:
        state = summary.document, attrs.evolve(summary.row, message=""), findings
        now = trio.current_time()
        if state == report.state and now < report.due:
            return
        report.state, report.due, problem = state, now + RESYNC_INTERVAL, ""
        try:
            await self._write(summary, findings)
        except ServiceError as error:
            if error.status == FORBIDDEN:
                problem = _PERMISSIONS
            elif error.status != MISSING:
                report.due = now + RETRY_INTERVAL
                problem = "" if error.status == CONFLICT else str(error)
        report.problems.set(problem, object=str(summary.document))

    async def _write(self, summary: RolloutSummary, findings: Sequence[Finding]) -> None:
        row, path = summary.row, path_of(summary.document)
        errors = dict.fromkeys(each.message for each in findings if each.level is Level.ERROR)
        row = attrs.evolve(row, errors=tuple(errors))
        warnings = list(dict.fromkeys(each.message for each in findings if each.level is not Level.ERROR))
        if row.warning:
            warnings.append(f"{row.warning}; {row.hint}")
        existing = await self.server.exchange("GET", path)
        now = utc_text(self.wall_clock())
        status = status_of(row, warnings, existing, now)
        if status == existing.get("status"):
            return
        await self.server.exchange("PUT", f"{path}/status", existing | {"status": status})
        for event in events_of(existing, status, now):
            await self.server.exchange("POST", collection_path("v1", row.namespace, "events"), event)
