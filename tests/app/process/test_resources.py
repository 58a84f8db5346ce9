"""The limits of a cgroup, how many workers a configuration means, and what is said when there are others."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.app.process.resources import AUTO, default_limit, processors, worker_count_mismatch, workers_for


def machine(root: Path, cgroups: str, files: dict[str, str]) -> Path:
    """A file system with the cgroups of a process, and with files below their mount point."""
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()} | {"proc/self/cgroup": cgroups}
    for name, text in texts.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n", encoding="latin-1")
    return root


@pytest.mark.parametrize(
    ("cgroups", "files", "limit"),
    [
        ("0::/", {"memory.max": "1000"}, 900),
        ("", {"memory.max": "1000"}, 900),
        ("0::/a.slice/b.service", {"a.slice/b.service/memory.max": "1000", "a.slice/memory.max": "max"}, 900),
        ("0::/a.slice/b.service", {"a.slice/b.service/memory.max": "2000", "a.slice/memory.max": "1000"}, 900),
        ("0::/a.slice/b.service", {"a.slice/c.service/memory.max": "1000"}, 0),
        ("0::/a.slice:cri:b", {"a.slice:cri:b/memory.max": "1000"}, 900),
        ("0::/../b", {"memory.max": "max", "../b/memory.max": "1000"}, 0),
        ("4:memory:/docker/1\n0::/", {"memory/memory.limit_in_bytes": "1000"}, 900),
        ("5:cpu:/a\n4:memory:/b\n0::/", {"memory/b/memory.limit_in_bytes": "1000"}, 900),
        ("4:memory:/", {"memory/memory.limit_in_bytes": "9223372036854771712"}, 0),
        ("0::/", {"memory.max": "\xff"}, 0),
    ],
)
def test_the_lowest_memory_limit_counts(tmp_path: Path, cgroups: str, files: dict[str, str], limit: int) -> None:
    assert default_limit(machine(tmp_path, cgroups, files)) == limit


@pytest.mark.parametrize(
    ("cgroups", "files", "is_limited"),
    [
        ("0::/", {"cpu.max": "50000 100000"}, True),
        ("0::/", {"cpu.max": "max 100000"}, False),
        ("0::/", {"cpu.max": "nonsense"}, False),
        ("0::/a/b", {"a/cpu.max": "100000 100000", "a/b/cpu.max": "max 100000"}, True),
        ("2:cpu,cpuacct:/a", {"cpu/a/cpu.cfs_quota_us": "50000", "cpu/a/cpu.cfs_period_us": "100000"}, True),
        ("2:cpu,cpuacct:/a", {"cpu/a/cpu.cfs_quota_us": "-1", "cpu/a/cpu.cfs_period_us": "100000"}, False),
    ],
)
def test_a_quota_counts(tmp_path: Path, cgroups: str, files: dict[str, str], is_limited: bool) -> None:
    everything = processors(tmp_path)
    assert everything >= 1
    assert processors(machine(tmp_path, cgroups, files)) == (1 if is_limited else everything)


@pytest.mark.parametrize(("concurrency", "workers"), [(0, 4), (1, 1), (2, 2), (4, 4), (64, 4)])
def test_workers_of_a_configuration(concurrency: int, workers: int) -> None:
    assert workers_for(concurrency, 4) == workers


@pytest.mark.parametrize(
    ("concurrency", "running", "most", "message"),
    [
        (0, 1, AUTO, ""),
        (1, 1, AUTO, ""),
        (2, 1, AUTO, "concurrency of 2 has no effect: this proxy runs as one process; start it with --workers auto"),
        (2, 3, AUTO, ""),
        (2, 2, 4, ""),
        (0, 4, 4, ""),
        (9, 4, 4, ""),
        (3, 2, 4, "now needs 3 workers, but 2 run: restart the proxy"),
        (0, 2, 4, "now needs 4 workers, but 2 run"),
        (2, 1, 1, ""),
    ],
)
def test_what_is_said_of_other_numbers(concurrency: int, running: int, most: int, message: str) -> None:
    found = worker_count_mismatch(concurrency, running, most)
    assert message in found
    assert bool(message) == bool(found)
