"""The modules that a compiled wheel contains as C work as their Python form: what mypyc translates wrongly is not in them."""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.system.paths import ROOT

HOOK = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["hooks"]["custom"]
MODULES = HOOK["modules"]
WITHOUT_EFFECT = {"len", "find", "rfind", "index", "start", "end"}


def _path(module: str) -> Path:
    return ROOT / f"{module.replace('.', '/')}.py"


def _called_in_slices(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Subscript) and isinstance(node.slice, ast.Slice):
            for call in ast.walk(node.slice):
                if isinstance(call, ast.Call):
                    called = call.func.attr if isinstance(call.func, ast.Attribute) else ast.unparse(call.func)
                    if called not in WITHOUT_EFFECT:
                        yield f"line {node.lineno}: {ast.unparse(node)}"


def _stored(nodes: list[ast.stmt], context: type) -> set[str]:
    names = (name for node in nodes for name in ast.walk(node) if isinstance(name, ast.Name))
    return {name.id for name in names if isinstance(name.ctx, context)}


def _optional_in_finally(tree: ast.AST) -> Iterator[str]:
    nones = {
        target.id
        for node in ast.walk(tree)
        if isinstance(node, ast.Assign) and isinstance(node.value, ast.Constant) and node.value.value is None
        for target in node.targets
        if isinstance(target, ast.Name)
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.Try) and node.finalbody:
            both = _stored(node.body, ast.Store) & _stored(node.finalbody, ast.Load) & nones
            yield from (f"line {node.finalbody[0].lineno}: {name}" for name in sorted(both))


def _constants_without_final(tree: ast.Module) -> Iterator[str]:
    for node in tree.body:
        if isinstance(node, ast.Assign):
            names = (name for target in node.targets for name in ast.walk(target) if isinstance(name, ast.Name))
            stored = (name.id for name in names if isinstance(name.ctx, ast.Store) and len(name.id) > 1)
            yield from (f"line {node.lineno}: {name}" for name in stored if name.isupper())


def _fields_of_type_object(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef) and node.decorator_list:
            fields = (field for field in node.body if isinstance(field, ast.AnnAssign))
            yield from (f"line {field.lineno}" for field in fields if ast.unparse(field.annotation) == "object")


def _bases(tree: ast.AST) -> Iterator[tuple[str, str]]:
    """The classes of a module with each base class that the module imports: ("Record", "package.module.Outcomes")."""
    imported = {
        name.asname or name.name: f"{node.module}.{name.name}"
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom)
        for name in node.names
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef):
            names = (ast.unparse(base).partition("[")[0] for base in node.bases)
            yield from ((node.name, imported[name]) for name in names if name in imported)


def test_every_module_exists():
    assert [module for module in MODULES if not _path(module).is_file()] == []


@pytest.mark.parametrize(
    ("find", "source", "expected"),
    [
        # mypyc calls such a function twice.
        (_called_in_slices, "rest = rest[send(rest) :]", 1),
        (_called_in_slices, "rest = rest[len(data) :]", 0),
        # mypyc expects the type that the variable has after the last line of ``try``, also after an exception.
        (_optional_in_finally, "x = None\ntry:\n    x = f()\nfinally:\n    print(x)", 1),
        (_optional_in_finally, "x = 0\ntry:\n    x = f()\nfinally:\n    print(x)", 0),
        # Compiled code searches a constant without ``Final`` in a dictionary at each use. A constant that a test
        # replaces has its type instead.
        (_constants_without_final, "A, BC = 1, 2\nDE = 3", 2),
        (_constants_without_final, "DE: Final = 3\nDE.close = 4", 0),
        # mypyc searches ``object`` in the module, and the import fails.
        (_fields_of_type_object, "@attrs.frozen\nclass A:\n    b: object\n    c: int", 1),
    ],
)
def test_the_search_finds_what_mypyc_translates_wrongly(find, source, expected):
    assert len([*find(ast.parse(source))]) == expected


@pytest.mark.slow
def test_no_compiled_module_has_it():
    trees = {module: ast.parse(_path(module).read_text("utf-8")) for module in MODULES}
    searches = (_called_in_slices, _optional_in_finally, _constants_without_final, _fields_of_type_object)
    found = {module: [line for search in searches for line in search(tree)] for module, tree in trees.items()}
    assert {module: lines for module, lines in found.items() if lines} == {}


def test_the_search_finds_imported_base_classes():
    source = "from a.b import C as D, G\nclass E(D, G[int]): ...\nclass F(E): ..."
    assert [*_bases(ast.parse(source))] == [("E", "a.b.C"), ("E", "a.b.G")]


@pytest.mark.slow
def test_no_other_module_has_a_subclass_of_a_compiled_class():
    """Compiled code accepts no object of such a subclass."""
    others = set((ROOT / "meshd").rglob("*.py")) - {_path(module) for module in MODULES}
    found = {
        f"{path.relative_to(ROOT)}: {name}({base})"
        for path in others
        # Few modules have a subclass at all, and this search is much faster than the parser.
        if re.search(r"class \w+\((?!Protocol\)|\w*Enum\)|NamedTuple\))", path.read_text("utf-8"))
        for name, base in _bases(ast.parse(path.read_text("utf-8")))
        if base.rpartition(".")[0] in MODULES
    }
    assert found == set()
