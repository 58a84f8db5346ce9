"""Tables for people, JSON and YAML for programs."""

from __future__ import annotations

import json

import pytest
import yaml

from meshd.cli.clock import age
from meshd.cli.output import emit, table

ROWS = [{"name": "reviews", "ready": True, "last_seen": 3}, {"name": "a\x1b[31m\n", "ready": False, "last_seen": None}]


def test_tables_are_aligned() -> None:
    lines = table(("name", "last_seen", "ready"), ROWS).splitlines()
    assert lines[0] == "NAME      LAST SEEN   READY"
    assert lines[1] == "reviews   3           yes"
    assert lines[2] == "a?[31m?   -           no", "what a stranger named cannot move the cursor"


@pytest.mark.parametrize(("format", "load"), [("json", json.loads), ("yaml", yaml.safe_load)])
def test_programs_get_everything(format: str, load: object, capsys: pytest.CaptureFixture[str]) -> None:
    emit(format, ("name",), ROWS, empty="none")
    assert load(capsys.readouterr().out) == ROWS  # type: ignore[operator]


def test_no_rows(capsys: pytest.CaptureFixture[str]) -> None:
    emit("table", ("name",), [], empty="meshd: none")
    captured = capsys.readouterr()
    assert (captured.out, captured.err) == ("", "meshd: none\n")
    emit("json", ("name",), [], empty="meshd: none")
    assert capsys.readouterr().out == "[]\n"


PROXIES = [
    {"name": "reviews-v1", "status": "SYNCED", "reason": ""},
    {"name": "web", "status": "STALE", "reason": "it is " * 9},
]


def test_what_does_not_fit_stands_below_its_row() -> None:
    shown = table(("name", "status", "reason"), PROXIES, 40).splitlines()
    assert shown[:3] == ["NAME         STATUS", "reviews-v1   SYNCED", "web          STALE"]
    assert shown[3].startswith("   it is it is")
    assert max(map(len, shown)) <= 40
    named = table(("name", "status", "reason"), [{"name": "a" * 30, "status": "SYNCED", "reason": "x"}], 32)
    assert named.splitlines()[1:] == ["a" * 30, "   status SYNCED, x"]


def test_programs_get_a_line_for_each_row() -> None:
    assert len(table(("name", "status", "reason"), PROXIES).splitlines()) == 3


@pytest.mark.parametrize(("seconds", "shown"), [(0.5, "0 s"), (119, "119 s"), (400000, "4.6 days"), (-5, "0 s")])
def test_ages(seconds: int, shown: str) -> None:
    assert age("2026-12-20T00:00:00Z", 1797724800 + seconds) == shown
