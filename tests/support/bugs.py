"""A plugin: a bug that meshd survives still fails the test, also in a process that inherits the environment."""

import os
import tempfile
from pathlib import Path

import pytest

from meshd.net.owners import BUG_FILE_VARIABLE

_FILE = pytest.StashKey[Path]()


def pytest_configure(config):
    descriptor, name = tempfile.mkstemp(prefix="meshd-bugs-")
    # Some tests start programs as another user.
    os.fchmod(descriptor, 0o622)
    os.close(descriptor)
    path = config.stash[_FILE] = Path(name)
    os.environ[BUG_FILE_VARIABLE] = name
    config.add_cleanup(lambda: path.unlink(missing_ok=True))


def _take(config):
    path = config.stash[_FILE]
    if not path.stat().st_size:
        return ""
    text = path.read_text(errors="replace")
    os.truncate(path, 0)
    return text


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item):
    yield
    if (text := _take(item.config)) and "expected_bugs" not in getattr(item, "fixturenames", ()):
        pytest.fail(f"meshd reported a bug (if this is intended, use `expected_bugs`):\n{text[:20_000]}", pytrace=False)


@pytest.fixture
def expected_bugs(request):
    """Allows bugs. It is a function that returns the tracebacks since its last call."""
    return lambda: _take(request.config)
