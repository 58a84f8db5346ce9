"""Merges the documents of all sources to one set. Pure.

There are two steps. ``apply_source_set`` takes the new set of one source and returns its *good* entries: an object
whose new version has errors keeps its last good version, and an object is removed only if its source could read
everything and did not find it. ``combine`` merges the sources. If an object is defined twice, the one that was
created last counts, then the last one by file name. Copying the same files or checking them out again does not change
this result.

``IncrementalMerge`` processes only changed entries. Its results are the same as those of the two functions, which
process everything.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Final, TypeAlias

import attrs

from meshd.config.documents.installation import SETTINGS_KEY, choose_settings
from meshd.config.documents.source import MADE, SHARED, Entry, SourceSet
from meshd.config.kinds.mesh.installation import INSTALLATION
from meshd.config.kinds.problems import Level
from meshd.config.model.cache import IncrementalCache, replace_objects
from meshd.config.model.findings import CLOSED, DEFINED_TWICE, LAST_GOOD_IN_FORCE, Finding
from meshd.config.yaml.document import Document, Key
from meshd.protocol.snapshot.diff import MOST_REPLACED, Replaced, replaced

_BY_KEY = attrgetter("group", "kind", "namespace", "name")

IN_EACH_CLUSTER: Final = frozenset({"Service", "Namespace"})
"""Kinds whose objects describe their own cluster: addresses, and the network."""

UsableEntries: TypeAlias = Mapping[tuple[Key, str], Entry]
"""The usable entries of one source, by object and file."""


@attrs.frozen
class EffectiveSourceSet:
    """One source after its latest set."""

    good: UsableEntries = attrs.field(factory=dict)
    findings: tuple[Finding, ...] = ()
    repeated: tuple[Entry, ...] = ()
    """The entries that a later one of the same file replaces."""


@attrs.frozen
class MergeResult:
    """All documents in force, sorted by key, and all findings."""

    documents: tuple[Document, ...] = ()
    findings: tuple[Finding, ...] = ()


def apply_source_set(previous: UsableEntries, incoming: SourceSet) -> EffectiveSourceSet:
    """The entries of a source that are in force.

    Args:
        previous: The entries in force before. At the start of a process, the entries that the source has stored
            replace them.
        incoming: The new set of the source.
    """
    good: dict[tuple[Key, str], Entry] = {}
    findings = list(incoming.findings)
    broken: dict[tuple[Key, str], Entry] = {}
    repeated: list[tuple[tuple[Key, str], Entry]] = []
    for entry in incoming.entries:
        findings += entry.findings
        if entry.key is None:
            continue
        place = (entry.key, entry.file)
        if entry.document is None:
            broken.setdefault(place, entry)
            continue
        if place in good:
            repeated.append((place, good[place]))
        good[place] = entry
    findings += [_defined_twice(entry, good[place], "comes later in the file") for place, entry in repeated]
    remembered = {(entry.key, entry.file): entry for entry in incoming.remembered if entry.key is not None}
    read = {entry.file for entry in incoming.entries}
    for place, last in (previous or remembered).items():
        if place in good:
            continue
        if place in broken:
            if last.document is not None and last.document.stands_in:
                # The current error may differ from the previous one.
                continue
            good[place] = last
            findings.append(_last_good_finding(broken[place], last))
        elif incoming.is_unsure_of(place[1]):
            good[place] = last
            if place[1] in read:
                findings.append(_unreadable_part_finding(last))
    for place, entry in broken.items():
        if place not in good and entry.stand_in is not None:
            good[place] = attrs.evolve(entry, document=entry.stand_in)
            findings.append(_substitute_finding(entry, entry.stand_in))
    return EffectiveSourceSet(good, tuple(findings), tuple(entry for _, entry in repeated))


def combine(sources: Iterable[EffectiveSourceSet], cache: IncrementalCache | None = None) -> MergeResult:
    """The good entries of all sources as one set, with each object once.

    ``cache``: the results for objects of several clusters. Pass the same one every time.
    """
    cache = cache or IncrementalCache()
    cache.turn()
    definitions: dict[Key, list[Entry]] = {}
    findings: list[Finding] = []
    repeated: list[Entry] = []
    for each in sources:
        findings += each.findings
        repeated += each.repeated
        for (key, _), entry in each.good.items():
            definitions.setdefault(key, []).append(entry)
    documents: list[Document] = []
    operators = [entry.document for entry in repeated if entry.key is not None and _is_operator(entry.key)]
    for key in sorted(definitions, key=_BY_KEY):
        entries = definitions[key]
        *losers, winner = entries if len(entries) == 1 else _ordered(entries)
        assert winner.document is not None
        if _is_operator(key):
            operators += (each.document for each in (*losers, winner))
        joined = [each.document for each in losers if each.rank == SHARED] if key.kind in IN_EACH_CLUSTER else ()
        documents.append(cache.call(_with_other_clusters, winner.document, *joined) if joined else winner.document)
        for loser in losers:
            if loser.rank == SHARED or loser.rank == MADE != winner.rank:
                # meshd created this entry itself, and will remove it when it learns about the other one.
                continue
            findings.append(_defined_twice(loser, winner, _priority_reason(loser, winner)))
    if operators:
        config_map = next((each for each in documents if each.key == SETTINGS_KEY), None)
        has_map = config_map is not None or str(SETTINGS_KEY) in {each.resource for each in findings}
        made, found = cache.call(choose_settings, has_map, config_map, *operators)
        findings += found
        if made is not None:
            documents = [each for each in documents if each is not config_map]
            insort(documents, made, key=lambda each: _BY_KEY(each.key))
    return MergeResult(tuple(documents), tuple(sorted(set(findings), key=lambda finding: finding.sort_key)))


def _is_operator(key: Key) -> bool:
    return (key.group, key.kind) == INSTALLATION


def _ordered(entries: list[Entry]) -> list[Entry]:
    """The entries in order: the one that counts is last.

    Of objects that exist in several clusters, the oldest counts, so that a new cluster does not change the others.
    """
    return sorted(entries, key=weight, reverse=all(entry.rank == SHARED for entry in entries))


def _with_other_clusters(document: Document, *elsewhere: Document) -> Document:
    """An object that also exists in other clusters, possibly with other content."""
    return attrs.evolve(document, elsewhere=elsewhere)


def weight(entry: Entry) -> tuple[bool, float, str, str]:
    """A sort key: the entry that counts is last.

    It was created last, or ``kubectl apply`` would apply it last because of its file name.
    """
    assert entry.document is not None
    return (not entry.document.stands_in, entry.rank, entry.document.creation_timestamp, entry.file)


def _priority_reason(loser: Entry, winner: Entry) -> str:
    """The first difference between the two entries."""
    reasons = (
        "can be used",
        "was added later",
        "has the later creationTimestamp",
        "has the later file name",
    )
    differences = zip(weight(loser), weight(winner), reasons, strict=True)
    return next((why for one, other, why in differences if one != other), "belongs to a later source")


def _defined_twice(loser: Entry, winner: Entry, why: str) -> Finding:
    assert loser.document is not None
    assert winner.document is not None
    return Finding(
        DEFINED_TWICE,
        Level.WARNING,
        f"this object is also defined in {winner.document.origin}, which {why} and therefore counts; remove one of them",
        str(loser.key),
        loser.document.origin,
    )


def _last_good_finding(broken: Entry, last: Entry) -> Finding:
    assert last.document is not None
    return Finding(
        LAST_GOOD_IN_FORCE,
        Level.INFO,
        "the last valid version stays in force until you correct this one",
        str(last.key),
        broken.findings[0].origin if broken.findings else last.document.origin,
    )


def _substitute_finding(broken: Entry, substitute: Document) -> Finding:
    return Finding(
        CLOSED,
        Level.WARNING,
        "until you correct the resource, meshd rejects all requests that it may have been intended to reject",
        str(substitute.key),
        broken.findings[0].origin if broken.findings else substitute.origin,
    )


def _unreadable_part_finding(last: Entry) -> Finding:
    assert last.document is not None
    return Finding(
        LAST_GOOD_IN_FORCE,
        Level.INFO,
        "its file does not contain it any more, but something that cannot be read as an object: "
        "the last valid version stays in force until you correct or remove that",
        str(last.key),
        last.document.origin,
    )


@attrs.define(eq=False)
class IncrementalMerge:
    """The state of a merge. The code that reads the sources creates it."""

    # The only mutable state: the last set of each source, the results for objects of several clusters, and the last
    # merged set.
    _sets: dict[str, SourceSet] = attrs.field(factory=dict, init=False)
    _cache: IncrementalCache = attrs.field(factory=IncrementalCache, init=False)
    _last: tuple[tuple[EffectiveSourceSet, ...], MergeResult] = attrs.field(default=((), MergeResult()), init=False)

    def settle(self, previous: EffectiveSourceSet | None, incoming: SourceSet) -> EffectiveSourceSet:
        """The entries of a source that are in force; ``previous`` are those before."""
        last = self._sets.get(incoming.name)
        self._sets[incoming.name] = incoming
        before = previous or EffectiveSourceSet()
        return _apply_incrementally(before, last, incoming) or apply_source_set(before.good, incoming)

    def leave(self, name: str) -> None:
        """Remove a source."""
        self._sets.pop(name, None)

    def combine(self, sources: Iterable[EffectiveSourceSet]) -> MergeResult:
        """The good entries of all sources as one set."""
        now = tuple(sources)
        merged = _combine_incrementally(*self._last, now) or combine(now, self._cache)
        self._last = (now, merged)
        return merged


def _apply_incrementally(
    before: EffectiveSourceSet, last: SourceSet | None, incoming: SourceSet
) -> EffectiveSourceSet | None:
    """The same result if all objects were and are valid and have the same files; else None."""
    if last is None or replaced(last.entries, tuple(before.good.values())) != []:
        return None
    replacements = replaced(last.entries, incoming.entries)
    if (
        replacements is None
        or len(replacements) > MOST_REPLACED
        or not all(_same_place(*pair) for pair in replacements)
    ):
        return None
    good = {**before.good}
    for _, new in replacements:
        assert new.key is not None
        good[new.key, new.file] = new
    return EffectiveSourceSet(
        good, (*incoming.findings, *(each for entry in incoming.entries for each in entry.findings))
    )


def _same_place(old: Entry, new: Entry) -> bool:
    return new.document is not None and (old.key, old.file) == (new.key, new.file)


def _combine_incrementally(
    before: tuple[EffectiveSourceSet, ...], merged: MergeResult, now: tuple[EffectiveSourceSet, ...]
) -> MergeResult | None:
    """The same result if only the content of some objects changed; else None."""
    if len(before) != len(now) or any(one.findings != other.findings for one, other in zip(before, now, strict=True)):
        return None
    replacements: Replaced[Document] = []
    for one, other in zip(before, now, strict=True):
        if one is other:
            continue
        if one.repeated != other.repeated:
            return None
        pairs = replaced(tuple(one.good.values()), tuple(other.good.values()))
        if pairs is None or len(pairs) > MOST_REPLACED or not all(_same_priority(*pair) for pair in pairs):
            return None
        replacements += _documents(pairs)
    defined_twice = {finding.resource for finding in merged.findings if finding.code == DEFINED_TWICE}
    if any(str(new.key) in defined_twice for _, new in replacements):
        return None
    if any(_is_operator(new.key) or new.key == SETTINGS_KEY for _, new in replacements):
        # These objects decide together about the settings of the mesh.
        return None
    documents = replace_objects(merged.documents, replacements)
    return None if documents is None else MergeResult(documents, merged.findings)


def _same_priority(old: Entry, new: Entry) -> bool:
    """Whether an entry has priority over the same others as before."""
    return _same_place(old, new) and weight(old) == weight(new)


def _documents(pairs: Replaced[Entry]) -> Iterator[tuple[Document, Document]]:
    for old, new in pairs:
        if old.document is not new.document:
            assert old.document is not None
            assert new.document is not None
            yield old.document, new.document
