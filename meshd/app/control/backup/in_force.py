"""Compares the configuration of a backup with the control plane's record of the resources in force. Pure.

The record is ``last-good`` of the state (``control/sources/last_valid.py``). It outlives the process, so it also tells
what the proxies of a stopped control plane run. Texts and resources are matched by content, because the record names
its files as ``--store`` was typed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum
from typing import Final

import attrs

from meshd.app.control.backup.archive import Backup, Files
from meshd.config.documents.source import Entry, read_entries, uncertain_files
from meshd.config.documents.version import object_digest
from meshd.config.yaml.document import CLUSTER_PREFIX, Key
from meshd.config.yaml.loader import Loader
from meshd.control.sources.last_valid import INDEX, RECORD, ReaderRecord, Versions, parse_index
from meshd.control.store.plan import digest_of
from meshd.grouping import grouped
from meshd.protocol.snapshot.codec import read_json

LAST_GOOD: Final = "last-good"


class Cause(Enum):
    """What the store has in place of a resource in force."""

    MISSING = "is missing from"
    INVALID = "has an error in"
    EDITED = "is different in"


@attrs.frozen
class Gap:
    """A resource in force that a backup does not have in this form."""

    key: Key
    file: str
    cause: Cause

    def __str__(self) -> str:
        return f"{self.key} {self.cause.value} {self.file}"


def recorded_versions(state: Files, *, of_cluster: bool) -> Versions:
    """The resources in force. A state that was restored from another type of store has no record of this one."""
    versions = parse_index(state.get(f"{LAST_GOOD}/{INDEX}"))
    return {place: digest for place, digest in versions.items() if place[1].startswith(CLUSTER_PREFIX) == of_cluster}


def reader_record(state: Files) -> ReaderRecord:
    """What the control plane has noted about its directory. Raises ConfigError if the note is damaged."""
    return read_json(state.get(f"{LAST_GOOD}/{RECORD}", b"{}"), ReaderRecord)


def find_gaps(backup: Backup, versions: Versions) -> Iterator[Gap]:
    """Compare the recorded versions with the store. Only the texts that differ are parsed."""
    digests = {name: digest_of(text) for name, text in backup.store.items()}
    stored = set(digests.values())
    replaced = grouped(((digest, file), key) for (key, file), digest in versions.items() if digest not in stored)
    if not replaced:
        return
    # The other resources of a file with an invalid one are recorded with its present text.
    replaced_files = {file for _, file in replaced}
    unchanged = {digest for (_, file), digest in versions.items() if file not in replaced_files}
    loader = Loader(without_certificate=None)
    new_names = (name for name, digest in digests.items() if digest not in unchanged)
    new_entries = [entry for name in new_names for entry in read_entries(loader, backup.store[name], name)]
    unreadable = tuple(f"/{name}" for name in uncertain_files(new_entries))
    present = grouped((entry.key, entry) for entry in new_entries)
    for (digest, file), keys in sorted(replaced.items()):
        copy = backup.state.get(f"{LAST_GOOD}/{digest}", b"")
        before = grouped((entry.key, entry) for entry in read_entries(loader, copy, file))
        for key in keys:
            if cause := _find_cause(before.get(key, ()), present.get(key, ())):
                is_unreadable = cause is Cause.MISSING and f"/{file}".endswith(unreadable)
                yield Gap(key, file, Cause.INVALID if is_unreadable else cause)


def _find_cause(before: Iterable[Entry], present: Iterable[Entry]) -> Cause | None:
    documents = [entry.document for entry in present]
    if not documents:
        return Cause.MISSING
    in_force = {object_digest(entry.document) for entry in before if entry.document}
    if any(document and object_digest(document) in in_force for document in documents):
        return None
    return Cause.EDITED if all(documents) else Cause.INVALID
