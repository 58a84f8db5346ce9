"""Counts the items that Python's own C code visits for a line, such as in ``x in items`` or ``{*items}``.

Neither a count of calls nor one of lines shows this work. The source tells which collections a line passes through,
and the frame tells their sizes. Only variables and their stored attributes are looked up, so no code runs for it.
"""

from __future__ import annotations

import ast
import dis
import inspect
from collections import deque
from collections.abc import Iterator
from functools import cache
from itertools import islice
from pathlib import Path
from types import CodeType, FrameType, MemberDescriptorType

from meshd.config.kinds.fields import Map

SEQUENCES = (list, tuple, deque)
COLLECTIONS = (*SEQUENCES, set, frozenset, dict, Map)
READS_ARGUMENTS = {
    *("list", "tuple", "set", "frozenset", "dict", "Map", "Counter", "sorted", "sum", "min", "max"),
    *("join", "extend", "update", "union", "difference", "intersection", "fromkeys"),
}
READS_ITSELF = {"index", "count", "remove", "copy", "sort", "insert"}

Scan = tuple[list[str], tuple[type, ...]]
"""A variable with its attributes, and the types for which the line reads all items."""
_SCANS: dict[int, tuple[CodeType, dict[int, list[Scan]]]] = {}
"""By the ID of a code object, whose hash is slow. Each is kept, so that its ID stays unique."""


def scanned_items(frame: FrameType) -> int:
    """The size of the collections that the next instruction loads for a scan; 0 for all other instructions."""
    code = frame.f_code
    if id(code) not in _SCANS:
        _SCANS[id(code)] = code, _scans_by_offset(code)
    if (scans := _SCANS[id(code)][1].get(frame.f_lasti)) is None:
        return 0
    return sum(_size(scan, frame) for scan in scans)


def _size(scan: Scan, frame: FrameType) -> int:
    (variable, *attributes), types = scan
    value = frame.f_locals.get(variable)
    for name in attributes:
        stored = inspect.getattr_static(value, name, None)
        value = getattr(value, name, None) if isinstance(stored, MemberDescriptorType) else stored
    return len(value) if type(value) in types else 0


@cache
def scans_by_line(file: str) -> dict[int, dict[dis.Positions, Scan]]:
    """The scans of a file by their line, and by the position of the collection."""
    scans: dict[int, dict[dis.Positions, Scan]] = {}
    for node in ast.walk(ast.parse(Path(file).read_text())):
        for operand, types in _operands(node) if isinstance(node, ast.expr) else ():
            if names := _names(operand):
                position = dis.Positions(operand.lineno, operand.end_lineno, operand.col_offset, operand.end_col_offset)
                scans.setdefault(operand.lineno, {})[position] = names, types
    return scans


def _scans_by_offset(code: CodeType) -> dict[int, list[Scan]]:
    scans = scans_by_line(code.co_filename)
    return {
        each.offset: found
        for each in dis.get_instructions(code)
        if "LOAD" in each.opname and (found := list(_scans_of(each, scans.get(each.positions.lineno, {}))))
    }


def _scans_of(load: dis.Instruction, scans_of_line: dict[dis.Positions, Scan]) -> Iterator[Scan]:
    if load.positions in scans_of_line:
        yield scans_of_line[load.positions]
    # From Python 3.13, one instruction can use two variables, and has only the position of the first.
    if load.opname.count("_FAST") == 2:
        yield from islice((scan for scan in scans_of_line.values() if scan[0] == [load.argval[1]]), 1)


def _operands(node: ast.AST) -> Iterator[tuple[ast.expr, tuple[type, ...]]]:
    match node:
        case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[items]):
            yield items, SEQUENCES
        case ast.Starred(items):
            yield items, COLLECTIONS
        case ast.Subscript(items, ast.Slice(lower, upper)) if not _is_fixed(lower, upper):
            yield items, SEQUENCES
        case ast.BinOp(left, ast.Add() | ast.BitOr(), right):
            yield from ((each, COLLECTIONS) for each in (left, right))
        case ast.Dict(keys, values):
            yield from ((value, COLLECTIONS) for key, value in zip(keys, values, strict=True) if key is None)
        case ast.Call(ast.Attribute(items, name)) if name in READS_ITSELF:
            yield items, COLLECTIONS if name == "copy" else SEQUENCES
        case ast.Call(ast.Name(name) | ast.Attribute(attr=name), arguments) if name in READS_ARGUMENTS:
            # ``tuple`` and ``frozenset`` return a value of their own type as it is.
            copied = tuple(kind for kind in COLLECTIONS if kind.__name__ != name or kind not in {tuple, frozenset})
            yield from ((each, copied) for each in arguments)


def _is_fixed(lower: ast.expr | None, upper: ast.expr | None) -> bool:
    """Whether a slice has the same length for all long lists: ``[:3]``, ``[:LIMIT]``, ``[-2:]`` or ``[a:b]``."""
    if upper is None:
        return isinstance(lower, ast.UnaryOp)
    if lower is None:
        return isinstance(upper, ast.Constant) or (isinstance(upper, ast.Name) and upper.id.isupper())
    return not isinstance(upper, ast.UnaryOp)


def _names(node: ast.expr) -> list[str]:
    match node:
        case ast.Name(name):
            return [name]
        case ast.Attribute(value, name) if names := _names(value):
            return [*names, name]
    return []
