"""What tests with other people's programs share."""

from __future__ import annotations

import pytest
import trio

from tests.support.mesh.sidecars import LoopbackMesh


@pytest.fixture
async def street(nursery: trio.Nursery) -> LoopbackMesh:
    return await LoopbackMesh.open(nursery)
