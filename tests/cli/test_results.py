"""Each command and console page has the results that docs/reference/results.md states."""

from contextlib import ExitStack

import pytest

from meshd.unknown import UNKNOWN
from tests.support.results.table import cells_of, scenarios
from tests.support.results.trial import Trial
from tests.support.system.programs import needs_linux

COMMAND_CELLS = cells_of("Commands")
CELLS = COMMAND_CELLS | cells_of("Console")
SHOWS_A_SECRET = {("token create", "yes"), ("operator add, operator remove", "yes")}
"""These fail without a reader, because nobody can get the secret later."""


def run_scenario(key, home, request, *, has_reader):
    cell = "1: the secret is lost" if key in SHOWS_A_SECRET and not has_reader else CELLS[key]
    with ExitStack() as stack:
        trial = Trial(home, cell, request, stack, has_reader)
        scenarios()[key](trial)
    assert trial.is_judged


def cell_id(key):
    return "-".join(key).replace(" ", "_")


@pytest.mark.slow
def test_each_cell_has_a_scenario():
    assert set(scenarios()) == set(CELLS)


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
