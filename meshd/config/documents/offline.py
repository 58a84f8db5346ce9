"""Reads configuration files once, for commands that need no running mesh: analyze, explain and test.

This module uses no clock, no file watching and no trio, so that it loads quickly.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import attrs

from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.input import STDIN, STDIN_NAME
from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.documents.settings import apply_settings
from meshd.config.documents.source import Entry, SourceSet, downgrade_foreign_file_findings, read_entries
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import NOTHING_FOUND, Finding
from meshd.config.yaml.document import Document, Key, Origin
from meshd.config.yaml.loader import Loader


@attrs.frozen
class LoadedConfig:
    """The configuration of the paths.

    ``documents`` are the valid resources, in the order of their keys. ``findings`` are all findings, errors first.
    ``invalid`` are resources that are not valid, without their content where it could not be read. ``unreadable_keys`` are
    resources of which only the name is known. ``files`` is the number of texts that were read.
    """

    documents: tuple[Document, ...] = ()
    findings: tuple[Finding, ...] = ()
    invalid: tuple[Document, ...] = ()
    unreadable_keys: frozenset[Key] = frozenset()
    files: int = 0
    expected: frozenset[Key] = frozenset()
    """The Secrets that other programs create for these resources."""

    @property
    def errors(self) -> tuple[Finding, ...]:
        """The findings that make a resource unusable."""
        return tuple(finding for finding in self.findings if finding.level is Level.ERROR)


def load(
    paths: Sequence[Path | str],
    mesh_config: Path | str | None = None,
    mesh_networks: Path | str | None = None,
    stdin: bytes | str | None = None,
    *,
    namespace: str = DEFAULT_NAMESPACE,
) -> LoadedConfig:
    """Read files and directories in the same way as a control plane reads its store.

    Args:
        paths: Files and directories; ``-`` stands for ``stdin``. Unreadable files become findings.
        mesh_config: A file with a MeshConfig, or with the ConfigMap that holds it. It replaces the one among
            ``paths``.
        mesh_networks: The same for MeshNetworks.
        stdin: The text of standard input, if ``-`` is among ``paths``.
        namespace: The namespace of resources that do not name one.
    """
    loader = offline_loader(namespace)
    sources = read_paths(paths, loader, stdin)
    findings = (*sources.findings, *empty_paths(paths, sources.entries, sources.findings))
    return merge_entries(loader, sources.entries, findings, mesh_config, mesh_networks)


def offline_loader(namespace: str) -> Loader:
    """A loader for commands that do not run the configuration."""
    # Only the process that runs the configuration knows whether it orders certificates.
    return Loader(namespace=namespace, without_certificate=Level.INFO)


def read_paths(paths: Sequence[Path | str], loader: Loader, stdin: bytes | str | None) -> SourceSet:
    """The first step of ``load``: all objects, not yet merged."""
    read = DirectoryStore([path for path in paths if str(path) != STDIN], loader, wall_clock=lambda: math.inf).read()
    entries = list(read.entries)
    if stdin is not None and STDIN in [str(path) for path in paths]:
        # Standard input comes last. The newest version of a resource wins.
        entries += read_entries(loader, stdin, STDIN_NAME, math.inf)
    named = {str(Path(path)) for path in paths}
    entries = [downgrade_foreign_file_findings(entry) if entry.file not in named else entry for entry in entries]
    return attrs.evolve(read, entries=tuple(entries))


def merge_entries(
    loader: Loader,
    entries: Iterable[Entry],
    findings: Iterable[Finding],
    mesh_config: Path | str | None,
    mesh_networks: Path | str | None,
) -> LoadedConfig:
    """The second step of ``load``: each resource once, with the settings of the separate files."""
    entries, findings = list(entries), list(findings)
    for name, file in (("mesh", mesh_config), ("meshNetworks", mesh_networks)):
        if file is not None:
            apply_settings(loader, entries, findings, name, str(file))
    return _merge(entries, findings)


def empty_paths(
    paths: Sequence[Path | str], entries: Iterable[Entry], findings: Iterable[Finding]
) -> Iterator[Finding]:
    """The paths without any content. A check of nothing would find no errors and look successful."""
    covered = {entry.file for entry in entries} | {finding.origin.file for finding in findings}
    covered |= {str(parent) for file in covered for parent in Path(file).parents}
    for path in dict.fromkeys(map(str, map(Path, paths))):
        name = STDIN_NAME if path == STDIN else path
        if name not in covered:
            yield Finding(NOTHING_FOUND, Level.WARNING, "there is no mesh configuration here", origin=Origin(name))


def _merge(entries: Sequence[Entry], findings: Iterable[Finding]) -> LoadedConfig:
    """Each resource once, in its newest API version. An invalid version counts only if there is no valid one."""
    merged = combine_sources([apply_source_set({}, SourceSet("offline", tuple(entries), tuple(findings)))])
    valid = {document.key for document in merged.documents if not document.stands_in}
    rejected = {entry.invalid.key: entry.readable or entry.invalid for entry in entries if entry.invalid is not None}
    invalid = {entry.key for entry in entries if entry.key is not None and entry.document is None}
    return LoadedConfig(
        tuple(merged.documents),
        merged.findings,
        tuple(rejected[key] for key in sorted(rejected.keys() - valid, key=str)),
        frozenset(invalid - valid - rejected.keys()),
        len({entry.file for entry in entries}),
        frozenset(entry.creates for entry in entries if entry.creates is not None),
    )
