"""Makes the pictures of docs/observe/console.md: ``python -m tests.control.console.pictures``."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

from playwright.sync_api import sync_playwright

from meshd.protocol.messages.health import INCIDENTS, WARNING, Line
from tests.control.console.fake import FakeControl, answers, verdict_of
from tests.control.console.meshes import FINDINGS, NODES, REQUESTS
from tests.support.system.browser import FLAGS

PLACE = Path(__file__).parents[3] / "docs" / "observe" / "console"
PICTURES = {
    "map.png": ("", (1180, 680), "light"),
    "service.png": ("service/reviews.default.svc.cluster.local", (1180, 1050), "light"),
    "request.png": ("requests/88875c58", (1180, 590), "dark"),
}
INCIDENT = Line(
    INCIDENTS,
    WARNING,
    "ratings: 19% of requests have failed since 06:48 UTC (before: 0%)",
    ("its application responded with 500", "also affected: reviews, productpage"),
    service="ratings.default.svc.cluster.local",
)


def main() -> None:
    """Each is a page of the mesh ``failing``."""
    PLACE.mkdir(exist_ok=True)
    with sync_playwright() as playwright, FakeControl(answers("failing")) as control:
        # Tests have a path that tries to be HTML.
        plain = json.dumps(REQUESTS).replace("<i>0</i>", "reviews/0")
        control.answers["/debug/requests"] = (200, json.loads(plain))
        control.answers["/debug/rollouts"] = (200, {})
        control.answers["/debug/verdict"] = (200, verdict_of(NODES, FINDINGS, (INCIDENT,)))
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS)
        for name, (place, (width, height), scheme) in PICTURES.items():
            page = browser.new_page(viewport={"width": width, "height": height}, color_scheme=scheme)  # type: ignore[arg-type]
            page.goto(f"{control.url}/#/{place}")
            page.locator(".box, .chart, .hops").first.wait_for()
            page.get_by_role("link", name=re.compile(r"Findings \d")).wait_for()
            page.screenshot(path=PLACE / name)
        browser.close()


if __name__ == "__main__":
    main()
