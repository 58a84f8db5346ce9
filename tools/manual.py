"""Builds the manual as a site with search: ``python -m tools.manual DIRECTORY``.

The pages in docs/ are written for GitHub. Zensical gets a copy that is adapted to its Markdown. The site works from any
web server and from files, and loads nothing from other sites.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).parents[1]
LINK = re.compile(r"\[((?:[^][]|\[[^]]*\])+)\]\((?!https?:|#)([^)#]+)(#[^)]*)?\)")
CODE_BLOCK = re.compile(r"(^ *```.*?^ *```$)", re.MULTILINE | re.DOTALL)
STYLE = ".md-typeset td code { word-break: normal; }\n.md-typeset table:not([class]) th { min-width: 0; }\n"
CHANGELOG = "changelog.md"
"""The page of the site for CHANGELOG.md, which is outside docs/."""
MOVED_PAGES: Mapping[str, str] = {}
"""The pages of the last release that the site redirects, so that bookmarks keep working."""

Navigation = list[dict[str, "str | Navigation"]]


def navigation(docs: Path) -> Navigation:
    """The sections and pages that contents.md lists. The pages in a folder stand below the page of that name.

    The site also has the pages that are not listed, so that links to those for developers work.
    """
    sections: Navigation = [{"Home": "index.md"}, {"All pages": "contents.md"}]
    contents = (docs / "contents.md").read_text("utf-8")
    for title, text in re.findall(r"^\| \*\*(.+?)\*\* \|(.*)$", contents, re.MULTILINE):
        entries: Navigation = []
        for label, name, _ in LINK.findall(text):
            inner: Navigation = [
                {heading(path).removeprefix("Fields of "): str(path.relative_to(docs))}
                for path in sorted((docs / name).with_suffix("").glob("*.md"))
            ]
            entries.append({label: [{"Overview": name}, *inner] if inner else name})
        sections.append({title: entries})
    return [*sections, {"Changelog": CHANGELOG}]


def heading(page: Path) -> str:
    """The title of a page."""
    return page.read_text("utf-8").partition("\n")[0].removeprefix("# ")


def adapted(text: str, page: Path) -> str:
    """A page for Zensical. ``page`` is its path below docs/."""

    def link(found: re.Match[str]) -> str:
        target = os.path.normpath(Path("docs", page.parent, found[2]))
        if target.startswith("docs/"):
            return found[0]
        if target == "CHANGELOG.md":
            return f"[{found[1]}]({os.path.relpath(CHANGELOG, page.parent)}{found[3] or ''})"
        # The site does not contain the other files of the repository.
        return found[1] if target in found[1] else f"{found[1]} (`{target}` in the source)"

    parts = CODE_BLOCK.split(text)
    # The words after the language of a code block are for tests.
    parts[1::2] = [re.sub(r"^( *```\w+) .*", r"\1", block, count=1) for block in parts[1::2]]
    parts[::2] = [_lists(LINK.sub(link, prose)) for prose in parts[::2]]
    return "".join(parts)


def changelog_page(text: str) -> str:
    """CHANGELOG.md as a page in docs/."""
    return LINK.sub(lambda link: f"[{link[1]}]({os.path.relpath(link[2], 'docs')}{link[3] or ''})", text)


def _lists(text: str) -> str:
    """Python-Markdown needs an empty line before a list, and four spaces before everything inside of an item."""
    text = re.sub(r"^(?![-|#]|\d+\. | )(.+)\n(?=- |1\. )", r"\1\n\n", text, flags=re.MULTILINE)
    return re.sub(r"^ {2,3}(?=\S)", "    ", text, flags=re.MULTILINE)


def _toml(value: str | Navigation) -> str:
    if isinstance(value, str):
        return json.dumps(value)
    entries = (f"{{ {json.dumps(key)} = {_toml(inner)} }}" for entry in value for key, inner in entry.items())
    return f"[{', '.join(entries)}]"


def _settings(docs: Path, moved: Mapping[str, str]) -> str:
    settings = Path(__file__).with_suffix(".toml").read_text("utf-8")
    settings = settings.replace("[project]\n", f"[project]\nnav = {_toml(navigation(docs))}\n")
    redirects = "".join(f"{_toml(old)} = {_toml(new)}\n" for old, new in moved.items())
    return f"{settings}\n[project.plugins.redirects.redirect_maps]\n{redirects}"


def build(docs: Path, target: Path, moved: Mapping[str, str] = MOVED_PAGES) -> None:
    """Build the site. A broken link or anchor is an error."""
    with TemporaryDirectory() as folder:
        copy = Path(shutil.copytree(docs, Path(folder, "docs")))
        (copy / CHANGELOG).write_text(changelog_page((docs.parent / "CHANGELOG.md").read_text("utf-8")), "utf-8")
        for page in copy.rglob("*.md"):
            page.write_text(adapted(page.read_text("utf-8"), page.relative_to(copy)), "utf-8")
        (copy / "assets").mkdir()
        (copy / "assets/manual.css").write_text(STYLE, "utf-8")
        shutil.copy(ROOT / "meshd/control/console/icon.svg", copy / "assets")
        Path(folder, "zensical.toml").write_text(_settings(docs, moved), "utf-8")
        if subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=folder, check=False).returncode:
            raise SystemExit("the manual has the errors above")
        site = Path(folder, "site")
        (search,) = site.glob("assets/javascripts/workers/search.*.js")
        script = Path(__file__).with_suffix(".js").read_text("utf-8")
        script = script.replace("/* ZENSICAL'S WORKER */", search.read_text("utf-8"))
        (site / "assets/iframe-worker.js").write_text(script, "utf-8")
        if (target / "search.json").exists():
            shutil.rmtree(target)
        shutil.copytree(site, target, dirs_exist_ok=True)


if __name__ == "__main__":
    build(ROOT / "docs", Path(sys.argv[1]))
    print(f"Open {Path(sys.argv[1], 'index.html').resolve()} in a browser.")
