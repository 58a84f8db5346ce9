"""A network in memory, and one service in it; on virtual time where a test asks for ``autojump_clock``."""

from __future__ import annotations

import random
import time
from collections.abc import Callable

import pytest
import trio

from meshd.certs.tls.clients import client_tls
from meshd.net.clients.http import ClientContext
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from tests.support.fakes.backends import FakeUpstream
from tests.support.fakes.services import HOST, ServiceNetwork


class NoJitter(random.Random):
    """Makes pauses exact."""

    def random(self) -> float:
        return 1.0


@pytest.fixture
async def remote(nursery: trio.Nursery, timers: Timers) -> ServiceNetwork:
    network = MemoryNetwork()
    resolver = StaticResolver({"service": ("10.0.0.9", HOST)})
    wall_clock: Callable[[], float] = time.time
    upstream = FakeUpstream()
    found = ServiceNetwork(
        ClientContext(network, resolver, timers, NoJitter(), wall_clock, client_tls),
        network,
        resolver.names,
        nursery,
        upstream,
    )
    await found.serve(upstream)
    return found
