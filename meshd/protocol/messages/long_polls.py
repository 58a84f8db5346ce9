"""The setting with which an owner declares the long polls of a service. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

LONG_POLLS: Final = "meshd.dev/long-polls"
"""Annotation of a service, or label of its containers: the paths at which events decide how long a request takes."""
MAX_LONG_POLLS: Final = 32
MAX_PATH_LENGTH: Final = 200
"""With these two limits, the paths take about a tenth of the maximum size of a registration."""


def long_poll_paths(text: str) -> tuple[str, ...]:
    """The paths in a value of ``LONG_POLLS``; none if it is invalid."""
    return () if long_polls_problem(text) else _split(text)


def long_polls_problem(text: str) -> str:
    """Why a value of ``LONG_POLLS`` is invalid, with the fix; "" if it is valid."""
    paths = _split(text)
    if len(paths) > MAX_LONG_POLLS:
        return f"{len(paths)} paths are too many: use at most {MAX_LONG_POLLS}"
    for path in paths:
        if problem := _path_problem(path):
            return f"{path[:40]!r} {problem}"
    return ""


def long_polls_annotation(values: Iterable[str]) -> dict[str, str]:
    """The annotation of a generated service, with the paths of all its instances; empty if they declare none."""
    paths = sorted({path for value in values for path in _split(value)})
    return {LONG_POLLS: ",".join(paths)} if paths else {}


def _split(text: str) -> tuple[str, ...]:
    return tuple(text.replace(",", " ").split())


def _path_problem(path: str) -> str:
    if not path.startswith("/"):
        return "does not begin with /: write paths with commas, as in /poll,/events"
    if len(path) > MAX_PATH_LENGTH:
        return f"is too long: use at most {MAX_PATH_LENGTH} characters"
    if not (path.isascii() and path.isprintable()):
        return "is not printable ASCII: use percent-encoding, as in a URL"
    if "?" in path or "#" in path:
        return "has a query or fragment: write only the path"
    if any("*" in segment and segment != "*" for segment in path.split("/")):
        return "has * inside a segment: use it for one whole segment, as in /rooms/*/poll"
    return ""
