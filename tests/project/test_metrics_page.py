"""docs/reference/metrics.md lists all metrics of the program."""

from __future__ import annotations

import ast
import re
from itertools import pairwise
from pathlib import Path

from tests.support.system.paths import ROOT

NAME = re.compile(r"(?:meshd|istio)_[a-z_]+")


def test_all_metrics_are_in_the_reference() -> None:
    page = (ROOT / "docs" / "reference" / "metrics.md").read_text(encoding="utf-8")
    names = {name for path in (ROOT / "meshd").rglob("*.py") for name in _declared(path)}
    assert len(names) > 50
    assert sorted(name for name in names if f"`{name}`" not in page) == []


def _declared(path: Path) -> set[str]:
    """The names that a module passes to a metric registry, each followed by its help text."""
    source = path.read_text(encoding="utf-8")
    if not re.search(rf'"{NAME.pattern}"', source):
        return set()
    calls = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call)]
    pairs = [pair for call in calls for pair in pairwise(map(_text, call.args))]
    return {name for name, text in pairs if NAME.fullmatch(name) and " " in text}


def _text(node: ast.expr) -> str:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""
