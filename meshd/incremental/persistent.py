"""Immutable collections whose versions share their unchanged parts. Pure.

A mesh has tens of thousands of documents, and a change usually replaces one. These collections keep their members in
chunks, and a new version has the same chunk objects except where it differs. So the time to create a version, and to
find the difference between any two versions, depends on the change.

Members are compared by identity. The functions also accept ordinary collections, and then look at every member.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Hashable, ItemsView, Iterable, Iterator, Mapping, Sequence
from itertools import chain, compress, count
from operator import eq, is_not, not_
from typing import Any, Final, Generic, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")
R = TypeVar("R")

CHUNK_SIZE: Final = 128
"""The number of members of a new chunk; it is split at twice this size. An update copies a chunk and the list of all
chunks, which have about the same length in the largest meshes."""


class Chunks(Sequence[V]):
    """A sequence in parts. It is equal to a tuple with the same members."""

    __slots__ = ("_flat", "chunks")

    def __init__(self, chunks: Iterable[tuple[V, ...]] = ()) -> None:
        self.chunks = tuple(filter(None, chunks))
        self._flat: tuple[V, ...] | None = None

    @property
    def flat(self) -> tuple[V, ...]:
        """The members as a tuple; always the same object."""
        if self._flat is None:
            self._flat = tuple(chain.from_iterable(self.chunks))
        return self._flat

    def __iter__(self) -> Iterator[V]:
        return chain.from_iterable(self.chunks)

    def __len__(self) -> int:
        return sum(map(len, self.chunks))

    def __getitem__(self, index: Any) -> Any:
        return self.flat[index]

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Chunks) and list(map(len, self.chunks)) == list(map(len, other.chunks)):
            return self.chunks == other.chunks
        return isinstance(other, Chunks | tuple) and len(self) == len(other) and all(map(eq, self, other))

    def __hash__(self) -> int:
        return hash(self.flat)

    def __repr__(self) -> str:
        return f"Chunks({self.chunks!r})"


def _chunks_of(members: Iterable[V]) -> tuple[tuple[V, ...], ...]:
    return members.chunks if isinstance(members, Chunks) else (tuple(members),)


def as_tuple(members: Iterable[V]) -> tuple[V, ...]:
    """The members as a tuple, which is the same object for the same ``Chunks``."""
    return members.flat if isinstance(members, Chunks) else tuple(members)


def concatenate(*parts: Iterable[V]) -> Chunks[V]:
    """One sequence that shares the chunks of several."""
    return Chunks(chain.from_iterable(map(_chunks_of, parts)))


def _missing_mask(these: Sequence[Any], others: Sequence[Any]) -> Iterator[bool]:
    """For each of ``these``, whether ``others`` lack it."""
    return map(not_, map(set(map(id, others)).__contains__, map(id, these)))


def equal_ends(before: Sequence[V], after: Sequence[V]) -> tuple[int, int]:
    """The numbers of places at the beginning and at the end that have the same objects. Each place counts once."""
    shorter = min(len(before), len(after))
    start = next(compress(count(), map(is_not, before, after)), shorter)
    end = next(compress(range(shorter - start), map(is_not, reversed(before), reversed(after))), shorter - start)
    return start, end


def _changed_members(before: Sequence[V], after: Sequence[V]) -> tuple[list[V], list[V]]:
    # To compare a place takes a tenth of the time to put a member into a set.
    start, end = equal_ends(before, after)
    old, new = before[start : len(before) - end], after[start : len(after) - end]
    removed, added = list(compress(old, _missing_mask(old, new))), list(compress(new, _missing_mask(new, old)))
    changed, ends = set(map(id, (*removed, *added))), chain(before[:start], before[len(before) - end :])
    if not changed or changed.isdisjoint(map(id, ends)):
        return removed, added
    # A member is there twice.
    return list(compress(before, _missing_mask(before, after))), list(compress(after, _missing_mask(after, before)))


def difference(before: Iterable[V], after: Iterable[V]) -> tuple[list[V], list[V]]:
    """The removed members and the added ones, each in their order. A member that has only moved is in neither list."""
    if before is after:
        return [], []
    old, new = _changed_members(_chunks_of(before), _chunks_of(after))
    return _changed_members(list(chain.from_iterable(old)), list(chain.from_iterable(new)))


class ChunkCache(Generic[V, R]):
    """Filters or converts the versions of a sequence. ``convert`` gets only the chunks that the last version lacked."""

    def __init__(self, convert: Callable[[tuple[V, ...]], Iterable[R]]) -> None:
        self._convert = convert
        # The last chunks are kept, so that their ids stay unique.
        self._last: tuple[tuple[tuple[V, ...], ...], dict[int, tuple[R, ...]]] = ((), {})

    def __call__(self, members: Iterable[V]) -> Chunks[R]:
        """The results for all members."""
        chunks, cache = _chunks_of(members), self._last[1]
        converted = {id(each): cache[id(each)] if id(each) in cache else tuple(self._convert(each)) for each in chunks}
        self._last = (chunks, converted)
        return Chunks(map(converted.__getitem__, map(id, chunks)))


class SortedMap(Mapping[K, V]):
    """A mapping in the order of its keys. No value is None."""

    __slots__ = ("_keys", "_lasts", "_values")

    def __init__(self, members: Mapping[K, V | None] | None = None) -> None:
        self._keys: list[tuple[Any, ...]] = []
        self._lasts: list[Any] = []
        self._values: Chunks[V] = Chunks()
        if members:
            self._keys, values = _split(members)
            self._lasts, self._values = [each[-1] for each in self._keys], Chunks(values)

    @classmethod
    def of(cls, members: Mapping[K, V]) -> SortedMap[K, V]:
        """The mapping itself if it is one, else a copy."""
        return members if isinstance(members, SortedMap) else cls(members)

    def updated(self, changes: Mapping[K, V | None]) -> SortedMap[K, V]:
        """The same with these values. None removes a key."""
        if not changes or not self._keys:
            return SortedMap(changes) if changes else self
        by_chunk: dict[int, dict[K, V | None]] = {}
        key: Any  # The keys have an order, which their type does not state.
        for key, value in changes.items():
            by_chunk.setdefault(min(bisect_left(self._lasts, key), len(self._lasts) - 1), {})[key] = value
        keys, lasts, values = self._keys.copy(), self._lasts.copy(), list(self._values.chunks)
        for chunk_index in sorted(by_chunk, reverse=True):
            new_keys, new_values = _split(
                {**dict(zip(keys[chunk_index], values[chunk_index], strict=True)), **by_chunk[chunk_index]}
            )
            keys[chunk_index : chunk_index + 1], values[chunk_index : chunk_index + 1] = new_keys, new_values
            lasts[chunk_index : chunk_index + 1] = [each[-1] for each in new_keys]
        result: SortedMap[K, V] = SortedMap()
        result._keys, result._lasts, result._values = keys, lasts, Chunks(values)
        return result

    def get(self, key: Any, default: Any = None) -> Any:
        """The value of a key, or the default."""
        chunk = bisect_left(self._lasts, key)
        if chunk == len(self._lasts):
            return default
        index = bisect_left(self._keys[chunk], key)
        return self._values.chunks[chunk][index] if self._keys[chunk][index] == key else default

    def __getitem__(self, key: K) -> V:
        value: V | None = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._keys)

    def __len__(self) -> int:
        return len(self._values)

    def values(self) -> Chunks[V]:  # type: ignore[override]
        """The values in the order of their keys."""
        return self._values

    def items(self) -> ItemsView[K, V]:
        """The keys with their values."""
        return _Items(self)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Mapping):
            return NotImplemented
        return all(self.get(key) == other.get(key) for key in changed_keys(self, other))

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"SortedMap({dict(self.items())!r})"

    def chunks(self) -> Iterator[tuple[tuple[K, ...], tuple[V, ...]]]:
        """The keys and the values of each chunk. While the values are the same object, so are the keys."""
        return zip(self._keys, self._values.chunks, strict=True)

    def unshared(self, other: SortedMap[K, V]) -> dict[K, V]:
        """The members of the chunks that the other version does not have."""
        current_chunks = self._values.chunks
        chunks = compress(
            zip(self._keys, current_chunks, strict=True), _missing_mask(current_chunks, other._values.chunks)
        )
        return {key: value for keys, values in chunks for key, value in zip(keys, values, strict=True)}


class _Items(ItemsView[K, V]):
    """Iterates without a search for each key."""

    _mapping: SortedMap[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return zip(self._mapping, self._mapping.values(), strict=True)


def _split(members: Mapping[Any, Any]) -> tuple[list[tuple[Any, ...]], list[tuple[Any, ...]]]:
    """The chunks of the keys, and those of the values."""
    keys = sorted([key for key, value in members.items() if value is not None])
    size = CHUNK_SIZE if len(keys) > 2 * CHUNK_SIZE else 2 * CHUNK_SIZE
    chunks = [tuple(keys[start : start + size]) for start in range(0, len(keys), size)]
    return chunks, [tuple(map(members.__getitem__, each)) for each in chunks]


def changed_keys(before: Mapping[K, V], after: Mapping[K, V]) -> list[K]:
    """The keys that were added or removed, or whose value is another object."""
    if before is after:
        return []
    if isinstance(before, SortedMap) and isinstance(after, SortedMap):
        return changed_keys(before.unshared(after), after.unshared(before))
    changed = [key for key, value in after.items() if before.get(key) is not value]
    return changed + [key for key in before if key not in after]


def update_groups(
    groups: SortedMap[K, tuple[V, ...]], removed: Iterable[tuple[K, V]], added: Iterable[tuple[K, V]]
) -> SortedMap[K, tuple[V, ...]]:
    """Groups without some members and with others, each given with its key. The order within a group has no meaning."""
    changed: dict[K, dict[int, V]] = {}

    def group(key: K) -> dict[int, V]:
        if key not in changed:
            changed[key] = {id(each): each for each in groups.get(key, ())}
        return changed[key]

    for key, member in removed:
        group(key).pop(id(member), None)
    for key, member in added:
        group(key)[id(member)] = member
    return groups.updated({key: tuple(members.values()) or None for key, members in changed.items()})
