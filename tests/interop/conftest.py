"""Proxies on loopback for tests with other programs."""

from __future__ import annotations

import pytest
import trio

from tests.support.fakes.connections import open_sockets
from tests.support.mesh.sidecars import LoopbackMesh


@pytest.fixture
async def loopback(nursery: trio.Nursery) -> LoopbackMesh:
    return LoopbackMesh(nursery, await open_sockets(nursery))
