"""The policies that ``meshd propose`` writes for the demo allow the requests of its visitors, and no others."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.features.up.demo.visitor import Browser, Demo, process_of
from tests.support.system.http import status_and_text
from tests.support.system.programs import finished, running, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

MOST_LINES = 60
PAGES = 40


def test_only_calls_of_before_are_allowed(demo: Demo, url: str, store: Path, tmp_path: Path) -> None:
    policies = proposed_for_visitors(demo, url, tmp_path)
    # The product page does not call the ratings itself.
    page = process_of(demo.directory, "meshd.features.up.demo.service", "productpage")
    command = Path(f"/proc/{page}/cmdline").read_text().split("\0")
    ratings = f"http://{command[command.index('--mesh') + 1]}/ratings/0"
    assert status_and_text(ratings, host="ratings:9080")[0] == 200
    (store / "policies.yaml").write_text(policies)
    until(lambda: status_and_text(ratings, host="ratings:9080")[0] == 403)
    browser = Browser(url)
    pages = [browser.look() for _ in range(PAGES)]
    assert {page.reviews: page.stars for page in pages} == {
        "reviews-v1": "none",
        "reviews-v2": "black",
        "reviews-v3": "red",
    }
    assert all(page.isbn != "none" for page in pages)


@pytest.mark.long
def test_the_tour_passes_with_the_proposed_policies(demo: Demo, url: str, tmp_path: Path) -> None:
    policies = proposed_for_visitors(demo, url, tmp_path)
    (tmp_path / "tour" / "store").mkdir(parents=True)
    (tmp_path / "tour" / "store" / "policies.yaml").write_text(policies)
    with running(tmp_path, "demo", "--check", "--dir", str(tmp_path / "tour"), "--port", "127.0.0.1:0") as tour:
        tour.wait_for("All steps passed")
        assert tour.wait() == 0


def proposed_for_visitors(demo: Demo, url: str, home: Path) -> str:
    """The policies for the calls that some pages need."""
    browser = Browser(url)
    for _ in range(PAGES):
        browser.look()
    console = demo.program.wait_for(r"map +(http://127\.0\.0\.1:\d+)")[1]
    policies = proposed(home, console, lambda text: text.count("kind: AuthorizationPolicy") == 5)
    assert len(policies.splitlines()) < MOST_LINES
    return policies


def proposed(home: Path, console: str, complete: Callable[[str], bool]) -> str:
    """The policies, once every proxy has reported its calls."""
    while True:
        code, text = finished(home, "propose", "policies", "--control", console)
        if code == 0 and complete(text):
            # The output includes stderr.
            return "".join(line for line in text.splitlines(keepends=True) if not line.startswith("meshd: "))
