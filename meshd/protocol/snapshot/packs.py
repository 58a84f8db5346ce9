"""The format of packs, which contain the services of a large mesh for sidecars that read only what they use. Pure.

* An *entry* is one line: a key, a tab, and a value in JSON. The key is an ``EntryType`` and one or more names. Several entries
  may have the same key.
* A *pack* has the sorted entries whose keys have the same ``place``. The SHA-256 of these lines is its name. It is sent
  and stored in zlib's format. Versions of zlib compress differently, so the name does not depend on the result.
* ``Snapshot.on_demand`` lists the name of the pack at each place, or "" if a place has no entries.

The number of places is fixed. So a sidecar stores a mesh of any size in the same number of steps, and a change replaces
only a few packs. ``packer.py`` writes packs, and ``catalog.py`` reads them.
"""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from meshd.errors import ConfigError
from meshd.protocol.snapshot.addresses import canonical_ip
from meshd.protocol.snapshot.chains import is_any_address
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup, Peer
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RouteTable, VirtualHost
from meshd.units import KIB, MIB

PLACES: Final = 256
"""The places for values. As many places follow for the indexes, whose packs are smaller and faster to search."""
DIGESTS_PER_LIST: Final = 32
"""The number of names in one list of ``Snapshot.on_demand``: 2 KiB. The whole list is sent if one pack changes."""
MAX_PACK_SIZE: Final = 64 * MIB
"""The size of a pack's entries. With 10,000 services, a pack has about 200 KiB."""
CHUNK_SIZE: Final = 64 * KIB
"""The check of a pack needs only so much memory."""
MAX_WILDCARD_LABELS: Final = 16
"""The labels of a wildcard that has a key of its own. This limits the searches that one name of a client causes."""
OTHER_DOMAINS: Final = "*"
"""The key of all other wildcards. It is searched for every host."""
PREFIX_LENGTH: Final = 3
"""The number of first letters that similar services have in common."""
LENGTH_BYTES: Final = 4
"""The bytes of the number before each pack in a message."""


class EntryType(NamedTuple):
    """The first word of a key, and the type of its values."""

    word: str
    value: Any
    in_index: bool = False
    """Whether it belongs to the indexes."""


CLUSTER: Final = EntryType("cluster", Cluster)
ENDPOINTS: Final = EntryType("endpoints", EndpointGroup)
"""Both by the name of the cluster."""
TABLE: Final = EntryType("table", RouteTable)
"""By its name. It contains only its virtual hosts for all domains."""
HOST: Final = EntryType("host", VirtualHost)
"""By the name of its table and its own name."""
LISTENER: Final = EntryType("listener", Listener)
"""By ``listener_key``. Of its filter chains for server names, it contains only the first one."""
SERVICE_LISTENER: Final = EntryType("port", Listener)
"""The listener of a service's port, by its name."""
CHAIN: Final = EntryType("chain", FilterChain)
"""By the name of its listener, and by each of its server names."""
DOMAIN: Final = EntryType("domain", tuple[str, str], in_index=True)
"""The keys of ``HOST`` by each domain."""
SERVICE: Final = EntryType("service", str, in_index=True)
"""The names of a service's clusters without a subset, by each name that is valid in all namespaces."""
SHORT: Final = EntryType("short", str, in_index=True)
"""The same by the name without a namespace."""
LIKE: Final = EntryType("like", str, in_index=True)
"""The names of a few clusters, by the first letters of their services."""
SERVICE_ADDRESS: Final = EntryType("ip", str, in_index=True)
"""The host of a service by the ``listener_key`` of each of ``Listener.addresses``."""
WRITTEN_FORMAT: Final = EntryType("format", int, in_index=True)
"""The only key is "". Saved packs of a format before 8 lack it."""
ADDRESS: Final = EntryType("address", str, in_index=True)
OWNER: Final = EntryType("owner", str, in_index=True)
"""The virtual address by the host of a service, and the host by the address."""
WORKLOAD: Final = EntryType("workload", tuple[str, Peer], in_index=True)
"""The workloads with the names of their clusters, by address."""
IDENTITY: Final = EntryType("identity", Peer, in_index=True)
"""The common properties of all workloads with an identity, by this identity without ``spiffe://``."""
FILTERS: Final = EntryType("filters", bool, in_index=True)
"""The only key is "". It exists if any route or listener in packs has filters."""


