"""Decides which files of an earlier revision an analysis reads. All paths begin at the root of the repository."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

from meshd.analysis.repository.charts import CHART, dependencies_of, file_patterns, is_chart_input
from meshd.analysis.repository.files import TEMPLATE_SUFFIXES
from meshd.analysis.repository.listing import read_bytes
from meshd.analysis.repository.packages import KUSTOMIZATIONS, named_paths
from meshd.config.documents.files import SUFFIXES, has_suffix
from meshd.config.kinds.fields import freeze, look_up
from meshd.config.yaml.parser import parse

_SUFFIXES: Final = (*SUFFIXES, *TEMPLATE_SUFFIXES)


def parents_of(path: str) -> Iterator[str]:
    """The directories above a path, up to ``.``."""
    while path != ".":
        path = path.rpartition("/")[0] or "."
        yield path


def is_in(path: str, directories: Collection[str]) -> bool:
    """Whether a path is one of these, or below one."""
    return path in directories or any(parent in directories for parent in parents_of(path))


def overlaps(path: str, others: Collection[str]) -> bool:
    """Whether a path is one of these, below one, or above one."""
    return is_in(path, others) or any(other.startswith(f"{path}/") for other in others)


class Needs:
    """The needed paths. They grow as files are read, because a file can name others.

    Args:
        named: The paths of the command line.
        used: The files that the analysis of the working tree has used.
    """

    def __init__(self, named: Iterable[str], used: Iterable[str]) -> None:
        self.named = set(named)
        """These paths, and those to which their links lead."""
        self.packages: set[str] = set()
        """The directories of charts and kustomizations."""
        self._paths = {*self.named, *used}
        """Files that are needed whatever their names are, and directories."""
        self._patterns: dict[str, set[str]] = {}
        """For each chart, the files that its templates read."""

    def add_packages(self, paths: Iterable[str]) -> None:
        """A chart or a kustomization anywhere in the repository can use the named files."""
        for path in paths:
            directory, _, name = path.rpartition("/")
            if name == CHART or name in KUSTOMIZATIONS:
                self.packages.add(directory or ".")
            if name == CHART:
                self._patterns.setdefault(directory or ".", set())
        self._paths |= self.packages

    def has_file(self, path: str) -> bool:
        """Whether a regular file is needed."""
        if path in self._paths:
            return True
        if has_suffix(path, _SUFFIXES) or path.endswith(KUSTOMIZATIONS):
            return is_in(path, self._paths)
        charts = (chart for chart in parents_of(path) if chart in self._patterns)
        return any(is_chart_input(path.removeprefix(f"{chart}/"), self._patterns[chart]) for chart in charts)

    def has_directory(self, path: str) -> bool:
        """Whether a submodule, or a link that may lead to a directory, can have needed files."""
        return overlaps(path, self._paths)

    def follow(self, link: str, destination: str, *, is_file: bool) -> None:
        """Add the destination of a link."""
        if self.has_file(link) or not is_file:
            self._paths.add(destination)
            if overlaps(link, self.named):
                self.named.add(destination)

    def read(self, path: str, file: Path) -> None:
        """Add the paths that a needed file names. ``file`` has its content."""
        names: list[str] = []
        text = read_bytes(file)
        if file.name in KUSTOMIZATIONS or b"apiVersion: builtin" in text:
            names += named_paths(file)
        if b"AccessList" in text:
            names += (str(look_up(freeze(tree.value), "spec", "file")) for tree in parse(text).trees)
        if b"file://" in text and (file.parent / CHART).exists():
            names += (dependency.local_path for dependency in dependencies_of(file.parent))
        directory = posixpath.dirname(path)
        self._paths.update(posixpath.normpath(posixpath.join(directory, name)) for name in names if name)
        if b".Files" in text:
            for chart in self._patterns.keys() & parents_of(path):
                self._patterns[chart] |= file_patterns(text)
