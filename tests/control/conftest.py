"""A control plane that is up, on virtual time where a test asks for ``autojump_clock``."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from meshd.net.memory import MemoryNetwork
from tests.support.mesh.control import RunningControl, WallClock, snapshot


@pytest.fixture
async def control(tmp_path: Path, nursery: trio.Nursery) -> RunningControl:
    control_plane = RunningControl(MemoryNetwork(), tmp_path / "control", WallClock())
    await control_plane.start(nursery)
    control_plane.publish(reviews=snapshot("one"), ratings=snapshot("for-ratings"))
    return control_plane
