"""Writes findings to the log: one line for each finding, once for as long as it exists."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

import attrs

from meshd.config.kinds.problems import KIND_OF_NO_CONCERN, NO_OBJECT, Level
from meshd.config.model.findings import Finding

logger = logging.getLogger(__name__)

LEVELS = {Level.ERROR: logging.ERROR, Level.WARNING: logging.WARNING, Level.INFO: logging.INFO}
PASSED_OVER = frozenset({KIND_OF_NO_CONCERN, NO_OBJECT})
"""Codes for files that are not mesh configuration. They share one line."""
MOST_NAMES = 3
"""Maximum number of file names in that line."""
MOST_AT_ONCE = 100
"""Maximum lines for one change. A directory full of other files must not fill the log."""


@attrs.define
class FindingLog:
    """Remembers the logged findings."""

    _said: Mapping[str, Level] = attrs.field(factory=dict)

    def tell(self, findings: Iterable[Finding]) -> None:
        """Log new findings. Log once when there are no errors any more."""
        everything = tuple(findings)
        passed = {str(finding) for finding in everything if finding.code in PASSED_OVER}
        now = {str(finding): finding.level for finding in everything}
        fresh = [text for text in now if text not in self._said and text not in passed]
        for text in fresh[:MOST_AT_ONCE]:
            logger.log(LEVELS[now[text]], "%s", text)
        if len(fresh) > MOST_AT_ONCE:
            logger.warning("and %d more findings", len(fresh) - MOST_AT_ONCE)
        if not passed <= self._said.keys():
            files = sorted({finding.origin.file for finding in everything if finding.code in PASSED_OVER})
            logger.info(
                "%s no proxy, in %s%s",
                "1 document configures" if len(passed) == 1 else f"{len(passed)} documents configure",
                ", ".join(files[:MOST_NAMES]),
                f" and {len(files) - MOST_NAMES} more files" if len(files) > MOST_NAMES else "",
            )
        if Level.ERROR in self._said.values() and Level.ERROR not in now.values():
            logger.info("the configuration has no errors any more")
        self._said = now
