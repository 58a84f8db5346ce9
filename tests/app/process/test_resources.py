"""How many workers a configuration means, and what is said when there are others."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.app.process.resources import AUTO, processors, worker_count_mismatch, workers_for


def test_a_quota_counts(tmp_path: Path) -> None:
    quota = tmp_path / "cpu.max"
    everything = processors(quota)
    assert everything >= 1
    for text, found in (("max 100000", everything), ("50000 100000", 1), ("nonsense", everything)):
        quota.write_text(text)
        assert processors(quota) == found


@pytest.mark.parametrize(("concurrency", "workers"), [(0, 4), (1, 1), (2, 2), (4, 4), (64, 4)])
def test_workers_of_a_configuration(concurrency: int, workers: int) -> None:
    assert workers_for(concurrency, 4) == workers


@pytest.mark.parametrize(
    ("concurrency", "running", "most", "said"),
    [
        (0, 1, AUTO, ""),
        (1, 1, AUTO, ""),
        (2, 1, AUTO, "concurrency of 2 has no effect: it needs the flag --workers auto"),
        (2, 3, AUTO, ""),
        (2, 2, 4, ""),
        (0, 4, 4, ""),
        (9, 4, 4, ""),
        (3, 2, 4, "now needs 3 workers, but 2 run: restart the proxy"),
        (0, 2, 4, "now needs 4 workers, but 2 run"),
        (2, 1, 1, ""),
    ],
)
def test_what_is_said_of_other_numbers(concurrency: int, running: int, most: int, said: str) -> None:
    found = worker_count_mismatch(concurrency, running, most)
    assert said in found
    assert bool(said) == bool(found)
