"""What a proxy tells its control plane beside its registration: its diagnostics, its calls and its recorded requests."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

import trio

from meshd.agent.callbacks import ReportHeaders
from meshd.agent.settings import AgentStatus
from meshd.app.proxy.data_plane import DataPlane
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.readiness import listener_problem
from meshd.certs.renewal import Freshness
from meshd.errors import ProblemKind, RuntimeProblem
from meshd.protocol.messages.graph import CALLS_HEADER
from meshd.protocol.messages.problems import CALLER_KINDS, OPEN_APPLICATION_HEADER, RECORDING_PROBLEM_HEADER
from meshd.protocol.messages.proxy import METRICS_HEADER, PRIVATE_METRICS_HEADER, header_text, read, write
from meshd.protocol.snapshot.codec import read_json
from meshd.protocol.snapshot.decoder import ON_DEMAND_HEADER
from meshd.proxy.engine import Engine
from meshd.telemetry.graph.reporter import ServiceGraphReporter

if TYPE_CHECKING:
    from meshd.agent.call_sender import CallKindSender
    from meshd.protocol.messages.graph import TrafficRow
    from meshd.protocol.messages.recorder import RecordedRequests
    from meshd.telemetry.graph.hosts import UnknownHosts
    from meshd.telemetry.graph.reporter import PendingReport

CAPABILITY_HEADERS = ((CALLS_HEADER, b"1"), (ON_DEMAND_HEADER, b"1"))
"""Tell the control plane that a proxy reports the kinds of its calls, and loads services on demand. Envoy does neither."""


def report_headers(parts: ProxyParts, agent: AgentStatus, *, uses_envoy: bool) -> ReportHeaders:
    """The present diagnostics, for a poll or a registration. Most of them are rare, and need further modules."""
    diagnostics = parts.status.diagnostics
    headers = list(parts.certificates.headers())
    if not uses_envoy:
        headers += CAPABILITY_HEADERS
    if diagnostics.metrics_address:
        headers.append((METRICS_HEADER, header_text(diagnostics.metrics_address)))
    if diagnostics.has_private_metrics:
        headers.append((PRIVATE_METRICS_HEADER, b"1"))
    if problem := parts.data_plane.recording_problem:
        headers.append((RECORDING_PROBLEM_HEADER, header_text(problem)))
    if diagnostics.is_application_open:
        headers.append((OPEN_APPLICATION_HEADER, b"1"))
    if ejections := diagnostics.ejections():
        from meshd.app.proxy.ejections import ejection_headers

        headers += ejection_headers(ejections, trio.current_time())
    if diagnostics.failed_connects:
        headers += _failed_connect_headers(diagnostics.failed_connects)
    if diagnostics.differences:
        from meshd.protocol.messages.reports import DIFFERENCES_HEADER, DifferenceReport

        headers.append((DIFFERENCES_HEADER, write(DifferenceReport.of(diagnostics.differences))))
    if problems := (*_own_problems(parts.engine, agent), *diagnostics.problems):
        headers += _problem_headers(problems)
    return tuple(headers)


def _failed_connect_headers(failures: Mapping[str, tuple[str, float]]) -> Iterator[tuple[bytes, bytes]]:
    from meshd.protocol.messages import reports

    rows = []
    for address, (cause, failed_at) in failures.items():
        if (age := int(trio.current_time() - failed_at)) < reports.FAILED_CONNECT_TTL:
            rows.append(reports.FailedLink(reports.one_line(address), reports.one_line(cause), age))
    if rows:
        yield reports.FAILED_CONNECTS_HEADER, write(reports.FailedLinks(tuple(rows[-reports.MAX_FAILED_LINKS :])))


def _own_problems(engine: Engine, agent: AgentStatus) -> Iterator[RuntimeProblem]:
    """The problems of the proxy that its connection to the control plane does not show."""
    if problem := listener_problem(engine):
        yield RuntimeProblem(ProblemKind.OWN_LISTENER, "", problem)
    if agent.certificate == Freshness.ALARM and agent.renewal_problem:
        yield RuntimeProblem(ProblemKind.OWN_CERTIFICATE, agent.spiffe_id, agent.renewal_problem)
    if agent.state_problem:
        yield RuntimeProblem(ProblemKind.OWN_STATE, agent.state, agent.state_problem)


def _problem_headers(problems: Sequence[RuntimeProblem]) -> Iterator[tuple[bytes, bytes]]:
    from meshd.protocol.messages.reports import PROBLEMS_HEADER, REFUSED_CALLERS_HEADER, problem_report

    callers = [problem for problem in problems if problem.kind in CALLER_KINDS]
    others = [problem for problem in problems if problem.kind not in CALLER_KINDS]
    if others:
        yield PROBLEMS_HEADER, write(problem_report(others))
    if callers:
        yield REFUSED_CALLERS_HEADER, write(problem_report(callers))


async def recorded_requests(data_plane: DataPlane, query: Mapping[str, str]) -> RecordedRequests:
    """The newest records, without headers. ``query`` has the filters of the admin page ``/requests``."""
    # Few proxies are ever asked.
    from meshd.protocol.messages.recorder import RecordedRequests

    page = await data_plane.requests(dict(query))
    return read_json(b"".join(page.pieces), RecordedRequests)


class CallReports:
    """Reads the calls of a proxy from its metrics and its data plane (a ``CallSource``)."""

    def __init__(self, engine: Engine, data_plane: DataPlane, *, uses_envoy: bool) -> None:
        self._engine = engine
        self._data_plane = data_plane
        self._uses_envoy = uses_envoy
        self._graph = ServiceGraphReporter(engine.deps.registry)
        self._unknown_hosts: UnknownHosts | None = None
        self._kinds: CallKindSender | None = None

    def collect(self) -> Iterator[tuple[PendingReport, ...]]:
        """The new calls. Those to unknown services get their hosts."""
        for calls in self._graph.collect():
            if not any(_has_no_service(row) for row, _ in calls):
                yield calls
                continue
            if self._unknown_hosts is None:
                # Most proxies call only services of the mesh.
                from meshd.telemetry.graph.hosts import UnknownHosts

                self._unknown_hosts = UnknownHosts(self._engine.deps.recorder, self._engine.deps.backlog.running)
            yield self._unknown_hosts.name(calls)

    def count_kinds(self, names: bytes) -> CallKindSender | None:
        if not names or self._uses_envoy:
            self._data_plane.count_calls(None)
            return None
        # A sidecar loads these modules only if its control plane records calls.
        from meshd.agent.call_sender import CallKindSender
        from meshd.protocol.messages.calls import ComparedNames

        self._data_plane.count_calls(read(ComparedNames, names, lenient=True))
        if self._kinds is None:
            self._kinds = CallKindSender(self._data_plane.kinds_of_calls)
        return self._kinds


def _has_no_service(row: TrafficRow) -> bool:
    """Whether a report is about calls that belong to no service of the mesh."""
    return row.way != "server" and not row.workload and "." not in row.service
