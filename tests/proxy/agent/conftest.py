"""A control plane that is up, and a maker of agents."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from meshd.net.memory import MemoryNetwork
from tests.proxy.agent.harness import AgentHarness, Clock, ControlHarness, make_agent, snapshot


@pytest.fixture
def network() -> MemoryNetwork:
    return MemoryNetwork()


@pytest.fixture
async def clock(autojump_clock: trio.testing.MockClock) -> Clock:
    return Clock()


@pytest.fixture
async def control(network: MemoryNetwork, clock: Clock, tmp_path: Path, nursery: trio.Nursery) -> ControlHarness:
    harness = ControlHarness(network, tmp_path / "control", clock)
    await harness.start(nursery)
    harness.publish(reviews=snapshot("one"), ratings=snapshot("for-ratings"))
    return harness


@pytest.fixture
def launch(network: MemoryNetwork, clock: Clock, nursery: trio.Nursery) -> Callable[..., AgentHarness]:
    def launch(**options: object) -> AgentHarness:
        harness = make_agent(network, clock, **options)  # type: ignore[arg-type]
        nursery.start_soon(harness.run)
        return harness

    return launch
