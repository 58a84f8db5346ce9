"""A Merkle tree of snapshot parts: each part is named by its SHA-256 digest and found by name from the root. Pure.

* A *part* is a sequence of bytes; its name is their SHA-256 in lower-case hexadecimal.
* A *leaf* is a part with one value. A *node* is a part that lists leaves by name. If there are more than ``FANOUT``
  leaves, it lists further nodes by the next digit of the hashes of the names.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Final

import attrs

from meshd.caches import put_or_reset
from meshd.errors import ConfigError
from meshd.protocol.snapshot.codec import Json
from meshd.units import KIB, MIB

FANOUT: Final = 16
"""The maximum number of leaves in one node: about 2 KiB of names and digests. The whole node is sent if one leaf
changes."""
MAX_CACHED_JOINS: Final = 1 << 14
"""The maximum number of joins with leaves of single proxies that a node caches."""
DIGEST_LENGTH: Final = 64


@attrs.frozen
class Limits:
    """The limits of a reader. The defaults are far above a mesh with 10,000 services."""

    manifest_size: int = 64 * KIB
    part_size: int = 16 * MIB
    total_size: int = 256 * MIB
    parts: int = 250_000


def digest(content: bytes) -> str:
    """The name of a part."""
    return hashlib.sha256(content).hexdigest()


_write_plain = json.JSONEncoder(sort_keys=True, separators=(",", ":"), allow_nan=False).encode


def canonical(value: Json) -> bytes:
    """The canonical form of a plain value: sorted keys, no spaces, ASCII."""
    return _write_plain(value).encode("ascii")


def write_digests(names: Mapping[str, str]) -> bytes:
    """The same result as ``canonical`` for digests whose names have only letters, digits and ``_``.

    It is faster, because each proxy needs some.
    """
    pairs = ",".join([f'"{name}":"{names[name]}"' for name in sorted(names)])
    return f"{{{pairs}}}".encode("ascii")


class Node:
    """A written node with those below it. It makes it cheap to add a few leaves. Never changes.

    The results are cached in the node, because a thousand proxies need the same ones.
    """

    __slots__ = ("__weakref__", "_depth", "_joined", "_leaves", "_since", "children", "content", "name")
    name: str
    content: bytes
    children: dict[str, Node]
    """The nodes below it, by the next digit; empty if the node lists leaves."""

    def __init__(
        self, leaves: dict[str, str], parts: dict[str, bytes], depth: int = 0, before: Node | None = None
    ) -> None:
        """Add the nodes for these leaves to ``parts``; reuse unchanged nodes of ``before``."""
        children: dict[str, Node] = {}
        if len(leaves) > FANOUT and depth < DIGEST_LENGTH:
            for shard, shard_leaves in _shard_leaves(leaves, depth).items():
                old_child = before.children.get(shard) if before is not None else None
                if old_child is not None and old_child._leaves == shard_leaves:
                    old_child._add_parts_to(parts)
                    children[shard] = old_child
                else:
                    children[shard] = Node(shard_leaves, parts, depth + 1, old_child)
        self._write(leaves, children, depth)
        parts[self.name] = self.content

    def _write(self, leaves: dict[str, str], children: dict[str, Node], depth: int) -> None:
        if children:
            self.content = b'{"shards":%b}' % write_digests({shard: each.name for shard, each in children.items()})
        else:
            self.content = canonical({"leaves": {**leaves}})
        self.name = digest(self.content)
        self.children, self._leaves, self._depth = children, leaves, depth
        self._joined: dict[Names, tuple[Node, dict[str, bytes]]] = {}
        self._since: dict[str, tuple[str, ...]] = {}

    def _add_parts_to(self, parts: dict[str, bytes]) -> None:
        parts[self.name] = self.content
        for each in self.children.values():
            each._add_parts_to(parts)

    def joined(self, added: Names) -> tuple[Node, dict[str, bytes]]:
        """The node with these additional leaves, and its new parts. The node must not contain any of them yet."""
        joined = self._joined.get(added)
        if joined is None:
            # A node may exist for a long time, while proxies start and stop.
            joined = self._join(dict(added)) if added else (self, {})
            put_or_reset(self._joined, added, joined, MAX_CACHED_JOINS)
        return joined

    def _join(self, added: dict[str, str]) -> tuple[Node, dict[str, bytes]]:
        parts: dict[str, bytes] = {}
        if not self.children:
            return Node(self._leaves | added, parts, self._depth), parts
        children = dict(self.children)
        for shard, leaves in _shard_leaves(added, self._depth).items():
            if shard in children:
                children[shard], found = children[shard].joined(tuple(leaves.items()))
                parts.update(found)
            else:
                children[shard] = Node(leaves, parts, self._depth + 1)
        node = Node.__new__(Node)
        node._write({}, children, self._depth)
        parts[node.name] = node.content
        return node, parts

    def updated(self, leaves: dict[str, str], parts: dict[str, bytes | None]) -> Node:
        """The node with other digests for some of its leaves. ``parts`` gets the new nodes, and None for the old ones."""
        children = dict(self.children)
        for shard, shard_leaves in _shard_leaves(leaves, self._depth).items() if children else ():
            children[shard] = children[shard].updated(shard_leaves, parts)
        node = Node.__new__(Node)
        node._write({} if children else self._leaves | leaves, children, self._depth)
        parts[self.name] = None
        parts[node.name] = node.content
        return node

    def since(self, before: Node | None) -> tuple[str, ...]:
        """The names of this part and all below it that an earlier node at the same place does not have."""
        earlier = before.name if before is not None else ""
        if earlier == self.name:
            return ()
        names = self._since.get(earlier)
        if names is None:
            names = self._since[earlier] = (self.name, *self._below_since(before))
        return names

    def _below_since(self, before: Node | None) -> Iterator[str]:
        for shard, each in self.children.items():
            # A node that lists leaves had those of every digit.
            old_child = before.children.get(shard) if before is not None and before.children else before
            yield from each.since(old_child)
        if not self.children:
            old_leaves = frozenset(before.leaves()) if before is not None else ()
            yield from (leaf for leaf in self._leaves.values() if leaf not in old_leaves)

    def leaves(self) -> Iterator[str]:
        """The names of all leaves below it."""
        for each in self.children.values():
            yield from each.leaves()
        if not self.children:
            yield from self._leaves.values()


Names = tuple[tuple[str, str], ...]
"""Leaves with their digests."""


def _shard_leaves(leaves: dict[str, str], depth: int) -> dict[str, dict[str, str]]:
    shards: dict[str, dict[str, str]] = {}
    for name, leaf in leaves.items():
        shards.setdefault(_place(name)[depth], {})[name] = leaf
    return shards


@lru_cache(maxsize=1 << 16)
def _place(name: str) -> str:
    """The place of a leaf in the tree."""
    return digest(name.encode("utf-8", "surrogatepass"))


def read_names(data: Json, path: str) -> dict[str, str]:
    """Read the names and digests of a node or a manifest.

    Raises:
        ConfigError: the value has another form.
    """
    if not isinstance(data, dict):
        raise ConfigError("expected names and digests", path=path)
    names = {}
    for name, value in data.items():
        if not (isinstance(value, str) and len(value) == DIGEST_LENGTH and set(value) <= set("0123456789abcdef")):
            raise ConfigError(f"{name!r:.80} has no SHA-256 digest", path=path)
        names[name] = value
    return names


def parse(content: bytes, path: str) -> Json:
    """Read the plain value of a part.

    Raises:
        ConfigError: the part is not valid JSON.
    """
    try:
        value: Json = json.loads(content)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"not JSON: {error!s:.200}", path=path) from error
    return value


class TreeReader:
    """Reads the tree of one manifest within limits. Each call creates a new one."""

    def __init__(
        self,
        get_part: Callable[[str], bytes],
        limits: Limits,
        find_cached: Callable[[str], Names | None],
        *,
        partial: bool = False,
    ) -> None:
        """Create a reader.

        Args:
            get_part: Returns the bytes of a part.
            limits: The limits of the tree.
            find_cached: Returns the leaves below a node that need not be read again, or None.
            partial: Ignore missing nodes, for which ``get_part`` returns nothing.
        """
        self._get_part = get_part
        self._limits = limits
        self._partial = partial
        self._find_cached = find_cached
        self.listed: dict[str, Names] = {}
        """The leaves below each node that was read."""
        self._parts = 0
        self._size = 0

    def leaves(self, root: str, depth: int = 0) -> Names:
        """The names and digests of all leaves below ``root``; missing nodes are ignored if ``partial`` is set."""
        leaves = self._find_cached(root)
        if leaves is None:
            leaves = tuple(self._read(root, depth))
        else:
            self._count(len(leaves))
        self.listed[root] = leaves
        return leaves

    def _read(self, root: str, depth: int) -> Iterator[tuple[str, str]]:
        content = self._content(root)
        if not content and self._partial:
            return
        path = f"part {root[:12]}"
        node = parse(content, path)
        if not isinstance(node, dict) or len(node) != 1 or not node.keys() <= {"leaves", "shards"}:
            raise ConfigError("not a node: expected leaves or shards", path=path)
        if "leaves" in node:
            leaves = read_names(node["leaves"], path)
            self._count(len(leaves))
            yield from leaves.items()
            return
        if depth == DIGEST_LENGTH:
            raise ConfigError("nodes are nested too deeply", path=path)
        for shard in read_names(node["shards"], path).values():
            yield from self.leaves(shard, depth + 1)

    def plain(self, leaf: str) -> Json:
        """The plain value of a leaf."""
        return parse(self._content(leaf), f"part {leaf[:12]}")

    def _count(self, leaves: int) -> None:
        self._parts += leaves
        if self._parts > self._limits.parts:
            raise ConfigError(f"the snapshot has more than {self._limits.parts} parts")

    def _content(self, name: str) -> bytes:
        try:
            content = self._get_part(name)
        except KeyError as error:
            raise ConfigError("this part is missing", path=f"part {name[:12]}") from error
        if not content and self._partial:
            return content
        if len(content) > self._limits.part_size:
            raise ConfigError(f"the part has more than {self._limits.part_size} bytes", path=f"part {name[:12]}")
        self._size += len(content)
        if self._size > self._limits.total_size:
            raise ConfigError(f"the snapshot has more than {self._limits.total_size} bytes")
        if digest(content) != name:
            raise ConfigError("the digest of the part is wrong", path=f"part {name[:12]}")
        self._count(1)
        return content
