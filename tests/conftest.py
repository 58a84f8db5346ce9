"""What holds for every test: how many examples Hypothesis tries, and what is not done twice.

`make test` and `make test-slow` try a part of each property's examples, the same ones in each run. `make test-long`
tries all of them, and chooses them at random.
"""

from __future__ import annotations

import functools
import gc
import itertools
import os
import re
import signal
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from io import BytesIO
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import HTTPDefaultErrorHandler, Request

import pytest
import trio
import typer.testing
from _pytest.assertion import rewrite
from hypothesis import settings
from hypothesis.internal import charmap
from hypothesis.internal.conjecture import providers
from hypothesis.internal.intervalsets import IntervalSet

from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.config.kinds.conversion import Converter
from meshd.internals.bytecode import BYTECODE
from meshd.net import open_files
from meshd.net.timers import Timers
from tests.support.builders.pki import TestCa, make_ca
from tests.support.fakes.console import Console
from tests.support.wakeups import BROKEN_PROMISES
from tools.changes import ALL_SLOW

pytest_plugins = [
    "tests.support.builders.corpus",
    "tests.support.bugs",
    "tests.support.budget",
    "tests.support.groups",
    "tests.support.mesh.networks",
    "tests.support.overhead",
    "tests.support.reports",
    "tests.support.samples",
    "tests.support.selection",
]

THOROUGH = "thorough"
PART = 8
FEWEST = 5
LONG_TIMEOUT = 1800
TESTS = Path(__file__).parent
EXAMPLES = f"{TESTS.parent / 'examples'}{os.sep}"

# Modules that `make test-slow` and `make test-long` need: some import the marks of another module.
SOME_SLOW = re.compile(r"mark\.(slow|long|sample|fast_sample)\b|import .*\bpytestmark\b")

# As it is, but every property has all of its examples: `pytest -m hypothesis --hypothesis-profile=thorough`.
# How long an example takes says more of the machine than of the property.
settings.register_profile(THOROUGH, settings(deadline=None, derandomize=False))
settings.load_profile(THOROUGH)

# Without bytecode each program that a test starts, and each worker, would compile all of meshd first.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# The Kubernetes API server and other Go programs then need a fifth less CPU time.
os.environ.setdefault("GOGC", "400")

# meshd, curl and urllib would send the requests of tests to the developer's forward proxy.
for _variable in [name for name in os.environ if re.fullmatch(r"(https?|all|no|grpc)_proxy", name.lower())]:
    del os.environ[_variable]

# Who is started in the background ignores Ctrl-C, and all that it starts does, too; tests end programs by it.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN and threading.current_thread() is threading.main_thread():
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Many tests leave the files of a program open, and macOS begins with a limit of 256.
open_files.raise_limit()

# What tests write need not outlive a power failure, and waiting for the disk takes more time than most of them.
os.fsync = lambda descriptor: None

# To make a command line of the program's flags takes far longer than most of what tests do with it.
typer.testing._get_command = functools.cache(typer.testing._get_command)


# `st.text()` asks which characters UTF-8 has, and trying all of them takes five seconds in a fresh clone.
_encodable = charmap.intervals_from_codec
_utf8 = (IntervalSet(((0, 0xD7FF), (0xE000, sys.maxunicode))), IntervalSet())
charmap.intervals_from_codec = lambda codec: _utf8 if codec == "utf-8" else _encodable(codec)


# An HTTPError keeps its connection open until somebody reads it. Most tests only want its status, and the warning of an
# unclosed socket would come in another test, when the collector finds it.
def _raise_with_body(self: object, request: Request, answer: Any, code: int, reason: str, headers: Any) -> None:
    with answer:
        body = BytesIO(answer.read())
    raise HTTPError(request.full_url, code, reason, headers, body)


HTTPDefaultErrorHandler.http_error_default = _raise_with_body

# A program has few converters, but the tests create hundreds, and each would prepare all resource classes again.
_init_converter = Converter.__init__
_shapes: dict[bool, dict[Any, Any]] = {False: {}, True: {}}


def _init_with_shared_shapes(self: Converter, *, protobuf: bool = False) -> None:
    _init_converter(self, protobuf=protobuf)
    self._shapes = _shapes[protobuf]


Converter.__init__ = _init_with_shared_shapes

# Failed assertions in helpers show their values, too.
pytest.register_assert_rewrite("tests.support.mesh", "tests.support.servers")

# Only `make test-tutorials` names this folder.
collect_ignore = ["tutorials"]

# The collector would look at all tests again and again while their number grows.
gc.disable()
_finished = itertools.count(1)


def whole_suite(config: pytest.Config) -> bool:
    return config.args_source is pytest.Config.ArgsSource.TESTPATHS


@functools.cache
def is_needed(path: Path, marks: str) -> bool:
    """Whether a module can have tests with these marks (`pytest -m`). An import takes far longer than this search."""
    if marks == "not slow":
        return not ALL_SLOW.search(path.read_text("utf-8"))
    if marks.startswith("slow") and "or" not in marks.split():
        return bool(SOME_SLOW.search(path.read_text("utf-8")))
    return True


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if collection_path.suffix == ".py" and collection_path.name.startswith("test_") and whole_suite(config):
        return None if is_needed(collection_path, config.option.markexpr) else True
    return None


