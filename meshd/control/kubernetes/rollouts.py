"""Shows the state of Rollouts in their cluster, and checks their Deployments. It writes to no Deployment."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable, Mapping
from typing import Final
from urllib.parse import quote

import attrs
import trio

from meshd.certs.spiffe.svid import utc_text
from meshd.config.kinds.fields import freeze
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Key
from meshd.control.kubernetes.rollout_status import events_of, status_of
from meshd.control.kubernetes.status import path_of
from meshd.control.releases.rollout_status import RolloutSummary
from meshd.control.sources.kubernetes.client import CONFLICT, FORBIDDEN, MISSING, ApiServer, fetch_optional
from meshd.control.sources.kubernetes.kinds import collection_path
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

log = logging.getLogger(__name__)

CHECK_INTERVAL: Final = 1 * SECONDS
RESYNC_INTERVAL: Final = 30 * SECONDS
"""For the figures in a message, which change with each report, and for Deployments, which are not watched."""
RETRY_INTERVAL: Final = 5 * SECONDS
_FAILED: Final = "a Rollout cannot be checked or shown in its cluster"
_PERMISSIONS: Final = (
    'grant "get" on rollouts.meshd.dev and deployments, "update" on rollouts/status and "create" on events '
    "to the control plane's service account"
)


@attrs.define(eq=False)
class _Report:
    """What was last done for one Rollout."""

    state: object = None
    due: float = -math.inf
    findings: tuple[Finding, ...] = ()
    problems: ProblemLog = attrs.field(factory=lambda: ProblemLog(log, _FAILED))


@attrs.define(eq=False)
class RolloutReporter:
    """Every control plane checks the Deployments, and the one that decides about releases writes.

    Args:
        server: The cluster.
        summaries: Returns the Rollouts that are its objects.
        may_write: Whether this control plane writes.
        analyze: Returns the findings of a Rollout, from the specs of its Deployments by name.
        wall_clock: Seconds since 1970.
    """

    server: ApiServer
    summaries: Callable[[], Iterable[RolloutSummary]]
    may_write: Callable[[], bool]
    analyze: Callable[[RolloutSummary, Mapping[str, object]], tuple[Finding, ...]]
    wall_clock: Callable[[], float]
    _reports: dict[Key, _Report] = attrs.field(factory=dict, init=False)

    def findings(self) -> tuple[Finding, ...]:
        """Return the findings about the Deployments."""
        return tuple(finding for each in self._reports.values() for finding in each.findings)

    async def run(self) -> None:
        """Report until cancelled."""
        while True:
            summaries = {each.document.key: each for each in self.summaries()}
            self._reports = {key: self._reports.get(key) or _Report() for key in summaries}
            for key, summary in summaries.items():
                await self._update(self._reports[key], summary)
            await trio.sleep(CHECK_INTERVAL)

    async def _update(self, report: _Report, summary: RolloutSummary) -> None:
        state = summary.document, attrs.evolve(summary.row, message=""), self.may_write()
        now = trio.current_time()
        if state == report.state and now < report.due:
            return
        report.state, report.due, problem = state, now + RESYNC_INTERVAL, ""
        for step in (self._check_deployments, self._write):
            try:
                await step(report, summary)
            except ServiceError as error:
                if error.status == FORBIDDEN:
                    problem = _PERMISSIONS
                elif error.status != MISSING:
                    report.due = now + RETRY_INTERVAL
                    problem = problem if error.status == CONFLICT else str(error)
        report.problems.set(problem, object=str(summary.document))

    async def _check_deployments(self, report: _Report, summary: RolloutSummary) -> None:
        document, specs = summary.document, {}
        collection = collection_path("apps/v1", document.namespace, "deployments")
        for name in summary.deployments:
            if deployment := await fetch_optional(self.server, f"{collection}/{quote(name, safe='')}"):
                specs[name] = freeze(deployment.get("spec"))
        report.findings = self.analyze(summary, specs)

    async def _write(self, report: _Report, summary: RolloutSummary) -> None:
        if not self.may_write():
            return
        row, path = summary.row, path_of(summary.document)
        warnings = [each.message for each in report.findings]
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
