"""Machines, a shell and a cluster in which tests follow the pages of the manual, and the last part of each journey."""

from __future__ import annotations

import inspect
import tomllib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random

import pytest

from tests.support.disturbances.memory import disturbing
from tests.support.disturbances.plan import NAMES, LastPart
from tests.support.disturbances.processes import disturb_page
from tests.support.findings import Meshes
from tests.support.servers.kubernetes import kubernetes
from tests.support.system.machines import machines
from tests.support.system.pages import environ

__all__ = ["environ", "machines"]

FINDINGS = tomllib.loads(Path(__file__).with_name("findings.toml").read_text(encoding="utf-8"))


@pytest.fixture
def cluster(tmp_path):
    with kubernetes(tmp_path / "kubernetes") as started:
        yield started


SAMPLE_SHARE = 0.08
"""`make test-slow` has time for one disturbance in each scenario of a state, and in this share of the other journeys.

`--trio-seed` selects others.
"""
ENTRY_POINTS = {"mesh", "open_mesh", "play", "play_in_example_mesh", "last_part"}
"""A test with one of these names has a last part."""


def has_last_part(function) -> bool:
    return not ENTRY_POINTS.isdisjoint((*inspect.signature(function).parameters, *function.__code__.co_names))


def disturbances_of(node) -> list[str]:
    """All that the marks ``undisturbed`` of a test leave."""
    names = list(NAMES)
    for mark in node.iter_markers("undisturbed"):
        excluded = mark.args or NAMES
        assert mark.kwargs["reason"]
        assert set(excluded) <= set(NAMES)
        names = [name for name in names if name not in excluded]
    return names


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Give each journey with a mesh a second, long run with all disturbances."""
    if has_last_part(metafunc.function) and disturbances_of(metafunc.definition):
        is_long = metafunc.definition.get_closest_marker("long")
        every = pytest.param("all", marks=[pytest.mark.long, pytest.mark.timeout(900)])
        metafunc.parametrize("last_part", [every] if is_long else ["sample", every], indirect=True)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function):
    yield
    part = item.funcargs["last_part"]
    hint = "call `disturb` at the end of this journey, or give the reason with the mark `undisturbed`"
    assert part.is_reached or not part.names, hint
    item.funcargs["check_findings"]()


@pytest.fixture(autouse=True)
def check_findings(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """Each journey in ``findings.toml`` must leave a configuration without other warnings and errors than listed there."""
    node = request.node
    explained = FINDINGS.get(node.path.stem, {}).get(node.originalname)
    if explained is None or node.get_closest_marker("long"):
        return lambda: None
    meshes = Meshes(monkeypatch)

    def check() -> None:
        unexplained = [str(each) for each in meshes.problems() if each.code not in explained]
        assert not unexplained, "`meshd check` is not green: correct the finding, or explain it in findings.toml"

    return check


@pytest.fixture(autouse=True)
def last_part(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch):
    extent, node = getattr(request, "param", ""), request.node
    # A fast test has no time for it.
    names = disturbances_of(node) if node.get_closest_marker("slow") else []
    rng = Random(f"{request.config.getoption('--trio-seed')} {node.name}")
    part = LastPart(rng, names, is_sample=extent != "all")
    part.is_left_out = part.is_sample and rng.random() >= SAMPLE_SHARE and not node.get_closest_marker("state")
    if names and extent:
        monkeypatch.setattr("tests.support.system.pages.end_of_page", partial(disturb_page, part))
        open_mesh = disturbing(part, monkeypatch)
        monkeypatch.setattr("meshd.testing.runner.open_mesh", open_mesh)
        monkeypatch.setattr(request.module, "open_mesh", open_mesh, raising=False)
    yield part
    node.user_properties.append(("disturbances", " ".join(part.done)))
