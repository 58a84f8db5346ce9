"""Collects the resources of one revision, by the package or the directory that defines them."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

import attrs

from meshd.analysis.analyzers.meshd.certificates import issued_secrets
from meshd.analysis.repository.content import Content
from meshd.analysis.repository.listing import read_bytes
from meshd.analysis.repository.packages import Package
from meshd.analysis.repository.skipped import TEMPLATE, SkippedInput
from meshd.analysis.repository.variants import Part
from meshd.config.documents.offline import offline_loader
from meshd.config.documents.source import Entry, entry_of
from meshd.config.kinds.fields import DEFAULT_NAMESPACE, UntypedResource, freeze, look_up, look_up_list
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.reader import holds_settings
from meshd.config.kinds.problems import IRRELEVANT_KIND
from meshd.config.model.discovery.kubernetes import TEMPLATES
from meshd.config.yaml.document import Document, Key
from meshd.config.yaml.parser import parse, peek_kind, split_documents
from meshd.grouping import grouped
from meshd.text import NotText, read_text

_UNUSED_KINDS: Final = frozenset(
    {"CustomResourceDefinition", "Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding", "HelmRelease"}
)
"""These are most of the text of a repository, and take part in no reference."""


@attrs.frozen(eq=False)
class Source:
    """One package, or the plain files of one directory. ``place`` is its path from the root of the repository."""

    place: str
    documents: Sequence[Document] = ()
    other_keys: frozenset[Key] = frozenset()
    """Resources with unknown content, such as an encrypted Secret or one that another program creates."""
    unread: int = 0
    """The number of templates of which the content is unknown."""


def place_of(file: str, root: Path) -> str:
    """A path that is the same for both revisions."""
    return os.path.relpath(os.path.realpath(file), root)


class SourceReader:
    """Reads the sources of both revisions, which have most files in common.

    A kustomization that was not rendered contributes its files as they are, without its patches. That would be too
    inexact for findings. It is enough here, because a reference counts only if the same reading resolved it before.
    """

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace or DEFAULT_NAMESPACE
        self._loader = offline_loader(DEFAULT_NAMESPACE)
        self._entries_by_text: dict[bytes, Sequence[Entry]] = {}

    def sources(self, content: Content, root: Path, disabled: Collection[Path] = ()) -> Iterator[Source]:
        """The sources of one revision, without the files and directories whose real paths are ``disabled``."""

        def is_enabled(path: str) -> bool:
            return not disabled or not any(map(Path(os.path.realpath(path)).is_relative_to, disabled))

        for directory, entries in self._entries(content, is_enabled):
            placed = entries
            if namespace := content.installers.overriding_namespace(directory):
                placed = [_placed_entry(entry, entry.file, namespace, namespace) for entry in entries]
            if is_enabled(directory):
                yield _source_of(place_of(directory, root), placed, sum(map(is_unread_template, entries)))

    def _entries(self, content: Content, is_enabled: Callable[[str], bool]) -> Iterator[tuple[str, Sequence[Entry]]]:
        """The directory and the entries of each source."""
        for part in content.parts:
            by_directory: dict[str, list[Entry]] = {}
            for file, entries in grouped((entry.file, entry) for entry in part.entries).items():
                directory = part.directory or str(Path(file).parent)
                if part.directory or is_enabled(file):
                    by_directory.setdefault(directory, []).extend(entries)
                    by_directory[directory] += self._other_workloads(content, part, entries)
            yield from by_directory.items()
        for package in content.repository.packages:
            if content.outputs[package.directory].findings:
                namespace = content.installers.namespace_of(package.directory) or self._namespace
                yield package.directory, list(self._unrendered_entries(package, namespace))

    def _other_workloads(self, content: Content, part: Part, entries: Sequence[Entry]) -> list[Entry]:
        """The workloads of one file that the analysis has skipped because of their kind."""
        if all(finding.code != IRRELEVANT_KIND for entry in entries for finding in entry.findings):
            return []
        file = entries[0].file
        text = content.outputs[part.directory].texts.get(file, b"") if part.directory else read_bytes(file)
        namespace = content.installers.namespace_of(part.directory or file) or self._namespace
        return [_placed_entry(entry, file, "", namespace) for entry in _pod_templates(_used_documents(text))]

    def _unrendered_entries(self, package: Package, default_namespace: str) -> Iterator[Entry]:
        for file, namespace in package.resources:
            shown = os.path.normpath(Path(package.directory, os.path.relpath(file, package.directories[0])))
            for entry in self._read_entries(read_bytes(file)):
                yield _placed_entry(entry, shown, namespace, default_namespace)
        for name, namespace in package.generated_secrets:
            yield Entry(creates=Key("", "Secret", namespace or default_namespace, name))

    def _read_entries(self, text: bytes) -> Sequence[Entry]:
        if text not in self._entries_by_text:
            parts = list(_used_documents(text))
            entries: list[Entry] = []
            for part in parts:
                for loaded in self._loader.load(part.text, "", part.lines_before):
                    entries.append(entry_of(self._loader, loaded))
            self._entries_by_text[text] = (*entries, *_pod_templates(parts))
        return self._entries_by_text[text]


@attrs.frozen
class _DocumentText:
    text: str
    lines_before: int
    kind: str


def _used_documents(source: bytes) -> Iterator[_DocumentText]:
    """The documents of a file that may take part in a reference. A file that is not text has none."""
    try:
        text = read_text(source)
    except NotText:
        return
    for lines_before, part in split_documents(text):
        kind = peek_kind(part)
        if kind not in _UNUSED_KINDS:
            yield _DocumentText(part, lines_before, kind)


def _pod_templates(parts: Iterable[_DocumentText]) -> Iterator[Entry]:
    """Resources of other programs with a pod template, such as Argo's Rollout. Each counts as a derived Deployment."""
    for part in parts:
        if part.kind in TEMPLATES or "containers" not in part.text:
            continue
        for tree in parse(part.text).trees:
            value = freeze(tree.value)
            if look_up(value, "spec", "template", "spec", "containers"):
                namespace = str(look_up(value, "metadata", "namespace") or DEFAULT_NAMESPACE)
                name = str(look_up(value, "metadata", "name"))
                document = Document("Deployment", "apps/v1", namespace, name, UntypedResource(value), derived=True)
                yield Entry(document.key, document)


