"""Only long work shows its progress."""

from __future__ import annotations

import pytest

from meshd.cli.progress import ProgressLine


def test_few_messages_in_a_file(capsys: pytest.CaptureFixture[str]) -> None:
    with ProgressLine(map(float, range(100)).__next__) as progress:
        for second in range(1, 20):
            progress.evaluated(second, 20)
    assert capsys.readouterr().err.splitlines() == [f"meshd: evaluated {done} of 20 kinds of calls" for done in (2, 12)]
