"""Decides whether the input of an analysis has all resources of its mesh. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshd.analysis.repository.content import Content
from meshd.analysis.repository.installers import INSTALLER_KINDS
from meshd.analysis.repository.selection import Extent
from meshd.config.documents.source import Entry
from meshd.config.kinds.problems import IRRELEVANT_KIND
from meshd.config.model.discovery.kubernetes import TEMPLATES

_POD_KINDS: Final = frozenset({*TEMPLATES, "Pod"})
_SERVICE_KINDS: Final = frozenset({"Service", "WorkloadEntry", "WorkloadGroup"})


def extent_of(content: Content, *, complete: bool | None) -> Extent:
    """The extent of some files. ``complete`` is the user's choice; None lets the files decide."""
    if complete is not None:
        return Extent.COMPLETE if complete else Extent.INCOMPLETE
    entries = content.entries
    other_kinds = {
        finding.resource.partition(" ")[0]
        for entry in entries
        for finding in entry.findings
        if finding.code == IRRELEVANT_KIND
    }
    if content.repository.has_packages or not other_kinds.isdisjoint(INSTALLER_KINDS):
        return Extent.INCOMPLETE
    if not content.repository.projects:
        return Extent.COMPLETE
    is_for_kubernetes = other_kinds or any(each.key and each.key.kind in _POD_KINDS for each in entries)
    return Extent.STORE_IN_GIT if _declares_services(entries) and not is_for_kubernetes else Extent.INCOMPLETE


def _declares_services(entries: Iterable[Entry]) -> bool:
    """A ServiceEntry without endpoints is usually for a host on the internet."""
    documents = (each.document for each in entries if each.document is not None)
    return any(
        each.kind in _SERVICE_KINDS or (each.kind == "ServiceEntry" and each.resource.endpoints) for each in documents
    )
