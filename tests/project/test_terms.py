"""Messages and the manual use the words that users know, and not the terms of the code."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.support.system.pages import USER_PAGES
from tests.support.system.paths import ROOT

USUAL_WORDS = {
    r"in(?:to)?\s+force": "active, applied",
    r"(?:a|any|its|the)\s+protection|protections": "access policy",
    r"judge[ds]?": "evaluate",
    r"(?:all|any|each|every|other)\s+spellings?": "equivalent URL",
    r"(?:held|holds?)\s+back(?!\s+streamed)": "not published yet",
    r"good\s+(?:outcome|request)s?": "successful request",
    r"wanted\s+versions?": "desired version",
    r"the\s+way\s+back": "how to restore the old behaviour",
}
# A word that is part of a path, an anchor or a name is not prose.
TERM = re.compile(rf"(?<![\w#/.`-])(?:{'|'.join(f'({term})' for term in USUAL_WORDS)})(?![\w/`-])", re.IGNORECASE)
MANUAL = [page for page in USER_PAGES if page.parent.name != "develop"]


def advice(text: str) -> list[str]:
    usual = list(USUAL_WORDS.values())
    return [f"{found[0]!r}: write {usual[(found.lastindex or 0) - 1]!r}" for found in TERM.finditer(text)]


def messages(source: str) -> list[str]:
    """The string literals without the docstrings. Those that become help are checked in the generated pages."""
    if not TERM.search(re.sub(r'"\s+f?"', "", source)):  # parsing every module is slow
        return []
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    constants = (node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return [value for value in constants if isinstance(value, str)]


@pytest.mark.parametrize("page", MANUAL, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_manual_uses_the_usual_words(page: Path) -> None:
    assert advice(page.read_text(encoding="utf-8")) == []


@pytest.mark.slow
def test_messages_use_the_usual_words() -> None:
    found = [
        f"{path.relative_to(ROOT)}: {each}"
        for path in (ROOT / "meshd").rglob("*.py")
        for message in messages(path.read_text(encoding="utf-8"))
        for each in advice(message)
    ]
    assert found == []
