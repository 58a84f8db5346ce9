"""Reads the input of ``meshd analyze``: plain files, and the output of charts and kustomizations."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import Final

import attrs

from meshd.analysis.repository.coverage import unchecked_resources
from meshd.analysis.repository.documents import drop_foreign_documents, without_templates
from meshd.analysis.repository.files import FileContext, FileResult, Outcome, classify
from meshd.analysis.repository.listing import list_files
from meshd.analysis.repository.packages import Package, Repository, find_packages, read_bytes
from meshd.analysis.repository.render import RenderResult, render
from meshd.analysis.repository.skipped import ENCRYPTED, SkippedInput
from meshd.analysis.repository.variants import (
    MAX_VARIANTS,
    Entries,
    Variant,
    configures_mesh,
    group_packages,
    variant_of,
)
from meshd.config.documents.files import has_suffix
from meshd.config.documents.input import STDIN, standard_input
from meshd.config.documents.offline import empty_paths, read_paths
from meshd.config.documents.source import Entry, downgrade_foreign_file_findings, read_entries
from meshd.config.kinds.problems import Level
from meshd.config.model.codes import NOT_ANALYZED
from meshd.config.model.findings import Finding
from meshd.config.yaml.loader import Loader

MAX_SCANNED_SIZE: Final = 64 * 1024
"""The bytes of a skipped file in which each word may be a name. Larger files are usually schemas with many common
words, so only the values of ``name`` count in their rest."""
_NAME: Final = re.compile(rb"""name["']?: +["']?([a-z0-9-]+)""")

_WORD: Final = re.compile(rb"[a-z0-9][a-z0-9-]*")


@attrs.frozen(slots=False)
class Content:
    """All objects of the input, in groups of packages that agree, and the findings from reading it."""

    repository: Repository
    groups: Sequence[Sequence[Entries]]
    findings: tuple[Finding, ...]
    results: Sequence[FileResult] = ()

    @cached_property
    def entries(self) -> list[Entry]:
        """The entries of all packages."""
        return [entry for group in self.groups for entries in group for entry in entries]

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
        packages = [entries for group in self.groups for entries in group]
        return (variant_of(group, packages) for group in self.groups)

    @cached_property
    def skipped_words(self) -> set[bytes]:
        """The words of the files that were not analyzed. They include the names of their resources."""
        entry_findings = (each for entry in self.entries for each in entry.findings)
        paths = {
            each.origin.file
            for each in (*self.findings, *entry_findings)
            if isinstance(each, SkippedInput) and each.reason != ENCRYPTED
        }
        paths |= {file for each in self.repository.packages if each.directory in paths for file in each.files}
        # The values of a skipped chart have names, too.
        paths.update(
            [each.path for each in self.results if has_suffix(each.path) and str(Path(each.path).parent) in paths]
        )
        texts = map(read_bytes, paths)
        return {word for text in texts for word in (*_WORD.findall(text[:MAX_SCANNED_SIZE]), *_NAME.findall(text))}


def read_store(paths: Sequence[Path], loader: Loader) -> Content:
    """Read files, directories and standard input as a control plane does, which knows no packages."""
    sources = read_paths(paths, loader, standard_input() if Path(STDIN) in paths else None)
    findings = (*sources.findings, *empty_paths(paths, sources.entries, sources.findings))
    return Content(Repository(), ((sources.entries,),), findings)


def read_content(paths: Sequence[Path], loader: Loader, *, recursive: bool, rendered: bool) -> Content:
    """Read files, directories and standard input.

    Args:
        paths: The paths of the command line.
        loader: Converts texts to documents.
        recursive: Whether to read subdirectories, too.
        rendered: Whether to render charts and kustomizations, instead of skipping them.
    """
    local = [path for path in paths if str(path) != STDIN]
    repository = find_packages(local, recursive=recursive)
    listing = list_files(local, repository.projects, recursive=recursive)
    packages = {each.directory: each for each in repository.packages}
    outputs = {
        name: render(each, loader.namespace) if rendered else _skip_package(each) for name, each in packages.items()
    }
    entries = {name: tuple(_rendered_entries(each, loader)) for name, each in outputs.items()}
    defined = {
        name: frozenset(each.key for each in package_entries if each.key and configures_mesh(each.key))
        for name, package_entries in entries.items()
    }
    results = [classify(each, FileContext(loader, repository, outputs, defined)) for each in listing.files]
    unrendered = [entry for each in results for entry in each.entries]
    unrendered += _input_entries(loader) if Path(STDIN) in paths else ()
    groups = group_packages((unrendered, *entries.values()))
    if left_out := {id(each) for group in groups[MAX_VARIANTS:] for each in group}:
        reason = f"the directories have more than {MAX_VARIANTS} variants of their resources: analyze it separately"
        for name in (name for name, package_entries in entries.items() if id(package_entries) in left_out):
            outputs[name] = RenderResult(findings=(packages[name].skipped(reason, Level.ERROR),))
        results = [classify(each, FileContext(loader, repository, outputs, defined)) for each in listing.files]
    findings = [*listing.findings, *(finding for each in results for finding in each.findings)]
    for name, output in outputs.items():
        findings += (
            attrs.evolve(each, level=Level.ERROR) if _is_requested(name, local, results) else each
            for each in output.findings
        )
    with_content = {Outcome.SKIPPED, Outcome.RENDERED} if any(entries.values()) else {Outcome.SKIPPED}
    used = (Entry(file=each.path) for each in results if each.outcome in with_content)
    findings += tuple(empty_paths(paths, (*unrendered, *used), findings))
    return Content(repository, groups[:MAX_VARIANTS], tuple(findings), results)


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
