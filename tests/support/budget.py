"""A plugin that names the fast tests above their CPU budget. It fails no test, because times depend on the machine."""

import os
import time
from collections import Counter

import pytest

MAX_CPU_TIME = 0.1
MAX_ROWS = 5
_CPU_TIME = pytest.StashKey[float]()


def cpu_time():
    """That of this process, and of its child processes that have ended."""
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


def pytest_addoption(parser):
    parser.addoption("--cpu-report", action="store_true", help="name all fast tests above their CPU budget")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    item.stash[_CPU_TIME] = cpu_time()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.when == "call" and not item.get_closest_marker("slow"):
        report.cpu_time = cpu_time() - item.stash[_CPU_TIME]
    return report


def pytest_terminal_summary(terminalreporter, exitstatus, config):
    times = {each.nodeid: each.cpu_time for each in terminalreporter.getreports("passed") if hasattr(each, "cpu_time")}
    excess = Counter({test: seconds for test, seconds in times.items() if seconds > MAX_CPU_TIME})
    is_whole = config.getoption("--cpu-report")
    # A failure is more important, and a short run mostly measures imports.
    if not excess or exitstatus or not (is_whole or config.args_source is pytest.Config.ArgsSource.TESTPATHS):
        return
    terminalreporter.line(
        f"The fast tests needed {sum(times.values()):.0f} s of CPU time. Above the budget of {MAX_CPU_TIME} s: "
        f"{len(excess)} with {excess.total():.0f} s.{'' if is_whole else ' ARGS=--cpu-report names all.'}"
    )
    for test, seconds in excess.most_common(None if is_whole else MAX_ROWS):
        terminalreporter.line(f"{seconds:6.2f} s  {test}")
