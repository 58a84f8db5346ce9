"""Reads the resources with which Flux, Argo CD and k3s install other resources."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import attrs

from meshd.analysis.repository.packages import read_bytes
from meshd.config.documents.files import has_suffix
from meshd.config.documents.source import Entry
from meshd.config.kinds.problems import IRRELEVANT_KIND
from meshd.config.yaml.parser import parse
from meshd.grouping import grouped

INSTALLER_KINDS: Final = frozenset({"HelmRelease", "HelmChart", "Application", "ApplicationSet"})
_INSTALLER_GROUP: Final = re.compile(rb"(?:toolkit\.fluxcd\.io|argoproj\.io|helm\.cattle\.io)/v")
_WITHOUT_PODS: Final = re.compile(
    r"(?:Policy|Role|Binding|Account|Autoscaler|Budget|Claim|Certificate|Issuer|Secret|Monitor|Rule|Repository|Kustomization)$"
)
"""The endings of the usual kinds that create neither pods nor Services."""
_NAMESPACE: Final = re.compile(r"[a-z0-9-]{1,63}")
_REMOTE: Final = re.compile(rb"^\s*url = (\S+)", re.MULTILINE)


@attrs.frozen
class Installer:
    """One such resource. ``namespace`` is the one that it gives to its resources; "" if it gives none."""

    name: str
    namespace: str
    directories: tuple[str, ...] = ()
    """The real paths of the directories that it installs."""
    is_chart: bool = True
    """Whether its name is likely that of a Service."""


@attrs.frozen
class Installers:
    """Those of one repository."""

    everything: tuple[Installer, ...] = ()
    _namespaces: Mapping[str, list[str]] = attrs.field(init=False)

    @_namespaces.default
    def _namespaces_by_directory(self) -> Mapping[str, list[str]]:
        placing = (each for each in self.everything if each.namespace)
        return grouped((directory, each.namespace) for each in placing for directory in each.directories)

    def namespace_of(self, path: str) -> str:
        """The namespace that the resources of a file or a directory get; "" if it is unknown, or if there are several."""
        if not self._namespaces:
            return ""
        real = Path(os.path.realpath(path))
        for directory in map(str, (real, *real.parents)):
            if namespaces := self._namespaces.get(directory):
                return namespaces[0] if len(set(namespaces)) == 1 else ""
        return ""


def find_installers(files: Iterable[str], roots: Iterable[Path]) -> Installers:
    """The installers in these files. Their paths begin at the root of the Git repository, or else at one of ``roots``."""
    named_roots = list(roots)
    installers: list[Installer] = []
    for file in filter(has_suffix, files):
        text = read_bytes(file)
        if _INSTALLER_GROUP.search(text):
            git_roots = [each for each in Path(os.path.realpath(file)).parents if os.path.lexists(each / ".git")]
            for tree in parse(text).trees:
                installers += _installer_of(tree.value, git_roots[:1] or named_roots)
    return Installers(tuple(installers))


def _installer_of(value: Any, roots: list[Path]) -> Iterator[Installer]:
    kind, name = _text(value, "kind"), _text(value, "metadata", "name")
    if kind == "Application":
        namespace = _text(value, "spec", "destination", "namespace")
        several = _field(value, "spec", "sources")
        sources = several if isinstance(several, list) else [_field(value, "spec", "source")]
        paths = [_text(source, "path") for source in sources if _is_in(source, roots) and _text(source, "path") != "."]
    elif kind == "Kustomization":
        namespace, paths = _text(value, "spec", "targetNamespace"), [_text(value, "spec", "path")]
    elif kind in INSTALLER_KINDS:
        namespace, paths = _text(value, "spec", "targetNamespace") or _text(value, "metadata", "namespace"), []
    else:
        return
    named = (os.path.realpath(root / path.lstrip("/")) for root in roots for path in paths if path)
    directories = tuple(filter(os.path.isdir, named))
    release = _text(value, "spec", "releaseName") or _text(value, "spec", "source", "helm", "releaseName")
    for each in filter(None, (name, release)):
        yield Installer(each, namespace if _NAMESPACE.fullmatch(namespace) else "", directories)


def _is_in(source: Any, roots: list[Path]) -> bool:
    """Whether an Application installs files of this repository. That is unknown without a remote."""
    name = _text(source, "repoURL").rstrip("/").removesuffix(".git").rpartition("/")[2].lower().encode()
    remotes = [url for root in roots for url in _REMOTE.findall(read_bytes(root / ".git" / "config").lower())]
    return not remotes or any(name in url for url in remotes)


def operator_resources(entries: Iterable[Entry]) -> Iterator[Installer]:
    """An operator often gives the name of its resource to the Service and the pods that it creates."""
    for finding in (finding for entry in entries for finding in entry.findings if finding.code == IRRELEVANT_KIND):
        kind, _, qualified_name = finding.resource.partition(" ")
        namespace, _, name = qualified_name.partition("/")
        if name and kind not in INSTALLER_KINDS and not _WITHOUT_PODS.search(kind):
            yield Installer(name, namespace, is_chart=False)


def _field(value: Any, *path: str) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _text(value: Any, *path: str) -> str:
    found = _field(value, *path)
    return found if isinstance(found, str) and "\0" not in found else ""
