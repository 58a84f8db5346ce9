"""A plugin: with ``--dist loadgroup``, the tests that share a fixture run in the same worker."""

import functools

import pytest


def group_of(config, test):
    """The module or folder with whose tests this one shares a fixture, or else the test itself."""
    return _find_shared_fixture(config.rootpath / "tests", config.rootpath / test.partition("::")[0]) or test


@functools.cache
def _find_shared_fixture(tests, module):
    if 'scope="module"' in module.read_text("utf-8"):
        return str(module)
    for folder in module.parents:
        fixtures = folder / "conftest.py"
        if tests in folder.parents and fixtures.exists():
            text = fixtures.read_text("utf-8")
            if 'scope="package"' in text:
                return str(folder)
            if 'scope="module"' in text:
                return str(module)
    return None


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """The groups of pytest-xdist 3.8 have no effect with pytest 9.2."""
    if config.getoption("dist") != "loadgroup":
        return None
    from xdist.scheduler import LoadScopeScheduling

    class Scheduling(LoadScopeScheduling):
        def _split_scope(self, nodeid):
            return group_of(config, nodeid)

    return Scheduling(config, log)
