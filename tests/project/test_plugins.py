"""The plugins that change how pytest selects, runs and reports tests, in a real pytest with a worker."""

import re
import sys

import pytest

from tests.support.system.paths import ROOT
from tests.support.system.programs import run_command
from tools import skips

pytestmark = pytest.mark.slow

TESTS = """
import time, pytest

def use_cpu():
    end = time.process_time() + 0.15
    while time.process_time() < end: pass

@pytest.fixture
def bad_setup(): raise ValueError

@pytest.fixture
def bad_teardown():
    yield
    raise ValueError

def test_good_expensive(): use_cpu()
def test_good_waiting(): time.sleep(0.15)
@pytest.mark.slow
def test_good_slow(): use_cpu()
@pytest.mark.skip(reason="needs nginx")
def test_skipped(): pass
def test_fails(): assert False
def test_setup(bad_setup): pass
def test_teardown(bad_teardown): pass
"""
TABLE = """
import pytest

@pytest.mark.fast_sample(3)
@pytest.mark.parametrize("digit", "123")
@pytest.mark.parametrize("letter", "abc")
def test_table(letter, digit): pass
"""
PARAMETERS = """
import logging, pytest

@pytest.fixture
def indirect(request, direct): return request.param + direct

@pytest.mark.parametrize(("direct", "indirect", "total"), [(1, 10, 11), (2, 20, 22)], indirect=["indirect"])
def test_values(direct, indirect, total, caplog):
    logging.getLogger("meshd.some").warning("%d", direct)
    assert (indirect, caplog.messages) == (total, [str(direct)])
"""
STEPS = """
import pytest

@pytest.fixture(scope="module")
def engine(): pass

def test_first(engine): pass
def test_second(engine): assert False
"""


def run_pytest(directory, *arguments, tests=TESTS):
    (directory / "test_some.py").write_text(tests)
    plugins = ["--disable-plugin-autoload", "-pxdist.plugin", "-ptests.support.budget", "-ptests.support.reports"]
    command = [sys.executable, "-m", "pytest", *plugins, "-n1", "-q", "-omarkers=slow", *arguments]
    return run_command(["env", f"PYTHONPATH={ROOT}", *command], cwd=directory)


def test_a_worker_reports_each_failure_and_skip(tmp_path):
    done = run_pytest(tmp_path, "--junit-xml=report.xml")
    assert done.returncode == 1
    assert "1 failed, 4 passed, 1 skipped, 2 errors" in done.stdout
    results = skips.read_report(tmp_path / "report.xml")
    assert len(results) == 7
    assert skips.skipped_tests([results]) == {"test_some.test_skipped": "needs nginx"}


def test_the_report_names_a_fast_test_above_its_budget(tmp_path):
    done = run_pytest(tmp_path, "--cpu-report", "-kgood")
    assert done.returncode == 0
    assert [line.split()[-1] for line in done.stdout.splitlines() if "::" in line] == [
        "test_some.py::test_good_expensive"
    ]


def test_a_fast_sample_has_each_value_and_the_other_cases_are_slow(tmp_path):
    def cases(marks):
        done = run_pytest(tmp_path, "-ptests.support.samples", "--collect-only", "-m", marks, tests=TABLE)
        return set(re.findall(r"test_table\[(.)-(.)\]", done.stdout))

    fast, slow = cases("not slow"), cases("slow and not long")
    assert sorted(value for case in fast for value in case) == list("123abc")
    assert (len(slow), len(fast | slow)) == (6, 9)


def test_parameters_and_logs_arrive_with_less_overhead(tmp_path):
    assert "2 passed" in run_pytest(tmp_path, "-ptests.support.overhead", tests=PARAMETERS).stdout


def test_the_tests_of_a_shared_fixture_run_in_one_worker(tmp_path):
    done = run_pytest(tmp_path, "-ptests.support.groups", "--dist=loadgroup", "-n2", "-vv", tests=STEPS)
    first, second = re.findall(r"\[(gw\d)\] \[", done.stdout)
    assert first == second
