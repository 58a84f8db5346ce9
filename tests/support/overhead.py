"""A plugin that reduces the work of pytest for each test, which is more than that of most tests.

It uses private parts of pytest, whose version is locked. ``tests/project/test_plugins.py`` checks the results.
"""

import functools
import logging

import pytest
from _pytest.logging import catching_logs
from _pytest.python import DirectParamFixtureDef

_catch_all_logs = catching_logs.__enter__


def _catch_root_logs(self):
    """pytest would search all loggers six times per test for those that do not propagate. meshd has none."""
    if self.level is not None:
        return _catch_all_logs(self)
    logging.root.addHandler(self.handler)
    self.attached_loggers.append(logging.root)
    return self.handler


def pytest_collection_finish(session):
    catching_logs.__enter__ = _catch_root_logs
    # All conftest modules are loaded, so the hooks of a path no longer change.
    session.gethookproxy = functools.cache(session.gethookproxy)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """Pass the values of ``parametrize`` directly. pytest would set up and tear down a fixture for each."""
    if hasattr(item, "callspec"):
        for name, value in item.callspec.params.items():
            fixture = item._fixtureinfo.name2fixturedefs[name][-1]
            if isinstance(fixture, DirectParamFixtureDef) and fixture.scope == "function":
                item.funcargs[name] = value
