"""Encodes snapshots for proxies. The part that many proxies have in common is encoded only once. Pure.

A snapshot is written for a certain format of the reader (``formats.py``). Features that the reader does not
know are left out. If such a feature protects something, the whole snapshot is refused. A proxy only reads snapshots,
so it does not import this module.

A snapshot has two halves: one that many proxies share, and a small one for each proxy. Each half is written only
once. The joined result is shared as far down the tree as it is equal for several proxies, and so are the differences
to earlier versions. The result has exactly the same bytes as ``encode`` produces for the whole snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from copy import copy
from functools import lru_cache, partial
from itertools import accumulate
from operator import attrgetter
from typing import Any, Final, TypeVar

import attrs

from meshd.errors import ConfigError
from meshd.incremental.persistent import SortedMap
from meshd.protocol.snapshot.codec import Codecs, OmittedValue
from meshd.protocol.snapshot.decoder import BRANCHES, MANIFEST, Encoded
from meshd.protocol.snapshot.diff import MAX_REPLACEMENTS, find_replacements
from meshd.protocol.snapshot.filters import Quotas, RateLimits
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT, GATES, Gate, unsupported_release
from meshd.protocol.snapshot.limits import Allowance
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.merkle import Limits, Names, Node, canonical, digest, write_digests
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.sizes import Oversized, TooLarge, Unit, shrink
from meshd.units import KIB

MIN_REUSED_CHAINS: Final = 64
"""A listener with fewer filter chains is written anew after each change."""
MAX_LEAF_SIZE: Final = Limits().part_size
MAX_TOTAL_SIZE: Final = Limits().total_size
MAX_PARTS: Final = Limits().parts
MAX_BRANCH_SIZE: Final = Limits().total_size // 4
"""For the large leaves of one kind together. Further ones must fit into ``SMALL_LEAF_SIZE``."""
SMALL_LEAF_SIZE: Final = 128 * KIB
_LEAF_RESERVE: Final = 4 * KIB
"""Room for the name of a route table, and for a last route that refuses everything."""
_FEW_ITEMS: Final = 16
"""More routes or chains are measured one by one, because together they could exhaust the memory."""


class DuplicateName(ConfigError):
    """Two values of one kind have the same name, which the compiler should have prevented."""


@attrs.frozen
class Leaf:
    """A written value. It keeps the value itself, so that Python does not use its id for another object."""

    key: object
    digest: str
    content: bytes
    left_out: tuple[str, ...]
    chains: Mapping[int, bytes] | None = None
    """For a large listener: its written filter chains by their ids."""
    oversized: tuple[Oversized, ...] = ()
    """The parts that refuse their traffic, so that the leaf fits."""


_CURRENT_CODECS: Final = Codecs(FORMAT)
"""All caches share them, because to create codecs takes longer than to write a small snapshot.

