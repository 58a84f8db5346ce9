"""Gives a backup the resources in force, from the control plane's record where the store lacks them. Pure.

The record is ``last-good`` of the state (``control/sources/last_valid.py``). It outlives the process, so it also tells
what the proxies of a stopped control plane run. Texts and resources are matched by content, because the record names
its files as ``--store`` was typed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import Enum
from pathlib import Path
from typing import Final

import attrs

from meshd.app.control.backup.archive import WHOLE_STORE, Backup, Files
from meshd.config.documents.removals import is_policy
from meshd.config.documents.source import Entry, read_entries, uncertain_files
from meshd.config.documents.text import read_written
from meshd.config.documents.version import object_digest
from meshd.config.yaml.document import CLUSTER_PREFIX, Key
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.writer import to_yaml
from meshd.control.sources.last_valid import INDEX, RECORD, ReaderRecord, Versions, parse_index
from meshd.control.store.layout import Layout
from meshd.control.store.plan import digest_of, place_of
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.protocol.snapshot.codec import read_json
from meshd.text import first_names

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


def recorded_versions(state: Files) -> Versions:
    """The resources in force. A damaged record has none, and is among the problems of the state."""
    try:
        return parse_index(state.get(f"{LAST_GOOD}/{INDEX}"))
    except ConfigError:
        return {}


def reader_record(state: Files) -> ReaderRecord:
    """What the control plane has noted about its store; nothing if the note is damaged."""
    try:
        return read_json(state.get(f"{LAST_GOOD}/{RECORD}", b"{}"), ReaderRecord)
    except ConfigError:
        return ReaderRecord()


def policies_of(store: Files) -> set[Key]:
    """The valid policies in some files."""
    loader = Loader(without_certificate=None)
    entries = (entry for name, text in store.items() for entry in read_entries(loader, text, name))
    return {entry.document.key for entry in entries if entry.document and is_policy(entry.document.key)}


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


def fill_gaps(backup: Backup, versions: Versions, gaps: Sequence[Gap], *, only_recorded: bool) -> Backup:
    """Put the recorded resources in place of the store's ones, whose files become ``unapplied``.

    Args:
        backup: Has the files of the store.
        versions: The record.
        gaps: The result of ``find_gaps``.
        only_recorded: Whether other valid resources are not in force either, such as routes that are held back. An
            invalid one always stays, because it may fail closed.
    """
    loader = Loader(without_certificate=None)
    replaced_keys, recorded_keys = {gap.key for gap in gaps}, {key for key, _ in versions}
    recalled, copies, lost = _recall(backup, versions, replaced_keys)

    def is_kept(entry: Entry) -> bool:
        is_unrecorded = entry.document is not None and entry.key not in recorded_keys
        return entry.key not in replaced_keys and not (only_recorded and is_unrecorded)

    store, unapplied = {}, {}
    for name in sorted({*backup.store, *recalled}):
        written, others = read_written(loader, backup.store.get(name, b""), name)
        if name not in recalled and all(map(is_kept, (*others, *(each.entry for each in written)))):
            store[name] = backup.store[name]
            continue
        if name in backup.store:
            unapplied[name] = backup.store[name]
        texts = [each.text for each in written if is_kept(each.entry)] + recalled.get(name, [])
        if texts:
            store[name] = _join_texts(texts, copies.get(name, b""), name)

    missing = dict(backup.missing)
    if lost:
        missing[WHOLE_STORE] = f"neither the store nor the saved copy has {first_names(map(str, lost))}"
    return attrs.evolve(backup, store=store, unapplied=unapplied, replaced=tuple(map(str, gaps)), missing=missing)


def _recall(
    backup: Backup, versions: Versions, keys: Collection[Key]
) -> tuple[dict[str, list[str]], dict[str, bytes], list[Key]]:
    """The texts of these resources and the copies of their files, by name in the store, and the keys without a text."""
    loader, names = Loader(without_certificate=None), _names_of(backup, {file for _, file in versions})
    recalled: dict[str, list[str]] = {}
    copies: dict[str, bytes] = {}
    lost: list[Key] = []
    wanted = grouped(((file, digest), key) for (key, file), digest in versions.items() if key in keys)
    for (file, digest), file_keys in sorted(wanted.items()):
        copy = backup.state.get(f"{LAST_GOOD}/{digest}", b"")
        written = read_written(loader, copy, file)[0] if digest_of(copy) == digest else ()
        # Of two definitions in a file, the last valid one is in force.
        by_key = {each.key: each for each in sorted(written, key=lambda each: each.entry.document is not None)}
        lost += (key for key in file_keys if key not in by_key)
        for resource in (by_key[key] for key in file_keys if key in by_key):
            if file.startswith(CLUSTER_PREFIX):
                recalled[place_of(resource.key)] = [to_yaml(resource.value, ordered=True)]
            else:
                recalled.setdefault(names[file], []).append(resource.text)
                copies[names[file]] = copy
    return recalled, copies, lost


def _names_of(backup: Backup, files: set[str]) -> dict[str, str]:
    """The name in the store of each recorded file."""
    applied = reader_record(backup.state).applied
    layout = Layout(Path(), Path(applied) if applied else None)
    names = {file: layout.name_of(file) for file in files if applied and file.startswith(f"{applied}/")}
    others = files.difference(names)
    prefix = _find_prefix(backup, others)
    for file in others:
        parts = (part for part in file.removeprefix(prefix).split("/") if part not in ("", ".", ".."))
        names[file] = layout.name_of("/".join(parts))
    return names


def _find_prefix(backup: Backup, files: Collection[str]) -> str:
    """The directory as it was typed. It is an end of the recorded path, and each recorded file begins with it."""
    roots = reader_record(backup.state).roots
    parts = roots[0].split("/") if roots else []
    ends = ("/".join((*parts[start:], "")) for start in range(len(parts)))
    prefixes = [prefix for prefix in (*ends, "") if all(file.startswith(prefix) for file in files)]
    return max(prefixes, key=lambda prefix: sum(file.removeprefix(prefix) in backup.store for file in files))


def _join_texts(texts: Sequence[str], copy: bytes, name: str) -> bytes:
    """One file with these resources. A copy that has exactly them also has their order, and all comments."""
    written, others = read_written(Loader(without_certificate=None), copy, name)
    if not others and sorted(each.text for each in written) == sorted(texts):
        return copy
    return "---\n".join(text if text.endswith("\n") else f"{text}\n" for text in texts).encode()


def _find_cause(before: Iterable[Entry], present: Iterable[Entry]) -> Cause | None:
    documents = [entry.document for entry in present]
    if not documents:
        return Cause.MISSING
    in_force = {object_digest(entry.document) for entry in before if entry.document}
    if any(document and object_digest(document) in in_force for document in documents):
        return None
    return Cause.EDITED if all(documents) else Cause.INVALID
