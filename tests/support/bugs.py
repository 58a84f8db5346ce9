"""A plugin: a bug that meshd survives still fails the test, and so does a restart of a worker, Envoy or filter process.

Each process that inherits the environment appends these events to a file. Containers do not, so their logs are searched
for restarts.
"""

import glob
import os
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from meshd.net.owners import BUG_FILE_VARIABLE, RESTART_FILE_VARIABLE

_FILES = pytest.StashKey[dict[str, Path]]()
_GUARDS = {
    BUG_FILE_VARIABLE: ("meshd reported a bug", "expected_bugs"),
    RESTART_FILE_VARIABLE: ("meshd restarted a process", "expected_restarts"),
}
"""The problem, and the fixture that allows it."""
RESTART_MESSAGES = ("a new process replaces it", "the process of an adapter is replaced")
_log_searches = []


@contextmanager
def watch_logs(directory, pattern):
    """Search these files for restarts after each test, and at the end of the block."""
    seen = set()

    def search():
        lines = set()
        # In Python 3.11, `Path.glob` fails if a container is removed during the search.
        for name in glob.glob(pattern, root_dir=directory):  # noqa: PTH207
            log = directory / name
            with suppress(OSError), log.open(errors="replace") as file:
                lines.update(f"{log}: {line}" for line in file if any(text in line for text in RESTART_MESSAGES))
        if lines - seen:
            with Path(os.environ[RESTART_FILE_VARIABLE]).open("a") as file:
                file.writelines(sorted(lines - seen))
        seen.update(lines)

    _log_searches.append(search)
    try:
        yield
    finally:
        _log_searches.remove(search)
        search()


def pytest_configure(config):
    config.stash[_FILES] = {variable: _create_file(config, variable) for variable in _GUARDS}


def _create_file(config, variable):
    descriptor, name = tempfile.mkstemp(prefix="meshd-bugs-")
    # Some tests start programs as another user.
    os.fchmod(descriptor, 0o622)
    os.close(descriptor)
    path = Path(name)
    os.environ[variable] = name
    config.add_cleanup(lambda: path.unlink(missing_ok=True))
    return path


def _take(config, variable):
    path = config.stash[_FILES][variable]
    if not path.stat().st_size:
        return ""
    text = path.read_text(errors="replace")
    os.truncate(path, 0)
    return text


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item):
    yield
    for search in _log_searches:
        search()
    problems = []
    for variable, (problem, fixture) in _GUARDS.items():
        text = _take(item.config, variable)
        if text and fixture not in getattr(item, "fixturenames", ()):
            problems.append(f"{problem} (if this is intended, use `{fixture}`):\n{text[:20_000]}")
    if problems:
        pytest.fail("\n".join(problems), pytrace=False)


@pytest.fixture
def expected_bugs(request):
    """Allows bugs. It is a function that returns the tracebacks since its last call."""
    return lambda: _take(request.config, BUG_FILE_VARIABLE)


@pytest.fixture
def expected_restarts(request):
    """Allows restarts. It is a function that returns a line for each one since its last call."""
    return lambda: _take(request.config, RESTART_FILE_VARIABLE).splitlines()
