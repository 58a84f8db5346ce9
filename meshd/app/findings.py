"""Writes findings to the log: one line for each finding, once for as long as it exists."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

import attrs

from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, IRRELEVANT_KIND, NO_OBJECT, Level
from meshd.config.model.findings import Finding
from meshd.text import format_count

logger = logging.getLogger(__name__)

LEVELS = {Level.ERROR: logging.ERROR, Level.WARNING: logging.WARNING, Level.INFO: logging.INFO}
IGNORED_FILE_CODES = frozenset({IRRELEVANT_KIND, NO_OBJECT})
"""Codes for files that are not mesh configuration. They share one line, unless they are errors."""
MAX_LOGGED_FILES = 3
"""Maximum number of file names in that line."""
MAX_LINES_PER_CHANGE = 100
"""Maximum lines for one change. A directory full of other files must not fill the log."""
_TRUST_DOMAIN_PATHS = frozenset({"data.mesh.trustDomain", "data.mesh.trust_domain"})


@attrs.define
class FindingLog:
    """Remembers the logged findings."""

    _logged: Mapping[str, Level] = attrs.field(factory=dict)

    def update(self, findings: Iterable[Finding]) -> None:
        """Log new findings. Log once when there are no errors any more."""
        everything = tuple(findings)
        skipped = [each for each in everything if each.code in IGNORED_FILE_CODES and each.level is not Level.ERROR]
        ignored = set(map(str, skipped))
        levels = {str(finding): finding.level for finding in everything}
        new = [text for text in levels if text not in self._logged and text not in ignored]
        for text in new[:MAX_LINES_PER_CHANGE]:
            logger.log(LEVELS[levels[text]], "%s", text)
        if len(new) > MAX_LINES_PER_CHANGE:
            logger.warning("and %s", format_count(len(new) - MAX_LINES_PER_CHANGE, "more finding"))
        if not ignored <= self._logged.keys():
            files = sorted({finding.origin.file for finding in skipped})
            logger.info(
                "%s not proxy configuration, in %s%s",
                "1 document is" if len(ignored) == 1 else f"{len(ignored)} documents are",
                ", ".join(files[:MAX_LOGGED_FILES]),
                f" and {format_count(len(files) - MAX_LOGGED_FILES, 'more file')}"
                if len(files) > MAX_LOGGED_FILES
                else "",
            )
        if Level.ERROR in self._logged.values() and Level.ERROR not in levels.values():
            logger.info("the configuration has no errors any more")
        self._logged = levels


def without_applied_trust_domain(findings: Iterable[Finding], configured: str, in_force: str) -> tuple[Finding, ...]:
    """Drop the warning about ``trustDomain`` if its value is in force, which the reader of a file cannot know."""
    if configured != in_force:
        return tuple(findings)
    return tuple(each for each in findings if each.code != FIELD_NOT_SUPPORTED or each.path not in _TRUST_DOMAIN_PATHS)


def error_lines(findings: Iterable[Finding]) -> list[str]:
    """The errors as lines."""
    return [str(each) for each in findings if each.level is Level.ERROR]
