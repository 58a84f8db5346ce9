"""Compare docs/develop/dependencies.md and docs/reference/compatibility.md with the program."""

from __future__ import annotations

import re
import tomllib

from meshd.protocol.snapshot.filters import SNAPSHOT_FEATURES
from meshd.protocol.snapshot.formats import FORMAT
from tests.support.system.paths import ROOT
from tools.dependency_costs import MODULES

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


def test_the_page_lists_exactly_the_settings_of_the_newest_format() -> None:
    text = section("compatibility.md", "Versions of meshd")
    newest = max(each.since for each in SNAPSHOT_FEATURES if each.name)
    assert f"with the format {FORMAT}, works" in text
    assert f"These settings need proxies with the format {newest}:" in text
    listed = re.findall(r"^- (.+)$", text.split("These settings need")[1], re.MULTILINE)
    assert listed == [each.name for each in SNAPSHOT_FEATURES if each.since == newest and each.name]
