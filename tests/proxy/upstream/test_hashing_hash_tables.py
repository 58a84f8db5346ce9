"""xxHash's vectors, and what consistent hashing promises. Envoy's own choices: ``tests/interop/test_envoy_hashing.py``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.protocol.snapshot.cluster import HashTable
from meshd.proxy.upstream.affinity import xxhash64
from meshd.proxy.upstream.hashing import table_of

NAMES = tuple(f"10.0.0.{at}:9080" for at in range(8))
KEYS = [xxhash64(b"%d" % at) for at in range(4000)]


@pytest.mark.parametrize(
    ("data", "seed", "expected"),
    [
        (b"", 0, 0xEF46DB3751D8E999),
        (b"a", 0, 0xD24EC4F1A98C6E5B),
        (b"abc", 0, 0x44BC2CF5AD770999),
        (b"Nobody inspects the spammish repetition", 0, 0xFBCEA83C8A378BF1),
        (b"10.0.0.1:9080", 1, 0x6D8DB43477BEF1B6),
        (bytes(range(101)), 2**64 - 1, 0x49B1A7087BCDB7BE),
    ],
)
def test_the_hash(data: bytes, seed: int, expected: int) -> None:
    assert xxhash64(data, seed) == expected


@pytest.mark.parametrize(("kind", "size"), [(HashTable.RING, 4096), (HashTable.MAGLEV, 4099)])
class TestTables:
    def test_weights_are_shares(self, kind: HashTable, size: int) -> None:
        table = table_of(kind, NAMES[:3], (1, 2, 5), size)
        found = Counter(table.find(key) for key in KEYS)
        for at, share in enumerate((0.125, 0.25, 0.625)):
            assert abs(found[at] / len(KEYS) - share) < 0.05

    def test_a_host_that_leaves_takes_only_its_own_keys_along(self, kind: HashTable, size: int) -> None:
        before = table_of(kind, NAMES, (1,) * 8, size)
        after = table_of(kind, NAMES[:-1], (1,) * 7, size)
        moved = sum(before.find(key) not in (7, after.find(key)) for key in KEYS)
        assert moved < len(KEYS) * 0.1

    def test_the_order_of_hosts_does_not_matter(self, kind: HashTable, size: int) -> None:
        one, other = (table_of(kind, names, (1,) * 8, size) for names in (NAMES, NAMES[::-1]))
        assert all(one.find(key) == 7 - other.find(key) for key in KEYS)

    def test_another_host_is_found_for_a_second_try(self, kind: HashTable, size: int) -> None:
        table = table_of(kind, NAMES, (1,) * 8, size)
        assert all(len({table.find(key, again) for again in range(8)}) > 1 for key in KEYS[:200])


def moved(kind: HashTable, hosts: int, leaver: int, size: int, keys: Sequence[int]) -> tuple[float, float]:
    """Parts of the keys: those that the leaver had, and the others that go elsewhere without it."""
    names = tuple(f"10.0.{at}.1:9080" for at in range(hosts))
    left = names[:leaver] + names[leaver + 1 :]
    before, after = (table_of(kind, each, (1,) * len(each), size) for each in (names, left))
    pairs = [(names[before.find(key)], left[after.find(key)]) for key in keys]
    own = sum(old == names[leaver] for old, _ in pairs)
    return own / len(keys), sum(old not in (names[leaver], new) for old, new in pairs) / len(keys)


@settings(max_examples=50, deadline=None)
@given(hosts=st.integers(5, 60), leaver=st.integers(0, 4), points=st.integers(1, 3))
def test_a_ring_moves_only_the_leavers_keys(hosts: int, leaver: int, points: int) -> None:
    """Envoy's ring does so while its hosts have as many points as before."""
    _, others = moved(HashTable.RING, hosts, leaver, points * (hosts - 1) - 1, KEYS[:500])
    assert others == 0


@pytest.mark.parametrize(
    ("hosts", "leaver", "size"),
    [(10, 3, 16381), *(pytest.param(50, at, 65537, marks=pytest.mark.slow) for at in (0, 24))],
)
def test_maglev_moves_little_more(hosts: int, leaver: int, size: int) -> None:
    assert sum(moved(HashTable.MAGLEV, hosts, leaver, size, range(size))) < 1.3 / hosts


@pytest.mark.parametrize("kind", HashTable)
@pytest.mark.parametrize("size", [1, 2, 3])
def test_the_smallest_tables_have_a_host_for_every_key(kind: HashTable, size: int) -> None:
    table = table_of(kind, NAMES, (1,) * 8, size)
    assert {table.find(key, again) for key in (0, 1, 2**64 - 1) for again in range(3)} <= set(range(8))
