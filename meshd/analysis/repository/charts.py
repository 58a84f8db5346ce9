"""Finds the files that Helm reads for a chart, and puts its dependencies in place as ``helm dependency build`` would."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NamedTuple

from meshd.analysis.repository.listing import list_files, read_bytes, read_fields

CHART: Final = "Chart.yaml"
_DECLARATIONS: Final = (CHART, "requirements.yaml")
_LOCKS: Final = ("Chart.lock", "requirements.lock")
_SETTINGS: Final = frozenset({*_DECLARATIONS, *_LOCKS, "values.yaml", "values.schema.json", ".helmignore"})
_LOCAL: Final = "file://"
_FILES: Final = re.compile(rb'\.Files\b(?:\.(?:Get|GetBytes|Glob|Lines) +"([^"{\\]+)")?')
_NAME: Final = re.compile(r"\w[\w.-]*")


class Dependency(NamedTuple):
    """A chart that another one needs. ``version`` is that of the lock file, if there is one."""

    name: str
    version: str
    repository: str

    @property
    def archive(self) -> str:
        """The name of its file in ``charts/``."""
        return f"{self.name}-{self.version}.tgz"

    @property
    def local_path(self) -> str:
        """Its directory, relative to the other chart; "" if it comes from a server."""
        return self.repository.removeprefix(_LOCAL) if self.repository.startswith(_LOCAL) else ""

    def is_packed_in(self, name: str) -> bool:
        """Whether a file in ``charts/`` has any version of it."""
        return bool(re.fullmatch(rf"{re.escape(self.name)}-v?\d+\.\d.*\.tgz", name))


def dependencies_of(chart: Path) -> list[Dependency]:
    """The dependencies that a chart declares."""
    locked = {dependency.name: dependency.version for dependency in _listed_dependencies(chart, _LOCKS)}
    declared = list(_listed_dependencies(chart, _DECLARATIONS))
    # An exact version wins over a lock file that was not updated.
    return [
        each if re.fullmatch(r"v?\d+\.\d+\.\d\S*", each.version) else each._replace(version=locked[each.name])
        for each in declared
        if each.name in locked
    ] + [each for each in declared if each.name not in locked]


def _listed_dependencies(chart: Path, names: Collection[str]) -> Iterator[Dependency]:
    for name in names:
        listed = read_fields(chart / name).get("dependencies")
        for fields in listed if isinstance(listed, list) else ():
            if isinstance(fields, dict) and _NAME.fullmatch(str(fields.get("name"))):
                yield Dependency(*(str(fields.get(field, "")).replace("\0", "") for field in Dependency._fields))


def _local_charts(chart: Path) -> dict[Dependency, Path]:
    """The real directory of each dependency with a ``file://`` repository. An unpacked copy in ``charts/`` wins."""
    found = {}
    for dependency in dependencies_of(chart):
        directories = (chart / "charts" / dependency.name, chart / dependency.local_path)
        existing = [directory for directory in directories if os.path.lexists(directory / CHART)]
        if dependency.local_path and existing:
            found[dependency] = Path(os.path.realpath(existing[0]))
    return found


def chart_of(file: str | Path) -> str:
    """The directory of the nearest chart above a file; "" if there is none."""
    return next((str(parent) for parent in Path(file).parents if os.path.lexists(parent / CHART)), "")


def chart_directories(chart: str) -> tuple[str, ...]:
    """The real directory of a chart, and those of its direct and indirect local dependencies."""
    directories = [Path(os.path.realpath(chart))]
    for directory in directories:
        directories += (each for each in dict.fromkeys(_local_charts(directory).values()) if each not in directories)
    return tuple(map(str, directories))


def is_chart_input(path: str, patterns: Collection[str]) -> bool:
    """Whether Helm reads a file, by its path in the chart. ``patterns`` are those of ``file_patterns``."""
    *directories, name = path.split("/")
    if name in _SETTINGS or "templates" in directories or (directories[-1:] == ["charts"] and name.endswith(".tgz")):
        return True
    # The path of a subchart's file has a prefix.
    return any(fnmatchcase(f"/{path}", f"*/{pattern}") for pattern in patterns)


def file_patterns(template: bytes) -> set[str]:
    """The files that a template reads with ``.Files``. A name that it computes can be any file."""
    return {os.fsdecode(pattern) or "*" for pattern in _FILES.findall(template)}


def chart_inputs(directories: Collection[str]) -> list[str]:
    """The files that Helm reads in the directories of ``chart_directories``."""
    paths: dict[str, str] = {}
    for directory in map(Path, directories):
        listing = list_files([directory], [directory], recursive=True)
        paths |= {file.path: os.path.relpath(file.path, directory) for file in listing.files}
    patterns: set[str] = set()
    searched: set[str] = set()
    # With ``tpl``, values and the content of other files are templates, too.
    found = {file for file, path in paths.items() if path.endswith((".yaml", ".yml")) or is_chart_input(path, ())}
    while found:
        searched |= found
        for file in found:
            patterns |= file_patterns(read_bytes(file))
        found = {file for file in paths.keys() - searched if is_chart_input(paths[file], patterns)}
    return [file for file, path in paths.items() if is_chart_input(path, patterns)]


def with_dependencies(chart: Path, target: Path, dependents: Collection[Path] = ()) -> Path:
    """The directory to render: the chart itself, or ``target`` with links to its files and to other dependencies.

    A local dependency replaces its archive, which may be older. Of several versions, only the chart's own stays.

    Raises:
        OSError: The chart cannot be read, or ``target`` cannot be written.
    """
    local = {each: directory for each, directory in _local_charts(chart).items() if directory not in dependents}
    present = {path.name: path for path in chart.glob("charts/*")}
    dependencies = dependencies_of(chart)
    replaced = [each for each in dependencies if each in local or each.archive in present]
    wanted = {each.archive for each in dependencies if each not in local}
    unwanted = {name for name in present.keys() - wanted if any(each.is_packed_in(name) for each in replaced)}
    if not local and not unwanted:
        return chart
    links = {name: path for name, path in present.items() if name not in unwanted}
    (target / "charts").mkdir(parents=True)
    for number, (dependency, directory) in enumerate(local.items()):
        inner_target = target.with_name(f"{target.name}-{number}")
        links[dependency.name] = with_dependencies(directory, inner_target, {*dependents, chart})
    for name, path in links.items():
        (target / "charts" / name).symlink_to(path)
    for path in chart.iterdir():
        if path.name not in {"charts", ".git"}:
            (target / path.name).symlink_to(path)
    return target
