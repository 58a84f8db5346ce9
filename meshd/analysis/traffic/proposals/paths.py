"""The paths of recorded calls as patterns of an AuthorizationPolicy. Pure.

``{*}`` stands for one segment. A pattern never ends with ``*``, because that also allows all paths below it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from typing import Final

from meshd.telemetry.calls.paths import PLACEHOLDER

MAX_SEGMENT_VALUES: Final = 50
"""If more successful paths differ only in one segment, it is a variable, such as the name of a user."""
SEGMENT: Final = "{*}"

_TEMPLATE: Final = re.compile(r"(?>/(?:\*|[\w.~%!$&'()+,;:@=-]++))++/?", re.ASCII)
"""Folded paths that Istio accepts as a template. Source: its ``CheckValidPathTemplate``."""


def has_pattern(path: str) -> bool:
    """Whether a policy can name a folded path."""
    if PLACEHOLDER in path:
        return _TEMPLATE.fullmatch(path) is not None
    return path.startswith("/") and path.isascii() and "{" not in path and "}" not in path


def path_patterns(paths: Iterable[str], failed: Iterable[str] = ()) -> tuple[str, ...]:
    """The patterns for folded paths, for which ``has_pattern`` is true.

    Args:
        paths: The paths of successful requests.
        failed: Other paths. Scanners request many paths that do not exist, so these never make a pattern wider.
    """
    found = set(paths)
    found |= variable_segment_paths(found) | set(failed)
    return tuple(sorted(path.replace(PLACEHOLDER, SEGMENT) for path in found if found.isdisjoint(wider_paths(path))))


def variable_segment_paths(paths: set[str]) -> set[str]:
    """The folded paths that stand for more than ``MAX_SEGMENT_VALUES`` of these paths."""
    counts = Counter(wider for path in paths for wider in wider_paths(path))
    return {wider for wider, count in counts.items() if count > MAX_SEGMENT_VALUES}


def wider_paths(path: str) -> list[str]:
    """The folded paths with one more variable segment."""
    if not _TEMPLATE.fullmatch(path):
        return []
    segments = path.split("/")
    return [
        "/".join((*segments[:index], PLACEHOLDER, *segments[index + 1 :]))
        for index, segment in enumerate(segments)
        if segment not in {"", PLACEHOLDER}
    ]
