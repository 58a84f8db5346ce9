"""The pages of the manual: their links, the files that they name, their sizes, and the generated ones."""

from __future__ import annotations

import re
from collections import Counter
from functools import cache
from pathlib import Path

import pytest

from meshd import __version__
from tests.support.features import needs_all_features
from tests.support.system.pages import PAGES, USER_PAGES
from tests.support.system.paths import ROOT

REFERENCE = ROOT / "docs/reference"
MODULE = re.compile(r"`((?:meshd/)?[a-z_0-9]+(?:/[a-z_0-9]+)*/(?:[a-z_0-9]+\.py)?|[a-z_0-9]+\.py)`")
LINK = re.compile(r"\]\((?!https?:|#)([^)#]+)(?:#[^)]*)?\)")
SECTION = re.compile(r"\]\((?!https?:)([^)#]*)#([^)]+)\)")
DEVELOPER_PAGES = frozenset((ROOT / "docs" / "develop").glob("*.md"))


@needs_all_features
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_what_pages_name_exists(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    links = [target for target in LINK.findall(text) if not (page.parent / target).exists()]
    assert links == [], "broken links"
    missing = []
    for name in MODULE.findall(text):
        places = (ROOT / name, ROOT / "meshd" / name, ROOT / "meshd/features/up/demo" / name, page.parent / name)
        examples = (ROOT / "examples" / "quickstart" / name,)
        if not any(place.exists() for place in (*places, *examples)):
            missing.append(name)
    assert missing == [], "modules that do not exist"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_to_sections_lead_to_headings(page: Path) -> None:
    links = SECTION.findall(without_code(page))
    broken = [f"{target}#{section}" for target, section in links if section not in sections(linked(page, target))]
    assert broken == [], "links to sections that do not exist"


def test_the_index_has_all_pages_for_users_and_none_for_developers() -> None:
    linked = linked_files(ROOT / "docs" / "contents.md")
    wanted = {*(ROOT / "docs").glob("*/*.md")} - DEVELOPER_PAGES
    assert sorted(str(page.relative_to(ROOT)) for page in wanted - linked) == [], "pages that nobody finds"
    assert linked & DEVELOPER_PAGES == set(), "list these in CONTRIBUTING.md instead"


def test_contributing_has_all_pages_for_developers() -> None:
    assert DEVELOPER_PAGES
    assert DEVELOPER_PAGES - linked_files(ROOT / "CONTRIBUTING.md") == set(), "pages that nobody finds"


def linked_files(page: Path) -> set[Path]:
    return {(page.parent / target).resolve() for target in LINK.findall(page.read_text(encoding="utf-8"))}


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


@needs_all_features
def test_generated_references_are_current() -> None:
    from tools.reference.__main__ import FOLDERS, pages

    texts = pages()
    files = {str(path.relative_to(REFERENCE)) for folder in FOLDERS for path in (REFERENCE / folder).iterdir()}
    assert files <= texts.keys(), "run `make docs-reference`"
    outdated = [name for name, text in texts.items() if (REFERENCE / name).read_text(encoding="utf-8") != text]
    assert outdated == [], "run `make docs-reference`"


def test_guides_are_short() -> None:
    words = {page: len(page.read_text(encoding="utf-8").split()) for page in (ROOT / "docs").rglob("*.md")}
    long = [page.name for page, count in words.items() if count > 2500 and REFERENCE not in page.parents]
    assert long == [], "give each topic a page of its own"


def test_notes_on_older_releases_are_on_the_upgrade_and_compatibility_pages() -> None:
    homes = {"upgrade.md", "changes.md", "backup.md", "compatibility.md", "formats.md"}
    link_to_home = re.compile(rf"\[[^\]]*\]\([./a-z]*(?:{'|'.join(homes)})[^)]*\)")
    note = re.compile(
        r"[ (](0\.[1-9]\d*\.0(?!\.?\d)|meshd 0\.[\d.]*\d|format \d+"
        r"|older (?:prox|sidecar|control plane|node agent|meshd))"
    )
    found = [
        f"{page.relative_to(ROOT)}: {words}"
        for page in USER_PAGES
        if page.name not in homes and page.parent.name != "develop"
        for words in note.findall(link_to_home.sub("", page.read_text(encoding="utf-8")).lower().replace("\n", " "))
        if not __version__.startswith(words.removeprefix("meshd "))
    ]
    assert found == [], "move these to docs/install/upgrade.md or docs/reference/compatibility.md"


@pytest.mark.slow
def test_the_pages_that_the_program_names_exist() -> None:
    sections_of_manual = "|".join(path.name for path in (ROOT / "docs").iterdir() if path.is_dir())
    named = re.compile(rf"(?<![/\w])docs/(?:{sections_of_manual}|how-to|questions)/[\w./-]+\.md")
    files = [path for folder in ("meshd", "deploy", "examples", "tools") for path in (ROOT / folder).rglob("*")]
    texts = (path.read_text(encoding="utf-8") for path in files if path.suffix in {".py", ".yaml", ".md", ".txt"})
    assert {name for text in texts for name in named.findall(text) if not (ROOT / name).exists()} == set()
