"""Recognizes a repository for Istio or another controller. What meshd does not support is no problem there."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from meshd.analysis.analyzers.registry import CODES
from meshd.analysis.repository.packages import searchable_text
from meshd.config.documents.files import has_suffix
from meshd.config.model.findings import Finding

_COMMENT: Final = re.compile(rb"(?:^| )#.*", re.MULTILINE)
_OWN_WORDS: Final = (b"meshd", b"ambientOnSidecars", b"ingressNginx:\n", b"ingressNginx: {")
"""The last three are meshd's own fields of the MeshConfig."""
_ANALYSIS: Final = re.compile(rb"meshd\S*\s+analyze")


def is_only_unsupported(finding: Finding) -> bool:
    """Whether a finding only says what meshd does not support."""
    return finding.code in CODES and CODES[finding.code].says_unsupported(finding.message)


def is_for_meshd(files: Iterable[Path], root: Path) -> bool:
    """Whether a YAML or JSON file names meshd, as in an annotation, a class, an image or a chart.

    The CI job that runs the analysis does not count, and neither do other hidden files.
    """
    for file in filter(has_suffix, files):
        text = searchable_text(file)
        is_hidden = file.is_relative_to(root) and any(part[0] == "." for part in file.relative_to(root).parts)
        if is_hidden or not _has_own_word(text) or _ANALYSIS.search(text):
            continue
        if _has_own_word(_COMMENT.sub(b"", text)):
            return True
    return False


def _has_own_word(text: bytes) -> bool:
    return any(word in text for word in _OWN_WORDS)
