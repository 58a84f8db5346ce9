"""The commands that tests start as forks behave like processes of ``subprocess``."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.system.programs import running


@pytest.mark.slow
def test_a_signal_for_a_command_that_has_just_ended_is_no_error(tmp_path: Path, monkeypatch) -> None:
    with running(tmp_path, "version") as program:
        assert program.wait() == 0
        with monkeypatch.context() as patch:
            # This is the state between the end of the process and the arrival of its exit code.
            patch.setattr(program.process, "poll", lambda: None)
            # Signal 0 has no effect on another process that has got the same ID.
            program.signal(0)
        assert program.wait() == 0
