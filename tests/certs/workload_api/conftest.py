"""The Workload API of an agent, over connections in memory."""

from __future__ import annotations

import time
from functools import partial

import pytest
import trio

from meshd.certs.workload_api.server import WorkloadApiServer
from meshd.net.http.h2.client import H2ClientConnection
from meshd.net.timers import Timers
from tests.support.fakes.workload_api import ConnectCaller, FakeCaller, FakeKeyring, connect_caller


@pytest.fixture
def ring() -> FakeKeyring:
    return FakeKeyring(time.time())


@pytest.fixture
async def connect(ring: FakeKeyring, nursery: trio.Nursery, timers: Timers) -> ConnectCaller:
    return partial(connect_caller, WorkloadApiServer(ring, timers, lambda: ring.now), timers, nursery)


@pytest.fixture
async def client(connect: ConnectCaller) -> H2ClientConnection:
    return await connect(FakeCaller())
