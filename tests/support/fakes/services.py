"""A service on a network in memory, and the context with which meshd's clients call it."""

from __future__ import annotations

import time
from random import Random
from typing import Any

import attrs
import trio

from meshd.certs.tls.clients import client_tls
from meshd.net.address import Address
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.service import Service
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from tests.support.fakes.backends import FakeUpstream

HOST = "10.0.0.1"


@attrs.define(eq=False)
class ServiceNetwork:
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


def client_context(nursery: trio.Nursery, network: Any = None) -> ClientContext:
    """A context with running timers, by default on a new network in memory."""
    timers = Timers()
    nursery.start_soon(timers.run)
    return ClientContext(network or MemoryNetwork(), StaticResolver({}), timers, Random(1), time.time, client_tls)


async def serve_at(nursery: trio.Nursery, upstream: FakeUpstream, address: Address) -> ClientContext:
    """Start a service, and return a context in which clients reach it."""
    context = client_context(nursery)
    await nursery.start(upstream.run, context.network, address)
    return context
