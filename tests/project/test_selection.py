"""Each slow or long test is essential, in the slices, or on a list of those that run elsewhere."""

import re
import sys
from collections import Counter
from itertools import chain, pairwise, product

import attrs
import pytest

from tests.support.features import needs_all_features
from tests.support.seeds import parse_seeds
from tests.support.selection import Lists
from tests.support.slices import PERIOD, choose_cases, parse_durations
from tests.support.system.paths import ROOT
from tests.support.system.programs import run_command

DURATIONS = parse_durations((ROOT / "tests/durations.txt").read_text("utf-8"))
LISTS = """
oversized = ["tests/test_a.py::test_huge", "tests/docker/test_engine.py::test_huge"]
elsewhere = ["tests/server"]
expensive = ["tests/test_expensive.py"]
divisible = ["tests/applications"]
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
MODULES = ("test_a", "test_new", "test_expensive", "applications/test_app", "docker/test_engine", "server/test_stock")
OPTIONS = ["--disable-plugin-autoload", "-pxdist.plugin", "-ptests.support.selection", "-rp"]
MAX_SHARE_SECONDS = 1200
"""Of the recorded durations in one slice. Four workers on two cores need about six minutes for it."""


@needs_all_features
def test_the_entries_name_existing_tests():
    for entry in chain(*attrs.astuple(Lists.read(ROOT))):
        path, _, test = entry.partition("::")
        assert (ROOT / path).exists(), f"correct {entry} in tests/selection.toml"
        if test:
            function = test.partition("[")[0]
            assert f"def {function}(" in (ROOT / path).read_text("utf-8"), f"correct {entry} in tests/selection.toml"


@needs_all_features
def test_the_durations_name_existing_modules():
    missing = [module for module in DURATIONS if not (ROOT / module).exists()]
    assert not missing, "rename or remove these modules in tests/durations.txt"


def test_the_period_is_long_enough_for_all_tests():
    assert sum(DURATIONS.values()) / PERIOD < MAX_SHARE_SECONDS, "raise PERIOD, also in docs/develop/ci.md"


def choose_for_period(short_count, long_count, *, needs_case, first=0, module="tests/test_a.py"):
    """The cases of consecutive slices. Short cases are numbers from 0, and long ones are negative."""
    short, long = list(range(short_count)), list(range(-long_count, 0))
    numbers = range(first, first + PERIOD)
    return [choose_cases(module, number, short=short, long=long, needs_case=needs_case) for number in numbers]


@pytest.mark.parametrize("needs_case", [True, False])
@pytest.mark.parametrize("first", [0, 5371])
def test_each_case_runs_within_the_period(needs_case, first):
    for short, long in product([0, 1, 3, PERIOD - 1, PERIOD, PERIOD + 1, 100], repeat=2):
        slices = choose_for_period(short, long, needs_case=needs_case, first=first)
        assert set(chain(*slices)) == set(range(-long, short))


@pytest.mark.parametrize(("short", "long"), [(3, 0), (0, 3), (2, 1), (100, 100)])
def test_each_slice_has_a_case_of_a_module_and_the_next_slice_has_others(short, long):
    slices = choose_for_period(short, long, needs_case=True)
    assert all(slices)
    assert all(set(earlier).isdisjoint(later) for earlier, later in pairwise(slices))


def test_a_long_case_runs_once_in_a_period_if_its_module_has_a_short_one():
    assert Counter(chain(*choose_for_period(1, 2, needs_case=True))) == {0: PERIOD, -1: 1, -2: 1}


def test_a_module_that_needs_no_case_runs_each_once_at_even_intervals():
    slices = choose_for_period(1, 1, needs_case=False)
    first, second = (number for number, cases in enumerate(slices) if cases)
    assert second - first == PERIOD // 2


def test_the_long_cases_of_different_modules_are_in_different_slices():
    counts = Counter()
    for index in range(PERIOD):
        slices = choose_for_period(1, 1, needs_case=True, module=f"tests/test_{index}.py")
        counts.update(number for number, cases in enumerate(slices) if -1 in cases)
    assert max(counts.values()) <= 5


@pytest.mark.parametrize(("text", "seeds"), [("", []), ("7", [7]), ("7-9", [7, 8, 9])])
def test_a_variable_asks_for_more_seeds(text, seeds):
    assert list(parse_seeds(text)) == seeds


@pytest.mark.parametrize("text", ["many", "9-7", "7 9"])
def test_other_values_of_the_variable_are_refused(text):
    with pytest.raises(pytest.UsageError, match="write one seed or a range"):
        parse_seeds(text)


@pytest.fixture
def project(tmp_path):
    for module in MODULES:
        path = tmp_path / f"tests/{module}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests\nmarkers = slow\n long")
    (tmp_path / "tests/selection.toml").write_text(LISTS)
    (tmp_path / "tests/durations.txt").write_text("tests/test_new.py 700\ntests/test_gone.py 9\n")
    return tmp_path


def run_python(project, *arguments):
    result = run_command(["env", f"PYTHONPATH={ROOT}", sys.executable, *arguments], cwd=project)
    return result.stdout + result.stderr


def passed_tests(output):
    return re.findall(r"^PASSED tests/(.*)", output, re.MULTILINE)


def run_pytest(project, *arguments):
    """The tests that have passed."""
    return sorted(passed_tests(run_python(project, "-m", "pytest", *OPTIONS, *arguments)))


def run_slices(project):
    """The tests of each slice in a period, in their order. One process runs all, because its start takes longest."""
    script = f"import pytest\nfor number in range({PERIOD}): pytest.main([*{OPTIONS}, f'--slice={{number}}'])"
    return [passed_tests(output) for output in run_python(project, "-c", script).split("test session starts")[1:]]


def of_module(tests, module):
    return [test for test in tests if test.startswith(f"{module}.py")]


@pytest.mark.slow
def test_each_slow_test_is_in_one_selection(project):
    essential, oversized = run_pytest(project, "--essential"), run_pytest(project, "--oversized")
    assert essential == [
        "docker/test_engine.py::test_huge[sample]",
        "docker/test_engine.py::test_table[short]",
        "docker/test_engine.py::test_table_with_a_longer_name",
        "test_a.py::test_table[long1]",
        "test_a.py::test_table[short]",
    ]
    everything = run_pytest(project, "-mslow", "--ignore=tests/server")
    # The tests of a module with an engine build on each other, so they also run beside its essential or oversized ones.
    with_engine = of_module(everything, "docker/test_engine")
    assert oversized == [*with_engine, "test_a.py::test_huge[all]"]
    sliced = set(chain(*run_slices(project)))
    others = [test for test in essential + oversized if test not in with_engine]
    assert sorted([*sliced, *others, "docker/test_engine.py::test_huge[all]"]) == everything


@pytest.mark.slow
def test_what_each_slice_has_of_each_kind_of_module(project):
    slices = run_slices(project)
    assert len(slices) == PERIOD
    for tests in slices:
        assert of_module(tests, "test_new")
        with_engine, divided = of_module(tests, "docker/test_engine"), of_module(tests, "applications/test_app")
        assert (len(with_engine), len(divided)) in {(6, 0), (0, 1)}
        # The module stays in the order of its file.
        assert with_engine[:1] in ([], ["docker/test_engine.py::test_table[short]"])
    # The first module has a case in each run anyway, and the second is too expensive for that.
    for module in ("test_a", "test_expensive"):
        assert set(Counter(of_module(chain(*slices), module)).values()) == {1}


@pytest.mark.slow
def test_a_slice_begins_with_its_longest_tests(project):
    slices = [tests for tests in run_slices(project) if any("test_new.py::test_table[long" in test for test in tests)]
    assert [tests[0].partition("[")[0] for tests in slices] == ["test_new.py::test_table"] * 3


@pytest.mark.slow
def test_workers_agree_on_a_slice_and_it_prints_the_command_that_repeats_it(project):
    output = run_python(project, "-m", "pytest", *OPTIONS, "--slice=3002", "-n2")
    assert "slice 3002; to repeat it: sudo SLICE=3002 .ci/run slice" in output
    assert sorted(passed_tests(output)) == run_pytest(project, "--slice=3002") != []


@pytest.mark.slow
def test_a_run_records_the_durations_of_its_modules(project):
    waiting = TESTS.replace("name(): pass", "name(): import time; time.sleep(2)")
    (project / "tests/test_a.py").write_text(waiting)
    run_pytest(project, "--record-durations", "-n1", "tests/test_a.py")
    durations = parse_durations((project / "tests/durations.txt").read_text())
    assert durations.pop("tests/test_a.py") >= 2
    assert durations == {"tests/test_new.py": 700}


@pytest.mark.slow
def test_a_slice_cannot_be_recorded(project):
    output = run_python(project, "-m", "pytest", *OPTIONS, "--slice=1", "--record-durations")
    assert "name the modules to record" in output