def pytest_sessionstart(session: pytest.Session) -> None:
    """Use the stored methods of attrs classes, as the program does."""
    BYTECODE.recall(collects=False)
    # The controller of pytest-xdist collects nothing, and must close the file, too.
    session.config.add_cleanup(BYTECODE.keep)


def pytest_collection(session: pytest.Session) -> None:
    """Divide the compilation of the tests among the workers: each would compile all of them in a fresh clone."""
    worker = getattr(session.config, "workerinput", None)
    if worker is None or not whole_suite(session.config):
        return
    state = session.config.stash[rewrite.assertstate_key]
    is_ignored = session.config.hook.pytest_ignore_collect
    own = slice(int(worker["workerid"].removeprefix("gw")), None, worker["workercount"])
    for path in sorted(TESTS.rglob("test_*.py"))[own]:
        compiled = path.parent / "__pycache__" / f"{path.stem}{rewrite.PYC_TAIL}"
        if not compiled.exists() and not is_ignored(collection_path=path, config=session.config):
            compiled.parent.mkdir(exist_ok=True)
            digest, code = rewrite._rewrite_test(path, session.config)
            rewrite._write_pyc(state, code, digest, compiled)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    is_thorough = config.getoption("--hypothesis-profile") == THOROUGH
    for item in items:
        # They are for readers, whom a mark would only puzzle; the fast suite plays the same stories in tests/journeys.
        if str(item.path).startswith(EXAMPLES):
            item.add_marker(pytest.mark.slow)
        # So `-m "not slow"` leaves them out, too.
        if item.get_closest_marker("long"):
            item.add_marker(pytest.mark.slow)
        if (is_thorough or item.get_closest_marker("long")) and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(LONG_TIMEOUT))
    if is_thorough:
        return
    # Hypothesis also tries the constants of all loaded modules, and these depend on the tests that ran before.
    providers._get_local_constants = providers.Constants
    properties = {
        item.function for item in items if isinstance(item, pytest.Function) and hasattr(item.function, "hypothesis")
    }
    for test in properties:
        full = test._hypothesis_internal_use_settings
        examples = max(full.max_examples // PART, min(full.max_examples, FEWEST))
        test._hypothesis_internal_use_settings = settings(full, max_examples=examples, derandomize=True, database=None)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--trio-seed", type=int, help="the seed for the random order in which Trio runs its tasks")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Trio shuffles the tasks of each round. With a seed, a test has the same order alone and among other tests."""
    if (seed := item.config.getoption("--trio-seed")) is not None:
        trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING = True
        trio._core._run._r.seed(f"{seed} {item.nodeid}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Iterator[None]:
    BROKEN_PROMISES.clear()
    # Only tests with a proxy load this module, which imports much of meshd.
    if agreement := sys.modules.get("tests.support.agreement"):
        agreement.WATCHED.clear()
    try:
        yield
    except pytest.skip.Exception as skip:
        # pytest-trio replaces the skip of an async test with one that has no reason.
        cause = skip.__context__
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        raise cause if isinstance(cause, pytest.skip.Exception) else skip from None
    assert not BROKEN_PROMISES
    if agreement:
        agreement.check_agreement()


def pytest_collection_finish() -> None:
    # This imports most of meshd, which the controller of pytest-xdist does not need.
    from tests.support import recompilation

    recompilation.install()
    BYTECODE.keep()
    # Modules and tests stay to the end: the collector need not look at them again and again.
    gc.freeze()
    gc.enable()
    # `make coverage` measures the workers of pytest-xdist, but not the programs that tests start.
    os.environ.pop("COVERAGE_PROCESS_CONFIG", None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Reports and the contents of caches stay to the end, too. One collection of them would take seconds."""
    # A collection is cheapest right after a test, when most of its objects are garbage and still in the CPU's cache.
    gc.set_threshold(20_000 if item.get_closest_marker("slow") else 300_000, 20, 20)
    result = yield
    if next(_finished) % 100 == 0:
        gc.collect()
        gc.freeze()
    elif gc.get_count()[0] > 2000:
        gc.collect(0)
    return result


def pytest_sessionfinish() -> None:
    """Save the data of `make coverage` now, because pytest-xdist kills a worker that needs ten seconds to exit."""
    coverage = sys.modules.get("coverage")
    if coverage and (measurement := coverage.Coverage.current()):
        measurement.save()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if terminalreporter.stats.get("skipped") and not terminalreporter.hasopt("s"):
        terminalreporter.line("Skipped tests need other programs or data. ARGS=-rs shows the reasons.")


@pytest.fixture
def console() -> Iterator[Console]:
    """A fake console of a control plane, on loopback."""
    with Console() as server:
        yield server


@pytest.fixture
def mesh_options() -> dict[str, Any]:
    """The tests of a mesh also pass on a busy machine: the limit in real time only ends a test that hangs."""
    return {"patience": 240.0}


@pytest.fixture
def timers(nursery: trio.Nursery) -> Timers:
    timers = Timers()
    nursery.start_soon(timers.run)
    return timers


@pytest.fixture
async def deps() -> AsyncIterator[ProcessDependencies]:
    """The surroundings of a real process, with its sockets."""
    async with open_dependencies() as deps:
        yield deps


@pytest.fixture(scope="session")
def ca() -> TestCa:
    return make_ca()
