"""Reads the input of ``meshd analyze``: plain files, and the output of charts and kustomizations."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import Path

import attrs

from meshd.analysis.repository.coverage import unchecked_resources
from meshd.analysis.repository.documents import drop_foreign_documents, without_templates
from meshd.analysis.repository.files import FileContext, FileResult, Outcome, classify
from meshd.analysis.repository.installers import Installers, find_installers
from meshd.analysis.repository.listing import list_files
from meshd.analysis.repository.packages import Package, Repository, find_packages, with_values
from meshd.analysis.repository.render import RenderCache, RenderResult, render
from meshd.analysis.repository.variants import (
    MAX_VARIANTS,
    Part,
    Variant,
    configures_mesh,
    group_parts,
    variant_of,
)
from meshd.config.documents.input import STDIN, standard_input
from meshd.config.documents.offline import empty_paths, read_paths
from meshd.config.documents.source import Entry, downgrade_foreign_file_findings, read_entries
from meshd.config.kinds.problems import Level
from meshd.config.model.codes import NOT_ANALYZED
from meshd.config.model.findings import Finding
from meshd.config.yaml.loader import Loader


@attrs.frozen(slots=False)
class Content:
    """All objects of the input, in groups of packages that agree, and the findings from reading it."""

    repository: Repository
    groups: Sequence[Sequence[Part]]
    findings: tuple[Finding, ...]
    results: Sequence[FileResult] = ()
    installers: Installers = attrs.Factory(Installers)
    outputs: Mapping[str, RenderResult] = attrs.Factory(dict)
    """By the directory of the package."""

    @cached_property
    def parts(self) -> list[Part]:
        """The plain files, and each package."""
        return [part for group in self.groups for part in group]

    @cached_property
    def entries(self) -> list[Entry]:
        """The entries of all packages."""
        return [entry for part in self.parts for entry in part.entries]

    @property
    def files(self) -> int:
        """The number of texts that were read."""
        return len({entry.file for entry in self.entries})

    @property
    def unchecked(self) -> Counter[str]:
        """The number of resources that are not checked, by reason."""
        return unchecked_resources(self.entries, self.results)

    @property
    def checked(self) -> int:
        """The number of resources that are checked. One that several overlays have counts once."""
        analyzed = (each for each in self.entries if all(one.code != NOT_ANALYZED.code for one in each.findings))
        return len({each.key for each in analyzed if each.key is not None})

    def variants(self) -> Iterator[Variant]:
        """The entries for each analysis."""
        return (variant_of(group, self.parts) for group in self.groups)


def read_store(paths: Sequence[Path], loader: Loader) -> Content:
    """Read files, directories and standard input as a control plane does, which knows no packages."""
    sources = read_paths(paths, loader, standard_input() if Path(STDIN) in paths else None)
    findings = (*sources.findings, *empty_paths(paths, sources.entries, sources.findings))
    return Content(Repository(), ((Part(sources.entries),),), findings)


def read_content(
    paths: Sequence[Path],
    loader: Loader,
    *,
    recursive: bool,
    rendered: bool,
    cache: RenderCache | None = None,
    values: Sequence[Path] = (),
) -> Content:
    """Read files, directories and standard input.

    Args:
        paths: The paths of the command line.
        loader: Converts texts to documents.
        recursive: Whether to read subdirectories, too.
        rendered: Whether to render charts and kustomizations, instead of skipping them.
        cache: The outputs of another revision.
        values: The real paths of values files for the charts that contain them.
    """
    local = [path for path in paths if str(path) != STDIN]
    repository = find_packages(local, recursive=recursive)
    repository = attrs.evolve(repository, packages=tuple(with_values(each, values) for each in repository.packages))
    listing = list_files(local, repository.projects, recursive=recursive)
    packages = {each.directory: each for each in repository.packages}
    installers = find_installers((each.path for each in listing.files), repository.projects)

    def loader_for(path: str) -> Loader:
        return loader.in_namespace(installers.namespace_of(path) or loader.namespace)

    outputs = {
        name: render(each, loader_for(name).namespace, cache=cache) if rendered else _skip_package(each)
        for name, each in packages.items()
    }
    entries = {name: tuple(_rendered_entries(each, loader_for(name))) for name, each in outputs.items()}
    defined = {
        name: frozenset(each.key for each in package_entries if each.key and configures_mesh(each.key))
        for name, package_entries in entries.items()
    }
    results = [
        classify(each, FileContext(loader_for(each.path), repository, outputs, defined)) for each in listing.files
    ]
    unrendered = [entry for each in results for entry in each.entries]
    unrendered += _input_entries(loader) if Path(STDIN) in paths else ()
    groups = group_parts(
        [Part(unrendered), *(Part(entries[name], name, packages[name].bases) for name in entries if entries[name])]
    )
    if left_out := [part.directory for group in groups[MAX_VARIANTS:] for part in group]:
        reason = f"the directories have more than {MAX_VARIANTS} variants of their resources: analyze it separately"
        for name in left_out:
            outputs[name] = RenderResult(findings=(packages[name].skipped(reason, Level.ERROR),))
        results = [
            classify(each, FileContext(loader_for(each.path), repository, outputs, defined)) for each in listing.files
        ]
    findings = [*listing.findings, *(finding for each in results for finding in each.findings)]
    for name, output in outputs.items():
        for finding in output.findings:
            level = _level_of_skipped(packages[name], finding.level, is_requested=_is_requested(name, local, results))
            findings.append(attrs.evolve(finding, level=level))
    with_content = {Outcome.SKIPPED, Outcome.RENDERED} if any(entries.values()) else {Outcome.SKIPPED}
    used = (Entry(file=each.path) for each in results if each.outcome in with_content)
    findings += tuple(empty_paths(paths, (*unrendered, *used), findings))
    return Content(repository, groups[:MAX_VARIANTS], tuple(findings), results, installers, outputs)


def _level_of_skipped(package: Package, usual: Level, *, is_requested: bool) -> Level:
    """An Ingress is usually for another controller."""
    found = package.mesh_resources()
    if is_requested:
        return Level.ERROR if found else Level.WARNING
    if not found:
        return Level.INFO
    return Level.WARNING if all(each.endswith(b"Ingress") for each in found) else usual


def _is_requested(package: str, paths: Sequence[Path], results: Iterable[FileResult]) -> bool:
    """A check of only a package, or of only a part of it, must not succeed without checking anything."""
    real, named_paths = Path(os.path.realpath(package)), [Path(os.path.realpath(each)) for each in paths]
    is_outside = not any(map(real.is_relative_to, named_paths))
    return real in named_paths or (is_outside and all(each.outcome is not Outcome.ANALYZED for each in results))


def _input_entries(loader: Loader) -> Iterable[Entry]:
    text = standard_input()
    entries = read_paths((STDIN,), loader, text).entries
    return drop_foreign_documents(entries, text, named=True) if b"sops" in text else entries


def _skip_package(package: Package) -> RenderResult:
    if package.skip_reason:
        return RenderResult(findings=(package.skip_reason.finding(package.directory),))
    return RenderResult(findings=(package.skipped(f"add --render to analyze it with {package.tool}"),))


def _rendered_entries(output: RenderResult, loader: Loader) -> Iterator[Entry]:
    """The output can still have placeholders, for example those that Flux replaces."""
    for file, text in output.texts.items():
        entries: Iterable[Entry] = map(downgrade_foreign_file_findings, read_entries(loader, text, file))
        if b"sops" in text:
            entries = drop_foreign_documents(tuple(entries), text, named=True)
        yield from without_templates(entries, text)
