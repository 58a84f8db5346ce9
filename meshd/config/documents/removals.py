"""Finds the resources that a reading of files removes, and those that stay in force although they are missing. Pure.

An invalid document may be any resource: a typo can change its name, and a syntax error hides it. So a resource that
vanishes in the same change in which a *defect* appears is kept until that defect is gone. Older defects keep nothing
outside their own file, so that an error of one team does not block the deletions of another.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, TypeAlias

import attrs

from meshd.config.documents.source import Entry, Place, SourceSet, Texts
from meshd.config.documents.version import changes_only_endpoints
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import grouped
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import EXTENSIONS, MESHD, MIXER, SECURITY
from meshd.config.yaml.document import Key

POLICY_GROUPS: Final = frozenset({SECURITY, EXTENSIONS, MESHD, MIXER})
POLICY_KINDS: Final = ("Policy", "EnvoyFilter", "Sidecar", "DestinationRule")
"""The endings of the other kinds that can restrict traffic."""
_POLICY_NAMES: Final = frozenset(each.name for each in KINDS if each.group in POLICY_GROUPS)
DANGLING_LINK: Final = "link"
UNFINISHED_GIT: Final = "git"


@attrs.frozen
class Defect:
    """An invalid document, a file that cannot be read, a link without a target, or an unfinished Git operation."""

    file: str
    resource: str
    """Its name; "" if that is unreadable; or ``DANGLING_LINK`` or ``UNFINISHED_GIT``."""
    number: int = 0
    """Distinguishes the defects of a file that have the same name."""
    digest: str = ""
    """That of the file, to recognize it after a rename."""

    @property
    def identities(self) -> tuple[tuple[str, str, int], ...]:
        """A defect of another reading is the same one if it shares one of these."""
        return tuple((each, self.resource, self.number) for each in (self.file, self.digest) if each)


Kept: TypeAlias = Mapping[Place, frozenset[Defect]]
"""The resources that are in force although their files do not have them, with the defects that are the reason."""


@attrs.frozen
class Removals:
    """The resources that are missing in a reading."""

    kept: Kept
    removed: frozenset[Place]


def is_policy(key: Key) -> bool:
    """Whether a resource of this kind can restrict traffic."""
    return key.kind != "Rollout" and (key.group in POLICY_GROUPS or key.kind.endswith(POLICY_KINDS))


def places_of(entries: Iterable[Entry]) -> set[Place]:
    """The resources of valid and invalid entries."""
    return {(each.key, each.file) for each in entries if each.key is not None}


def find_defects(unusable: Iterable[Entry], sources: SourceSet, texts: Texts) -> list[Defect]:
    """The defects of a reading. ``unusable`` are its entries without a document."""
    counts = Counter((each.origin.file, "") for each in sources.findings if each.level is Level.ERROR)
    for entry in unusable:
        _, text = texts.get(entry.file, ("", b""))
        # A resource with a typo in ``apiVersion`` or ``kind`` looks like a file of another tool, which is no error.
        may_be_resource = entry.key is None and sources.is_uncertain(entry.file) and b"metadata" in text
        # With a typo in its group, it looks like a kind of another program.
        may_be_resource |= any(each.resource.partition(" ")[0] in _POLICY_NAMES for each in entry.findings)
        if may_be_resource or any(each.level is Level.ERROR for each in entry.findings):
            counts[entry.file, str(entry.key or "")] += 1
    defects = []
    for (file, resource), count in counts.items():
        digest, _ = texts.get(file, ("", b""))
        defects += [Defect(file, resource, number, digest) for number in range(count)]
    return defects


def date_defects(defects: Iterable[Defect], before: Mapping[Defect, float], now: float) -> dict[Defect, float]:
    """The time at which each defect has appeared."""
    known = {identity: since for defect, since in before.items() for identity in defect.identities}
    return {defect: min((known.get(each, now) for each in defect.identities), default=now) for defect in defects}


def find_removals(
    earlier: Kept,
    replaced: Sequence[Entry],
    added: Sequence[Entry],
    sources: SourceSet,
    *,
    defects: Collection[Defect],
    recent: frozenset[Defect],
) -> Removals:
    """Decide about the resources that may be missing.

    Args:
        earlier: The resources that were kept so far.
        replaced: The entries that the reading no longer has.
        added: The new entries of the reading.
        sources: The whole reading.
        defects: Its defects.
        recent: Those that belong to this change.
    """
    before = {**dict.fromkeys(places_of(replaced), frozenset[Defect]()), **earlier}
    missing = before.keys() - places_of(added)
    if not missing:
        return Removals({}, frozenset())
    moved = {key for key, _ in _valid_places(added) - _valid_places(replaced)}
    by_identity = grouped((identity, each) for each in defects for identity in each.identities)
    by_resource = grouped((each.resource, each) for each in defects)
    by_file = grouped((each.file, each) for each in defects)
    valid = _valid_keys(sources, missing) if defects else set()
    kept: dict[Place, frozenset[Defect]] = {}
    removed = set()
    for place in missing:
        key, file = place
        if sources.is_uncertain(file):
            kept[place] = frozenset(by_file.get(file, ()))
            continue
        if key in moved:
            continue
        reasons = _remaining(before[place], by_identity) or frozenset(by_resource.get(str(key), recent))
        if key in valid:
            # Another file defines it, too. That definition takes over, unless the mistake is in this file.
            reasons = reasons.intersection(by_file.get(file, ()))
        if reasons:
            kept[place] = reasons
        else:
            removed.add(place)
    return Removals(kept, frozenset(removed))


def _valid_places(entries: Iterable[Entry]) -> set[Place]:
    return places_of(each for each in entries if each.document)


def _valid_keys(sources: SourceSet, wanted: Iterable[Place]) -> set[Key | None]:
    # Names are much faster to compare than keys.
    names = {key.name for key, _ in wanted}
    return {each.key for each in sources.entries if each.document and each.document.name in names}


def _remaining(
    earlier: Iterable[Defect], present: Mapping[tuple[str, str, int], Iterable[Defect]]
) -> frozenset[Defect]:
    """The present form of those earlier defects that are not repaired."""
    identities = [identity for each in earlier for identity in each.identities]
    return frozenset(each for identity in identities for each in present.get(identity, ()))


def likely_cause(place: Place, defects: Collection[Defect]) -> str:
    """The file that most likely has the invalid version of a kept resource; "" if there is none."""
    key, file = place
    defects = [each for each in defects if each.resource != UNFINISHED_GIT]
    with_name = [each for each in defects if each.resource.endswith(f"/{key.name}")]
    in_file = [each for each in defects if each.file == file]
    return min((each.file for each in with_name or in_file or defects), default="")


def find_truncated(removed: Iterable[Entry], added: Iterable[Entry], before: Texts, after: Texts) -> set[Place]:
    """The resources at the end of a file that have lost their last lines. The rest may be valid, and allow more."""
    old_entries = {each.key: each for each in removed if each.key is not None and each.document is not None}
    last_entries = {each.file: each for each in added}
    truncated = []
    for file, entry in last_entries.items():
        if entry.key is None or (old := old_entries.get(entry.key)) is None:
            continue
        last_document = after[file][1].rpartition(b"\n---")[2]
        # Comments before the resource often change with each release.
        last_document = last_document[max(last_document.find(b"apiVersion"), 0) :]
        _, old_text = before[old.file]
        start = old_text.rfind(last_document)
        if start < 0:
            continue
        lost_lines = old_text[start:].partition(b"\n---")[0][len(last_document) :]
        if lost_lines.strip() and not changes_only_endpoints([old.document], [entry.document]):
            truncated.append(entry)
    return places_of(truncated)
