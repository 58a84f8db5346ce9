"""The limits of the files with the proxies' output."""

from __future__ import annotations

import os

from meshd.features.docker.capture import log_files
from meshd.features.docker.capture.log_files import RETENTION_PERIOD, append_lines, find_last_timestamp, prune_files

GOOD = b'T web [T] "GET / HTTP/1.1" 200 - via_upstream - "-" 500 0 3 3 "-" "curl"\n'
FAILED = [
    b'T web [T] "GET / HTTP/2" 503 UH no_healthy_upstream - "-" 0 5 3 - "-" "curl"\n',
    b'T web [T] "- - -" 0 UF - - "refused" 0 0 3 - "-" "-"\n',
    b'T web {"response_code":500}\n',
]


def test_a_busy_day_displaces_no_failure(tmp_path, monkeypatch):
    monkeypatch.setattr(log_files, "MAX_FILE_SIZE", 1000)
    directory = tmp_path / "logs/web"
    append_lines(directory, [*FAILED, b'T web [T] "- - -" 0 - - - "-" 0 0 3 - "-" "-"\n'])
    for _ in range(10):
        append_lines(directory, [GOOD] * 5)
    assert (directory / "failed.log").read_bytes() == b"".join(FAILED)
    assert [each.stat().st_size <= 1000 for each in directory.iterdir()] == [True] * 3
    assert not directory.parent.stat().st_mode & 0o077


def test_each_container_has_its_own_position(tmp_path):
    (tmp_path / "all.log.1").write_bytes(b"1 one a\n2 one b\n")
    (tmp_path / "all.log").write_bytes(b"3 two incompl")
    append_lines(tmp_path, [b"4 two the one user agent\n"])
    assert [find_last_timestamp(tmp_path, each) for each in ("one", "two", "three")] == ["2", "4", ""]


def test_old_files_are_deleted_and_failures_last(tmp_path, monkeypatch):
    monkeypatch.setattr(log_files, "MAX_TOTAL_SIZE", 20)
    for time, name in enumerate(("a/failed.log", "b/all.log.1", "b/all.log")):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(bytes(10))
        os.utime(tmp_path / name, (time, time))
    prune_files(tmp_path, 10)
    assert {each.name for each in tmp_path.glob("*/*")} == {"failed.log", "all.log"}
    prune_files(tmp_path, RETENTION_PERIOD + 1)
    assert {each.name for each in tmp_path.rglob("*")} == {"b", "all.log"}
