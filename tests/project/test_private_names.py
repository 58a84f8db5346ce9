"""Only ``meshd/internals`` uses private parts of Python and of libraries."""

from __future__ import annotations

import ast
import functools
import importlib
import re

import pytest

from meshd.internals.switch import NAMES
from tests.support.system.paths import ROOT

INTERNALS = ROOT / "meshd" / "internals"
# The methods of named tuples, os._exit and sys._current_frames.
DOCUMENTED = {"_asdict", "_field_defaults", "_fields", "_make", "_replace", "_exit", "_current_frames"}
# Attributes of meshd that have the same name as one of a library.
OWN = {"meshd/proxy/http/slow_clients.py: _deadline"}
LOOKUPS = {"getattr", "hasattr", "setattr", "delattr", "attrgetter", "methodcaller", "import_module", "__import__"}


def is_private(name):
    return any(re.fullmatch(r"_+[^_]\w*(?<!__)", part) and part not in DOCUMENTED for part in name.split("."))


def defined_names(nodes):
    for node in nodes:
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                yield name
            case ast.Name(name, ast.Store()) | ast.Attribute(ast.Name("self"), name, ast.Store()):
                yield name


@functools.cache
def names_in_classes(module):
    classes = [each for each in vars(importlib.import_module(module)).values() if isinstance(each, type)]
    return {name for each in classes for name in dir(each)}


@functools.cache
def names_in_meshd(module):
    path = ROOT / f"{module.replace('.', '/')}.py"
    return set(defined_names(ast.walk(ast.parse(path.read_text("utf-8"))))) if path.exists() else set()


def private_uses(source):
    """The private names that a module uses, and that neither it nor a base class in meshd defines."""
    nodes = list(ast.walk(ast.parse(source)))
    own = set(defined_names(nodes))
    origins = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    modules = {each.name for node in nodes if isinstance(node, ast.Import) for each in node.names}
    yield from filter(is_private, modules)
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and not node.module.startswith("meshd"):
            yield from filter(is_private, (f"{node.module}.{each.name}" for each in node.names))
        elif isinstance(node, ast.Attribute):
            owner = getattr(node.value, "id", None)
            if isinstance(node.ctx, ast.Store) and owner in modules:
                yield ast.unparse(node)
            elif not node.attr.startswith("_") or not is_private(node.attr):
                continue
            elif owner in {"self", "cls"} or ast.unparse(node.value) == "super()":
                if node.attr not in own and not any(node.attr in names_in_meshd(each) for each in origins):
                    yield node.attr
            # A name of the module can also be one of a library, as ``_accept`` is.
            elif node.attr not in own or any(node.attr in names_in_classes(each) for each in modules):
                yield node.attr
        elif isinstance(node, ast.Call | ast.Subscript):
            target, keys = (node.func, node.args) if isinstance(node, ast.Call) else (node.value, [node.slice])
            names = [each.value for each in keys if isinstance(each, ast.Constant) and is_private(str(each.value))]
            text = ast.unparse(target) if names else ""
            if text.rpartition(".")[2] in LOOKUPS or re.search(r"^vars\(|__dict__|^sys\.modules", text):
                yield from (name for name in names if name not in own)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("tls._sslobj.read", ["_sslobj"]),
        ("context._msg_callback = f", ["_msg_callback"]),
        ("from yaml._yaml import CParser", ["yaml._yaml.CParser"]),
        ("from re import _parser", ["re._parser"]),
        ("import _ssl", ["_ssl"]),
        ("getattr(tls, '_sslobj', None)", ["_sslobj"]),
        ("sys.modules.get('trio._core')", ["trio._core"]),
        ("vars(ssl)['_ssl']", ["_ssl"]),
        ("import trio\ntrio.sleep = f", ["trio.sleep"]),
        ("import socket\ndef _accept(listener): listener._accept()", ["_accept"]),
        ("class A(Command):\n  def f(self): self._main()", ["_main"]),
        ("class A:\n  def f(self, other):\n    self._b = other._b, row._replace(), a.__name__, b['_c']", []),
    ],
)
def test_the_search_finds_each_form(source, expected):
    assert list(private_uses(source)) == expected


@pytest.mark.slow
def test_no_other_package_has_one():
    sources = {path: path.read_text("utf-8") for path in (ROOT / "meshd").rglob("*.py") if path.parent != INTERNALS}
    found = {f"{path.relative_to(ROOT)}: {name}" for path in sources for name in private_uses(sources[path])}
    assert found <= OWN, "use a public interface, or add a module to meshd/internals"


def test_the_switch_and_the_manual_know_each_module():
    assert {path.stem for path in INTERNALS.glob("*.py")} == {*NAMES, "__init__", "compiled", "status", "switch"}
    page = (ROOT / "docs" / "reference" / "internals.md").read_text("utf-8")
    assert tuple(re.findall(r"^\| `(\w+)` \|", page, re.MULTILINE)) == NAMES
