"""Computes the resources that are in force after a plan, and compares them with its intention. Pure.

The texts alone do not tell: a resource can be defined twice, and a file with a mistake keeps its last valid resources.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import attrs

from meshd.config.documents.merge import apply_source_set, entry_precedence
from meshd.config.documents.source import OPERATOR_RANK, Entry, SourceSet, uncertain_files
from meshd.config.documents.version import object_digests, object_id, version_of
from meshd.config.yaml.document import Document, Key
from meshd.control.store.plan import Plan, StoreView


def outcome_of(plan: Plan, present: StoreView) -> dict[Key, Document | None]:
    """Return each resource of a plan as the control plane will read it; None if it will not exist."""
    outcome: dict[Key, Document | None] = dict.fromkeys(step.key for step in plan.steps)
    entries = [
        attrs.evolve(entry, file=name)
        for key in outcome
        for entry in present.content.places(key)
        if (name := present.name_of(entry.file)) not in plan.texts
    ]
    entries += (entry for name, text in plan.texts.items() for entry in present.entries_of(name, text))
    written = {(entry.key, entry.file) for entry in entries}
    previous = {
        (each.key, name): Entry(each.key, each, rank=OPERATOR_RANK, file=name)
        for name, documents in present.last_valid.items()
        for each in documents
        if each.key not in plan.dropped or (each.key, name) in written
    }
    untouched = (name for name in present.last_valid if name not in plan.texts)
    sources = SourceSet("", entries, uncertain=(*untouched, *uncertain_files(entries)))
    for entry in sorted(apply_source_set(previous, sources).good.values(), key=entry_precedence):
        if entry.key in outcome:
            outcome[entry.key] = entry.document
    return outcome


def deviations(plan: Plan, outcome: Mapping[Key, Document | None]) -> Iterator[Document]:
    """Yield the resources that will be in force, although the plan reports another content or their deletion."""
    for step in plan.steps:
        wanted, found = step.after.entry.document if step.after else None, outcome[step.key]
        if found is None or step.problem:
            continue
        is_dropped = step.key in plan.dropped and not found.stands_in
        if wanted is None and step.name not in plan.texts and not is_dropped:
            continue
        if wanted is None or _content(wanted) != _content(found):
            yield found


def _content(document: Document) -> tuple[object, ...]:
    return document.resource, document.labels, document.annotations


def version_after(marks: Mapping[str, str], present: StoreView, outcome: Mapping[Key, Document | None]) -> str:
    """Return the version with this outcome. ``marks`` are those of the present version."""
    replaced = {object_id(each) for documents in present.in_force.values() for each in documents if each.key in outcome}
    kept = {name: mark for name, mark in marks.items() if name not in replaced}
    return version_of(kept | object_digests(filter(None, outcome.values())))
