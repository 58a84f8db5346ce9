"""With original sources, each caller has its own connections to the application."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.protocol.snapshot.cluster import Endpoint, Peer
from meshd.proxy.upstream.callers import CALLER_IDLE_TIMEOUT
from meshd.proxy.upstream.endpoint import Host, HostView
from meshd.proxy.upstream.inbound import CALLED_HOST, with_original_destinations, with_original_sources
from tests.support.fakes.backends import FakeClient
from tests.support.mesh.engine import RunningProxy

APPLICATION = Address("10.0.0.5", 80)


class Callers:
    """Calls a sidecar from any address. ``sources`` has one item for each connection to the application."""

    async def start(self, nursery, protocol="http", host=CALLED_HOST):
        snapshot = with_original_destinations(plain_snapshot(Address(host, 80), Peer(), protocol))
        self.proxy = await RunningProxy.start(nursery, with_original_sources(snapshot), network=MemoryNetwork())
        await self.proxy.upstream(str(APPLICATION))
        self.proxy.network.on_wire = self._redirect
        (self.upstream,) = (each for each in self.proxy.engine.config.upstreams.values() if each.cluster.port == 80)
        self.sources = []
        return self

    def _redirect(self, wire):
        if wire.client.peer.port == 15006:
            wire.captured_from, wire.server.peer = APPLICATION, Address(self.caller, 40000)
        else:
            self.sources.append(wire.client.local.host)

    async def call(self, *callers, header=""):
        for caller in callers:
            self.caller = caller
            connection = await self.proxy.network.connect(self.proxy.address("virtualInbound"))
            await connection.send(f"GET / HTTP/1.1\r\nhost: app\r\n{header}\r\n".encode())
            assert (await connection.receive()).startswith(b"HTTP/1.1 200")
            await trio.sleep(0.01)
            connection.close()


@pytest.mark.parametrize("host", [CALLED_HOST, APPLICATION.host])
@pytest.mark.parametrize(
    ("protocol", "header", "repeats"), [("http", "", 1), ("tcp", "", 2), ("http", "authorization: NTLM abcd\r\n", 2)]
)
async def test_two_addresses_never_share_a_connection(nursery, autojump_clock, host, protocol, header, repeats):
    callers = await Callers().start(nursery, protocol, host)
    await callers.call(*["10.0.0.9", "198.51.100.7"] * 2, header=header)
    assert callers.sources == ["10.0.0.9", "198.51.100.7"] * repeats


@pytest.mark.parametrize("protocol", ["http2", ""])
async def test_two_addresses_never_share_an_http2_connection(nursery, autojump_clock, protocol):
    callers = await Callers().start(nursery, protocol)
    for caller in ["10.0.0.9", "198.51.100.7"] * 2:
        callers.caller = caller
        client = FakeClient(callers.proxy.network, nursery)
        assert (await client.get(callers.proxy.address("virtualInbound"), http2=True)).status == 200
    assert callers.sources == ["10.0.0.9", "198.51.100.7"]


@pytest.mark.parametrize("caller", ["127.0.0.1", "::1", "2001:db8::7", "254.0.0.1", "0.0.0.1"])
async def test_a_caller_without_a_usable_address_is_not_local(nursery, autojump_clock, caller):
    callers = await Callers().start(nursery)
    await callers.call(caller)
    assert callers.sources == ["192.0.0.8"]


async def test_many_callers_leave_few_connections_and_then_none(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr("meshd.proxy.upstream.callers.MAX_IDLE_CALLERS", 4)
    callers = await Callers().start(nursery)
    await callers.call(*(f"10.0.1.{number}" for number in range(20)))
    assert callers.upstream.usage.connections == 4
    await trio.sleep(2 * CALLER_IDLE_TIMEOUT)
    assert (callers.upstream.usage.connections, len(callers.upstream.hosts), callers.upstream.leaving) == (0, 1, set())


async def test_the_only_caller_keeps_its_connection_until_another_one_comes(nursery, autojump_clock):
    callers = await Callers().start(nursery)
    await callers.call("10.0.0.9")
    await trio.sleep(30)
    assert callers.upstream.usage.connections == 1
    for _ in range(5):
        await callers.call("10.0.0.8")
        await trio.sleep(1)
    assert (callers.upstream.usage.connections, callers.sources) == (1, ["10.0.0.9", "10.0.0.8"])


async def test_the_view_of_a_caller_stays_while_it_is_used_and_keeps_clients_apart(nursery, monkeypatch):
    monkeypatch.setattr("meshd.proxy.upstream.callers.MAX_IDLE_CALLERS", 2)
    upstream = (await Callers().start(nursery, host=APPLICATION.host)).upstream
    (host,), view = upstream.hosts.values(), partial(upstream.callers.view, pooled=True)
    busy = view(host, "10.0.0.1")
    busy.active = 1
    idle = view(HostView(host, "client", b"header", ""), "10.0.0.2")
    assert (idle.base, idle.client, idle.proxy_header, idle in upstream.hosts.values()) == (
        host,
        "client",
        b"header",
        True,
    )
    view(host, "10.0.0.3")
    assert (view(host, "10.0.0.1"), idle.retired) == (busy, True)
    upstream.retire_host(busy)
    assert view(host, "10.0.0.1") is not busy
    assert view(local := Host(Endpoint("127.0.0.1", 80)), "10.0.0.1") is local
