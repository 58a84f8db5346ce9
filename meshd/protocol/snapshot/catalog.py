"""Finds the parts of single services in the packs of a snapshot (``packs.py``). Pure.

Most methods return an *excerpt*: the few values that can matter for one name or address. The caller gives them to the
same functions that decide with a whole snapshot, so the results are equal.

All methods raise ``ConfigError`` if a pack cannot be read. The caller must then refuse the call, because the service may
have rules.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple

import attrs

from meshd.caches import put_newest
from meshd.protocol.snapshot import packs
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup, Peer, common_peer
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.merkle import parse
from meshd.protocol.snapshot.names import service_listener
from meshd.protocol.snapshot.packs import PLACES, EntryType, Pack, key_of, place_of
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RouteTable, VirtualHost

MAX_CACHED_RESULTS: Final = 16
"""The results that one pack remembers. Clients can search for any number of names."""
MAX_ABSENT_KEYS: Final = 4096
"""The keys without entries that a ``TrackedCatalog`` remembers, for the same reason."""

_NAME: Final = attrgetter("name")


class _Found(NamedTuple):
    """The entries of one key."""

    kind: EntryType
    texts: tuple[bytes, ...]
    values: tuple[Any, ...]


class Catalog:
    """The packs of one snapshot."""

    def __init__(self, places: Sequence[Pack | None], codecs: Codecs, directory: str = "") -> None:
        self.places = places
        self.codecs = codecs
        self.directory = directory
        """Where the processes of this proxy store packs; "" for their memory."""

    def get(self, kind: EntryType, *names: str) -> tuple[Any, ...]:
        """The values of a key."""
        return self._find(place_of(kind, names[-1]), kind, key_of(kind, *names)).values

    def first(self, kind: EntryType, *names: str) -> Any:
        """The value of a key that has at most one; None without it."""
        return next(iter(self.get(kind, *names)), None)

    def _find(self, place: int, kind: EntryType, key: bytes, before: _Found | None = None) -> _Found:
        pack = self.places[place]
        if pack is None:
            return _Found(kind, (), ())
        found: _Found | None = pack.found.get(key)
        if found is None:
            texts = tuple(text for _, text in _search(pack.read(), key))
            if before is not None and before.texts == texts:
                found = before
            else:
                found = _Found(kind, texts, tuple(self.decode(kind, key, text) for text in texts))
            put_newest(pack.found, key, found, MAX_CACHED_RESULTS)
        return found

    def decode(self, kind: EntryType, key: bytes, text: bytes) -> Any:
        """The value of an entry."""
        path = key.decode("ascii", "replace").strip()
        return self.codecs.of(kind.value).read(parse(text, path), path)

    def forget(self) -> None:
        """Free the results of earlier searches."""
        for pack in filter(None, self.places):
            pack.found.clear()

    def entries(self, kind: EntryType) -> Iterator[tuple[bytes, bytes]]:
        """The keys and the texts of all entries of a kind. Only one pack is in memory at a time."""
        for pack in filter(None, self.places[PLACES:] if kind.in_index else self.places[:PLACES]):
            yield from _search(pack.read(), f"{kind.word} ".encode())

    def every(self, kind: EntryType) -> Iterator[Any]:
        """All values of a kind, in the order of the packs."""
        return (self.decode(kind, key, text) for key, text in self.entries(kind))

    def texts_by_owner(self, kind: EntryType) -> dict[str, dict[bytes, None]]:
        """The different texts of a kind by the first name of their keys: that of a listener or a table."""
        by_owner: dict[str, dict[bytes, None]] = defaultdict(dict)
        for key, text in self.entries(kind):
            by_owner[key.decode("unicode_escape").split(" ")[1]][text] = None
        return by_owner

    # Clusters.

    def cluster(self, name: str) -> Cluster | None:
        """A cluster by its name."""
        cluster: Cluster | None = self.first(packs.CLUSTER, name)
        return cluster

    def endpoints(self, cluster: str) -> tuple[Endpoint, ...]:
        """The endpoints of a cluster."""
        group: EndpointGroup | None = self.first(packs.ENDPOINTS, cluster)
        return () if group is None else group.endpoints

    def every_cluster(self) -> Iterator[tuple[Cluster, tuple[Endpoint, ...]]]:
        """All clusters with their endpoints, in the order of the packs. Both have the same place."""
        for pack in filter(None, self.places[:PLACES]):
            part = Catalog([pack], self.codecs)
            groups = {group.cluster: group.endpoints for group in part.every(packs.ENDPOINTS)}
            yield from ((cluster, groups.get(cluster.name, ())) for cluster in part.every(packs.CLUSTER))

    def clusters(self, names: Iterable[str]) -> tuple[Cluster, ...]:
        """The clusters with these names, in the order of a snapshot."""
        return tuple(filter(None, map(self.cluster, sorted(set(names)))))

    def services(self, names: Iterable[str], namespace: str) -> tuple[Cluster, ...]:
        """The clusters without a subset of the services that a client in a namespace may mean with these names."""
        keys = [key for name in names for key in (name, f"{name}.{namespace}")]
        return self.clusters(cluster for key in keys for cluster in self.get(packs.SERVICE, key))

    def related(self, host: str, namespace: str) -> tuple[Cluster, ...]:
        """The clusters that an explanation for a host needs: its own, and those of some services with similar names."""
        host = host.lower().rstrip(".")
        cluster_names = (cluster.name for cluster in self.services((host,), namespace))
        return self.clusters((*cluster_names, *self.get(packs.LIKE, host[: packs.PREFIX_LENGTH])))

    def caller(self, principal: str, host: str) -> Peer | None:
        """The same as ``Callers.find`` for all endpoints of the packs."""
        peers = (peer for _, peer in self.get(packs.WORKLOAD, host))
        matching = tuple(dict.fromkeys(peer for peer in peers if peer.principal.removeprefix("spiffe://") == principal))
        return common_peer(matching or self.get(packs.IDENTITY, principal))

    # Routes.

    def hosts_for(self, host: str) -> list[tuple[str, str]]:
        """The virtual hosts with a domain that may match a host, except ``*``: the names of the table and of the host."""
        keys = dict.fromkeys((*packs.keys_for(host), packs.OTHER_DOMAINS))
        return list(dict.fromkeys(each for key in keys for each in self.get(packs.DOMAIN, key)))

    def table(self, name: str, hosts: Iterable[tuple[str, str]] = ()) -> RouteTable | None:
        """A route table with its virtual hosts for all domains, and with those of ``hosts`` that belong to it."""
        table: RouteTable | None = self.first(packs.TABLE, name)
        if table is None:
            return None
        more: list[VirtualHost] = [each for key in hosts if key[0] == name for each in self.get(packs.HOST, *key)]
        return RouteTable(name, tuple(sorted((*table.virtual_hosts, *more), key=_NAME)))

    # Listeners.

    def listeners(self, host: str, port: int) -> tuple[Listener, ...]:
        """The listeners of exactly this address; "" for all addresses. They may lack chains: see ``with_chains``."""
        return self.get(packs.LISTENER, packs.listener_key(host, port))

    def every_listener(self) -> Iterator[Listener]:
        """All listeners with all their chains."""
        chains = self.texts_by_owner(packs.CHAIN)
        for listener in self.every(packs.LISTENER):
            texts = chains.get(listener.name, ())
            yield merge_chains(listener, (self.decode(packs.CHAIN, b"", text) for text in texts))
        yield from self.every(packs.SERVICE_LISTENER)

    def service_listener(self, host: str, port: int) -> Listener | None:
        """The listener of a service's port."""
        listener: Listener | None = self.first(packs.SERVICE_LISTENER, service_listener(host, port))
        return listener

    def with_chains(self, listener: Listener, keys: Iterable[str]) -> Listener:
        """A listener with the filter chains for these server names."""
        return merge_chains(listener, (chain for key in keys for chain in self.get(packs.CHAIN, listener.name, key)))


