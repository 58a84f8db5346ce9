"""The pytest plugin: the fixture ``mesh``, and the code that runs its tests.

A test with the fixture ``mesh`` is an ``async def``. Trio runs it with simulated time inside an open mesh,
independent of other plugins for asynchronous tests. pytest loads this module by its entry point. It imports no other
part of the mesh before a test needs one.

``mesh_seed`` is the seed, and ``mesh_options`` has other arguments of ``open_mesh``. Override or parametrize these
fixtures to change them.
"""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Awaitable, Callable, Generator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import pytest

from meshd import testing

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType

    from meshd.testing.mesh import Mesh

ORIGINAL_FUNCTION: pytest.StashKey[Callable[..., Any]] = pytest.StashKey()


class _PlainFinder:
    """Finds meshd's modules as Python does without pytest.

    pytest rewrites the assertions in the whole package of a plugin. For that, it would compile a thousand modules again.
    """

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not name.startswith("meshd."):
            return None
        others = [
            each for each in sys.meta_path if each is not self and not type(each).__module__.startswith("_pytest.")
        ]
        return next(
            filter(None, (each.find_spec(name, path, target) for each in others if hasattr(each, "find_spec"))), None
        )


_FINDER = _PlainFinder()


def pytest_addoption() -> None:
    """Put the finder before that of pytest. This is the first hook, and a ``conftest.py`` may import meshd."""
    sys.meta_path[:] = [_FINDER, *(each for each in sys.meta_path if each is not _FINDER)]


@pytest.fixture
def mesh_seed() -> int:
    """The seed of the fixture ``mesh``."""
    return 1


@pytest.fixture
def mesh_options() -> dict[str, Any]:
    """Additional arguments of ``meshd.testing.open_mesh`` for the fixture ``mesh``."""
    return {}


@pytest.fixture
def mesh(request: pytest.FixtureRequest, mesh_seed: int, mesh_options: dict[str, Any]) -> UnopenedMesh:
    """A mesh inside a test: ``meshd.testing.Mesh``, open while the test runs."""
    return UnopenedMesh(mesh_seed, {"beside": Path(request.path).parent, **mesh_options})


class UnopenedMesh:
    """The value of the fixture ``mesh`` before the test runs. A test that is not async can only use ``run``."""

    def __init__(self, seed: int, options: dict[str, Any]) -> None:
        self._seed = seed
        self._options = options

    def run(self, test: Callable[[Mesh], Awaitable[Any]]) -> Any:
        """Open the mesh, and call an async function with it. Returns the function's result."""
        __tracebackhide__ = True
        return testing.run_mesh(test, self._seed, **self._options)

    def __getattr__(self, name: str) -> NoReturn:
        __tracebackhide__ = True
        raise AttributeError(
            f"mesh.{name}: only asynchronous tests and fixtures can use the mesh: "
            "write `async def test_...(mesh)`, or in a plain test mesh.run(an_async_function)"
        )


def pytest_itemcollected(item: pytest.Item) -> None:
    """Remember the original function of each async test, before other plugins wrap it."""
    if isinstance(item, pytest.Function) and inspect.iscoroutinefunction(item.obj):
        item.stash[ORIGINAL_FUNCTION] = item.obj


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    """Run async tests that use this plugin's ``mesh``, and ignore how other plugins would run them.

    Tests with another fixture of the same name are not affected.
    """
    test = item.stash.get(ORIGINAL_FUNCTION, None)
    if test is None or not isinstance(item, pytest.Function):
        return (yield)
    if not isinstance(item.funcargs.get("mesh"), UnopenedMesh):
        return (yield)
    # The original function is called, not the wrapper of another plugin (item.obj).
    required = [name for name, each in inspect.signature(test).parameters.items() if each.default is each.empty]
    arguments = {name: item.funcargs[name] for name in required if name in item.funcargs}
    runner = _wrap_test(test)

    def runtest() -> None:
        __tracebackhide__ = True
        runner(**arguments)

    item.runtest = runtest  # type: ignore[method-assign]
    try:
        return (yield)
    finally:
        del item.runtest


def _wrap_test(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    @functools.wraps(test)
    def run(**named: Any) -> None:
        __tracebackhide__ = True
        foreign = [name for name, value in named.items() if type(value).__name__ == "TrioFixture"]
        if foreign:
            raise pytest.UsageError(
                f"pytest-trio's fixtures cannot be used together with `mesh`: {', '.join(foreign)}; "
                "open the mesh in the test instead, with open_mesh() and autojump_clock"
            )
        to_open: UnopenedMesh = named["mesh"]

        async def inside(mesh: Mesh) -> None:
            __tracebackhide__ = True
            await test(**{**named, "mesh": mesh})

        to_open.run(inside)

    # Without this, inspect would find the async function behind the wrapper.
    del run.__wrapped__
    return run
