"""The plugins that change pytest's reports, in a real pytest with a worker."""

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


def run_pytest(directory, *arguments):
    (directory / "test_some.py").write_text(TESTS)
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


def test_a_resumed_run_omits_only_what_has_passed(tmp_path):
    def run(*arguments):
        done = run_pytest(tmp_path, "-ptests.support.resume", "--resume=record", "--junit-xml=report.xml", *arguments)
        return done.returncode, {test.rpartition(".test_")[2] for test in skips.read_report(tmp_path / "report.xml")}

    (tmp_path / "tests/docker").mkdir(parents=True)
    (tmp_path / "tests/docker/test_steps.py").write_text("def test_first(): pass\ndef test_second(): assert False")
    still_open = {"skipped", "fails", "setup", "teardown", "first", "second"}
    assert run() == (1, still_open | {"good_expensive", "good_waiting", "good_slow"})
    assert run("-n0") == (1, still_open)
    assert run("-n0", "-kgood") == (0, set())
