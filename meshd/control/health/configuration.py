"""Sums up the findings about a configuration in one line. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from meshd.config.model.findings import HELD_BACK, KEPT_WITHOUT_FILE, SUBSTITUTE_IN_FORCE
from meshd.control.health.lines import first_details
from meshd.protocol.messages.health import (
    CONTROL,
    ERROR,
    OK,
    WARNING,
    FindingKey,
    Line,
)
from meshd.protocol.messages.operator import FindingRow
from meshd.text import format_count

_CONSEQUENCES = (HELD_BACK, KEPT_WITHOUT_FILE)


def finding_key(finding: FindingRow) -> FindingKey:
    """Return what identifies a finding without its message."""
    return FindingKey(finding.code, finding.origin, finding.reference)


def check_findings(findings: Sequence[FindingRow], part: str = CONTROL) -> Line:
    """Check the findings about the configuration."""
    for level, state in (("Error", ERROR), ("Warning", WARNING)):
        rows = [row for row in findings if row.level == level]
        if rows:
            causes = (row for row in rows if row.code not in _CONSEQUENCES)
            details = first_details(
                [": ".join(filter(None, (row.origin or row.reference, row.message))) for row in causes]
            )
            # Neither the kept and held resources nor the errors that cause this may hide the others.
            for code in _CONSEQUENCES:
                details += first_details([f"{row.origin}: {row.message}" for row in rows if row.code == code])
            if state == ERROR:
                # These warnings say which traffic the errors have closed.
                refusals = (row for row in findings if row.code == SUBSTITUTE_IN_FORCE)
                details += first_details([f"{row.origin}: {row.message}" for row in refusals])
            text = f"the configuration has {format_count(len(rows), level.lower())}"
            # Without a path, the command analyzes the configuration of a control plane.
            command = "meshd analyze" if part == CONTROL else "meshd analyze PATH"
            return Line(part, state, text, details, f"`{command}` shows each location and its fix")
    return Line(part, OK, "the configuration has no errors")
