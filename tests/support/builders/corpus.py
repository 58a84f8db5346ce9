"""The test data of Istio and of the Gateway API, and the plugin for the mark ``corpus``.

``MESHD_CORPUS`` names the directory: see docs/develop/tests.md. Only marked tests see this variable, so any other code
that reads the data fails, also in a child process.
"""

from __future__ import annotations

import functools
import json
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest

VARIABLE = "MESHD_CORPUS"
NO_CORPUS = f"{VARIABLE} does not name Istio's test data: see docs/develop/tests.md"
NO_EXPECTATIONS = f"{VARIABLE} has only the public data, without expectations/: see docs/develop/tests.md"
UNMARKED = (
    "Only a test with @pytest.mark.corpus can read Istio's data. "
    "Use @corpus_cases for parameters, and @corpus_cache instead of a fixture that tests share."
)

# Tests change the working directory.
_DIRECTORY = str(Path(os.environ[VARIABLE]).absolute()) if os.environ.get(VARIABLE) else ""


def _root() -> Path:
    if not os.environ.get(VARIABLE):
        pytest.fail(UNMARKED)
    return Path(os.environ[VARIABLE])


def corpus_path(relative: str) -> Path:
    """A file or directory of the data."""
    root = _root()
    if relative.startswith("expectations/") and (root / "istio").exists() and not (root / "expectations").exists():
        # No public repository has these files, so their absence is no mistake of the user.
        pytest.skip(NO_EXPECTATIONS)
    if not (root / relative).exists():
        pytest.fail(f"{root / relative} is missing: complete the data, or unset {VARIABLE}", pytrace=False)
    return root / relative


def expectations(name: str) -> Any:
    """A table of Istio's tests."""
    return json.loads(corpus_path(f"expectations/{name}.json").read_bytes())


def corpus_cache(function: Callable[..., Any]) -> Callable[..., Any]:
    """``functools.cache`` for a function that reads the data. A cached result needs the mark, too."""
    cached = functools.cache(function)
    return functools.wraps(function)(lambda *arguments: _root() and cached(*arguments))


def corpus_cases(names: str, read_cases: Callable[[], Iterable[Any]], ids: Callable[[Any], str] | None = None) -> Any:
    """Marks a test, and parametrizes it from the data. Without cases, one test is skipped or fails with the reason."""
    try:
        with _access(is_allowed=True):
            cases = list(read_cases()) or pytest.fail("The data has no cases for this test.", pytrace=False)
    except (pytest.fail.Exception, pytest.skip.Exception) as outcome:
        cases = [pytest.param(*(None for _ in names.split(",")), id="no cases", marks=pytest.mark.corpus(outcome))]
    return lambda test: pytest.mark.corpus(pytest.mark.parametrize(names, cases, ids=ids)(test))


@contextmanager
def _access(*, is_allowed: bool) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if is_allowed and _DIRECTORY:
            patch.setenv(VARIABLE, _DIRECTORY)
        else:
            patch.delenv(VARIABLE, raising=False)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Iterator[None]:
    with _access(is_allowed=False):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef[Any]) -> Iterator[None]:
    """A shared fixture would pass the data on to tests without the mark."""
    with nullcontext() if fixturedef.scope == "function" else _access(is_allowed=False):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    with _access(is_allowed=item.get_closest_marker("corpus") is not None):
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for mark in item.iter_markers("corpus"):
        if not _DIRECTORY:
            pytest.skip(NO_CORPUS)
        for outcome in mark.args:
            raise outcome
