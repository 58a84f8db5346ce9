"""An agent's door over memory connections."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from functools import partial

import pytest
import trio

from meshd.certs.workload_api.attestation import AttestedCaller
from meshd.certs.workload_api.server import WorkloadApiServer
from meshd.net.http.h2.client import H2ClientConnection
from meshd.net.timers import Timers
from tests.certs.workload_api.rig import Ring, Visitor, visit

Visit = Callable[[AttestedCaller], Awaitable[H2ClientConnection]]


@pytest.fixture
def ring() -> Ring:
    return Ring(time.time())


@pytest.fixture
async def visiting(ring: Ring, nursery: trio.Nursery) -> Visit:
    timers = Timers()
    nursery.start_soon(timers.run)
    return partial(visit, WorkloadApiServer(ring, timers, lambda: ring.now), timers, nursery)


@pytest.fixture
async def client(visiting: Visit) -> H2ClientConnection:
    return await visiting(Visitor())
