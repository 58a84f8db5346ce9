"""The persistent collections agree with dictionaries and lists."""

from __future__ import annotations

from random import Random

import pytest

from meshd.incremental import persistent
from meshd.incremental.persistent import ChunkCache, SortedMap, changed_keys, concatenate, difference


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(persistent, "CHUNK_SIZE", 2)


def test_any_two_versions_agree_with_dictionaries() -> None:
    random = Random(1)
    versions: list[tuple[SortedMap[int, object], dict[int, object]]] = [(SortedMap(), {})]
    for _ in range(200):
        (last, plain), (other, other_plain) = versions[-1], random.choice(versions)
        changes = {random.randrange(40): random.choice((None, object())) for _ in range(random.choice((1, 2, 30)))}
        found = last.updated(changes)
        plain = {key: value for key, value in sorted((plain | changes).items()) if value is not None}
        versions.append((found, plain))
        assert list(found.items()) == list(plain.items())
        assert [found.get(key) for key in range(-1, 41)] == [plain.get(key) for key in range(-1, 41)]
        changed = [key for key in range(40) if plain.get(key) is not other_plain.get(key)]
        assert sorted(changed_keys(other, found)) == changed
        assert (found == other, found.values() == other.values()) == (not changed, not changed)
        removed, added = ([some[key] for key in changed if key in some] for some in (other_plain, plain))
        assert difference(other.values(), found.values()) == (removed, added)


def test_only_new_chunks_are_converted() -> None:
    seen: list[int] = []

    def even(some: tuple[int, ...]) -> list[int]:
        seen.extend(some)
        return [each for each in some if each % 2 == 0]

    numbers, cache = SortedMap({each: each for each in range(10)}), ChunkCache(even)
    assert cache(numbers.values()) == (0, 2, 4, 6, 8)
    seen.clear()
    assert cache(concatenate(numbers.updated({4: None}).values(), (12,))) == (0, 2, 6, 8, 12)
    assert seen == [5, 12]
