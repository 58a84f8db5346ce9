"""Commands start without garbage collection. Those that can run for hours must not keep their garbage."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
import trio
from typer.testing import CliRunner

from meshd.cli import test as test_command
from meshd.cli.clients import runner as clients
from meshd.cli.commands import build_application
from meshd.cli.top import screen
from meshd.errors import StartError
from meshd.testing.cases import runner
from meshd.testing.cases.results import SuiteResult
from tests.support.features import needs_features


@pytest.fixture(autouse=True)
def _without_collection() -> Iterator[None]:
    was_enabled = gc.isenabled()
    gc.disable()
    yield
    (gc.enable if was_enabled else gc.disable)()


def unreachable(*_arguments):
    raise StartError("the control plane does not respond")


@needs_features("rollouts")
def test_waiting_for_a_rollout():
    from meshd.features.rollouts.cli.command import wait_for_verdict

    with pytest.raises(StartError):
        wait_for_verdict(unreachable, None, 1.0)
    assert gc.isenabled()


def test_top(monkeypatch):
    monkeypatch.setattr(screen, "open_client", unreachable)
    with pytest.raises(StartError):
        trio.run(screen.watch, None, None)
    assert gc.isenabled()


@pytest.mark.parametrize(("flags", "follows"), [([], True), (["--since", "1m"], False)])
def test_tap(monkeypatch, flags, follows):
    monkeypatch.setattr(clients, "run_async", lambda *_: None)
    assert CliRunner().invoke(build_application(["tap"]), ["tap", *flags]).exit_code == 0
    assert gc.isenabled() == follows


def test_the_mesh_of_a_suite_is_freed_before_the_next_one(monkeypatch):
    class Mesh:
        def __init__(self):
            self.cycle = self

    meshes = weakref.WeakSet()

    def run_suite(suite, _cases, _options):
        assert not meshes
        meshes.add(Mesh())
        return SuiteResult(suite)

    monkeypatch.setattr(runner, "run_suite", run_suite)
    monkeypatch.setattr("meshd.testing.cases.results.to_json", lambda _: {})
    assert test_command._run_suites([(SimpleNamespace(), ())] * 3, runner.Options(), "json", None) == 0