They leave nothing out, so they have no state that belongs to one snapshot.
"""


class EncodeMemo:
    """Caches the bytes of values, so that unchanged values are not encoded again.

    The cache recognizes an object that was encoded before; an equal copy is encoded again. One cache can serve the
    snapshots of many proxies, which have most parts in common. Its owner calls ``turn`` regularly.
    """

    # An entry of a written leaf keeps its object, so that the id stays unique. Leaves and halves have two generations:
    # those used since the last turn, and those before it.
    def __init__(self, gates: tuple[Gate, ...] = GATES) -> None:
        self._gates = gates
        self._codecs: dict[int, Codecs] = {FORMAT: _CURRENT_CODECS} if gates is GATES else {}
        self._now: dict[tuple[int, str, str, int], Leaf] = {}
        self._before: dict[tuple[int, str, str, int], Leaf] = {}
        self._last_now: dict[Hashable, Any] = {}
        self._last_before: dict[Hashable, Any] = {}

    def turn(self) -> None:
        """Forget everything that was not used since the last turn."""
        self._before, self._now = self._now, {}
        self._last_before, self._last_now = self._last_now, {}

    def last(self, place: Hashable) -> Any:
        """The last written data for a place; None if it is too old."""
        return self._last_now.get(place) or self._last_before.get(place)

    def note(self, place: Hashable, written: object) -> None:
        """Remember the written data for a place."""
        self._last_now[place] = written

    def codecs(self, reader: int) -> Codecs:
        """The codecs for readers of a format.

        Raises:
            ConfigError: the format is no longer supported, so its readers could misread a snapshot.
        """
        if reader < FIRST_FORMAT:
            raise ConfigError(unsupported_release("the proxy"))
        if reader not in self._codecs:
            self._codecs[reader] = Codecs(reader, gates=self._gates)
        return self._codecs[reader]

    def leaf(self, place: tuple[int, str, str], key: object, make: Callable[[], Leaf]) -> Leaf:
        """The written form of ``key`` for the format of a reader, in a branch, under a name."""
        cache_key = (*place, id(key))
        leaf = self._now.get(cache_key) or self._before.get(cache_key)
        if leaf is None:
            leaf = make()
        self._now[cache_key] = leaf
        return leaf


def encode(snapshot: Snapshot, memo: EncodeMemo | None = None, reader: int = FORMAT) -> Encoded:
    """Write a snapshot. Its ``version`` is ignored, and its collections are sorted by name.

    Args:
        snapshot: The snapshot to write.
        memo: The cache of earlier calls.
        reader: The format that the reader knows.

    Raises:
        ConfigError: two values of one kind have the same name, or the reader does not know a feature that protects
            something.
    """
    half = SnapshotHalf(snapshot).written(memo or EncodeMemo(), reader)
    tops = {each.name: each.top.name for each in half.branches.values() if each.top is not None}
    manifest = write_manifest(tops, snapshot.trust_domain)
    parts = {name: part for each in half.parts for name, part in each.items()}
    return Encoded(digest(manifest), manifest, parts, tuple(sorted(half.left_out)))


def encoded_size(value: object) -> int:
    """The bytes of a value in the present format."""
    return len(canonical(_CURRENT_CODECS.of(type(value)).write(value)))


def write_manifest(tops: Mapping[str, str], trust_domain: str) -> bytes:
    """The manifest of these branches."""
    return b'{"branches":%b,"format":%d,"trust_domain":%b}' % (write_digests(tops), MANIFEST, _quote(trust_domain))


@lru_cache(maxsize=16)
def _quote(text: str) -> bytes:
    return canonical(text)


def _write_leaves(
    memo: EncodeMemo, reader: int, branch: str, collection: tuple[Any, ...], before: Mapping[str, Leaf]
) -> dict[str, Leaf]:
    """The leaves of a collection by name. ``before``: its last leaves, however old they are. Raises as ``encode``."""
    codecs = memo.codecs(reader)
    leaves: dict[str, Leaf] = {}
    room, size = MAX_BRANCH_SIZE, 0
    for name, key, value in _LEAVES[branch](collection):
        if name in leaves:
            raise DuplicateName(f"a snapshot cannot contain two {branch} with the name {name!r}")
        leaf = before.get(name)
        if room <= 0:
            write = partial(_write_leaf, codecs, branch, key, value, SMALL_LEAF_SIZE)
            leaf = memo.leaf((reader, f"small {branch}", name), key, write)
        elif leaf is None or leaf.key is not key or leaf.oversized:
            write = partial(_write_leaf, codecs, branch, key, value, MAX_LEAF_SIZE)
            if isinstance(value, Listener) and len(value.chains) >= MIN_REUSED_CHAINS and codecs is _CURRENT_CODECS:
                write = partial(_write_large_listener, value, (leaf and leaf.chains) or {})
            leaf = memo.leaf((reader, branch, name), key, write)
        leaves[name] = leaf
        if len(leaf.content) > SMALL_LEAF_SIZE:
            room -= len(leaf.content)
        if (size := size + len(leaf.content)) > MAX_TOTAL_SIZE:
            _check_total(size, len(leaves))
    return leaves


def _check_total(size: int, parts: int) -> None:
    if size > MAX_TOTAL_SIZE:
        raise TooLarge(f"more than {MAX_TOTAL_SIZE:,} bytes", Unit.BYTES)
    if parts > MAX_PARTS:
        raise TooLarge(f"more than {MAX_PARTS:,} parts", Unit.PARTS)


def _write_leaf(codecs: Codecs, branch: str, key: object, value: Any, limit: int) -> Leaf:
    def measure(part: object) -> int:
        return len(canonical(codecs.of(type(part)).write(part)))

    codecs.take_omitted()
    write, is_host = codecs.of(BRANCHES[branch]).write, branch == "virtual_hosts"
    oversized: tuple[Oversized, ...] = ()
    try:
        plain: Any = write(value)
        items = plain["host"]["routes"] if is_host else plain["chains"] if branch == "listeners" else ()
        sizes = accumulate(len(canonical(each)) for each in items) if len(items) > _FEW_ITEMS else ()
        if any(size > limit for size in sizes) or len(content := canonical(plain)) > limit:
            smaller, oversized = shrink(value.host if is_host else value, limit - _LEAF_RESERVE, measure)
            content = canonical(write(attrs.evolve(value, host=smaller) if is_host else smaller))
    except OmittedValue as error:
        message = (
            f"the new configuration needs {error} in its {branch}, which this release of the proxy does not support"
        )
        raise ConfigError(f"{message}; upgrade the proxy") from error
    return Leaf(key, digest(content), content, codecs.take_omitted(), oversized=oversized)


def _write_large_listener(listener: Listener, cache: Mapping[int, bytes]) -> Leaf:
    """The same as ``_write_leaf``. A gateway has a chain for each certificate, and a change affects few of them."""
    write_chain, write_listener = _CURRENT_CODECS.of(FilterChain).write, _CURRENT_CODECS.of(Listener).write
    chains = [cache.get(id(each)) or canonical(write_chain(each)) for each in listener.chains]
    without_chains = write_listener(attrs.evolve(listener, chains=()))
    assert isinstance(without_chains, dict)
    fields = {name: canonical(value) for name, value in without_chains.items()}
    fields["chains"] = b"[%b]" % b",".join(chains)
    content = b"{%b}" % b",".join(b"%b:%b" % (canonical(name), fields[name]) for name in sorted(fields))
    if len(content) > MAX_LEAF_SIZE:
        return _write_leaf(_CURRENT_CODECS, "listeners", listener, listener, MAX_LEAF_SIZE)
    return Leaf(listener, digest(content), content, (), dict(zip(map(id, listener.chains), chains, strict=True)))


def collections_of(snapshot: Snapshot) -> dict[str, tuple[Any, ...]]:
    """The collection for each branch."""
    return {
        "clusters": snapshot.clusters,
        "concurrency": (snapshot.concurrency,) if snapshot.concurrency else (),
        "endpoints": snapshot.endpoints,
        "envoy": () if snapshot.envoy is None else (snapshot.envoy,),
        "listeners": snapshot.listeners,
        "packs": snapshot.on_demand,
        "probe": () if snapshot.probe is None else (snapshot.probe,),
        "process": () if snapshot.process is None else (snapshot.process,),
        "routes": snapshot.route_tables,
        "secrets": snapshot.secrets,
        "telemetry": (snapshot.telemetry,),
        "tunnels": () if snapshot.tunnels is None else (snapshot.tunnels,),
        "virtual_hosts": snapshot.route_tables,
    }


Leaves = Iterable[tuple[str, object, object]]
"""For each leaf: its name, the object that identifies it in the cache, and the value to write."""


def _named_leaves(values: Iterable[Any]) -> Leaves:
    return ((each.name, each, each) for each in values)


_LEAVES: Final[Mapping[str, Callable[[tuple[Any, ...]], Leaves]]] = {
    "clusters": _named_leaves,
    "concurrency": lambda values: (("concurrency", each, each) for each in values),
    "endpoints": lambda values: ((each.cluster, each, each) for each in values),
    "envoy": lambda values: (("envoy", each, each) for each in values),
    "listeners": _named_leaves,
    "packs": lambda values: ((each[0], each, each) for each in values),
    "probe": lambda values: (("probe", each, each) for each in values),
    "process": lambda values: (("process", each, each) for each in values),
    "routes": lambda values: ((each.name, each, attrs.evolve(each, virtual_hosts=())) for each in values),
    "secrets": _named_leaves,
    "telemetry": lambda values: (("telemetry", each, each) for each in values),
    "tunnels": lambda values: (("tunnels", each, each) for each in values),
    "virtual_hosts": lambda values: (
        (f"{table.name} {host.name}", host, BRANCHES["virtual_hosts"](table.name, host))
        for table in values
        for host in table.virtual_hosts
    ),
}


def allowances_of(snapshot: Snapshot) -> Mapping[str, Allowance]:
    """The shared limits by name. A proxy may ask only for leases of these."""
    allowances: dict[str, Allowance] = {}
    for listener in snapshot.listeners:
        for chain in listener.every_chain:
            for each in chain.http.filters if chain.http is not None else ():
                if isinstance(each, RateLimits):
                    shared = (limit.allowance for limit in each.limits if limit.shared and not limit.redis)
                    allowances.update((allowance.name, allowance) for allowance in shared)
                elif isinstance(each, Quotas):
                    allowances.update(
                        (quota.allowance.name, quota.allowance) for quota in each.quotas if not quota.redis
                    )
    return allowances


T = TypeVar("T")

OVERLAPPING: Final = frozenset({"clusters", "endpoints", "secrets"})
"""Both halves may contain the same names only in these collections; the shared value is used."""
NEVER_SHARED: Final = frozenset({"concurrency", "envoy", "probe", "process", "telemetry", "tunnels"})
"""Collections that are never in the shared half."""
_UPDATED: Final = frozenset({"clusters", "endpoints"})
"""Collections in which a moved endpoint replaces a few values."""


@attrs.frozen(eq=False)
class _Branch:
    """One kind of value in a half, in its written form."""

    collection: tuple[Any, ...]
    name: str
    """Its name in a manifest."""
    leaves: Mapping[str, Leaf]
    parts: Mapping[str, bytes]
    """The leaves and the nodes of their tree."""
    left_out: Collection[str]
    top: Node | None
    oversized: frozenset[Oversized] = frozenset()
    size: int = 0
    """The bytes of its parts."""
    count: int = 0
    _last_join: list[tuple[_Branch, Node | None, dict[str, bytes]]] = attrs.field(factory=list, init=False, repr=False)
    """The shared branch of the last join, the top of the joined tree, and its new parts."""

    def joined(self, base: _Branch | None, kind: str) -> tuple[Node | None, dict[str, bytes]]:
        """The top of this branch joined with the shared one, and its new parts."""
        if base is None or base.top is None:
            return self.top, {}
        if not self._last_join or self._last_join[0][0] is not base:
            self._last_join[:] = [(base, *base.top.joined(_proxy_leaves(base.leaves, self, kind)))]
        return self._last_join[0][1:]

    def updated(self, collection: tuple[Any, ...], old: Iterable[str], new: Mapping[str, Leaf]) -> _Branch | None:
        """The same with new leaves in place of those with the old names; None if the names or the omissions differ."""
        if self.top is None or new.keys() != set(old):
            return None
        if any(self.leaves[name].left_out != leaf.left_out for name, leaf in new.items()):
            return None
        if self.oversized or any(leaf.oversized for leaf in new.values()):
            return None
        parts: dict[str, bytes | None] = {self.leaves[name].digest: None for name in new}
        parts |= {leaf.digest: leaf.content for leaf in new.values()}
        top = self.top.updated({name: leaf.digest for name, leaf in new.items()}, parts)
        leaves, all_parts = SortedMap.of(self.leaves).updated(new), SortedMap.of(self.parts).updated(parts)
        size = self.size + sum(len(leaf.content) - len(self.leaves[name].content) for name, leaf in new.items())
        return _Branch(collection, self.name, leaves, all_parts, self.left_out, top, size=size, count=self.count)


@attrs.frozen(eq=False)
class EncodedHalf:
    """A half, written for readers of one format."""

    branches: Mapping[str, _Branch]
    """The branches by the name of their collection."""
    parts: tuple[Mapping[str, bytes], ...]
    """The parts of the branches."""
    left_out: frozenset[str]


@attrs.frozen
class OwnPlace:
    """The place of a half that belongs to one proxy, but is too large to write anew after each change."""

    proxy: Hashable


@attrs.define
class SnapshotHalf:
    """A part of a snapshot with cached results. Two halves with the same content are equal."""

    snapshot: Snapshot
    place: Hashable = None
    """The proxies that share this half. The next half for the same proxies is usually almost equal. None for the half of
    a single proxy."""
    secrets: Mapping[str, str] = attrs.field(init=False, eq=False, repr=False)
    """The names of the secrets that the proxy may use, with their versions."""
    allowances: Mapping[str, Allowance] = attrs.field(init=False, eq=False, repr=False)
    """The limits that the proxy counts together with others, by name."""
    bound_ports: frozenset[int] = attrs.field(init=False, eq=False, repr=False)
    """The ports of the listeners that have a socket."""
    _written: dict[int, EncodedHalf] = attrs.field(factory=dict, init=False, eq=False, repr=False)

    def __attrs_post_init__(self) -> None:
        self.secrets = {secret.name: secret.version for secret in self.snapshot.secrets}
        self.allowances = allowances_of(self.snapshot)
        self.bound_ports = frozenset(each.port for each in self.snapshot.listeners if each.bound)

    def evolve(self, **collections: Any) -> SnapshotHalf:
        """The same with other collections, except for the listeners, which are not read again."""
        other = copy(self)
        other.snapshot, other._written = attrs.evolve(self.snapshot, **collections), {}
        if "secrets" in collections:
            other.secrets = {secret.name: secret.version for secret in other.snapshot.secrets}
        return other

    def written(self, memo: EncodeMemo, reader: int) -> EncodedHalf:
        """The written form of this half. Raises as ``encode``."""
        half = self._written.get(reader)
        if half is None:
            before = None if self.place is None else memo.last((reader, self.place))
            half = self._written[reader] = self._write(memo, reader, before.branches if before is not None else {})
        if self.place is not None:
            memo.note((reader, self.place), half)
        return half

    def _write(self, memo: EncodeMemo, reader: int, before: Mapping[str, _Branch]) -> EncodedHalf:
        branches: dict[str, _Branch] = {}
        is_shared = self.place is not None and not isinstance(self.place, OwnPlace)
        for kind, collection in collections_of(self.snapshot).items():
            if is_shared and kind in NEVER_SHARED:
                continue
            branches[kind] = _write_branch(memo, reader, kind, collection, before.get(kind))
        parts = tuple(each.parts for each in branches.values() if each.parts)
        return EncodedHalf(branches, parts, frozenset(name for each in branches.values() for name in each.left_out))


def _write_branch(
    memo: EncodeMemo, reader: int, kind: str, collection: tuple[Any, ...], before: _Branch | None
) -> _Branch:
    codecs, old_leaves = memo.codecs(reader), before.leaves if before is not None else {}
    if (gate := codecs.unknown_gate(f"Snapshot.{kind}")) is not None:
        if collection:
            codecs.leave_out(gate)
        return _Branch(collection, kind, {}, {}, {gate.name} - {""} if collection else (), None)
    if before is not None and (pairs := find_replacements(before.collection, collection)) is not None:
        if not pairs:
            return before if before.collection is collection else attrs.evolve(before, collection=collection)
        if len(pairs) <= MAX_REPLACEMENTS and kind in _UPDATED:
            old, new = zip(*pairs, strict=True)
            leaves = _write_leaves(memo, reader, kind, new, old_leaves)
            if (found := before.updated(collection, (name for name, _, _ in _LEAVES[kind](old)), leaves)) is not None:
                return found
    leaves = _write_leaves(memo, reader, kind, collection, old_leaves)
    parts = {leaf.digest: leaf.content for leaf in leaves.values()}
    left_out = {name for leaf in leaves.values() for name in leaf.left_out}
    names = {name: leaf.digest for name, leaf in leaves.items()}
    top = Node(names, parts, before=before.top if before is not None else None) if names else None
    oversized = frozenset(each for leaf in leaves.values() for each in leaf.oversized)
    wire_name, size = codecs.wire_name(f"Snapshot.{kind}"), sum(map(len, parts.values()))
    return _Branch(collection, wire_name, leaves, parts, left_out, top, oversized, size, len(parts))


class Parts(Mapping[str, bytes]):
    """Several immutable mappings as one. It avoids a copy, because a starting proxy asks for thousands of parts."""

    __slots__ = ("_maps",)

    def __init__(self, *maps: Mapping[str, bytes]) -> None:
        self._maps = maps

    def get(self, name: str, default: Any = None) -> Any:
        """A part, or the default if it does not exist."""
        for each in self._maps:
            part = each.get(name)
            if part is not None:
                return part
        return default

    def __getitem__(self, name: str) -> bytes:
        part: bytes | None = self.get(name)
        if part is None:
            raise KeyError(name)
        return part

    def __iter__(self) -> Iterator[str]:
        return iter({name for each in self._maps for name in each})

    def __len__(self) -> int:
        return sum(1 for _ in self)


@attrs.frozen(eq=False)
class Joined(Encoded):
    """Both halves in the form that is sent."""

    tops: Mapping[str, Node] = attrs.field(factory=dict, kw_only=True, repr=False)
    """The top of each branch."""
    oversized: tuple[Oversized, ...] = attrs.field(default=(), kw_only=True)

    def since(self, before: Joined) -> tuple[bytes, ...]:
        """The parts that an earlier version does not have."""
        names = {name: None for kind, top in self.tops.items() for name in top.since(before.tops.get(kind))}
        return tuple(map(self.parts.__getitem__, names))


def join(proxy_half: SnapshotHalf, shared: SnapshotHalf | None, memo: EncodeMemo, reader: int) -> Joined:
    """Write a snapshot from two halves. Raises as ``encode``."""
    own_half = proxy_half.written(memo, reader)
    shared_half = shared.written(memo, reader) if shared is not None else EncodedHalf({}, (), frozenset())
    maps = [*shared_half.parts, *own_half.parts]
    tops: dict[str, Node] = {}
    for kind, branch in own_half.branches.items():
        top, new = branch.joined(shared_half.branches.get(kind), kind)
        if new:
            maps.append(new)
        if top is not None:
            tops[branch.name] = top
    manifest = write_manifest({name: top.name for name, top in tops.items()}, proxy_half.snapshot.trust_domain)
    left_out = tuple(sorted(own_half.left_out | shared_half.left_out))
    branches = (*own_half.branches.values(), *shared_half.branches.values())
    _check_total(sum([each.size for each in branches]), sum([each.count for each in branches]))
    oversized = [one for each in branches for one in each.oversized]
    return Joined(digest(manifest), manifest, Parts(*maps), left_out, tops=tops, oversized=tuple(sorted(oversized)))


def _proxy_leaves(names: Collection[str], proxy_branch: _Branch, kind: str) -> Names:
    """The leaves of the proxy's own half that the shared half does not have."""
    leaves = tuple((name, leaf.digest) for name, leaf in proxy_branch.leaves.items() if name not in names)
    if len(leaves) < len(proxy_branch.leaves) and kind not in OVERLAPPING:
        raise DuplicateName(f"a snapshot cannot contain two {kind} with the same name")
    return leaves


def merge_halves(proxy_half: Snapshot, shared: Snapshot) -> Snapshot:
    """Both halves as one snapshot."""
    name, cluster = attrgetter("name"), attrgetter("cluster")
    return attrs.evolve(
        proxy_half,
        listeners=_merge_values(shared.listeners, proxy_half.listeners, name),
        route_tables=_merge_values(shared.route_tables, proxy_half.route_tables, name),
        clusters=_merge_values(shared.clusters, proxy_half.clusters, name),
        endpoints=_merge_values(shared.endpoints, proxy_half.endpoints, cluster),
        secrets=_merge_values(shared.secrets, proxy_half.secrets, name),
    )


def _merge_values(
    shared: tuple[T, ...], of_proxy: tuple[T, ...], name_of: partial[str] | attrgetter[str]
) -> tuple[T, ...]:
    """The values of both halves, sorted by name."""
    names = {name_of(each) for each in shared}
    return tuple(sorted((*shared, *(each for each in of_proxy if name_of(each) not in names)), key=name_of))
