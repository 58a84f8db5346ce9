"""Compare docs/develop/dependencies.md and the pages on versions and formats with the program."""

from __future__ import annotations

import re
import tomllib

from meshd.protocol.snapshot.formats import FORMAT, Gate
from tests.support.system.paths import ROOT
from tools.dependency_costs import MODULES
from tools.reference import formats

REFERENCE = ROOT / "docs" / "reference"


def section(page: str, heading: str) -> str:
    """A section of a page, up to the next heading of any level."""
    text = (REFERENCE / page).read_text(encoding="utf-8")
    return re.split(r"^#", re.split(rf"^#+ {heading}\n", text, flags=re.MULTILINE)[1], flags=re.MULTILINE)[0]


def test_the_page_lists_exactly_the_dependencies() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    dependencies = [re.split(r"[<>=!~; \[]", each)[0] for each in project["dependencies"]]
    assert (
        re.findall(r"^\| `([^`]+)` \|", section("../develop/dependencies.md", "Libraries"), re.MULTILINE)
        == dependencies
    )
    assert list(MODULES) == dependencies, "tools/dependency_costs.py measures other libraries"


def test_the_page_names_the_current_format() -> None:
    assert f"the format {FORMAT}" in section("compatibility.md", "Versions of meshd")


def test_the_list_of_formats_is_current() -> None:
    text = (REFERENCE / "formats.md").read_text(encoding="utf-8")
    assert text == formats.page(), "run `make docs-reference`"


def test_the_list_of_formats_has_the_effect_of_each_gate(monkeypatch) -> None:
    gates = (
        Gate("pages", 14, "HeaderRule.page", protects=False),
        Gate("limits", 14, "Limits", protects=True),
        Gate("scopes", 14, "Scoped", protects=True),
    )
    monkeypatch.setattr(formats, "GATES", gates)
    rows = ["| limits | accepts no changes |", "| pages | works without it |", "| scopes | refuses the requests |"]
    assert formats.page().splitlines()[-3:] == rows