def _placed_entry(entry: Entry, file: str, namespace: str, default_namespace: str) -> Entry:
    """An entry in another file and namespace. ``default_namespace`` counts if neither it nor ``namespace`` has one."""

    def placed(key: Key | None) -> Key | None:
        if key is None or not key.namespace:
            return key
        own = default_namespace if key.namespace == DEFAULT_NAMESPACE else key.namespace
        return attrs.evolve(key, namespace=namespace or own)

    key, document = placed(entry.key), _document_of(entry)
    if key is not None and document is not None:
        origin = attrs.evolve(document.origin, file=file)
        document = attrs.evolve(document, namespace=key.namespace, origin=origin)
    return Entry(key, document, file=file, creates=placed(entry.creates))


def _document_of(entry: Entry) -> Document | None:
    """An invalid resource counts too, such as a route with ``${DOMAIN}`` in its host."""
    document = entry.document or entry.readable or entry.invalid
    return None if document is None or document.resource is None else document


def is_unread_template(entry: Entry) -> bool:
    """Whether not even the references of a template are known."""
    is_template = any(isinstance(finding, SkippedInput) and finding.reason == TEMPLATE for finding in entry.findings)
    return is_template and _document_of(entry) is None


def provider_key(name: str) -> Key:
    """Stands for an extension provider of the MeshConfig."""
    return Key("", "provider", "", name)


def _provider_names(document: Document) -> list[str]:
    """A repository can have the settings of several clusters, of which the analysis uses at most one."""
    settings = None
    if document.kind == "IstioOperator" and isinstance(document.resource, UntypedResource):
        settings = document.resource.get("spec", "meshConfig")
    elif isinstance(document.resource, ConfigMap) and holds_settings(document.name):
        trees = parse(document.resource.data.get("mesh", "")).trees
        settings = freeze(trees[0].value) if trees else None
    return [str(look_up(provider, "name")) for provider in look_up_list(settings, "extensionProviders")]


def _source_of(place: str, entries: Iterable[Entry], unread: int) -> Source:
    documents: list[Document] = []
    other_keys: set[Key] = set()
    for entry in entries:
        if document := _document_of(entry):
            documents.append(document)
            other_keys.update(issued_secrets(document), map(provider_key, _provider_names(document)))
        elif entry.key is not None:
            other_keys.add(entry.key)
        if entry.creates is not None:
            other_keys.add(entry.creates)
    return Source(place, documents, frozenset(other_keys), unread)
