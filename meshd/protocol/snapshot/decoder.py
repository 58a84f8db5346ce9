"""Decodes a snapshot that a proxy has received: a manifest, and JSON parts that are named by their SHA-256 digest. Pure.

The format:

* A *leaf* has one listener, one virtual host, one cluster, or one group of endpoints. A *branch* is the top of the
  tree of one kind (``merkle.py``).
* The *manifest* lists the branches. Its own SHA-256 is the version of the snapshot.

If one group of endpoints changes, only its leaf, the nodes above it and the manifest are sent. Equal snapshots have
equal bytes everywhere; nothing here depends on the order of a set or a dict.

This module reads snapshots; ``encoder.py`` writes them.

A response can contain new parts together with the manifest: the manifest is the first line of the response's body,
and each further line is a new part. This saves one request for each level of the tree.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeVar

import attrs

from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.codec import OPTIONAL_MARK, Codecs, Json, OmittedValue, UnknownPart
from meshd.protocol.snapshot.envoy import EnvoyPatches
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.merkle import Limits, TreeReader, digest, parse, read_names
from meshd.protocol.snapshot.root import Probe, ProcessSettings, SecretRef, Snapshot, Telemetry
from meshd.protocol.snapshot.route import RouteTable, VirtualHost
from meshd.protocol.snapshot.tunnels import Tunnels

T = TypeVar("T")

MANIFEST: Final = 1
"""The format of the manifest and its tree. No existing reader accepts another number, so additions to the snapshot never
change it: they belong to ``formats.py``."""


@attrs.frozen
class Encoded:
    """The bytes of a snapshot. ``version`` is the digest of the manifest; ``parts`` has the bytes by digest."""

    version: str
    manifest: bytes
    parts: Mapping[str, bytes]
    left_out: tuple[str, ...] = ()
    """The configured features that the reader does not know."""


@attrs.frozen
class _HostOfTable:
    """A virtual host with the name of its table.

    It is a separate leaf, because tables can be large and often only one host changes.
    """

    table: str
    host: VirtualHost


BRANCHES: Final[dict[str, Any]] = {
    "clusters": Cluster,
    "concurrency": int,
    "endpoints": EndpointGroup,
    "envoy": EnvoyPatches,
    "listeners": Listener,
    "packs": tuple[str, tuple[str, ...]],
    "probe": Probe,
    "process": ProcessSettings,
    "routes": RouteTable,
    "secrets": SecretRef,
    "telemetry": Telemetry,
    "tunnels": Tunnels,
    "virtual_hosts": _HostOfTable,
}


class DecodeMemo:
    """Caches the values of the last call by digest, and forgets those that the call did not use."""

    def __init__(self, codecs: Codecs | None = None) -> None:
        self.codecs = codecs or Codecs()
        self.listed: Mapping[str, tuple[tuple[str, str], ...]] = {}
        self.branches: dict[str, Branch] = {}
        self.tables: tuple[tuple[str, str], tuple[RouteTable, ...]] = (("", ""), ())
        """The route tables, which are built from two branches."""
        self.ignored: tuple[str, ...] = ()
        """The parts of the last configuration that this release does not know and may ignore."""


def decode(
    manifest: bytes,
    get_part: Callable[[str], bytes],
    memo: DecodeMemo | None = None,
    limits: Limits = Limits(),
    *,
    others: Sequence[DecodeMemo] = (),
) -> Snapshot:
    """Read a snapshot. Only the digests are trusted.

    Args:
        manifest: The bytes of the manifest.
        get_part: Returns the bytes of a digest; raises ``KeyError`` if there are none.
        memo: Values of an earlier call to use again.
        limits: The limits of the snapshot.
        others: The memos of other readers. Their values are used too, and they do not change.

    Raises:
        ConfigError: a part is missing, has the wrong digest, is too large, or contains an invalid value.
    """
    memo = memo or DecodeMemo()
    parsed_manifest = _read_manifest(manifest, limits)
    memos = (memo, *others)
    reader = TreeReader(get_part, limits, find_cached=partial(_find_first, [each.listed for each in memos]))
    branches = {branch: _read_branch(branch, root, reader, memos) for branch, root in parsed_manifest.branches.items()}
    snapshot = _assemble(parsed_manifest, digest(manifest), branches, memo)
    memo.listed, memo.branches = reader.listed, branches
    memo.ignored = tuple(
        sorted({*parsed_manifest.ignored, *(name for each in branches.values() for name in each.ignored)})
    )
    return snapshot


@attrs.frozen(eq=False)
class Branch:
    """All values of one kind in a snapshot that was read."""

    root: str
    leaves: dict[str, tuple[object, tuple[str, ...]]]
    """The values by digest, each with the names that were ignored in it."""
    values: dict[str, Any]
    """The values by name."""
    ordered: tuple[Any, ...]
    ignored: frozenset[str]


def _find_first(mappings: Iterable[Mapping[str, T]], key: str) -> T | None:
    for mapping in mappings:
        if (value := mapping.get(key)) is not None:
            return value
    return None


def _read_branch(branch: str, root: str, reader: TreeReader, memos: Sequence[DecodeMemo]) -> Branch:
    known = [memo.branches[branch] for memo in memos if branch in memo.branches]
    listed = reader.leaves(root)
    for before in known:
        if before.root == root:
            return before
    old_leaves = [before.leaves for before in known]
    leaves: dict[str, tuple[object, tuple[str, ...]]] = {}
    values: dict[str, Any] = {}
    for name, leaf in listed:
        known_leaf = _find_first(old_leaves, leaf)
        if known_leaf is None:
            known_leaf = _read_leaf(memos[0].codecs, branch, reader.plain(leaf), f"{branch}[{name}]")
        leaves[leaf] = known_leaf
        values[name] = known_leaf[0]
    ordered = tuple(value for _, value in sorted(values.items()))
    return Branch(root, leaves, values, ordered, frozenset(name for _, names in leaves.values() for name in names))


def _read_leaf(codecs: Codecs, branch: str, data: Json, path: str) -> tuple[object, tuple[str, ...]]:
    codecs.take_omitted()
    try:
        value = codecs.of(BRANCHES[branch]).read(data, path)
    except OmittedValue as error:
        raise UnknownPart(
            f"this release does not know {error}, which it must not ignore; upgrade it", path=path
        ) from error
    return value, codecs.take_omitted()


def missing_digests(
    manifest: bytes,
    find_part: Callable[[str], bytes | None],
    limits: Limits = Limits(),
    *,
    whole: Collection[str] = (),
) -> tuple[str, ...]:
    """The digests of the missing parts that are known so far. The caller must call again when it has them.

    An empty result means that ``decode`` has everything. A part whose bytes do not match its digest counts as
    missing.

    Args:
        manifest: The bytes of the manifest.
        find_part: Returns an existing part.
        limits: The limits of the snapshot.
        whole: Digests of parts that exist with everything below them, so they are not checked again.

    Raises:
        ConfigError: the manifest or an existing node is invalid.
    """
    missing: dict[str, None] = {}

    def get_part(name: str) -> bytes:
        content = find_part(name)
        if content is None or digest(content) != name:
            missing[name] = None
            return b""
        return content

    reader = TreeReader(get_part, limits, partial=True, find_cached=lambda node: () if node in whole else None)
    for root in _read_manifest(manifest, limits).branches.values():
        for _, leaf in reader.leaves(root):
            if leaf not in whole:
                get_part(leaf)
    return tuple(missing)


@attrs.frozen
class _Manifest:
    branches: dict[str, str]
    trust_domain: str
    ignored: tuple[str, ...]
    """The branches that this release does not know and may ignore."""


def _read_manifest(manifest: bytes, limits: Limits) -> _Manifest:
    if len(manifest) > limits.manifest_size:
        raise ConfigError(f"the manifest has {len(manifest)} bytes, more than {limits.manifest_size}")
    fields = parse(manifest, "manifest")
    if not isinstance(fields, dict) or set(fields) != {"branches", "format", "trust_domain"}:
        raise ConfigError("not a manifest: expected branches, format and trust_domain", path="manifest")
    if fields["format"] != MANIFEST:
        raise UnknownPart(
            f"the manifest has the format {fields['format']!r:.40} instead of {MANIFEST}; use the same release for proxy and control plane",
            path="manifest",
        )
    trust_domain = fields["trust_domain"]
    if not isinstance(trust_domain, str):
        raise ConfigError("trust_domain is not a string", path="manifest")
    written = read_names(fields["branches"], "manifest")
    unknown = sorted(branch for branch in written if branch.removesuffix(OPTIONAL_MARK) not in BRANCHES)
    if refused := [branch for branch in unknown if not branch.endswith(OPTIONAL_MARK)]:
        raise UnknownPart(f"unknown branch {refused[0]!r:.80}", path="manifest")
    branches = {branch.removesuffix(OPTIONAL_MARK): root for branch, root in written.items() if branch not in unknown}
    return _Manifest(
        branches, trust_domain, tuple(f"Snapshot.{branch.removesuffix(OPTIONAL_MARK)}" for branch in unknown)
    )


_EMPTY_BRANCH: Final = Branch("", {}, {}, (), frozenset())


def _assemble(manifest: _Manifest, version: str, branches: Mapping[str, Branch], memo: DecodeMemo) -> Snapshot:
    def every(branch: str) -> tuple[Any, ...]:
        return branches.get(branch, _EMPTY_BRANCH).ordered

    if len(every("telemetry")) > 1:
        raise ConfigError("the snapshot has more than one telemetry")
    routes, hosts = branches.get("routes", _EMPTY_BRANCH), branches.get("virtual_hosts", _EMPTY_BRANCH)
    if memo.tables[0] != (routes.root, hosts.root):
        memo.tables = ((routes.root, hosts.root), _tables(routes, hosts))
    return Snapshot(
        version=version,
        listeners=every("listeners"),
        route_tables=memo.tables[1],
        clusters=every("clusters"),
        endpoints=every("endpoints"),
        telemetry=next(iter(every("telemetry")), Telemetry()),
        secrets=every("secrets"),
        trust_domain=manifest.trust_domain,
        envoy=next(iter(every("envoy")), None),
        probe=next(iter(every("probe")), None),
        process=next(iter(every("process")), None),
        concurrency=next(iter(every("concurrency")), 0),
        on_demand=every("packs"),
        tunnels=next(iter(every("tunnels")), None),
    )


def _tables(routes: Branch, hosts: Branch) -> tuple[RouteTable, ...]:
    """The route tables with their virtual hosts."""
    hosts_by_table: dict[str, list[VirtualHost]] = {name: [] for name in routes.values}
    # The leaves are sorted by the names of the virtual hosts, which follow the name of the table.
    for leaf in hosts.ordered:
        if leaf.table not in hosts_by_table:
            raise ConfigError(f"virtual host {leaf.host.name!r:.80} belongs to no route table")
        hosts_by_table[leaf.table].append(leaf.host)
    tables = []
    for name, table in sorted(routes.values.items()):
        with_hosts = attrs.evolve(table, virtual_hosts=tuple(sorted(hosts_by_table[name], key=lambda host: host.name)))
        tables.append(with_hosts)
    return tuple(tables)


NEWS_HEADER: Final = b"meshd-news"
"""On a poll: the maximum size in bytes of new parts that the proxy accepts with a manifest. On its response: the number
of parts."""
ON_DEMAND_HEADER: Final = b"meshd-packs"
"""On a registration and a poll: the proxy wants the services of a large mesh in packs (``packs.py``). On the response to a
poll: the number of bytes at the end of the body that are new packs."""
MAX_INLINE_SIZE: Final = 256 * 1024
"""The proxy fetches larger parts separately, so that the response of a poll remains small."""


def split_off_services(body: bytes, size: bytes | None) -> tuple[bytes, bytes]:
    """Split a response into the data for ``split_response`` and its packs. ``size``: the value of the header, if any.

    Raises:
        ConfigError: the header is not valid.
    """
    if not size:
        return body, b""
    if not (size.isdigit() and len(size) < 10 and int(size) <= len(body)):
        raise ConfigError(f"the response has {len(body)} bytes, but the header says that packs have {size[:20]!r}")
    return body[: len(body) - int(size)], body[len(body) - int(size) :]


def split_response(body: bytes, count: bytes | None) -> tuple[bytes, dict[str, bytes]]:
    """Split a response into the manifest and its parts by their digests.

    Args:
        body: The body of the response.
        count: The value of the header, if there was one.

    Raises:
        ConfigError: the number of parts differs from the header.
    """
    if not count:
        return body, {}
    manifest, *lines = body.split(b"\n")
    if count != str(len(lines)).encode():
        raise ConfigError(f"the manifest has {len(lines)} parts, but the header says {count[:20]!r}")
    return manifest, {digest(line): line for line in lines}
