"""Divides the keys of the shared state among Secrets. Pure.

Kubernetes changes only one object atomically, and an object has at most 1 MiB. So one Secret, the head, has the CA and
the newest keys, and names further Secrets, the parts. A part never changes: a change of one of its keys creates a new
part. A change takes effect when the head is written. Each key is in exactly one Secret.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.net.batches import split_by_size
from meshd.units import KIB

MAX_PART_SIZE: Final = 512 * KIB
"""Half of the limit of Kubernetes. A larger value gets a part of its own."""
FORMAT: Final = 1
INDEX: Final = "index.json"
"""The field of a Secret that describes its other fields."""
_NOT_IN_FIELD: Final = re.compile(r"[^-.A-Za-z0-9]")
MAX_FIELD_NAME_LENGTH: Final = 200
"""Kubernetes accepts 253 characters."""


@attrs.frozen
class Group:
    """Keys that share their parts."""

    name: str
    pattern: re.Pattern[str]
    max_head_size: int
    """The keys move to parts when they need more bytes in the head, because each change sends the whole head."""
    max_parts: int = 0
    """Above this number, the oldest part is dropped. 0: no part is dropped, and the state needs all of them."""


GROUPS: Final = (
    Group("access", re.compile(r"files/\w+/(bans|operators)/"), 128 * KIB),
    Group("files", re.compile(r"files/\w+/(tokens|acme)/"), 64 * KIB),
    # A certificate needs 350 bytes, so these parts have room for about 50,000 valid certificates.
    Group("log", re.compile(r"log/"), 32 * KIB, max_parts=64),
    Group("quotas", re.compile(r"used/"), 16 * KIB, max_parts=32),
    Group("checkpoint", re.compile(r"checkpoint/"), 0, max_parts=128),
)
"""All other keys stay in the head."""


def group_of_part(name: str) -> Group | None:
    """Return the group of a part, whose name ends with ``-GROUP-ID``."""
    return next((group for group in GROUPS if name.rpartition("-")[0].endswith(f"-{group.name}")), None)


@attrs.frozen
class Entry:
    """The value of a key, the revision that wrote it, and the lease with which it expires."""

    value: bytes = attrs.field(repr=False)
    revision: int
    lease: str = ""


Entries = Mapping[str, Entry]


@attrs.frozen
class Layout:
    """All keys at one revision."""

    revision: int = 0
    head: Entries = attrs.field(factory=dict)
    parts: Mapping[str, Entries] = attrs.field(factory=dict)
    """The parts by name, the oldest first."""

    def get(self, key: str) -> Entry | None:
        """Return the entry of a key."""
        return next((entries[key] for entries in (self.head, *self.parts.values()) if key in entries), None)

    def items(self) -> Iterator[tuple[str, Entry]]:
        """Yield all keys with their entries."""
        for entries in (*self.parts.values(), self.head):
            yield from entries.items()

    def without(self, other: Layout) -> dict[str, Entry]:
        """Return the keys of the head, and those of the parts that the other layout lacks."""
        remaining = {name: entries for name, entries in self.parts.items() if name not in other.parts}
        return dict(Layout(self.revision, self.head, remaining).items())

    def changed(self, puts: Entries, deletes: Iterable[str], part_name: Callable[[Group], str]) -> Layout:
        """Return the next revision. ``part_name`` returns a name that was never used."""
        replaced = {*puts, *deletes}
        parts = {name: entries for name, entries in self.parts.items() if replaced.isdisjoint(entries)}
        loose = self.without(Layout(parts=parts))
        head = {key: entry for key, entry in loose.items() if key not in replaced} | dict(puts)
        for group in GROUPS:
            moved = {key: entry for key, entry in head.items() if group.pattern.match(key)}
            if _size(moved) <= group.max_head_size:
                continue
            head = {key: entry for key, entry in head.items() if key not in moved}
            for name in [name for name in parts if group_of_part(name) is group]:
                # Small parts are joined, so that their number depends on the size of the data, not on its history.
                if _size(parts[name]) < MAX_PART_SIZE // 2:
                    moved |= parts.pop(name)
            parts |= {part_name(group): entries for entries in _split_entries(moved)}
            if group.max_parts:
                names = [name for name in parts if group_of_part(name) is group]
                for name in sorted(names, key=lambda name: _latest_revision(parts[name]))[: -group.max_parts]:
                    del parts[name]
        return Layout(self.revision + 1, head, parts)


def _latest_revision(entries: Entries) -> int:
    return max((entry.revision for entry in entries.values()), default=0)


def _entry_size(key: str, entry: Entry) -> int:
    # The key is the name of a field, and the index has both.
    return len(entry.value) + 3 * len(key) + len(entry.lease) + 32


def _size(entries: Entries) -> int:
    return sum(_entry_size(key, entry) for key, entry in entries.items())


def _split_entries(entries: Entries) -> Iterator[Entries]:
    ordered = sorted(entries.items(), key=lambda each: (each[1].revision, each[0]))
    return map(dict, split_by_size(ordered, lambda each: _entry_size(*each), MAX_PART_SIZE))


@attrs.frozen
class Content:
    """The content of one Secret. Only the head has more than ``entries``."""

    entries: Entries
    revision: int = 0
    parts: tuple[str, ...] = ()
    write_id: str = ""
    """A random ID, by which a writer recognizes its change after a lost response."""

    def to_data(self) -> dict[str, str]:
        """Return ``data`` of the Secret. Each value is a field, so that ``kubectl`` can show it."""
        values: dict[str, bytes] = {}
        keys: dict[str, tuple[str, int, str]] = {}
        for key, entry in self.entries.items():
            field = _NOT_IN_FIELD.sub("_", key)[:MAX_FIELD_NAME_LENGTH]
            if field in values or field == INDEX:
                # No key becomes a name with this length.
                field = f"{field:_<{MAX_FIELD_NAME_LENGTH}}{len(values)}"
            values[field], keys[key] = entry.value, (field, entry.revision, entry.lease)
        index = {"format": FORMAT, "revision": self.revision, "parts": self.parts, "write": self.write_id, "keys": keys}
        values[INDEX] = json.dumps(index, separators=(",", ":")).encode()
        return {field: b64encode(value).decode() for field, value in values.items()}

    @classmethod
    def of(cls, data: Mapping[str, str], origin: str) -> Content:
        """Parse ``data`` of a Secret.

        Raises:
            ConfigError: meshd has not written it in this form.
        """
        try:
            index = json.loads(b64decode(data[INDEX]))
            if index["format"] != FORMAT:
                raise ConfigError("a newer release has written the state: upgrade this control plane", origin=origin)
            entries = {
                key: Entry(b64decode(data[field] or ""), int(revision), str(lease))
                for key, (field, revision, lease) in index["keys"].items()
            }
            return cls(entries, int(index["revision"]), tuple(map(str, index["parts"])), str(index["write"]))
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise ConfigError(
                "this is not the state of a control plane, or it was edited: restore it from a backup", origin=origin
            ) from error
