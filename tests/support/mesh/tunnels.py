"""A sidecar without a mesh that opens tunnels, and its reports for the service graph."""

from __future__ import annotations

import trio
import trio.testing

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.net.http.abc import ClientStream
from meshd.net.http.headers import RequestHead
from meshd.net.memory import StaticResolver
from meshd.telemetry.graph.hosts import UnknownHosts
from meshd.telemetry.graph.reporter import ServiceGraphReporter
from tests.support.builders.snapshots import NODE
from tests.support.fakes.backends import upper_case
from tests.support.fakes.connections import begin_request, outcome, receive_body
from tests.support.mesh.engine import RunningProxy

NAMES = {"api.example": ("192.0.2.1",), "other.example": ("192.0.2.1",), "down.example": ("192.0.2.7",)}


class Sidecar:
    def __init__(self, proxy: RunningProxy) -> None:
        deps = proxy.engine.deps
        self.proxy = proxy
        self.reporter = ServiceGraphReporter(deps.registry)
        self.hosts = UnknownHosts(deps.recorder, deps.backlog.running)

    async def connect(self, authority: str) -> ClientStream:
        client = await self.proxy.client.connection(self.proxy.address("virtualOutbound"))
        stream = await begin_request(client, RequestHead(b"CONNECT", b"", authority.encode()), end=False)
        await stream.receive_head()
        return stream

    async def call(self, authority: str) -> None:
        stream = await self.connect(authority)
        await outcome(stream.send(b"\0abc"))
        await trio.sleep(1)
        await outcome(stream.send(b"", end=True))
        await outcome(receive_body(stream))
        stream.finish()

    async def report(self) -> set[tuple[str, str, str, int, int]]:
        await trio.sleep(1)
        self.proxy.engine.deps.backlog.catch_up()
        *_, pending = self.reporter.collect()
        named = self.hosts.name(pending)
        for _, confirm in named:
            confirm()
        self.rows = [row for row, _ in named]
        with_traffic = (row for row in self.rows if row.requests or row.bytes)
        return {(row.service, row.way, row.protocol, row.requests, row.errors) for row in with_traffic}


async def start_sidecar(nursery, **options) -> Sidecar:
    proxy = await RunningProxy.start(nursery, plain_snapshot(None, NODE), resolver=StaticResolver(NAMES), **options)
    await proxy.raw_upstream("192.0.2.1:443", upper_case(b""))
    return Sidecar(proxy)
