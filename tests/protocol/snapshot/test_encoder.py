"""Snapshots in two halves are, byte for byte, what they are in one; and so is what is new of them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.decoder import decode, missing_digests
from meshd.protocol.snapshot.encoder import EncodeMemo, Joined, SnapshotHalf, encode, join, merge_halves
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.merkle import Node
from meshd.protocol.snapshot.root import SecretRef, Snapshot, Telemetry
from meshd.protocol.snapshot.route import RouteTable, VirtualHost

NAMES = st.sets(st.text("abc|.", min_size=1, max_size=6), max_size=300)
CHANGING = st.dictionaries(st.text("abc|.", min_size=1, max_size=5), st.integers(0, 2), max_size=150)


def snapshot(ports: dict[str, int], *, table: str, secret: str = "") -> Snapshot:
    """With a cluster and a virtual host for each name; equal ports are equal values."""
    hosts = tuple(VirtualHost(name, (f"{name}{port}",), ()) for name, port in sorted(ports.items()))
    return Snapshot(
        listeners=(Listener(table, 80, Direction.OUTBOUND, ()),),
        route_tables=(RouteTable(table, hosts),),
        clusters=tuple(Cluster(name, port=port) for name, port in sorted(ports.items())),
        secrets=(SecretRef(secret, "1"),) if secret else (),
        telemetry=Telemetry(metrics=not ports),
    )


def slowly(after: Joined, before: Joined) -> set[bytes]:
    """What a proxy that has one version lacks of another, found by walking through both."""

    def all_of(made: Joined) -> dict[str, bytes]:
        found: dict[str, bytes] = {}

        def noting(name: str) -> bytes | None:
            if name in made.parts:
                found[name] = made.parts[name]
            return found.get(name)

        assert missing_digests(made.manifest, noting) == ()
        return found

    had = all_of(before)
    return {part for name, part in all_of(after).items() if name not in had}


@pytest.mark.slow
@given(
    st.lists(st.tuples(CHANGING, CHANGING, st.booleans()), min_size=1, max_size=4),
    st.sampled_from((FORMAT, FORMAT + 1)),
)
def test_it_is_written_as_if_it_were_one(
    versions: list[tuple[dict[str, int], dict[str, int], bool]], reader: int
) -> None:
    memo = EncodeMemo()
    made: list[Joined] = []
    last: dict[str, int] = {}
    for others, own, anew in versions:
        memo.turn()
        # Mostly little is another, and nothing comes or goes.
        last = shared = others if anew or not last else {name: others.get(name, port) for name, port in last.items()}
        ours, theirs = snapshot(own, table="own"), snapshot(shared, table="shared", secret="a")
        whole = merge_halves(ours, theirs)
        assert whole.telemetry == ours.telemetry
        found = join(SnapshotHalf(ours), SnapshotHalf(theirs, place="all"), memo, reader)
        plain = encode(whole, reader=reader)
        assert (found.version, found.manifest, found.left_out) == (plain.version, plain.manifest, plain.left_out)
        assert plain.parts.items() <= dict(found.parts).items()
        assert decode(found.manifest, found.parts.__getitem__).clusters == whole.clusters
        for before in made:
            new = found.since(before)
            assert len(new) == len(set(new))
            assert set(new) == slowly(found, before)
        made.append(found)


def test_a_change_is_small() -> None:
    before = {f"c{number:04}": 0 for number in range(500)}
    memo = EncodeMemo()
    own = SnapshotHalf(snapshot({"mine": 1}, table="own"))
    old, new = (
        join(own, SnapshotHalf(snapshot(ports, table="shared"), place="all"), memo, FORMAT)
        for ports in (before, before | {"c0077": 1})
    )
    # The cluster and the virtual host, the nodes that list them, and two levels above.
    assert len(new.since(old)) == 8
    assert new.since(new) == ()


@given(NAMES, NAMES)
def test_a_few_more_leaves(names: set[str], more: set[str]) -> None:
    parts: dict[str, bytes] = {}
    node = Node(dict.fromkeys(names, "a" * 64), parts)
    joined, new = node.joined(tuple((name, "b" * 64) for name in sorted(more - names)))
    expected: dict[str, bytes] = {}
    leaves = dict.fromkeys(names, "a" * 64) | dict.fromkeys(more - names, "b" * 64)
    assert joined.name == Node(leaves, expected).name
    assert expected.items() <= (parts | new).items()


def test_of_two_with_one_name_the_shared_one_stays() -> None:
    own = Snapshot(clusters=(Cluster("a", port=2), Cluster("b")))
    shared = Snapshot(clusters=(Cluster("a", port=1), Cluster("c")))
    found = join(SnapshotHalf(own), SnapshotHalf(shared, place="all"), EncodeMemo(), FORMAT)
    read = decode(found.manifest, found.parts.__getitem__)
    assert [(each.name, each.port) for each in read.clusters] == [("a", 1), ("b", 0), ("c", 0)]
    assert read.clusters == merge_halves(own, shared).clusters


def test_two_listeners_of_one_name_are_a_mistake() -> None:
    half = snapshot({}, table="same")
    with pytest.raises(ConfigError, match="two listeners with the same name"):
        join(SnapshotHalf(half), SnapshotHalf(half, place="all"), EncodeMemo(), FORMAT)
