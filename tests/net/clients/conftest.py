"""A world in memory, and one service in it; on virtual time where a test asks for ``autojump_clock``."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Any

import attrs
import pytest
import trio

from meshd.certs.tls.clients import client_tls
from meshd.net.address import Address
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.service import Service
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from tests.support.fakes.backends import FakeUpstream

HOST = "10.0.0.1"


class Middle(random.Random):
    """Chance without surprises: pauses are exact."""

    def random(self) -> float:
        return 1.0


@attrs.define(eq=False)
class Place:
    """``http://service/`` is at 10.0.0.1, after an address where nobody answers."""

    context: ClientContext
    network: MemoryNetwork
    names: dict[str, Any]
    nursery: trio.Nursery
    upstream: FakeUpstream

    def client(self, url: str = "http://service", **fields: Any) -> ServiceClient:
        return ServiceClient(Service("the service", url, **fields), self.context)

    async def serve(self, upstream: Any, port: int = 80, host: str = HOST) -> None:
        await self.nursery.start(upstream.run, self.network, Address(host, port))


@pytest.fixture
async def place(nursery: trio.Nursery) -> Place:
    timers = Timers()
    nursery.start_soon(timers.run)
    network = MemoryNetwork()
    resolver = StaticResolver({"service": ("10.0.0.9", HOST)})
    wall_clock: Callable[[], float] = time.time
    upstream = FakeUpstream()
    found = Place(
        ClientContext(network, resolver, timers, Middle(), wall_clock, client_tls),
        network,
        resolver.names,
        nursery,
        upstream,
    )
    await found.serve(upstream)
    return found
