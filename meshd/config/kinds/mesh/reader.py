"""Reads `MeshConfig` and `MeshNetworks` from a ConfigMap or from a file of their own. Pure.

Istio keeps MeshConfig and MeshNetworks in the ConfigMap ``istio`` (``istio-REVISION`` with revisions), under the keys
``mesh`` and ``meshNetworks``. Findings use the positions in the file: ``data.mesh.trustDomain`` has the line of
``trustDomain``. The text is read as the JSON of protocol buffers, as in Istio, because no schema of Kubernetes checks
it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import attrs

from meshd.config.kinds.conversion import Converter, describe
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import MeshConfig, MeshNetworks
from meshd.config.kinds.problems import SYNTAX_ERROR, Level, Problem, error
from meshd.config.yaml.document import Path
from meshd.config.yaml.parser import Limits, SyntaxProblem, parse
from meshd.config.yaml.positions import Node, Positions, pack_mark, unpack_mark

SETTINGS: dict[str, type[Any]] = {"mesh": MeshConfig, "meshNetworks": MeshNetworks}
"""The keys of the ConfigMap, and the type of their values."""

NAME = "istio"
NAMESPACE = "istio-system"
"""The namespace of the ConfigMap: Istio's default root namespace, because the ConfigMap itself can set another one."""


def holds_settings(name: str) -> bool:
    """Whether a ConfigMap of this name contains mesh settings."""
    return name == NAME or name.startswith(f"{NAME}-")


@attrs.frozen
class _Settings:
    """The settings of one text; the same text is read only once."""

    value: Any = None
    problems: tuple[Problem, ...] = ()
    root: Node | None = None
    """The positions of all values in the text."""


class SettingsReader:
    """Reads settings from texts. Create one reader and reuse it (see ``Converter``)."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._converter = Converter(protobuf=True)
        self._known: dict[tuple[str, str], _Settings] = {}

    def forget(self) -> None:
        """Forget the texts of the last file.

        Call this before each file: within one file, every text is read once, even if many aliases refer to it.
        """
        self._known.clear()

    def read(
        self, resource: ConfigMap, marks: Positions, lines: Sequence[str]
    ) -> tuple[ConfigMap, Positions, list[Problem]]:
        """A ConfigMap with its settings.

        Args:
            resource: The ConfigMap without its settings.
            marks: The positions in the file.
            lines: The lines of the file.

        Returns:
            The ConfigMap with ``mesh`` and ``meshNetworks``, the marks with those of
            the texts in it, and all problems.
        """
        problems: list[Problem] = []
        settings: dict[str, Any] = {}
        for name in SETTINGS:
            text = resource.data.get(name)
            if text is None:
                continue
            read = self._read(name, text)
            path: Path = ("data", name)
            shift = _block_offset(text, marks.locate(path, value=True), lines)
            if shift is not None and read.root is not None:
                marks = _replace_data_node(marks, name, _shift_marks(read.root, shift, marks.locate(path)))
            settings[name] = read.value
            problems += read.problems
        return attrs.evolve(resource, **settings), marks, problems

    def from_file(self, text: str, name: str) -> tuple[ConfigMap, Positions, list[Problem]]:
        """The ConfigMap for settings that are a whole file.

        Args:
            text: The text of the file.
            name: ``mesh`` or ``meshNetworks``.
        """
        read = self._read(name, text)
        top = pack_mark((1, 1), (1, 1))
        marks = Positions((top, {"data": (top, {name: top if read.root is None else read.root})}))
        return ConfigMap(Map({name: text}), **{name: read.value}), marks, list(read.problems)

    def _read(self, name: str, text: str) -> _Settings:
        cached = self._known.get((name, text))
        if cached is None:
            cached = self._known[name, text] = self._parse(name, text)
        return cached

    def _parse(self, name: str, text: str) -> _Settings:
        path: Path = ("data", name)
        parsed = parse(text, self._limits)
        if parsed.problems:
            return _Settings(problems=tuple(_syntax_problem(path, problem) for problem in parsed.problems))
        if len(parsed.trees) > 1:
            return _Settings(problems=(error(path, "there is more than one document; keep only one"),))
        if not parsed.trees:
            return _Settings(SETTINGS[name]())
        tree = parsed.trees[0]
        if not isinstance(tree.value, dict):
            return _Settings(problems=(error(path, f"expected settings, found {describe(tree.value)}"),))
        value, problems = self._converter.structure(tree.value, SETTINGS[name], path)
        return _Settings(value, problems, tree.marks.root)


def _syntax_problem(path: Path, problem: SyntaxProblem) -> Problem:
    where = f"in line {problem.line} of the text, column {problem.column}"
    return Problem(SYNTAX_ERROR, Level.ERROR, path, f"{where}: {problem}", at_value=True)


def _shift_marks(node: Node, shift: tuple[int, int], key: tuple[int, int] | None = None) -> Node:
    """The same marks, moved by some lines and columns; ``key`` replaces the position of the root's key."""
    packed = node if isinstance(node, int) else node[0]
    key_place, value_place = ((line + shift[0], column + shift[1]) for line, column in unpack_mark(packed))
    moved = pack_mark(key or key_place, value_place)
    if isinstance(node, int):
        return moved
    children = node[1]
    if isinstance(children, dict):
        return moved, {name: _shift_marks(each, shift) for name, each in children.items()}
    return moved, [_shift_marks(each, shift) for each in children]


def _replace_data_node(marks: Positions, name: str, node: Node) -> Positions:
    """The marks with another node for the key ``name`` of ``data``; the other nodes are shared."""
    root = marks.root
    assert not isinstance(root, int)
    assert isinstance(root[1], dict)
    data = root[1]["data"]
    assert not isinstance(data, int)
    assert isinstance(data[1], dict)
    return Positions((root[0], {**root[1], "data": (data[0], {**data[1], name: node})}))


def _block_offset(text: str, place: tuple[int, int], lines: Sequence[str]) -> tuple[int, int] | None:
    """The distance of a literal block (``|``) from the start of the file, in lines and columns.

    None for any other text, because its lines differ from those of the file.
    """
    line, column = place
    header = lines[line - 1][column - 1 :] if 0 < line <= len(lines) else ""
    if not header.startswith("|"):
        return None
    for offset, inner in enumerate(text.split("\n")):
        if inner.strip() and line + offset < len(lines):
            return line, len(lines[line + offset].rstrip("\r")) - len(inner)
    return None
