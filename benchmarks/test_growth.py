"""The benchmark of growth covers every command and route, and finds the rows that break a rule."""

from __future__ import annotations

import subprocess
import sys

import pytest

from benchmarks.growth.rows import NOT_TIMED, ROWS, missing, subjects
from benchmarks.growth.rules import Cost, Result, broken_rules
from tests.support.features import needs_all_features
from tests.support.system.paths import ROOT
from tests.support.system.programs import needs_linux


@needs_all_features
def test_each_command_and_route_has_a_row_or_a_reason() -> None:
    assert missing() == []
    known = subjects()
    assert {"propose policies", "/debug/sites", "/debug/rollback", "/debug/describe"} <= set(known)
    assert [name for name in NOT_TIMED if name not in known or any(row.is_about(name) for row in ROWS)] == []
    assert [row.text for row in ROWS if not any(map(row.is_about, known))] == []


@pytest.mark.parametrize(
    ("large", "is_one_resource", "broken"),
    [
        (Result(Cost(11, 500)), False, []),
        (Result(Cost(7, 50, 6, 50)), False, ["CPU grows 13 times from 20 to 200"]),
        (Result(Cost(1, 650)), False, ["memory grows 13 times from 20 to 200"]),
        (Result(Cost(3, 50, output=100)), True, []),
        (Result(Cost(4, 50, output=100)), True, ["one resource costs 4.0 times as much with 200"]),
        (Result(Cost(4, 50, output=1000)), True, []),
        (Result(Cost(1, 50), Cost(parsed=7)), False, ["parses 7 bytes again with 200"]),
        (Result(Cost(problem="exit code 2")), True, ["fails with 200: exit code 2"]),
    ],
)
def test_rules(large: Result, broken: list[str], *, is_one_resource: bool) -> None:
    results = {20: Result(Cost(1, 50, output=100)), 200: large}
    assert list(broken_rules(results, is_one_resource=is_one_resource)) == broken


@needs_linux
@pytest.mark.long
def test_every_row_runs() -> None:
    command = [sys.executable, "-m", "benchmarks.growth", "--shapes", "many-sites", "--sizes", "20", "--sites", "2"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "rows that break a rule" in done.stdout, done.stderr
    assert "BREAKS: fails" not in done.stdout
