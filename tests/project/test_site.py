"""The manual as a site, in a real browser."""

from __future__ import annotations

from functools import partial
from http.server import SimpleHTTPRequestHandler
from pathlib import Path

import pytest

from tests.support.system.browser import chromium
from tests.support.system.http import ThreadedServer
from tests.support.system.programs import PATIENCE
from tests.support.system.releases import LAST_COMMIT, unpack
from tools.manual import MOVED_PAGES, ROOT, adapted, build


def test_a_page_is_adapted_outside_of_its_code() -> None:
    page = "See [the job](../../examples/a.hcl):\n- [a](b.md)\n  - c\n\n```sh background\n  echo [a](../../b)\n```\n"
    assert adapted(page, Path("install/nomad.md")) == (
        "See the job (`examples/a.hcl` in the source):\n\n- [a](b.md)\n    - c\n\n```sh\n  echo [a](../../b)\n```\n"
    )


def test_links_to_the_changelog_stay_in_the_site() -> None:
    page = "Read the [changelog](../../CHANGELOG.md#080).\n"
    assert adapted(page, Path("install/upgrade.md")) == "Read the [changelog](../changelog.md#080).\n"


@pytest.mark.slow
def test_each_page_of_the_last_release_exists_or_redirects(tmp_path: Path) -> None:
    unpack(LAST_COMMIT, tmp_path, "docs")
    earlier = tmp_path / "unpacked/docs"
    pages = {str(page.relative_to(earlier)) for page in earlier.rglob("*.md")}
    gone = {page for page in pages if not (ROOT / "docs" / page).exists()}
    assert gone - MOVED_PAGES.keys() == set(), "add these to MOVED_PAGES in tools/manual.py"


@pytest.mark.slow
def test_a_broken_link_stops_the_build(tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/contents.md").write_text("# All pages\n")
    (tmp_path / "docs/index.md").write_text("# meshd\n\n[Missing](missing.md)\n")
    (tmp_path / "CHANGELOG.md").write_text("# Changelog\n")
    with pytest.raises(SystemExit):
        build(tmp_path / "docs", tmp_path / "site", moved={})


@pytest.mark.long
def test_search_finds_a_page_from_files_and_from_a_server(tmp_path: Path) -> None:
    build(ROOT / "docs", tmp_path, moved={"install/moved.md": "install/upgrade.md#before-the-upgrade"})
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with ThreadedServer(handler) as server, chromium() as browser:
        for site in (tmp_path.as_uri(), server.url):
            read(browser, site)


def read(browser, site):
    page = browser.new_page(viewport={"width": 1280, "height": 800}, color_scheme="dark")
    page.set_default_timeout(PATIENCE * 1000)
    errors, requests = [], []
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("request", lambda request: requests.append(request.url))
    page.goto(f"{site}/index.html")
    page.locator(".md-search__button").click()
    page.get_by_role("combobox").fill("How do I apply YAML files?")
    page.get_by_role("option").filter(has_text="Run commands and apply").first.click()
    page.wait_for_url("**/operate/run-commands.html*")
    page.locator(".tabbed-labels label", has_text="Kubernetes").last.click()
    page.locator(".tabbed-block:visible", has_text="kubectl apply").wait_for()
    page.get_by_title("Copy to clipboard").first.wait_for(state="attached")
    page.goto(f"{site}/install/moved.html", wait_until="commit")
    page.wait_for_url("**/install/upgrade.html#before-the-upgrade")
    page.goto(f"{site}/install/upgrade.html")
    page.get_by_role("article").get_by_role("link", name="changelog").first.click()
    page.wait_for_url("**/changelog.html")
    assert page.locator("body").get_attribute("data-md-color-scheme") == "slate"
    assert errors == []
    assert [url for url in requests if not url.startswith((site, "data:"))] == []
    page.close()
