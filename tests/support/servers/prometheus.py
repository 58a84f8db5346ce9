"""A real Prometheus on a free port of loopback."""

from __future__ import annotations

import contextlib
import json
import math
import shutil
import time
import urllib.parse
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any

import attrs
import pytest

from tests.support.system.http import get
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE, ServerProcess

PROGRAM = shutil.which("prometheus")
needs_prometheus = pytest.mark.skipif(PROGRAM is None, reason="there is no prometheus on PATH")

CONFIGURATION = """
global: {scrape_interval: 500ms, scrape_timeout: 500ms}
scrape_configs:
- job_name: meshd
  file_sd_configs: [{files: %s}]
"""
Labels = tuple[str, ...]


@attrs.frozen
class Prometheus:
    """One that scrapes what files name."""

    url: str

    def ask(self, query: str) -> list[dict[str, Any]]:
        """The samples that a query gives now."""
        return self._get("query", {"query": query})["result"]

    def by(self, query: str, *labels: str) -> dict[Labels, float]:
        """A query's samples, added up by the values of some labels; what is zero, or no number, is left out."""
        found: defaultdict[Labels, float] = defaultdict(float)
        for each in self.ask(query):
            found[tuple(each["metric"].get(name, "") for name in labels)] += float(each["value"][1])
        return {key: value for key, value in found.items() if value and not math.isnan(value)}

    def value(self, query: str) -> float:
        """The only sample of a query."""
        [found] = self.ask(query)
        return float(found["value"][1])

    def scraped(self, targets: int) -> None:
        """Wait until every target has been scraped, from its beginning to its end, after this call."""
        since, deadline = time.time(), time.monotonic() + PATIENCE
        while True:
            active = self._get("targets", {"state": "active"})["activeTargets"]
            begun = [each for each in active if each["health"] == "up" and _seconds(each["lastScrape"]) > since]
            if len(begun) == targets:
                return
            assert time.monotonic() < deadline, [(each["scrapeUrl"], each["lastError"]) for each in active]
            time.sleep(0.05)

    def _get(self, what: str, asked: Mapping[str, str]) -> dict[str, Any]:
        return json.loads(get(f"{self.url}/api/v1/{what}?{urllib.parse.urlencode(asked)}"))["data"]


def _seconds(time_text: str) -> float:
    """RFC 3339 with nanoseconds, which Python does not read, in UTC or another zone."""
    whole, _, rest = time_text.partition(".")
    fraction = rest[:6] if rest[:6].isdigit() else "0"
    zone = rest.lstrip("0123456789") or "Z"
    return datetime.fromisoformat(f"{whole}{zone.replace('Z', '+00:00')}").timestamp() + float(f"0.{fraction}")


@contextlib.contextmanager
def real_prometheus(folder: Path, files: Sequence[Path]) -> Iterator[Prometheus]:
    """Run one over the targets of these files."""
    folder.mkdir()
    (folder / "prometheus.yml").write_text(CONFIGURATION % json.dumps([str(file) for file in files]))
    with start_prometheus(folder) as prometheus:
        yield prometheus


@contextlib.contextmanager
def start_prometheus(folder: Path) -> Iterator[Prometheus]:
    """Run one with the ``prometheus.yml`` in a folder."""
    address = f"127.0.0.1:{free_port()}"
    command = [PROGRAM, "--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
    with ServerProcess(command, folder / "log", lambda: b"Server is ready" in (folder / "log").read_bytes()):
        yield Prometheus(f"http://{address}")
