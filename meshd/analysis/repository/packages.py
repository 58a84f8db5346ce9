"""Finds the Helm charts and kustomizations that the files of some directories belong to."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from functools import cache, cached_property
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple

import attrs

from meshd.analysis.repository.charts import CHART, chart_directories, chart_inputs, chart_of
from meshd.analysis.repository.documents import MESH_RESOURCE
from meshd.analysis.repository.listing import read_bytes, read_fields
from meshd.analysis.repository.skipped import UNUSED, SkippedInput, SkipReason
from meshd.config.documents.directory import DEFAULT_DIRECTORY_LIMITS
from meshd.config.kinds.fields import freeze, look_up, look_up_list
from meshd.config.kinds.problems import Level
from meshd.config.yaml.parser import parse
from meshd.grouping import grouped
from meshd.text import to_utf8

KUSTOMIZATIONS: Final = ("kustomization.yaml", "kustomization.yml", "Kustomization")
MAX_PROJECT_DIRECTORIES: Final = 20_000
"""The number of directories that are searched around the named ones. A home directory can be a repository, too."""
_HELM_HINT: Final = "pass the output of `helm template` to `meshd analyze -`"
_KUSTOMIZE_HINT: Final = "pass the output of `kustomize build` to `meshd analyze -`"
_ENCRYPTED_VALUES: Final = SkipReason("Helm chart", f"SOPS has encrypted its values: {_HELM_HINT}")

_REMOTE_SCHEMA: Final = re.compile(rb'"\$ref"\s*:\s*"(https?://[^"#]*)')
_URL: Final = re.compile(r"(?:git::)?(?:[a-z][a-z0-9+]*://|[\w.-]+@[\w.-]+[:/]|github\.com[:/])", re.IGNORECASE)

_SERVICE: Final = re.compile(rb"""kind["']? *: *["']?(?:Service|Deployment|StatefulSet|DaemonSet)\b""")
_REMOTE_PATH: Final = re.compile(rb"""(?:path:|^ *-) +["']?(?:[\w.-]+=)?(https?://[^\s"']+)""", re.MULTILINE)

_PLUGIN_FIELDS: Final = frozenset({"generators", "transformers", "validators"})
"""The files of these fields can name more files."""
_INCLUDE_FIELDS: Final = _PLUGIN_FIELDS | {"resources", "bases", "components"}
_PATH_FIELDS: Final = _INCLUDE_FIELDS | {
    "crds",
    "configurations",
    "patchesStrategicMerge",
    "path",
    "paths",
    "files",
    "envs",
    "env",
}
"""The fields of a kustomization that name files or directories."""
_NEUTRAL_FIELDS: Final = frozenset({"apiVersion", "kind", "metadata", "resources", "bases", "images", "replicas"})


class Tool(StrEnum):
    """A program that renders a directory."""

    HELM = "helm"
    KUSTOMIZE = "kustomize"


@attrs.frozen
class Package:
    """A chart or a kustomization that no other one includes. ``skip_reason``: why meshd does not render it.

    ``files``: the real paths of the files that its tool renders. ``directories``: those of itself and of all
    kustomizations or local charts that it includes.
    """

    tool: Tool
    directory: str
    name: str = ""
    skip_reason: SkipReason | None = None
    files: tuple[str, ...] = attrs.field(default=(), repr=False)
    directories: tuple[str, ...] = attrs.field(default=(), repr=False)
    bases: frozenset[str] = attrs.field(default=frozenset(), repr=False)
    """The directories among them that define services or mesh resources, except components."""
    resources: tuple[tuple[str, str], ...] = attrs.field(default=(), repr=False)
    """The files under ``resources`` of these kustomizations, each with the namespace that it gets, or ""."""
    generated_secrets: tuple[tuple[str, str], ...] = attrs.field(default=(), repr=False)
    """The same for the names under ``secretGenerator``."""
    values: tuple[str, ...] = ()
    """The files with values that a chart gets besides its default ones."""

    def inputs(self) -> list[str]:
        """All files that its tool reads."""
        return [*chart_inputs(self.directories), *self.values] if self.tool is Tool.HELM else list(self.files)

    def mesh_resources(self) -> set[bytes]:
        """The texts in its files that show configuration of a mesh."""
        return {text for file in self.files for text in MESH_RESOURCE.findall(searchable_text(file))}

    def skipped(self, reason: str, level: Level = Level.WARNING, summary: str = "") -> SkippedInput:
        """The finding that says why it is not analyzed."""
        noun = "Helm chart" if self.tool is Tool.HELM else "kustomization"
        return SkipReason(noun, reason, summary).finding(self.directory, level)


@attrs.frozen
class Repository:
    """The facts about the surroundings of a file that decide how it is read. All paths are real paths."""

    packages: tuple[Package, ...] = ()
    charts: frozenset[str] = frozenset()
    """The directories of charts."""
    library_templates: frozenset[str] = frozenset()
    kustomizations: frozenset[str] = frozenset()
    """The directories with a kustomization."""
    listed: frozenset[str] = frozenset()
    """The files that kustomizations name."""
    members: Mapping[str, tuple[str, ...]] = attrs.Factory(dict)
    """The files and directories that each of the ``kustomizations`` names."""
    unused: frozenset[str] = frozenset()
    """The files of components that no overlay includes, and that have no configuration of a mesh."""
    recognized: bool = False
    """Whether a named directory is the root of a repository, or contains a chart or a kustomization."""
    has_packages: bool = False
    """Whether the named directories contain a chart or a kustomization, or are a part of one."""
    projects: frozenset[Path] = frozenset()
    """The named directories that are a project's source or a part of it, and so have files of other programs."""

    @cached_property
    def _by_file(self) -> Mapping[str, Sequence[Package]]:
        return grouped((file, each) for each in self.packages for file in set(each.files))

    def packages_of(self, file: str) -> Sequence[Package]:
        """The packages that render a file."""
        return self._by_file.get(file, ())

    def patched_packages(self, file: str) -> list[Package]:
        """The packages that an unlisted file could be a patch for."""
        return [package for each in self._patch_owners(file) for package in self.packages_of(_kustomization_file(each))]

    def is_in_chart(self, file: str) -> bool:
        """Whether a file is anywhere below the directory of a chart."""
        return bool(self.charts) and not self.charts.isdisjoint(map(str, Path(file).parents))

    def may_be_patch(self, file: str) -> bool:
        """Whether a file that no kustomization lists is where one has its patches."""
        return bool(self._patch_owners(file))

    def _patch_owners(self, file: str) -> frozenset[str]:
        directory = Path(file).parent
        owners = (directory, *(each.parent for each in (directory, *directory.parents) if each.name == "patches"))
        return frozenset() if file in self.listed else self.kustomizations.intersection(map(str, owners))


@attrs.frozen
class _Kustomization:
    """One kustomization. All paths are real paths."""

    files: tuple[str, ...]
    directories: tuple[str, ...]
    changes: bool
    component: bool
    skip_reason: SkipReason | None
    resources: tuple[str, ...]
    generated_secrets: tuple[str, ...]
    namespace: str

    @cached_property
    def is_base(self) -> bool:
        """Whether overlays that share it are alternatives. Applications also share components, or a Namespace."""
        texts = map(searchable_text, self.resources)
        return not self.component and any(MESH_RESOURCE.search(text) or _SERVICE.search(text) for text in texts)


class _Directory(NamedTuple):
    path: str
    names: frozenset[str]
    """The names of its files."""


def searchable_text(path: str | Path) -> bytes:
    """A file's content as UTF-8, so that patterns find their words."""
    return to_utf8(read_bytes(path))


def find_packages(paths: Iterable[Path], *, recursive: bool = True) -> Repository:
    """The charts and kustomizations in these directories, and those of their projects that use their files.

    A base or a subchart in the directories counts by itself, unless they also have the package that includes it.
    """
    roots = [path for path in paths if os.path.isdir(path)]  # noqa: PTH112 - It does not raise PermissionError.
    inner = _read_repository(_walk_directories(roots, recursive=recursive))
    recognized = bool(inner.charts or inner.kustomizations) or any(os.path.lexists(root / ".git") for root in roots)
    projects = {root: project for root in roots if (project := _enclosing_project(root))}
    outer = _read_repository(islice(_walk_directories(projects.values(), recursive=True), MAX_PROJECT_DIRECTORIES))
    real_roots = {os.path.realpath(each) for each in roots}
    # A component is no package by itself, but a part of the overlays that include it.
    components = [each for each in inner.packages if each.skip_reason == UNUSED and outer.packages_of(each.files[0])]
    inner_packages = [each for each in inner.packages if each not in components]
    settled = inner.listed.difference(inner.unused, *(each.files for each in components))
    settled = settled.union(inner.library_templates, *(each.files for each in inner_packages))

    def is_named(file: str) -> bool:
        return not real_roots.isdisjoint(map(str, Path(file).parents[: None if recursive else 1]))

    # Only the output of a kustomization shows whether a valid file among its patches is a resource of its own.
    patches = (each for root in map(Path, real_roots) for each in (root, *root.parents) if each.name == "patches")
    patched = {_kustomization_file(str(each.parent)) for each in patches}
    enclosing = [
        each for each in outer.packages if any(file in patched or is_named(file) for file in set(each.files) - settled)
    ]
    return Repository(
        (*inner_packages, *enclosing),
        charts=inner.charts | outer.charts,
        library_templates=inner.library_templates | outer.library_templates,
        kustomizations=inner.kustomizations | outer.kustomizations,
        listed=inner.listed | outer.listed,
        members={**inner.members, **outer.members},
        unused=inner.unused | outer.unused,
        recognized=recognized,
        has_packages=bool(inner.charts or inner.kustomizations or enclosing),
        projects=frozenset(roots if recognized else projects),
    )


def _enclosing_project(directory: Path) -> Path | None:
    """The root of the repository above a directory, else the outermost chart or kustomization above it."""
    if os.path.lexists(directory / ".git"):
        return None
    parents = Path(os.path.realpath(directory)).parents
    roots = [each for each in parents if os.path.lexists(each / ".git")] or [
        each for each in reversed(parents) if any(os.path.lexists(each / name) for name in (CHART, *KUSTOMIZATIONS))
    ]
    return next((each if directory.is_absolute() else Path(os.path.relpath(each)) for each in roots), None)


def _read_repository(directories: Iterable[_Directory]) -> Repository:
    packages: list[Package] = []
    charts: set[str] = set()
    library_templates: set[str] = set()
    kustomizations: dict[str, str] = {}
    for directory, names in directories:
        if CHART in names:
            chart, files = read_fields(Path(directory, CHART)), tuple(_chart_files(directory, charts=set()))
            charts.add(os.path.realpath(directory))
            if chart.get("type") == "library":
                library_templates.update(files)
            else:
                name = str(chart.get("name", ""))
                own = chart_directories(directory)
                packages.append(Package(Tool.HELM, directory, name, _chart_skip_reason(directory), files, own))
        elif not names.isdisjoint(KUSTOMIZATIONS):
            kustomizations[os.path.realpath(directory)] = directory
    repository = _kustomize_packages(kustomizations)
    return attrs.evolve(
        repository,
        packages=(*packages, *repository.packages),
        charts=frozenset(charts),
        library_templates=frozenset(library_templates),
    )


def _chart_files(directory: str, charts: set[str]) -> Iterator[str]:
    """The templates of a chart and of its subcharts. ``charts`` are those that were seen, because links can loop."""
    charts.add(os.path.realpath(directory))
    for each in _walk_directories((Path(directory, "templates"),), recursive=True):
        yield from (os.path.realpath(Path(each.path, name)) for name in sorted(each.names))
    for inner in map(os.path.realpath, sorted(Path(directory).glob("charts/*"))):
        if inner.endswith(".tgz"):
            yield inner
        elif inner not in charts and os.path.lexists(Path(inner, CHART)):
            yield from _chart_files(inner, charts)


def with_values(package: Package, files: Iterable[Path]) -> Package:
    """A chart with those of some values files that belong to it. Their paths must be real paths."""
    own = tuple(str(file) for file in files if package.tool is Tool.HELM and chart_of(file) == package.directories[0])
    is_encrypted = any("sops" in read_fields(Path(file)) for file in own)
    return attrs.evolve(package, values=own, skip_reason=_ENCRYPTED_VALUES if is_encrypted else package.skip_reason)


def _chart_skip_reason(directory: str) -> SkipReason | None:
    for schema in Path(directory).rglob("values.schema.json"):
        if remote := _REMOTE_SCHEMA.search(read_bytes(schema)):
            return _needs_network("Helm chart", "a schema", remote[1].decode(errors="replace"), _HELM_HINT)
    return None


def _needs_network(subject: str, needed: str, url: str, hint: str) -> SkipReason:
    problem = f"it needs the network for {needed}"
    return SkipReason(subject, f"{problem} ({url}): {hint}", f"{problem}: {hint}")


def _kustomize_packages(listed: Mapping[str, str]) -> Repository:
    """The packages among the directories with a kustomization (by their real paths).

    A kustomization that only lists local files is no package, because its files can be read as they are.
    """
    read = cache(_read_kustomization)
    included = {each for real in listed for each in read(real).directories}
    packages: list[Package] = []
    unused: set[str] = set()
    covered: set[str] = set()
    # Overlays come before their bases. A base only counts if its overlay is refused, or if the two include each other.
    members_of = {real: _included_directories(real, read) for real in listed}
    for real in sorted(listed, key=lambda each: (each in included, -len(members_of[each]))):
        if real in covered:
            continue
        members = members_of[real]
        files = [file for each in members for file in read(each).files]
        skip_reason = next(filter(None, (read(each).skip_reason for each in members)), None)
        covered.update([real] if skip_reason else members)
        only_lists_files = all(each in listed and not read(each).changes for each in members)
        if real not in included and not skip_reason and only_lists_files:
            continue
        if not read(real).component:
            package = Package(Tool.KUSTOMIZE, listed[real], "", skip_reason, tuple(files), tuple(members))
            packages.append(_with_resources(package, read))
        elif real not in included and any(MESH_RESOURCE.search(searchable_text(file)) for file in files):
            packages.append(Package(Tool.KUSTOMIZE, listed[real], skip_reason=UNUSED, files=tuple(files)))
        else:
            unused.update(files)
    return Repository(
        tuple(sorted(packages, key=lambda each: each.directory)),
        kustomizations=frozenset(listed),
        listed=frozenset(file for real in listed for file in read(real).files),
        members={real: (*read(real).files, *read(real).directories) for real in listed},
        unused=frozenset(unused),
    )


def _included_directories(directory: str, read: Callable[[str], _Kustomization]) -> list[str]:
    """A kustomization, and all that it includes directly or indirectly."""
    members, seen = [directory], {directory}
    for member in members:
        members += (each for each in dict.fromkeys(read(member).directories) if each not in seen)
        seen.update(read(member).directories)
    return members


def _with_resources(package: Package, read: Callable[[str], _Kustomization]) -> Package:
    """A kustomization with what it includes. The outermost kustomization that sets a namespace decides it."""
    own = package.directories[0]
    members = [(own, read(own).namespace)]
    resources: list[tuple[str, str]] = []
    secrets: list[tuple[str, str]] = []
    for member, namespace in members:
        resources += ((file, namespace) for file in read(member).resources)
        secrets += ((name, namespace) for name in read(member).generated_secrets)
        for included in read(member).directories:
            placed = (included, namespace or read(included).namespace)
            if placed not in members:
                members.append(placed)
    bases = frozenset(directory for directory in package.directories if read(directory).is_base)
    return attrs.evolve(package, bases=bases, resources=tuple(resources), generated_secrets=tuple(secrets))


def _walk_directories(roots: Iterable[Path], *, recursive: bool) -> Iterator[_Directory]:
    """The directories that a store would read, without the templates and the subcharts of charts."""
    seen: set[str] = set()
    for root in roots:
        for directory, inner, names in os.walk(root, followlinks=True):
            real = os.path.realpath(directory)
            too_deep = len(Path(directory).parts) - len(root.parts) > DEFAULT_DIRECTORY_LIMITS.max_levels
            enter = recursive and real not in seen and not too_deep
            parts = ("templates", "charts") if CHART in names else ()
            inner[:] = sorted(each for each in inner if enter and not each.startswith(".") and each not in parts)
            if real not in seen:
                yield _Directory(str(Path(directory)), frozenset(names))
            seen.add(real)


def _read_kustomization(directory: str) -> _Kustomization:
    kustomization_file = _kustomization_file(directory)
    fields = read_fields(Path(kustomization_file))
    files = [kustomization_file]
    directories = []
    skip_reasons = []
    resources = []
    if fields.get("helmCharts") or fields.get("helmChartInflationGenerator"):
        skip_reasons.append(
            SkipReason("kustomization", f"it has helmCharts, which kustomize may download: {_KUSTOMIZE_HINT}")
        )
    for field, name in _references(fields):
        path = os.path.realpath(Path(directory, name))
        if field in _PLUGIN_FIELDS and (remote := _REMOTE_PATH.search(read_bytes(path))):
            name = remote[1].decode(errors="replace")  # noqa: PLW2901
        if _URL.match(name) or (
            field in _INCLUDE_FIELDS and not os.path.lexists(path) and re.search(r"\w//|\?ref=", name)
        ):
            skip_reasons.append(_needs_network("kustomization", "a remote base", name, _KUSTOMIZE_HINT))
        elif field in _INCLUDE_FIELDS and _kustomization_file(path):
            directories.append(path)
        elif os.path.isfile(path):  # noqa: PTH113 - It does not raise for a name that is too long.
            files.append(path)
            if field == "resources":
                resources.append(path)
            elif field in _PLUGIN_FIELDS:
                named = (os.path.realpath(Path(directory, inner)) for inner in named_paths(Path(path)))
                files += filter(os.path.isfile, named)
    changes = not fields or not fields.keys() <= _NEUTRAL_FIELDS
    skip_reason = skip_reasons[0] if skip_reasons else None
    is_component, namespace = fields.get("kind") == "Component", str(fields.get("namespace") or "")
    generators = look_up_list(freeze(fields.get("secretGenerator")))
    secrets = tuple(str(look_up(generator, "name")) for generator in generators)
    return _Kustomization(
        tuple(files), tuple(directories), changes, is_component, skip_reason, tuple(resources), secrets, namespace
    )


def _kustomization_file(directory: str) -> str:
    files = (os.path.realpath(Path(directory, name)) for name in KUSTOMIZATIONS)
    return next(filter(os.path.isfile, files), "")


def named_paths(file: Path) -> list[str]:
    """The files and directories that a kustomization or the settings of one of its plugins name."""
    return [name for tree in parse(read_bytes(file)).trees for _, name in _references(tree.value)]


def _references(value: Any, field: str = "") -> Iterator[tuple[str, str]]:
    """The names of files and directories in a kustomization, each with its field."""
    if isinstance(value, dict):
        for key, each in value.items():
            yield from _references(each, key)
    elif isinstance(value, list):
        for each in value:
            yield from _references(each, field)
    elif isinstance(value, str) and field in _PATH_FIELDS and "\n" not in value and "\0" not in value:
        yield field, value.split("=", 1)[-1] if field == "files" else value
