"""A plugin: the workers of pytest-xdist send one report for a fast test, unless its setup or teardown fails.

They would send five messages, and these would need a seventh of the time of ``make test``.
"""

import functools
import pickle

from _pytest.runner import runtestprotocol


@functools.cache
def _report_hook(plugins):
    # Nobody sees the terminal of a worker.
    return plugins.subset_hook_caller("pytest_runtest_logreport", [plugins.get_plugin("terminalreporter")])


def pytest_runtest_protocol(item, nextitem):
    if not hasattr(item.config, "workerinput") or item.get_closest_marker("slow"):
        return None
    for report in runtestprotocol(item, log=False, nextitem=nextitem):
        if report.when == "call" or not report.passed:
            # The controller does not read them.
            report.keywords = {}
            _report_hook(item.config.pluginmanager)(report=report)
    return True


def pytest_report_to_serializable(report):
    """The serializer of pytest-xdist is written in Python, and its time grows with the number of fields."""
    return {"pickle": pickle.dumps(report)} if report.when == "call" and report.passed else None


def pytest_report_from_serializable(data):
    if "pickle" not in data:
        return None
    report = pickle.loads(data.pop("pickle"))
    vars(report).update(data)
    return report
