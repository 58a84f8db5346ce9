"""Run the example of docs/troubleshoot/slow-requests.md: find the slow workload of the demo."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.system.pages import play, steps
from tests.support.system.paths import DOCS

TOP = "meshd top --sort time\n"


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_slow_workload_is_found(place: dict[str, str], tmp_path: Path) -> None:
    text = (DOCS / "troubleshoot/slow-requests.md").read_text(encoding="utf-8")
    assert text.count(TOP) == 1
    # The first row below the head of the table.
    text = text.replace(TOP, "meshd top --sort time | sed -n 2p | grep ratings-v1\n")
    text = text.replace("--visits 1h", "--visits 1h --port 127.0.0.1:8080")
    # The demo runs in the background, and creates the directory.
    text = text.replace("cp bookinfo/", "curl --silent --fail http://127.0.0.1:8080/productpage && cp bookinfo/")
    play(steps(text, ("8080",)), place, tmp_path)
