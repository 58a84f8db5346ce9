"""Decides without the store whether a copy is at least as new as what a proxy has. Pure.

Each response to a poll has a stamp, which the proxy returns with its next poll, to any control plane.

Versions are hashes of the content, because the revisions of a store have no order across a restore. A control plane
therefore knows only the order of the versions that it has had itself. A rollback brings an earlier version back, so a
stamp also says since when its version has been in force. This is the only case in which two clocks are compared.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from meshd.caches import put_newest
from meshd.config.documents.version import is_volatile, object_digest, object_id
from meshd.config.yaml.document import Document, Key

MAX_VERSIONS: Final = 1000
"""The versions that a control plane remembers. For a proxy that has missed more changes, it reads the store."""
MAX_SAVED_VERSIONS: Final = 100
VERSION_LENGTH: Final = 16
_STAMP: Final = re.compile(rb"([0-9a-f]{%d})\.(\d{1,16})" % VERSION_LENGTH)


@attrs.frozen
class Stamp:
    """A version of a copy, and the wall-clock time at which a control plane got it."""

    version: str
    since_ms: int


def write_stamps(stamps: Sequence[Stamp]) -> bytes:
    """Return the value of the header."""
    return " ".join(f"{stamp.version}.{stamp.since_ms}" for stamp in stamps).encode()


def read_stamps(header: bytes) -> tuple[Stamp, Stamp] | None:
    """Return the stamps of the store and of the shared state; None if the header does not have both."""
    matches = _STAMP.findall(header)
    if len(matches) != 2:
        return None
    store, state = (Stamp(version.decode(), int(since_ms)) for version, since_ms in matches)
    return store, state


def hash_version(content: object) -> str:
    """Return the version of a value with a stable ``repr``."""
    return hashlib.sha256(repr(content).encode()).hexdigest()[:VERSION_LENGTH]


@attrs.frozen
class SavedVersions:
    """The content of ``SeenVersions`` for the next process."""

    current: Stamp | None
    replaced_ms: tuple[tuple[str, int], ...]


@attrs.define(eq=False)
class SeenVersions:
    """The versions of one copy that this control plane has had."""

    current: Stamp | None = None
    _replaced_ms: dict[str, int] = attrs.field(factory=dict)

    def add(self, version: str, now: float) -> None:
        """Record the present version."""
        since_ms = int(now * 1000)
        if self.current is not None:
            if version == self.current.version:
                return
            # The clock may have been set back.
            since_ms = max(since_ms, self.current.since_ms + 1)
            put_newest(self._replaced_ms, self.current.version, since_ms, MAX_VERSIONS)
        self.current = Stamp(version, since_ms)

    def to_saved(self) -> SavedVersions:
        """Return the latest versions. Another thread may call this."""
        replaced = tuple(self._replaced_ms.copy().items())
        return SavedVersions(self.current, replaced[-MAX_SAVED_VERSIONS:])

    def restore(self, saved: SavedVersions) -> None:
        """Take the versions of the last process, before the first own one."""
        self.current, self._replaced_ms = saved.current, dict(saved.replaced_ms)

    def covers(self, stamp: Stamp) -> bool:
        """Whether the present version is that of the stamp, or has followed it."""
        if self.current is not None and stamp.version == self.current.version:
            return True
        return stamp.since_ms < self._replaced_ms.get(stamp.version, 0)


@attrs.define(eq=False)
class StoreVersion:
    """The version of a store's resources. It is equal on all control planes, whichever proxies they know."""

    _resources: dict[Key, tuple[list[Document], int]] = attrs.field(factory=dict)
    """The definitions of each resource, and their hash."""
    _sum: int = 0
    """The sum of all hashes, so that a change needs no work for the other resources."""

    @property
    def value(self) -> str:
        """The present version."""
        return hash_version(self._sum)

    def update(self, changed: Mapping[Key, Sequence[Document]]) -> None:
        """Take the definitions of the resources that may have changed. A deleted resource has none."""
        for key, definitions in changed.items():
            documents = [document for document in definitions if not is_volatile(document)]
            before, old_hash = self._resources.pop(key, ([], 0))
            new_hash = old_hash
            # An edit moves all later documents of its file to other lines, and a comparison is cheaper than a hash.
            if list(map(_content, before)) != list(map(_content, documents)):
                new_hash = sum(map(_hash_document, documents))
            self._sum += new_hash - old_hash
            if documents:
                self._resources[key] = documents, new_hash


def _content(document: Document) -> tuple[object, ...]:
    return document.resource, document.labels, document.annotations, document.stands_in


def _hash_document(document: Document) -> int:
    return int(hash_version((object_id(document), object_digest(document))), 16)
