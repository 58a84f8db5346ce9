"""Lists and reads the files of the named directories. It selects none: ``files.py`` decides what each one is."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

import attrs

from meshd.config.documents.directory import DEFAULT_DIRECTORY_LIMITS, unreadable_finding
from meshd.config.documents.files import read_problem
from meshd.config.model.findings import Finding
from meshd.config.yaml.namespaces import namespace_below
from meshd.config.yaml.parser import DEFAULT_LIMITS, parse

MAX_LISTED_FILES: Final = 1_000_000
TOOL_DIRECTORIES: Final = frozenset({".git", ".hg", ".svn", ".venv", ".tox", ".cache", ".terraform"})


@attrs.frozen
class ListedPath:
    """A file or a directory, and how it was found."""

    path: str
    level: int = 0
    """The number of steps from the named path."""
    is_hidden: bool = False
    in_project: bool = False


@attrs.frozen
class Listing:
    """The files, sorted by path, and the errors for directories that cannot be read."""

    files: Sequence[ListedPath]
    findings: Sequence[Finding]


def read_bytes(path: str | Path) -> bytes:
    """The content of a regular file, up to the limit for a file; nothing if it cannot be read."""
    try:
        if not Path(path).is_file():
            return b""
        with Path(path).open("rb") as stream:
            # Python allocates the whole size that it is asked to read.
            return stream.read(min(os.fstat(stream.fileno()).st_size, DEFAULT_LIMITS.max_bytes))
    except OSError:
        return b""


def read_fields(path: Path) -> Mapping[str, Any]:
    """The first mapping of a YAML file."""
    return next((tree.value for tree in parse(read_bytes(path)).trees if isinstance(tree.value, dict)), {})


def list_files(paths: Sequence[Path], projects: Collection[Path], *, recursive: bool) -> Listing:
    """Follow links, but read each directory once for each namespace. Hidden directories count only in ``projects``."""
    files: dict[str, ListedPath] = {}
    findings: list[Finding] = []
    seen: set[tuple[str, str | None]] = set()
    pending = deque(ListedPath(str(path), in_project=path in projects) for path in paths)
    while pending:
        listed = pending.popleft()
        if not os.path.isdir(listed.path):  # noqa: PTH112 - It does not raise PermissionError.
            files[listed.path] = files.get(listed.path, listed) if listed.level else listed
            continue
        reading = os.path.realpath(listed.path), namespace_below(listed.path)
        if reading in seen or (listed.level and not (recursive and _is_entered(listed))):
            continue
        seen.add(reading)
        if len(files) + len(pending) > MAX_LISTED_FILES:
            findings.append(unreadable_finding("", f"there are more than {MAX_LISTED_FILES} files"))
            break
        children = _read_directory(listed, findings)
        # Hidden paths come last, because a link or the command line may give them a visible name.
        pending.extendleft(each for each in reversed(children) if not each.is_hidden)
        pending.extend(each for each in children if each.is_hidden)
    return Listing(sorted(files.values(), key=attrgetter("path")), findings)


def _is_entered(directory: ListedPath) -> bool:
    path = Path(directory.path)
    # The names of a mounted ConfigMap's own directories begin with two dots.
    is_tool_directory = path.name in TOOL_DIRECTORIES or path.name.startswith("..")
    return not directory.is_hidden or (directory.in_project and not is_tool_directory and not path.is_symlink())


def _read_directory(directory: ListedPath, findings: list[Finding]) -> list[ListedPath]:
    reason = f"this is more than {DEFAULT_DIRECTORY_LIMITS.max_levels} directories deep"
    try:
        if directory.level <= DEFAULT_DIRECTORY_LIMITS.max_levels:
            return [
                ListedPath(
                    str(each), directory.level + 1, directory.is_hidden or each.name[0] == ".", directory.in_project
                )
                for each in sorted(Path(directory.path).iterdir())
            ]
    except OSError as error:
        reason = read_problem(directory.path, error)
    if not directory.is_hidden:
        findings.append(unreadable_finding(directory.path, reason))
    return []
