"""Gets findings from a running control plane."""

from __future__ import annotations

import re

import attrs

from meshd.analysis.repository.selection import Report, Request, is_unreadable, select_findings
from meshd.cli.clients.control import CONTROL_LIMITS, query_control_plane
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import NOT_ANALYZED, Finding
from meshd.config.yaml.origins import Origin
from meshd.errors import UNREACHABLE, StartError
from meshd.net.clients.service import Service
from meshd.protocol.messages.operator import FindingRow

FALLBACK_HINT = "analyze its files with `meshd analyze PATH`"
"""The advice if no control plane can give the findings."""

ENVOY_LIMITS = attrs.evolve(CONTROL_LIMITS, answer=120.0, total=120.0, tries=1)
"""The control plane may translate for a minute."""

_ORIGIN = re.compile(r"(.*?)(?::([1-9]\d{0,8}))?(?::([1-9]\d{0,8}))?", re.DOTALL)


@attrs.frozen
class RemoteFinding(Finding):
    """A finding of another program. It may have codes that this release does not know."""

    documentation_url: str = ""

    def to_json(self) -> dict[str, str]:
        return {**super().to_json(), "documentationUrl": self.documentation_url}


def fetch_findings(service: Service, request: Request) -> Report:
    """The findings of a control plane about its own configuration.

    Args:
        service: The control plane.
        request: Which findings to return. Settings for reading files are ignored.

    Raises:
        StartError: the control plane does not return them (exit code 69).
    """
    rows = query_control_plane(service, tuple[FindingRow, ...], "findings?wait=1", fallback_hint=FALLBACK_HINT)
    if request.envoy:
        rows = _with_envoy_findings(service, rows)
    try:
        findings = [finding_of(row) for row in rows]
    except ValueError as error:
        raise StartError(f"{service.name} sent a finding that is not valid: {error}", exit_code=UNREACHABLE) from error
    selected, suppressed = select_findings(findings, request)
    return Report(
        selected,
        documents=0,
        files=0,
        suppressed=suppressed,
        unreadable=any(is_unreadable(each) for each in findings),
        unknown=frozenset(each for each in selected if each.code == NOT_ANALYZED),
    )


def _with_envoy_findings(service: Service, present: tuple[FindingRow, ...]) -> tuple[FindingRow, ...]:
    """Add what would be different with Envoy. Proxies that run it have already reported some of that."""
    too_old = f"{service.name} is too old for --envoy: upgrade it, or {FALLBACK_HINT}"
    expected = query_control_plane(
        attrs.evolve(service, limits=ENVOY_LIMITS),
        tuple[FindingRow, ...],
        "explain",
        b'{"analyze": "envoy"}',
        fallback_hint=FALLBACK_HINT,
        make_error=lambda _text: StartError(too_old, exit_code=UNREACHABLE),
    )
    return tuple({_without_proxies(row): row for row in (*present, *expected)}.values())


def _without_proxies(row: FindingRow) -> tuple[str, ...]:
    problem, separator, _ = row.message.rpartition(" (at ")
    if not separator:
        return row.origin, row.message, row.code, row.reference
    return row.origin, problem


def finding_of(row: FindingRow) -> RemoteFinding:
    """Convert a finding to this program's type."""
    return RemoteFinding(
        row.code, Level(row.level), row.message, row.origin, _parse_origin(row.reference), "", row.documentationUrl
    )


def _parse_origin(reference: str) -> Origin:
    """Parse ``file.yaml:9:7``, as ``Origin`` writes it."""
    match = _ORIGIN.fullmatch(reference)
    assert match is not None
    file, line, column = match.groups()
    return Origin(file, int(line or 0), int(column or 0))
