"""A control plane that is up, and a maker of agents."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from meshd.net.memory import MemoryNetwork
from tests.support.mesh.control import RunningAgent, RunningControl, WallClock, make_agent, snapshot


@pytest.fixture
def network() -> MemoryNetwork:
    return MemoryNetwork()


@pytest.fixture
async def clock(autojump_clock: trio.testing.MockClock) -> WallClock:
    return WallClock()


@pytest.fixture
async def control(network: MemoryNetwork, clock: WallClock, tmp_path: Path, nursery: trio.Nursery) -> RunningControl:
    harness = RunningControl(network, tmp_path / "control", clock)
    await harness.start(nursery)
    harness.publish(reviews=snapshot("one"), ratings=snapshot("for-ratings"))
    return harness


@pytest.fixture
def launch(network: MemoryNetwork, clock: WallClock, nursery: trio.Nursery) -> Callable[..., RunningAgent]:
    def launch(**options: object) -> RunningAgent:
        harness = make_agent(network, clock, **options)  # type: ignore[arg-type]
        nursery.start_soon(harness.run)
        return harness

    return launch
