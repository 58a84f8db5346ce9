"""Merges the documents of all sources to one set. Pure.

There are two steps. ``apply_source_set`` takes the new set of one source and returns its *good* entries: an object
whose new version has errors keeps its last good version, and an object is removed only if its source could read
everything and did not find it. ``combine_sources`` merges the sources. If an object is defined twice, the one that was
created last counts, then the last one by file name. Copying the same files or checking them out again does not change
this result.

Both functions treat each object by itself. So ``IncrementalMerge`` calls them only with the objects that have changed,
and with the few that they report findings about. Its results are the same as those for all objects.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from itertools import chain, compress
from operator import attrgetter, is_
from types import MappingProxyType
from typing import Final, TypeAlias

import attrs

from meshd.config.documents.installation import SETTINGS_KEY, choose_settings
from meshd.config.documents.source import DEFAULT_RANK, GENERATED_RANK, REGISTRY_RANK, Entry, Place, SourceSet
from meshd.config.documents.version import Change, change_between
from meshd.config.kinds.mesh.installation import INSTALLATION
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import (
    DEFINED_TWICE,
    HELD_BACK,
    KEPT_WITHOUT_FILE,
    LAST_GOOD_IN_FORCE,
    SUBSTITUTE_IN_FORCE,
    Finding,
)
from meshd.config.model.unsupported.invalid import describe_substitute
from meshd.config.yaml.document import Document, Key
from meshd.grouping import grouped
from meshd.incremental.lists import ListMapper
from meshd.incremental.persistent import ChunkCache, SortedMap, difference

SORT_KEY: Final = attrgetter("group", "kind", "namespace", "name")
"""Returns the sort key of a ``Key``."""

PER_CLUSTER_KINDS: Final = frozenset({"Service", "Namespace"})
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

    documents: Sequence[Document] = ()
    findings: tuple[Finding, ...] = ()


def apply_source_set(
    previous: UsableEntries, incoming: SourceSet, read_files: Container[str] | None = None
) -> EffectiveSourceSet:
    """The entries of a source that are in force.

    Args:
        previous: The entries in force before. At the start of a process, the entries that the source has stored
            replace them.
        incoming: The new set of the source.
        read_files: The files that have entries, if ``incoming`` is only a part of the set.
    """
    valid, invalid, repeated = _split_entries(incoming.entries)
    findings = [*incoming.findings, *(each for entry in incoming.entries for each in entry.findings)]
    findings += [_duplicate_finding(entry, valid[slot], "comes later in the file") for slot, entry in repeated]
    remembered = {(entry.key, entry.file): entry for entry in incoming.remembered if entry.key is not None}
    read_files = {entry.file for entry in incoming.entries} if read_files is None else read_files
    vanished: set[Key] = set()
    without_namespace: set[Place] = set()
    for slot, last in (previous or remembered).items():
        if slot in valid:
            continue
        if slot in invalid:
            if last.document is not None and last.document.stands_in:
                # The current error may differ from the previous one.
                continue
            valid[slot] = last
            if not any(finding.code == HELD_BACK for finding in invalid[slot].findings):
                findings.append(_last_good_finding(invalid[slot], last))
        elif incoming.kept is None and incoming.keeps(slot):
            valid[slot] = last
            if slot[1] in read_files:
                findings.append(_unreadable_part_finding(last))
        elif incoming.kept and slot in incoming.kept and last.document is not None:
            if last.document.stands_in and any(key == slot[0] for key, _ in invalid):
                continue
            valid[slot] = last
            if invalid_file := incoming.kept[slot]:
                findings.append(_vanished_finding(last.document, invalid_file))
            if not last.document.stands_in:
                vanished.add(slot[0])
                # A typo in ``metadata`` moves the invalid version to the default namespace.
                without_namespace.add((attrs.evolve(slot[0], namespace="default"), invalid_file))
    for slot, entry in invalid.items():
        has_valid_version = slot in valid or slot[0] in vanished or slot in without_namespace
        if not has_valid_version and entry.stand_in is not None:
            valid[slot] = attrs.evolve(entry, document=entry.stand_in)
            findings.append(_substitute_finding(entry, entry.stand_in))
    return EffectiveSourceSet(valid, tuple(findings), tuple(entry for _, entry in repeated))


def _split_entries(
    entries: Iterable[Entry],
) -> tuple[dict[Place, Entry], dict[Place, Entry], list[tuple[Place, Entry]]]:
    """The valid entries, the invalid ones, and those that a later one of the same file replaces."""
    valid: dict[Place, Entry] = {}
    invalid: dict[Place, Entry] = {}
    repeated: list[tuple[Place, Entry]] = []
    for entry in entries:
        if entry.key is None:
            continue
        slot = (entry.key, entry.file)
        if entry.document is None:
            invalid.setdefault(slot, entry)
            continue
        if slot in valid:
            repeated.append((slot, valid[slot]))
        valid[slot] = entry
    return valid, invalid, repeated


def combine_sources(sources: Iterable[EffectiveSourceSet], lists: ListMapper | None = None) -> MergeResult:
    """The good entries of all sources as one set, with each object once.

    ``lists``: the earlier results. Pass the same one every time.
    """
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
    for key in sorted(definitions, key=SORT_KEY):
        entries = definitions[key]
        *losers, winner = entries if len(entries) == 1 else _sort_entries(entries)
        assert winner.document is not None
        if _is_operator(key):
            operators += (each.document for each in (*losers, winner))
        others = losers if key.kind in PER_CLUSTER_KINDS else ()
        joined = (
            tuple(each.document for each in others if each.rank == REGISTRY_RANK and each.document) if others else ()
        )
        documents.append(attrs.evolve(winner.document, elsewhere=joined) if joined else winner.document)
        for loser in losers:
            if loser.rank in {DEFAULT_RANK, REGISTRY_RANK} or loser.rank == GENERATED_RANK != winner.rank:
                # meshd created this entry itself, and will remove it when it learns about the other one.
                continue
            findings.append(_duplicate_finding(loser, winner, _priority_reason(loser, winner)))
    if operators:
        config_map = next((each for each in documents if each.key == SETTINGS_KEY), None)
        has_map = config_map is not None or str(SETTINGS_KEY) in {each.resource for each in findings}
        lists = lists or ListMapper()
        [(settings, found)] = lists.map_groups("settings", choose_settings, [(config_map, *operators)], has_map)
        findings += found
        if settings is not None:
            documents = [each for each in documents if each is not config_map]
            insort(documents, settings, key=lambda each: SORT_KEY(each.key))
    return MergeResult(tuple(documents), tuple(sorted(set(findings), key=lambda finding: finding.sort_key)))


def _is_operator(key: Key) -> bool:
    return (key.group, key.kind) == INSTALLATION


def _sort_entries(entries: list[Entry]) -> list[Entry]:
    """The entries in order: the one that counts is last.

    Of objects that exist in several clusters, the oldest counts, so that a new cluster does not change the others.
    """
    return sorted(entries, key=entry_precedence, reverse=all(entry.rank == REGISTRY_RANK for entry in entries))


def entry_precedence(entry: Entry) -> tuple[bool, float, bool, str, str]:
    """A sort key: the entry that counts is last.

    It was created last, or ``kubectl apply`` would apply it last because of its file name.
    """
    assert entry.document is not None
    document = entry.document
    return (not document.stands_in, entry.rank, not document.is_applied, document.creation_timestamp, entry.file)


def _priority_reason(loser: Entry, winner: Entry) -> str:
    """The first difference between the two entries."""
    reasons = (
        "is valid",
        "was added later",
        "is one of your files",
        "has the later creationTimestamp",
        "has the later file name",
    )
    differences = zip(entry_precedence(loser), entry_precedence(winner), reasons, strict=True)
    return next((reason for first, other, reason in differences if first != other), "belongs to a later source")


def _duplicate_finding(loser: Entry, winner: Entry, reason: str) -> Finding:
    assert loser.document is not None
    assert winner.document is not None
    hint = "remove one of them"
    if loser.document.is_applied:
        hint = f"this copy would return without that file, so remove it with `{_delete_command(loser.document)}`"
    return Finding(
        DEFINED_TWICE,
        Level.WARNING,
        f"this object is also defined in {winner.document.origin}, which {reason} and takes precedence; {hint}",
        str(loser.key),
        loser.document.origin,
    )


def _delete_command(document: Document) -> str:
    namespace = f" -n {document.namespace}" if document.namespace else ""
    return f"meshd delete {document.kind} {document.name}{namespace} --force"


def _last_good_finding(invalid: Entry, last: Entry) -> Finding:
    assert last.document is not None
    return Finding(
        LAST_GOOD_IN_FORCE,
        Level.INFO,
        "the last valid version stays active until you correct this one",
        str(last.key),
        invalid.findings[0].origin if invalid.findings else last.document.origin,
    )


def _substitute_finding(invalid: Entry, substitute: Document) -> Finding:
    return Finding(
        SUBSTITUTE_IN_FORCE,
        Level.WARNING,
        f"this invalid resource fails closed: until you correct it, {describe_substitute(substitute)}",
        str(substitute.key),
        invalid.findings[0].origin if invalid.findings else substitute.origin,
    )


def _unreadable_part_finding(last: Entry) -> Finding:
    assert last.document is not None
    return Finding(
        LAST_GOOD_IN_FORCE,
        Level.INFO,
        "it is missing from its file, and a part of that file is unreadable: "
        "the last valid version stays active until you correct or remove that part",
        str(last.key),
        last.document.origin,
    )


def _vanished_finding(last: Document, invalid_file: str) -> Finding:
    return Finding(
        KEPT_WITHOUT_FILE,
        Level.ERROR,
        f"it is missing from its file, but its last valid version stays active until you repair {invalid_file}; "
        "on a control plane, `meshd delete` removes it",
        str(last.key),
        last.origin,
    )


class SourceEntries:
    """The entries of one source by object."""

    def __init__(self, settled: EffectiveSourceSet) -> None:
        self._entries: Sequence[Entry] = ()
        self._by_key: dict[Key | None, tuple[Entry, ...]] = {}
        self.good: dict[Key, tuple[Entry, ...]] = {}
        self._files: Counter[str] = Counter()
        self._irregular: set[Key | None] = set()
        """The objects whose entries in force differ from those that were read. Each new set checks them again."""
        self._findings_of = ChunkCache[Entry, Finding](lambda some: [one for each in some for one in each.findings])
        self.findings, self.repeated = settled.findings, settled.repeated
        for (key, _), entry in settled.good.items():
            self.good[key] = (*self.good.get(key, ()), entry)
            self._irregular.add(key)

    def accept(self, incoming: SourceSet) -> set[Key]:
        """Take a new set. Return the keys whose entries in force may have changed."""
        remembered = () if self.good else incoming.remembered
        keys = self._index(incoming.entries) | self._irregular | {None, *(each.key for each in remembered)}
        known_keys = {key for key in keys if key is not None}
        entries = [entry for key in keys for entry in self._by_key.get(key, ())]
        slots = [(each.key, each.file) for each in entries if each.key]
        if len(set(slots)) < len(slots):
            # A file defines an object twice, so the order counts.
            wanted = set(map(id, entries))
            entries = list(compress(incoming.entries, map(wanted.__contains__, map(id, incoming.entries))))
        part = attrs.evolve(incoming, entries=entries, remembered=remembered)
        settled = apply_source_set(self.part(known_keys).good, part, self._files)
        valid = grouped((key, entry) for (key, _), entry in settled.good.items())
        self._irregular = set()
        for key in known_keys:
            previous, documents = self._by_key.get(key, ()), tuple(valid.get(key, ()))
            if len(previous) == len(documents) and all(map(is_, previous, documents)):
                documents = previous
            else:
                self._irregular.add(key)
            if documents:
                self.good[key] = documents
            else:
                self.good.pop(key, None)
        of_entries = {id(each) for entry in entries for each in entry.findings}
        others = (each for each in settled.findings if id(each) not in of_entries)
        self.findings, self.repeated = (*self._findings_of(incoming.entries), *others), settled.repeated
        return known_keys

    def _index(self, entries: Sequence[Entry]) -> set[Key | None]:
        removed, added = difference(self._entries, entries)
        self._entries = entries
        removed_ids, new = set(map(id, removed)), dict[Key | None, list[Entry]]()
        for entry in removed:
            new.setdefault(entry.key, [])
            self._files[entry.file] -= 1
            if not self._files[entry.file]:
                del self._files[entry.file]
        for entry in added:
            new.setdefault(entry.key, []).append(entry)
            self._files[entry.file] += 1
        for key, more in new.items():
            if found := (*(each for each in self._by_key.pop(key, ()) if id(each) not in removed_ids), *more):
                self._by_key[key] = found
        return set(new)

    def part(self, keys: Iterable[Key]) -> EffectiveSourceSet:
        """The entries in force of some objects."""
        valid = {(key, entry.file): entry for key in keys for entry in self.good.get(key, ())}
        return EffectiveSourceSet(valid, (), self.repeated)


class IncrementalMerge:
    """The state of a merge. ``settled``: the entries in force before the first set of a source, by its name."""

    def __init__(self, settled: Mapping[str, EffectiveSourceSet] = MappingProxyType({})) -> None:
        self._sources = {name: SourceEntries(each) for name, each in settled.items()}
        self._changed = {key for each in self._sources.values() for key in each.good}
        self._irregular = {SETTINGS_KEY}
        """The objects that each merge includes, because it may report findings about them."""
        self._lists = ListMapper()
        self._documents: SortedMap[tuple[str, ...], Document] = SortedMap()
        self._findings: tuple[tuple[Finding, ...], tuple[Finding, ...]] = ((), ())

    def accept(self, incoming: SourceSet) -> None:
        """Take the new set of a source."""
        if incoming.name not in self._sources:
            self._sources[incoming.name] = SourceEntries(EffectiveSourceSet())
        self._changed |= self._sources[incoming.name].accept(incoming)

    def leave(self, name: str) -> None:
        """Remove a source."""
        if (source := self._sources.pop(name, None)) is not None:
            self._changed.update(source.good)

    def in_force(self, name: str) -> tuple[Document, ...]:
        """The valid documents of a source."""
        valid = self._sources[name].good.values() if name in self._sources else ()
        return tuple([entry.document for entries in valid for entry in entries if entry.document is not None])

    def changed_documents(self, name: str) -> dict[Key, list[Document]]:
        """The valid documents of a source for each object that may have changed since the last ``result``."""
        good = self._sources[name].good
        return {key: [entry.document for entry in good.get(key, ()) if entry.document] for key in self._changed}

    def result(self) -> MergeResult:
        """The good entries of all sources as one set. An unchanged document stays the same object."""
        keys, self._changed = self._changed | self._irregular, set()
        # The choice between two equally new objects must not depend on the order in which the sources have responded.
        sources = [self._sources[name] for name in sorted(self._sources)]
        findings = tuple(chain.from_iterable(each.findings for each in sources))
        parts = [each.part(keys) for each in sources]
        if any(map(_is_operator, keys)):
            # The settings of an operator depend on the findings about the ConfigMap.
            parts.append(EffectiveSourceSet(findings=findings))
        merged = combine_sources(parts, self._lists)
        duplicates = {each.resource for each in merged.findings if each.code == DEFINED_TWICE}
        self._irregular = {SETTINGS_KEY} | {
            key
            for key in keys
            if (_is_operator(key) and any(key in each.good for each in sources))
            or (duplicates and str(key) in duplicates)
        }
        changes: dict[tuple[str, ...], Document | None] = dict.fromkeys(map(SORT_KEY, keys))
        changes.update((SORT_KEY(each.key), each) for each in merged.documents)
        self._documents = self._documents.updated(
            {sort_key: new for sort_key, new in changes.items() if not _is_same(self._documents.get(sort_key), new)}
        )
        findings = (*findings, *merged.findings)
        if findings != self._findings[0]:
            self._findings = (findings, tuple(sorted(set(findings), key=lambda finding: finding.sort_key)))
        return MergeResult(self._documents.values(), self._findings[1])


def _is_same(old: Document | None, new: Document | None) -> bool:
    return old is new or (old is not None and new is not None and change_between(old, new) is Change.NOTHING)
