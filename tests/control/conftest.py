"""A control plane that is up, on virtual time where a test asks for ``autojump_clock``."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from tests.support.mesh.control import RunningControl, snapshot
from tests.support.mesh.control_client import start_control


@pytest.fixture
async def control(tmp_path: Path, nursery: trio.Nursery) -> RunningControl:
    control_plane = await start_control(tmp_path, nursery)
    control_plane.publish(reviews=snapshot("one"), ratings=snapshot("for-ratings"))
    return control_plane
