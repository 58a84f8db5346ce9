"""Counts the resources that are not checked."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterable
from typing import Final

from meshd.analysis.repository.files import FileResult
from meshd.analysis.repository.installers import INSTALLER_KINDS
from meshd.analysis.repository.packages import searchable_text
from meshd.analysis.repository.skipped import UNLISTED, SkippedInput, SkipReason
from meshd.config.documents.source import Entry
from meshd.config.kinds.problems import IRRELEVANT_KIND

_KIND: Final = re.compile(rb"^kind: *(?!Kustomization\b|Component\b)", re.MULTILINE)


def unchecked_resources(entries: Iterable[Entry], results: Iterable[FileResult]) -> Counter[str]:
    """The number of resources that are not checked, by reason. In a file that is not parsed, each ``kind`` counts."""
    counts: Counter[str] = Counter()
    parsed: Counter[str] = Counter()
    reasons: dict[str, str] = {}
    for entry in entries:
        skipped = next((each for each in entry.findings if isinstance(each, SkippedInput)), None)
        irrelevant = next((each for each in entry.findings if each.code == IRRELEVANT_KIND), None)
        parsed[os.path.realpath(entry.file)] += skipped is None or entry.key is not None
        if skipped is not None and entry.key is None and os.path.lexists(entry.file):
            reasons[os.path.realpath(entry.file)] = _skip_reason(skipped.reason)
        elif skipped is not None:
            counts[_skip_reason(skipped.reason)] += 1
        elif irrelevant is not None and entry.key is None:
            installs = irrelevant.resource.partition(" ")[0] in INSTALLER_KINDS
            counts["that install charts or other sources" if installs else "of kinds that do not concern a mesh"] += 1
    unread = (each for each in results if not each.entries)
    reasons |= {os.path.realpath(each.path): _skip_reason(each.reason) for each in unread if each.reason}
    for file, reason in reasons.items():
        counts[reason] += max(0, len(_KIND.findall(searchable_text(file))) - parsed[file])
    return +counts


def _skip_reason(reason: SkipReason) -> str:
    return "in files that may be patches" if reason == UNLISTED else f"in {reason.what}s"
