"""The logs of detached runs are bounded and private."""

import os

from meshd.features.up import logfile
from meshd.features.up.logfile import MAX_ENDED_RUNS, LogFile, log_path, read_lines, remove_logs


def test_the_last_lines_stay_whole(tmp_path, monkeypatch):
    monkeypatch.setattr(logfile, "MAX_SIZE", 100)
    log = LogFile.create(tmp_path / "logs/project.log")
    lines = [f"web | {number}\r.\n" for number in range(200)]
    for line in lines:
        log.write(line)
    os.close(log.descriptor)
    kept = list(read_lines(log.path))
    assert kept == lines[-len(kept) :]
    assert 100 <= len("".join(kept)) < 250
    assert {path.stat().st_mode & 0o777 for path in log.path.parent.iterdir()} == {0o600}


def test_a_start_removes_its_own_log_and_the_oldest_ones(tmp_path):
    environ = {"MESHD_RUNTIME_DIR": str(tmp_path)}
    own = log_path(tmp_path, environ)
    own.parent.mkdir()
    others = [own.with_name(f"{number}.log") for number in range(MAX_ENDED_RUNS + 2)]
    for age, path in enumerate([*others, own, own.with_suffix(".log.1")]):
        path.touch()
        os.utime(path, (age, age))
    remove_logs(tmp_path, environ)
    assert set(own.parent.iterdir()) == set(others[2:])