def key_of(kind: EntryType, *names: str) -> bytes:
    """The beginning of an entry. No name can add a tab or a line end."""
    return " ".join((kind.word, *names)).encode("unicode_escape") + b"\t"


def place_of(kind: EntryType, name: str) -> int:
    """The place of a key, by its last name. Entries of one service are together, so that they are compressed well."""
    if kind is HOST or kind is TABLE or kind is SERVICE_LISTENER:
        name = name.rpartition(":")[0] or name
    stem = name.rpartition("|")[2].partition(".svc.")[0].removesuffix(".svc")
    return zlib.crc32(stem.encode("utf-8", "surrogatepass")) % PLACES + PLACES * kind.in_index


def listener_key(host: str, port: int) -> str:
    """The name of a listener in its key. All spellings of an address give the same one."""
    return f"{'' if is_any_address(host) else (':' in host and canonical_ip(host)) or host}_{port}"


def has_own_key(domain: str) -> bool:
    """Whether ``keys_for`` contains a domain or a server name for each host that it matches."""
    return "*" not in domain.removeprefix("*.") and (domain[:1] != "*" or domain.count(".") <= MAX_WILDCARD_LABELS)


def suffixes(host: str) -> list[str]:
    """The endings of a host that follow a dot."""
    labels = host.rsplit(".", MAX_WILDCARD_LABELS)
    return [".".join(labels[index:]) for index in range(1, len(labels))]


def keys_for(host: str) -> list[str]:
    """A host and the wildcards that match it."""
    return [host, *(f"*.{suffix}" for suffix in suffixes(host))]


def is_separate(chain: FilterChain) -> bool:
    """Whether a filter chain has entries of its own. It then has no effect on connections with other server names."""
    match = chain.match
    named = bool(match.server_names) and all(map(has_own_key, match.server_names))
    return named and chain.tcp is not None and not (match.prefix_ranges or match.destination_port)


def digests_of(snapshot: Snapshot) -> list[str]:
    """The name of the pack at each place.

    Raises:
        ConfigError: the snapshot has another number of places.
    """
    digests = [digest for _, listed in snapshot.on_demand for digest in listed]
    if len(digests) != 2 * PLACES:
        raise ConfigError(f"the snapshot lists {len(digests)} packs instead of {2 * PLACES}")
    return digests


def inflate(compressed: bytes) -> Iterator[bytes]:
    """The entries of a pack in pieces.

    Raises:
        ConfigError: the data is not a complete pack, or is too large.
    """
    inflater, size = zlib.decompressobj(), 0
    try:
        while not inflater.eof:
            piece = inflater.decompress(compressed, CHUNK_SIZE)
            compressed, size = inflater.unconsumed_tail, size + len(piece)
            if size > MAX_PACK_SIZE:
                raise ConfigError(f"a pack has more than {MAX_PACK_SIZE} bytes")
            if not (piece or inflater.eof):
                raise ConfigError("a pack is incomplete")
            yield piece
    except zlib.error as error:
        raise ConfigError(f"a pack is damaged: {error}") from error


def digest_of(compressed: bytes) -> str:
    """The name of a pack. Raises as ``inflate``."""
    digest = hashlib.sha256()
    for piece in inflate(compressed):
        digest.update(piece)
    return digest.hexdigest()


def join_packs(packs: Iterable[bytes]) -> bytes:
    """Compressed packs as one message. Each one follows its length."""
    return b"".join(piece for pack in packs for piece in (len(pack).to_bytes(LENGTH_BYTES), pack))


def split_packs(message: bytes) -> Iterator[bytes]:
    """The compressed packs of a message. The caller checks each one."""
    offset = 0
    while offset < len(message):
        start = offset + LENGTH_BYTES
        offset = start + int.from_bytes(message[offset:start])
        yield message[start:offset]


class Pack:
    """A pack in memory. Its content never changes."""

    __slots__ = ("_compressed", "digest", "found")

    def __init__(self, digest: str, compressed: bytes) -> None:
        self.digest = digest
        self._compressed = compressed
        self.found: dict[bytes, Any] = {}
        """The results of the last searches, for all catalogs with this pack."""

    def compressed(self) -> bytes:
        """The form that is sent and stored.

        Raises:
            ConfigError: it cannot be read.
        """
        return self._compressed

    def read(self) -> bytes:
        """The entries. Each one begins with a line end. Raises as ``compressed``."""
        return b"".join(inflate(self.compressed()))
