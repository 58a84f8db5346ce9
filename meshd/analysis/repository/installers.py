"""Reads the resources with which Flux, Argo CD and k3s install other resources."""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple

import attrs

from meshd.analysis.repository.listing import read_bytes
from meshd.config.documents.files import has_suffix
from meshd.config.yaml.parser import parse
from meshd.grouping import grouped

INSTALLER_KINDS: Final = frozenset({"HelmRelease", "HelmChart", "Application", "ApplicationSet"})
_INSTALLER_GROUP: Final = re.compile(rb"(?:toolkit\.fluxcd\.io|argoproj\.io)/v")
_NAMESPACE: Final = re.compile(r"[a-z0-9-]{1,63}")
_VARIABLE: Final = re.compile(r"\$\{\w+\}")
_REMOTE: Final = re.compile(rb"^\s*url = (\S+)", re.MULTILINE)


class Installer(NamedTuple):
    """One such resource. ``namespace`` is the one that it gives to its resources; "" if it gives none."""

    namespace: str
    overrides: bool
    """Flux also replaces a namespace that the files state. Argo CD sets only a missing one."""


@attrs.frozen
class Installers:
    """Those of one repository, by the real path of the directory that they install."""

    _by_directory: Mapping[str, list[Installer]] = attrs.Factory(dict)

    def namespace_of(self, path: str) -> str:
        """The namespace that the resources of a file or a directory get; "" if it is unknown, or if there are several."""
        for installers in self._enclosing(path):
            if namespaces := {installer.namespace for installer in installers} - {""}:
                return namespaces.pop() if len(namespaces) == 1 else ""
        return ""

    def overriding_namespace(self, path: str) -> str:
        """The namespace that they get whatever their files say; "" if there is none."""
        nearest = set(next(self._enclosing(path), ()))
        if len(nearest) != 1:
            return ""
        installer = nearest.pop()
        return installer.namespace if installer.overrides else ""

    def installs(self, directory: str) -> bool:
        """Whether an installer names exactly this real path."""
        return directory in self._by_directory

    def _enclosing(self, path: str) -> Iterator[list[Installer]]:
        if self._by_directory:
            real = Path(os.path.realpath(path))
            yield from filter(None, (self._by_directory.get(str(directory)) for directory in (real, *real.parents)))


def find_installers(files: Iterable[str], roots: Iterable[Path]) -> Installers:
    """The installers in these files. Their paths begin at the root of the Git repository, or else at one of ``roots``."""
    named_roots = list(roots)
    directories: list[tuple[str, Installer]] = []
    for file in filter(has_suffix, files):
        text = read_bytes(file)
        if _INSTALLER_GROUP.search(text):
            git_roots = [each for each in Path(os.path.realpath(file)).parents if os.path.lexists(each / ".git")]
            for tree in parse(text).trees:
                directories += _installed_directories(tree.value, git_roots[:1] or named_roots)
    return Installers(grouped(directories))


def _installed_directories(value: Any, roots: list[Path]) -> Iterator[tuple[str, Installer]]:
    """The directories that a resource installs."""
    kind = _text(value, "kind")
    if kind == "Application":
        namespace = _text(value, "spec", "destination", "namespace")
        several = _field(value, "spec", "sources")
        sources = several if isinstance(several, list) else [_field(value, "spec", "source")]
        paths = [_text(source, "path") for source in sources if _is_in(source, roots) and _text(source, "path") != "."]
    elif kind == "Kustomization":
        namespace, paths = _text(value, "spec", "targetNamespace"), [_text(value, "spec", "path")]
    else:
        return
    installer = Installer(namespace if _NAMESPACE.fullmatch(namespace) else "", overrides=kind == "Kustomization")
    for root, path in product(roots, filter(None, paths)):
        # Flux replaces variables, as in ./clusters/${CLUSTER}/apps.
        pattern = _VARIABLE.sub("*", glob.escape(str(root / path.lstrip("/"))))
        for directory in filter(os.path.isdir, glob.iglob(pattern)):  # noqa: PTH207 - The pattern is absolute.
            yield os.path.realpath(directory), installer


def _is_in(source: Any, roots: list[Path]) -> bool:
    """Whether an Application installs files of this repository. That is unknown without a remote."""
    name = _text(source, "repoURL").rstrip("/").removesuffix(".git").rpartition("/")[2].lower().encode()
    remotes = [url for root in roots for url in _REMOTE.findall(read_bytes(root / ".git" / "config").lower())]
    return not remotes or any(name in url for url in remotes)


def _field(value: Any, *path: str) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _text(value: Any, *path: str) -> str:
    found = _field(value, *path)
    return found if isinstance(found, str) and "\0" not in found else ""
