"""The line and column of every key and value of a document, in a compact form. Pure.

A *mark* is one integer: line and column of a key, and line and column of its value (for the item of a list, both are
the position of the item). A *node* of the tree of marks is a mark, or ``(mark, children)``, where children are a dict
by key or a list. It takes about 40 bytes for each value, so a mesh can keep the marks of all documents.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

import attrs

Node: TypeAlias = "int | tuple[int, dict[str, Node] | list[Node]]"

BITS = 24
"""The bits for a line or column."""
MASK = (1 << BITS) - 1


def pack_mark(key: tuple[int, int], value: tuple[int, int]) -> int:
    """Pack two positions, each (line, column) from 1."""
    return (((key[0] & MASK) << BITS | key[1] & MASK) << BITS | value[0] & MASK) << BITS | value[1] & MASK


def unpack_mark(packed: int) -> tuple[tuple[int, int], tuple[int, int]]:
    """The opposite of ``pack_mark``: the (line, column) of the key and of the value."""
    column, packed = packed & MASK, packed >> BITS
    line, packed = packed & MASK, packed >> BITS
    return (packed >> BITS, packed & MASK), (line, column)


@attrs.frozen
class Positions:
    """The marks of one document."""

    root: Node
    shift: int = 0
    """The number of lines by which the document has moved down since it was read."""

    def locate(self, path: Sequence[str | int], *, value: bool = False) -> tuple[int, int]:
        """Line and column of the key at ``path`` (of its value with ``value``), or of its nearest ancestor."""
        node = self.root
        exists = True
        for step in path:
            child = _child(node, step)
            if child is None:
                exists = False
                break
            node = child
        key_place, value_place = unpack_mark(node if isinstance(node, int) else node[0])
        line, column = value_place if value and exists else key_place
        return line + self.shift if line else 0, column

    def has(self, path: Sequence[str | int]) -> bool:
        """Whether the document has a value at ``path``."""
        return self.node_at(path) is not None

    def node_at(self, path: Sequence[str | int]) -> Node | None:
        """The marks of the value at ``path``, if there is one."""
        node: Node | None = self.root
        for step in path:
            node = None if node is None else _child(node, step)
        return node


def _child(node: Node, step: str | int) -> Node | None:
    if isinstance(node, int):
        return None
    children = node[1]
    if isinstance(children, dict):
        return children.get(step) if isinstance(step, str) else None
    if isinstance(step, int) and 0 <= step < len(children):
        return children[step]
    return None
