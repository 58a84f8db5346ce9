"""The fixtures that several `conftest.py` import, because features have tests of the same kinds as the core."""

from pathlib import Path

import pytest
import trio

from tests.support.mesh.control import RunningControl, snapshot
from tests.support.mesh.control_client import start_control


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of meshd's state."""
    for name in ("HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_RUNTIME_DIR", "MESHD_RUNTIME_DIR"):
        monkeypatch.setenv(name, str(tmp_path / "home"))
    return tmp_path / "home" / "meshd"


@pytest.fixture
async def control(tmp_path: Path, nursery: trio.Nursery) -> RunningControl:
    control_plane = await start_control(tmp_path, nursery)
    control_plane.publish(reviews=snapshot("one"), ratings=snapshot("for-ratings"))
    return control_plane
