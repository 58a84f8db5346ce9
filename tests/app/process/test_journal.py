"""The journal gets the priority of each line, and other readers get no prefix."""

from __future__ import annotations

import logging
import os
import subprocess
import sys

import pytest

from meshd.app.process.logs import LogHandler
from tests.support.system.programs import environment


def name_of(file):
    status = os.fstat(file.fileno())
    return f"{status.st_dev}:{status.st_ino}"


@pytest.mark.parametrize(("journal", "prefixes"), [(True, ["<7>", "<6>", "<4>", "<3>"]), (False, [""] * 4)])
def test_log_lines(tmp_path, monkeypatch, journal, prefixes):
    with (tmp_path / "log").open("w") as file:
        monkeypatch.setenv("JOURNAL_STREAM", name_of(file) if journal else "1:1")
        handler = LogHandler(file)
        for level in (logging.DEBUG, logging.INFO, logging.WARNING, logging.ERROR):
            handler.emit(logging.makeLogRecord({"levelno": level, "msg": "one\ntwo"}))
    assert (tmp_path / "log").read_text() == "".join(f"{prefix}one\n{prefix}two\n" for prefix in prefixes)


@pytest.mark.slow
@pytest.mark.parametrize(("flags", "code"), [(("--log-level", "verbose"), 2), (("--store", "missing"), 78)])
def test_a_failed_start_is_an_error(tmp_path, flags, code):
    with (tmp_path / "log").open("w") as file:
        variables = environment(tmp_path) | {"JOURNAL_STREAM": name_of(file)}
        command = [sys.executable, "-m", "meshd", "control", "--store", ".", *flags]
        assert subprocess.run(command, env=variables, cwd=tmp_path, stderr=file, check=False).returncode == code
    (line,) = (tmp_path / "log").read_text().splitlines()
    assert line.startswith("<3>meshd: ")
    assert flags[1] in line
