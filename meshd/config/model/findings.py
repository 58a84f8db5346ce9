"""Findings: errors, warnings and infos about configuration, with a stable code and a position. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import attrs

from meshd.config.kinds.problems import Level, MissingTarget, Problem
from meshd.config.model.codes import documentation_url
from meshd.config.yaml.origins import Origin, format_path
from meshd.masking import mask_quotes, secrets_in
from meshd.text import printable

if TYPE_CHECKING:
    from meshd.config.yaml.document import Document
    from meshd.config.yaml.loader import LoadResult

DEFINED_TWICE = "MD0006"
CANNOT_BE_READ = "MD0007"
LAST_GOOD_IN_FORCE = "MD0008"
NOTHING_FOUND = "MD0070"
FILE_SKIPPED = "MD0072"
SUBSTITUTE_IN_FORCE = "MD0083"
LIMIT_REACHED = "MD0107"
NOT_CONFIRMED = "MD0198"
NOT_ANALYZED = "MD0199"
SERVICE_GONE = "MD0092"
KEPT_WITHOUT_FILE = "MD0275"
HELD_BACK = "MD0320"
COPIES_KEPT = "MD0335"
REWRITE_BYPASS = "MD0215"
PROTOCOL_BYPASS = "MD0261"
OTHER_BYPASS = "MD0262"
BYPASS_CODES = (REWRITE_BYPASS, PROTOCOL_BYPASS, OTHER_BYPASS)
"""With these, meshd knows a request that reaches what a policy protects without passing it."""

_ORDER = {Level.ERROR: 0, Level.WARNING: 1, Level.INFO: 2}


@attrs.frozen
class Finding:
    """One finding about one position.

    ``resource``: ``VirtualService default/reviews``, "" if the object is not known. ``message`` is one line, and
    describes how to correct the problem if that is not obvious. ``path``: the field, ``spec.http[0].timeout``, or "".
    """

    code: str
    level: Level
    message: str = attrs.field(converter=printable)
    resource: str = attrs.field(default="", converter=printable)
    origin: Origin = Origin()
    path: str = attrs.field(default="", converter=printable)
    missing: MissingTarget | None = attrs.field(default=None, kw_only=True)
    summary: str = attrs.field(default="", converter=printable, kw_only=True, eq=False)
    """As in ``Problem``."""
    opened_by: tuple[str, ...] = attrs.field(default=(), kw_only=True, eq=False)
    """As in ``Problem``."""

    @property
    def sort_key(self) -> tuple[Any, ...]:
        """A sort key: errors first, then by position."""
        origin = self.origin
        # Plain tuples are faster, because attrs creates two tuples for every comparison of origins.
        location = (origin.file, origin.line, origin.column)
        return (_ORDER[self.level], location, self.code, self.resource, self.path, self.message)

    def __str__(self) -> str:
        head = f"{self.level.lower()} {self.code}"
        if self.resource:
            head = f"{head} {self.resource}"
        where = printable(str(self.origin))
        text = f"{self.path}: {self.message}" if self.path else self.message
        return f"{where}: {head}: {text}" if where else f"{head}: {text}"

    def to_json(self) -> dict[str, str]:
        """The finding in the format of ``istioctl analyze -o json``."""
        return {
            "code": self.code,
            "level": self.level.value,
            "message": f"{self.path}: {self.message}" if self.path else self.message,
            "origin": self.resource,
            "reference": printable(str(self.origin)),
            "documentationUrl": documentation_url(self.code),
        }


def problem_finding(problem: Problem, document: Document) -> Finding:
    """The finding for a problem in a document."""
    origin = document.origin_of(problem.path, value=problem.at_value)
    secrets = document.secrets
    return Finding(
        problem.code,
        problem.level,
        mask_quotes(problem.message, secrets),
        str(document.key),
        origin,
        format_path(problem.path),
        missing=problem.missing,
        summary=mask_quotes(problem.summary, secrets),
        opened_by=problem.opened_by,
    )


def load_findings(loaded: LoadResult) -> tuple[Finding, ...]:
    """The findings from reading a document."""
    secrets = secrets_in(loaded.value) if loaded.problems else ()
    return tuple(
        Finding(
            problem.code,
            problem.level,
            mask_quotes(problem.message, secrets),
            loaded.named,
            loaded.origin_of(problem),
            format_path(problem.path),
            missing=problem.missing,
        )
        for problem in loaded.problems
    )
