"""Each slow or long test is essential, in one slice, or on a list of those that run elsewhere."""

import re
import sys
from itertools import chain

import attrs
import pytest

from tests.support.seeds import parse_seeds
from tests.support.selection import Lists
from tests.support.slices import MAX_PART_SECONDS, SLICE_SECONDS, parse_durations, plan_slices
from tests.support.system.paths import ROOT
from tests.support.system.programs import run_command

DURATIONS = parse_durations((ROOT / "tests/durations.txt").read_text("utf-8"))
LISTS = """
oversized = ["tests/test_a.py::test_huge", "tests/docker/test_engine.py::test_huge"]
elsewhere = ["tests/server"]
divisible = []
[essential]
access = ["tests/test_a.py::test_table", "tests/test_a.py::test_table[long1]", "tests/docker"]
"""
TESTS = """
import pytest

LONG = [pytest.mark.slow, pytest.mark.long]

def test_fast(): pass
@pytest.mark.slow
@pytest.mark.parametrize("case", ["short", *(pytest.param(f"long{at}", marks=LONG) for at in range(3))])
def test_table(case): pass
@pytest.mark.slow
def test_table_with_a_longer_name(): pass
@pytest.mark.slow
@pytest.mark.parametrize("case", ["sample", pytest.param("all", marks=LONG)])
def test_huge(case): pass
"""
MODULES = ("test_a", "test_new", "docker/test_engine", "server/test_stock")


def test_the_entries_name_existing_tests():
    for entry in chain(*attrs.astuple(Lists.read(ROOT))):
        path, _, test = entry.partition("::")
        assert (ROOT / path).exists(), f"correct {entry} in tests/selection.toml"
        if test:
            function = test.partition("[")[0]
            assert f"def {function}(" in (ROOT / path).read_text("utf-8"), f"correct {entry} in tests/selection.toml"


def test_the_durations_name_existing_modules():
    missing = [module for module in DURATIONS if not (ROOT / module).exists()]
    assert not missing, "rename or remove these modules in tests/durations.txt"


def test_no_slice_is_much_longer_than_planned():
    slices = plan_slices(DURATIONS, DURATIONS, Lists.read(ROOT).is_whole)
    assert max(sum(part.seconds for part in parts) for parts in slices) < 1.1 * SLICE_SECONDS


def test_a_module_with_an_engine_is_divided_only_if_it_is_listed():
    durations = dict.fromkeys(
        ["tests/test_a.py", "tests/docker/test_b.py", "tests/docker/test_c.py"], 2 * MAX_PART_SECONDS
    )
    lists = Lists([], [], [], divisible=["tests/docker/test_c.py"])
    parts = sorted(chain(*plan_slices(durations, durations, lists.is_whole)))
    assert [(part.module, part.index, part.count) for part in parts] == [
        ("tests/docker/test_b.py", 0, 1),
        ("tests/docker/test_c.py", 0, 2),
        ("tests/docker/test_c.py", 1, 2),
        ("tests/test_a.py", 0, 2),
        ("tests/test_a.py", 1, 2),
    ]


@pytest.mark.parametrize(("text", "seeds"), [("", []), ("7", [7]), ("7-9", [7, 8, 9])])
def test_a_variable_asks_for_more_seeds(text, seeds):
    assert list(parse_seeds(text)) == seeds


@pytest.mark.parametrize("text", ["many", "9-7", "7 9"])
def test_other_values_of_the_variable_are_refused(text):
    with pytest.raises(pytest.UsageError, match="write one seed or a range"):
        parse_seeds(text)


@pytest.fixture
def run_pytest(tmp_path):
    """Runs pytest in a project with three slices, and returns its output and the tests that have passed."""
    for module in MODULES:
        path = tmp_path / f"tests/{module}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests\nmarkers = slow\n long")
    (tmp_path / "tests/selection.toml").write_text(LISTS)
    (tmp_path / "tests/durations.txt").write_text(f"tests/test_a.py {2 * SLICE_SECONDS}\ntests/test_gone.py 9\n")

    def run(*arguments):
        plugins = ["--disable-plugin-autoload", "-pxdist.plugin", "-ptests.support.selection"]
        command = ["env", f"PYTHONPATH={ROOT}", sys.executable, "-m", "pytest", *plugins, "-rp", *arguments]
        output = run_command(command, cwd=tmp_path).stdout
        return output, sorted(re.findall(r"^PASSED tests/(.*)", output, re.MULTILINE))

    return run


@pytest.mark.slow
def test_each_slow_test_is_in_one_selection(run_pytest):
    essential, oversized = run_pytest("--essential")[1], run_pytest("--oversized")[1]
    assert essential == [
        "docker/test_engine.py::test_huge[sample]",
        "docker/test_engine.py::test_table[short]",
        "docker/test_engine.py::test_table_with_a_longer_name",
        "test_a.py::test_table[long1]",
        "test_a.py::test_table[short]",
    ]
    everything = run_pytest("-mslow", "--ignore=tests/server")[1]
    # The tests of a module with an engine build on each other, so they also run beside its essential or oversized ones.
    with_engine = [test for test in everything if test.startswith("docker/")]
    assert oversized == [*with_engine, "test_a.py::test_huge[all]"]
    sliced = [test for number in "123" for test in run_pytest("--slice", number)[1]]
    others = [test for test in essential + oversized if test not in with_engine]
    assert sorted([*sliced, *others, "docker/test_engine.py::test_huge[all]"]) == everything


@pytest.mark.slow
def test_a_slice_prints_its_selection_and_the_command_that_repeats_it(run_pytest):
    output, passed = run_pytest("--slice=3002", "-n1")
    assert "slice 2 of 3; to repeat it: sudo SLICE=2 .ci/run slice" in output
    assert " s  tests/test_a.py, part " in output
    assert passed == run_pytest("--slice=2")[1] != []


@pytest.mark.slow
def test_a_run_records_the_durations_of_its_modules(run_pytest, tmp_path):
    waiting = TESTS.replace("name(): pass", "name(): import time; time.sleep(2)")
    (tmp_path / "tests/test_new.py").write_text(waiting)
    run_pytest("--record-durations", "-n1", "tests/test_new.py")
    durations = parse_durations((tmp_path / "tests/durations.txt").read_text())
    assert durations.pop("tests/test_new.py") >= 2
    assert durations == {"tests/test_a.py": 2 * SLICE_SECONDS}
