"""Combines what is known about a mesh into its verdict. Pure.

A control plane does this for ``meshd check``, the console and its metrics.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.model.findings import NOT_ANALYZED, SERVICE_GONE
from meshd.config.model.hosts import namespace_of
from meshd.control.health.configuration import check_findings, finding_key
from meshd.control.health.instances import is_about_instances, limit_service_lines
from meshd.control.health.lines import RETRY_HINT, SEVERITIES, as_unknown, label, sort_lines
from meshd.control.health.proxies import check_nodes
from meshd.grouping import grouped
from meshd.protocol.messages.health import (
    CONTROL,
    ERROR,
    INCIDENTS,
    OK,
    PROXIES,
    Check,
    FindingKey,
    HealthResponse,
    Line,
)
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.proxy import NodesResponse

LOG_HINT: Final = "read the log of the control plane, and run this check again"


@attrs.frozen
class Facts:
    """The input of a verdict, from one control plane or from all."""

    health: HealthResponse
    """The lines that need the inner state of a control plane."""
    nodes: NodesResponse
    findings: tuple[FindingRow, ...] = ()
    findings_problem: str = ""
    """Why the configuration has not been analyzed yet."""


def build_verdict(facts: Facts, *, complete: bool = True) -> HealthResponse:
    """Return all lines in their order. ``complete``: False if other control planes may have more proxies."""
    health = facts.health
    proxy_lines = check_nodes(facts.nodes, health.at, complete=complete, changed=health.changed)
    service_lines = limit_service_lines(filter(is_about_instances, health.lines))
    other_lines = (line for line in health.lines if not is_about_instances(line))
    covered = {*health.covered_keys, *map(_key_of_gone, facts.nodes.gone)}
    findings = [row for row in facts.findings if finding_key(row) not in covered]
    lines = sort_lines((*proxy_lines, *service_lines, *other_lines, *_check_configuration(facts, findings)))
    levels = Counter(row.level for row in findings)
    return attrs.evolve(
        health, lines=lines, configuration_errors=levels["Error"], configuration_warnings=levels["Warning"]
    )


def _check_configuration(facts: Facts, findings: Sequence[FindingRow]) -> Iterator[Line]:
    """``findings``: those that have no line of their own."""
    if not facts.findings_problem:
        yield from label(Check.CONFIGURATION, [check_findings(findings)])
        if any((row.code, row.level) == (NOT_ANALYZED, "Warning") for row in findings):
            yield as_unknown(Line(CONTROL, OK, "the latest changes are not analyzed yet", hint=RETRY_HINT))
    elif facts.health.covered_keys:
        # The control plane waits for a source that has its own line.
        text = "the control plane has no configuration yet, so new proxies cannot start"
        yield Line(CONTROL, ERROR, text, hint="fix the configuration source that another line reports")
    elif facts.health.restarted:
        text = "the control plane has just started, and is still reading the configuration"
        yield as_unknown(Line(CONTROL, OK, text, hint=RETRY_HINT))
    else:
        yield Line(CONTROL, ERROR, facts.findings_problem, hint=LOG_HINT)


def _key_of_gone(host: str) -> FindingKey:
    """That of the finding about a service without proxies, which has a line of its own."""
    return FindingKey(SERVICE_GONE, f"Service {namespace_of(host)}/{host.partition('.')[0]}")


def worst_severities(lines: Iterable[Line]) -> dict[str, int]:
    """Return the worst result of each ``Check``, as a value of ``SEVERITIES``."""
    severities = dict.fromkeys((check.value for check in Check), SEVERITIES[OK])
    for line in lines:
        if line.check:
            severities[line.check] = max(severities[line.check], SEVERITIES[line.state])
    return severities


def merge_health(local_response: HealthResponse, peers: Mapping[str, HealthResponse]) -> HealthResponse:
    """Add the problems that only other control planes see. The lines about requests are the same everywhere."""
    everywhere = (local_response, *peers.values())
    incidents = _unknown_incidents(local_response, peers.values())
    covered = (*local_response.covered_services, *incidents)
    added = [*incidents.values(), *_service_lines(everywhere, covered)]
    seen = {(line.text, line.details) for line in local_response.lines}
    for name, response in peers.items():
        for line in response.lines:
            is_new = (line.text, line.details) not in seen and not line.service
            if line.state != OK and line.part in (CONTROL, PROXIES) and is_new:
                seen.add((line.text, line.details))
                added.append(attrs.evolve(line, text=f"{line.text} (at {name})"))
    return attrs.evolve(
        local_response,
        lines=sort_lines((*_without_replaced(local_response.lines, added), *added)),
        covered=tuple(dict.fromkeys(message for each in everywhere for message in each.covered)),
        covered_keys=tuple(dict.fromkeys(key for response in everywhere for key in response.covered_keys)),
        covered_services=covered,
        restarted=any(each.restarted for each in everywhere),
    )


def _unknown_incidents(local_response: HealthResponse, others: Iterable[HealthResponse]) -> dict[str, Line]:
    """Return the lines by service. The agent of a Docker machine reports to only one control plane."""
    incidents: dict[str, Line] = {}
    for response in others:
        unknown = set(response.covered_services).difference(local_response.covered_services)
        for line in response.lines:
            if line.part == INCIDENTS and line.state != OK and line.service in unknown:
                incidents.setdefault(line.service, line)
    return incidents


def _service_lines(responses: Iterable[HealthResponse], covered: Collection[str]) -> Iterator[Line]:
    """Yield the worst line about the instances of each service. Of equal ones, the longest has the owner's reason."""
    lines = (line for response in responses for line in response.lines if is_about_instances(line))
    for service, same in grouped((line.service, line) for line in lines).items():
        if service not in covered:
            yield max(same, key=lambda line: (SEVERITIES[line.state], sum(map(len, line.details))))


def _without_replaced(own: Iterable[Line], added: Sequence[Line]) -> Iterator[Line]:
    """Leave out the successes that the added lines contradict, and the problems that they include."""
    failing = {line.check for line in added if line.state != OK}
    services = {line.service for line in added if line.part == INCIDENTS}
    for line in own:
        is_replaced = line.check in failing if line.state == OK else line.service in services
        if not (is_replaced or is_about_instances(line)):
            yield line
