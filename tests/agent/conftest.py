"""A control plane that is up, and a maker of agents."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from meshd.net.memory import MemoryNetwork
from tests.support.mesh.control import Launch, RunningAgent, RunningControl, WallClock, make_agent, snapshot


@pytest.fixture
def virtual_time(request: pytest.FixtureRequest, autojump_clock: trio.testing.MockClock) -> None:
    """Lets a fixture request virtual time: pytest-trio itself uses only a clock among the parameters of a test."""

    def run(test, **options):
        return trio.run(test, **options | {"clock": autojump_clock})

    request.node.add_marker(pytest.mark.trio(run=run), append=False)


@pytest.fixture
def network() -> MemoryNetwork:
    return MemoryNetwork()


@pytest.fixture
async def clock(virtual_time: None) -> WallClock:
    return WallClock()


@pytest.fixture
async def control(network: MemoryNetwork, clock: WallClock, tmp_path: Path, nursery: trio.Nursery) -> RunningControl:
    running = RunningControl(network, tmp_path / "control", clock)
    await running.start(nursery)
    running.publish(reviews=snapshot("one"), ratings=snapshot("for-ratings"))
    return running


@pytest.fixture
def launch(network: MemoryNetwork, clock: WallClock, nursery: trio.Nursery) -> Callable[..., RunningAgent]:
    def launch(control: RunningControl | None = None, /, **options: object) -> RunningAgent:
        """Start an agent; with ``control``, it has the roots of this control plane and by default a new token."""
        if control is not None:
            options = {"trust_bundle": control.authority.bundle.pem} | options
            if "token" not in options:
                options["token"] = control.token()
        running = make_agent(network, clock, **options)  # type: ignore[arg-type]
        nursery.start_soon(running.run)
        return running

    return launch


@pytest.fixture
def start_control(network: MemoryNetwork, clock: WallClock, tmp_path: Path, nursery: trio.Nursery):
    async def start(name: str = "control", **options: object) -> RunningControl:
        control = RunningControl(network, tmp_path / name, clock, **options)
        await control.start(nursery)
        control.publish(reviews=snapshot("one"))
        return control

    return start


@pytest.fixture
async def sidecar(control: RunningControl, launch: Launch) -> RunningAgent:
    """An agent that has joined and has its first configuration."""
    sidecar = launch(control)
    await trio.sleep(1)
    return sidecar
