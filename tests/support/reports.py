"""A plugin: the workers of pytest-xdist send one report for a fast test, unless its setup or teardown fails.

They would send five messages, and these would need a seventh of the time of ``make test``.
"""

from _pytest.runner import runtestprotocol


def pytest_runtest_protocol(item, nextitem):
    if not hasattr(item.config, "workerinput") or item.get_closest_marker("slow"):
        return None
    for report in runtestprotocol(item, log=False, nextitem=nextitem):
        if report.when == "call" or not report.passed:
            # The controller does not read them.
            report.keywords = {}
            item.ihook.pytest_runtest_logreport(report=report)
    return True