def merge_chains(listener: Listener, more: Iterable[FilterChain]) -> Listener:
    """A listener with further filter chains. The conditions of a listener's chains differ, so they identify a chain."""
    matches = {chain.match for chain in listener.chains}
    added = {chain.match: chain for chain in more if chain.match not in matches}
    return attrs.evolve(listener, chains=(*listener.chains, *added.values())) if added else listener


def _search(entries: bytes, beginning: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The keys and the texts of the entries with this beginning. They follow each other, because a pack is sorted."""
    beginning = b"\n" + beginning
    offset = entries.find(beginning)
    while offset >= 0 and entries.startswith(beginning, offset):
        end = entries.find(b"\n", offset + 1)
        key, _, text = entries[offset + 1 : end if end >= 0 else None].partition(b"\t")
        yield key, text
        offset = end


class TrackedCatalog(Catalog):
    """A catalog that remembers its searches, so that it can tell whether another version has other results."""

    def __init__(self, catalog: Catalog) -> None:
        super().__init__(catalog.places, catalog.codecs, catalog.directory)
        self._read: dict[int, dict[bytes, _Found]] = {}
        self._absent = 0

    def _find(self, place: int, kind: EntryType, key: bytes, before: _Found | None = None) -> _Found:
        found = self._read.get(place, {}).get(key)
        if found is None:
            found = super()._find(place, kind, key, before)
            self._absent += not found.texts
            if found.texts or self._absent <= MAX_ABSENT_KEYS:
                self._read.setdefault(place, {})[key] = found
        return found

    def follow(self, catalog: Catalog) -> tuple[TrackedCatalog, bool]:
        """The next version with the same searches, and whether all their results are the same.

        Only changed packs are read, and unchanged values remain the same objects.
        """
        after = TrackedCatalog(catalog)
        same = self._absent <= MAX_ABSENT_KEYS
        if not same:
            return after, False
        after._absent = self._absent
        for place, read in self._read.items():
            if catalog.places[place] is self.places[place]:
                # A result is valid for each catalog with this pack, so both versions can add to it.
                after._read[place] = read
                continue
            updated = after._read[place] = {key: catalog._find(place, old.kind, key, old) for key, old in read.items()}
            same = same and all(found.texts == read[key].texts for key, found in updated.items())
        return after, same


@attrs.frozen
class PackedSnapshot(Snapshot):
    """A snapshot with the content of its packs. Its collections have only the values that are not in packs."""

    catalog: Catalog = attrs.field(kw_only=True, eq=False, repr=False)

    @classmethod
    def of(cls, snapshot: Snapshot, catalog: Catalog) -> PackedSnapshot:
        """Add the packs to a snapshot that lists them."""
        return cls(**attrs.asdict(snapshot, recurse=False), catalog=catalog)

    def unpacked(self) -> Snapshot:
        """The same snapshot with all values of its packs in its collections."""
        catalog = self.catalog
        texts = catalog.texts_by_owner(packs.HOST)
        tables = []
        for table in catalog.every(packs.TABLE):
            hosts = (catalog.decode(packs.HOST, b"", text) for text in texts.get(table.name, ()))
            tables.append(RouteTable(table.name, tuple(sorted((*table.virtual_hosts, *hosts), key=_NAME))))
        fields = {field.name: getattr(self, field.name) for field in attrs.fields(Snapshot)}
        return attrs.evolve(
            Snapshot(**fields),
            listeners=(*self.listeners, *catalog.every_listener()),
            route_tables=(*self.route_tables, *tables),
            clusters=(*self.clusters, *catalog.every(packs.CLUSTER)),
            endpoints=(*self.endpoints, *catalog.every(packs.ENDPOINTS)),
            on_demand=(),
        )


def catalog_of(snapshot: Snapshot) -> Catalog:
    """The packs of a snapshot that has some."""
    assert isinstance(snapshot, PackedSnapshot), "the receiver of a snapshot adds its packs"
    return snapshot.catalog
