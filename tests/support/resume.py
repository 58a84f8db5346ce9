"""A plugin: with ``--resume=FILE``, a run omits the tests that have passed in earlier runs with the same file."""

from pathlib import Path

import pytest

from tests.support.groups import group_of

ON_MACHINES = ("tests/docker/", "tests/kubernetes/")
_HAS_PASSED = pytest.StashKey[bool]()


def pytest_addoption(parser):
    parser.addoption("--resume", type=Path, metavar="FILE", help="record the passed tests, and omit the recorded ones")


def pytest_configure(config):
    if path := config.getoption("--resume"):
        config.pluginmanager.register(Record(config, path.absolute()))


def unit_of(item):
    """The test or module that runs as a whole. Tests that share an engine or node continue with the same containers."""
    return group_of(item.config, item.nodeid) if item.nodeid.startswith(ON_MACHINES) else item.nodeid


def read_passed(path):
    """The tests whose last result is a pass."""
    lines = path.read_text("utf-8").splitlines() if path.exists() else []
    results = {test: result for result, _, test in (line.partition(" ") for line in lines)}
    return [test for test, result in results.items() if result == "passed"]


class Record:
    def __init__(self, config, path):
        self.path = path
        # A worker that replaces a crashed one must collect the same tests as the others.
        self.passed = config.workerinput["passed"] if hasattr(config, "workerinput") else read_passed(path)

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        node.workerinput["passed"] = self.passed

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        passed = set(self.passed)
        open_units = {unit_of(item) for item in items if item.nodeid not in passed}
        config.hook.pytest_deselected(items=[item for item in items if unit_of(item) not in open_units])
        items[:] = [item for item in items if unit_of(item) in open_units]

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        is_good = report.passed or hasattr(report, "wasxfail")
        item.stash[_HAS_PASSED] = is_good and item.stash.get(_HAS_PASSED, True)
        if report.when == "teardown":
            with self.path.open("a", encoding="utf-8") as file:
                file.write(f"{'passed' if item.stash[_HAS_PASSED] else 'open'} {item.nodeid}\n")
        return report

    def pytest_sessionfinish(self, session, exitstatus):
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self.passed:
            session.exitstatus = pytest.ExitCode.OK
