"""Finds the routes that their owner has declared as long polls. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from meshd.telemetry.calls.paths import PLACEHOLDER, fold_path


def is_long_poll(route: str, declared: Iterable[str]) -> bool:
    """Whether a folded path has the segments of a declared path in a row. So a gateway may add or remove a prefix."""
    segments = _segments(route)
    return any(_contains(segments, _segments(fold_path(path))) for path in declared if path.startswith("/"))


def _segments(path: str) -> list[str]:
    return [segment for segment in path.split("/") if segment]


def _contains(segments: list[str], wanted: list[str]) -> bool:
    for first in range(len(segments) - len(wanted) + 1):
        pairs = zip(wanted, segments[first:], strict=False)
        if all(pattern in (segment, PLACEHOLDER) for pattern, segment in pairs):
            return True
    return False
