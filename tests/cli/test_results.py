"""Each command and console page has the results that docs/reference/results.md states."""

import re
from contextlib import ExitStack
from importlib.resources import files

import pytest

from meshd.unknown import UNKNOWN
from tests.support.results.repeated import ACTING_AGAIN, JUDGING, REPEATED
from tests.support.results.table import PAGE, cells_of, rows_of, scenarios
from tests.support.results.trial import Trial
from tests.support.results.without_result import RUNNING, SHOWING, command_tree
from tests.support.system.programs import needs_linux

COMMAND_CELLS = cells_of("Commands")
CELLS = COMMAND_CELLS | cells_of("Console")
SHOWS_A_SECRET = {("token create", "yes"), ("operator add, operator remove", "yes")}
"""These fail without a reader, because nobody can get the secret later."""
ROWS_OF_VIEWS = {"": "Overview", "table": "Overview", "requests": "Request"}
"""The other rows have the name of their view."""
SHOWING_VIEWS = {"service", "call"}


def run_scenario(key, home, request, *, has_reader):
    cell = "1: the secret is lost" if key in SHOWS_A_SECRET and not has_reader else CELLS[key]
    with ExitStack() as stack:
        trial = Trial(home, cell, request, stack, has_reader, is_repeated=has_reader and key[1] == "yes")
        scenarios()[key](trial)
    assert trial.is_judged


def cell_id(key):
    return "-".join(key).replace(" ", "_")


@pytest.mark.slow
def test_each_cell_has_a_scenario():
    assert set(scenarios()) == set(CELLS)


@pytest.mark.slow
def test_each_command_has_a_row_or_needs_none():
    commands = {name for name, is_group in command_tree().items() if not is_group}
    with_row = {name.partition(" -")[0] for row in rows_of("Commands") for name in row.split(", ")}
    assert with_row == commands - {*SHOWING, *RUNNING}
    assert commands >= {*SHOWING, *RUNNING}


@pytest.mark.slow
def test_each_command_is_known_to_be_harmless_when_repeated():
    """``test_result`` runs each command of ``REPEATED`` twice."""
    commands = [name for name, is_group in command_tree().items() if not is_group]
    assert sorted([*REPEATED, *ACTING_AGAIN, *JUDGING, *SHOWING, *RUNNING]) == sorted(commands)
    listed = PAGE.read_text("utf-8").partition("Only these commands act each time")[2].partition("\n## ")[0]
    assert set(re.findall("`([^`]+)`", listed)) == {*ACTING_AGAIN, "quota --reset"}


def test_each_console_view_has_a_row_or_needs_none():
    script = (files("meshd.control") / "console/pages.js").read_text("utf-8")
    views = set(re.findall(r'^  \["([\w-]*)", \{ tab:', script, re.MULTILINE))
    assert views > SHOWING_VIEWS
    assert set(rows_of("Console")) == {ROWS_OF_VIEWS.get(view, view.capitalize()) for view in views - SHOWING_VIEWS}


def test_the_column_decides_the_exit_code():
    for (row, column), cell in COMMAND_CELLS.items():
        code = int(cell.partition(":")[0])
        assert (code == 0) == (column == "yes"), row
        assert (code == UNKNOWN) == (column == "unknown"), row


@pytest.mark.slow
@needs_linux
@pytest.mark.parametrize("key", CELLS, ids=cell_id)
def test_result(key, tmp_path, request):
    run_scenario(key, tmp_path, request, has_reader=True)


@pytest.mark.slow
@needs_linux
@pytest.mark.parametrize("key", COMMAND_CELLS, ids=cell_id)
def test_result_with_a_closed_reader(key, tmp_path, request):
    run_scenario(key, tmp_path, request, has_reader=False)
