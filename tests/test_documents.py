"""The documents speak of what is there: files, links, commands, flags."""

from __future__ import annotations

import re
import subprocess
import sys
from collections import Counter
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
MODULE = re.compile(r"`((?:meshd/)?[a-z_0-9]+(?:/[a-z_0-9]+)*/(?:[a-z_0-9]+\.py)?|[a-z_0-9]+\.py)`")
LINK = re.compile(r"\]\((?!https?:|#)([^)#]+)(?:#[^)]*)?\)")
SECTION = re.compile(r"\]\((?!https?:)([^)#]*)#([^)]+)\)")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_what_pages_name_exists(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    links = [target for target in LINK.findall(text) if not (page.parent / target).exists()]
    assert links == [], "broken links"
    missing = []
    for name in MODULE.findall(text):
        places = (ROOT / name, ROOT / "meshd" / name, ROOT / "meshd" / "demo" / name, page.parent / name)
        examples = (ROOT / "examples" / "quickstart" / name,)
        if not any(place.exists() for place in (*places, *examples)):
            missing.append(name)
    assert missing == [], "modules that do not exist"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_to_sections_lead_to_headings(page: Path) -> None:
    links = SECTION.findall(without_code(page))
    broken = [f"{target}#{section}" for target, section in links if section not in sections(linked(page, target))]
    assert broken == [], "links to sections that do not exist"


def test_the_index_has_all_pages() -> None:
    index = ROOT / "docs" / "index.md"
    linked = {(index.parent / target).resolve() for target in LINK.findall(index.read_text(encoding="utf-8"))}
    pages = {*(ROOT / "docs").rglob("*.md")} - {index}
    assert sorted(str(page.relative_to(ROOT)) for page in pages - linked) == [], "pages that nobody finds"


def without_code(page: Path) -> str:
    return re.sub(r"^ *```.*?^ *```$", "", page.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)


def linked(page: Path, target: str) -> Path:
    """The page that a link leads to: the same one if the link names only a section."""
    path = (page.parent / target).resolve()
    return path if path.is_file() else page


@cache
def sections(page: Path) -> set[str]:
    """The anchors that GitHub gives the headings of a page."""
    text = without_code(page)
    found: Counter[str] = Counter()
    anchors = set(re.findall(r'<a id="([^"]+)">', text))
    for heading in re.findall(r"^#+ +(.*)$", text, re.MULTILINE):
        name = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading).strip().lower()
        anchor = re.sub(r"[^\w\- ]", "", name).replace(" ", "-")
        anchors.add(f"{anchor}-{found[anchor]}" if found[anchor] else anchor)
        found[anchor] += 1
    return anchors


@pytest.mark.parametrize("name", ["analysis", "cli", "fields", "limits"])
@pytest.mark.slow
def test_generated_references_are_current(name: str) -> None:
    target = ROOT / "docs" / "reference" / f"{name}.md"
    command = [sys.executable, "-m", f"tools.reference.{name}", "--check", str(target)]
    result = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)
    assert result.returncode == 0, result.stderr
