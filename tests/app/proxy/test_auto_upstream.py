"""Requests wait for an application that starts or restarts, but not for ever."""

import attrs
import pytest
import trio

from meshd.app.proxy.auto_upstream import LISTEN_TIMEOUT, MAX_WAIT, NO_PORT, AutoUpstream, Inspection
from meshd.app.proxy.port_choice import PortProtocol, PortReport
from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.app.settings import AUTO_UPSTREAM
from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.protocol.snapshot.cluster import Peer

OLD, NEW = Address("127.0.0.1", 3000), Address("127.0.0.1", 4000)
SNAPSHOT = plain_snapshot(AUTO_UPSTREAM, Peer())


async def speaks_http(address):
    return PortProtocol.HTTP


@attrs.define
class FakeApplication:
    network: MemoryNetwork = attrs.Factory(MemoryNetwork)
    listeners: list = attrs.Factory(list)
    moves: list[Address] = attrs.Factory(list)
    searches: list[bool] = attrs.Factory(list)
    upstream: AutoUpstream = attrs.Factory(lambda: AutoUpstream(lambda _client, _server: False))
    running: trio.CancelScope = attrs.Factory(trio.CancelScope)
    inspection: Inspection = Inspection(speaks_http, lambda _: None)

    async def run(self):
        async def find(*, is_idle):
            self.searches.append(is_idle)
            return frozenset(listener.address for listener in self.listeners)

        def apply(snapshot):
            (endpoint,) = self.upstream.adapt(snapshot).endpoints[0].endpoints
            self.moves.append(Address(endpoint.host, endpoint.port))

        self.upstream.note_applied(SNAPSHOT)
        with self.running:
            await self.upstream.follow(find, 0, apply, self.inspection)

    async def listen_after(self, seconds, address):
        await trio.sleep(seconds)
        self.listeners.append(self.network.listen(address))

    async def connect(self) -> Address:
        connection = await self.upstream.wrap_network(self.network).connect(self.upstream.address)
        connection.close()
        return connection.peer


@pytest.fixture
async def application(nursery):
    application = FakeApplication()
    nursery.start_soon(application.run)
    return application


async def test_a_connection_waits_for_the_start_and_for_a_restart_at_another_port(application, nursery, autojump_clock):
    nursery.start_soon(application.listen_after, 2, OLD)
    assert await application.connect() == OLD
    await trio.sleep(2 * MAX_WAIT)
    application.listeners.pop().close()
    nursery.start_soon(application.listen_after, 2, NEW)
    assert await application.connect() == NEW
    assert application.moves == [OLD, NEW]


async def test_an_idle_sidecar_searches_rarely_but_before_the_next_request(application, autojump_clock):
    await application.listen_after(0, OLD)
    assert await application.connect() == OLD
    await trio.sleep(20)
    application.searches.clear()
    await trio.sleep(100)
    assert application.searches == [True] * 25

    # The application moves, and another program takes its port.
    application.listeners.pop().close()
    foreign = application.network.listen(OLD)
    await application.listen_after(0, NEW)
    moved = trio.current_time()
    assert (await application.connect(), trio.current_time()) == (NEW, moved)
    foreign.close()


async def test_retries_do_not_multiply_the_wait(application, autojump_clock):
    for _ in range(3):
        with pytest.raises(ConnectionLost, match="have not listened at any port for 60 s"):
            await application.connect()
    assert trio.current_time() == pytest.approx(MAX_WAIT, abs=1)
    await application.listen_after(0, OLD)
    assert await application.connect() == OLD


async def test_the_wait_ends_when_the_application_exits(application, autojump_clock):
    application.running.deadline = 2
    with pytest.raises(ConnectionLost, match="it has exited"):
        await application.connect()
    assert trio.current_time() == 2


async def test_other_connections_do_not_wait(application, autojump_clock):
    with trio.fail_after(1), pytest.raises(ConnectionLost):
        await application.upstream.wrap_network(application.network).connect(OLD)


@pytest.mark.parametrize(
    ("protocols", "seconds", "chosen", "announced"),
    [
        ({OLD: "http", NEW: "http"}, 1, OLD, [OLD]),
        ({OLD: "tcp", NEW: "http"}, 1, NEW, [NEW]),
        ({OLD: "tls", NEW: "tcp"}, 1, OLD, [OLD]),
        # A busy server keeps its requests, and is announced again with its protocol.
        ({OLD: "http", NEW: "http"}, 20, OLD, [OLD, OLD]),
    ],
)
async def test_the_port_that_speaks_http_gets_the_requests(
    *, protocols, seconds, chosen, announced, nursery, autojump_clock
):
    asked, noted = [], []

    async def find_protocol(address):
        asked.append(address)
        await trio.sleep(seconds)
        return PortProtocol(protocols[address])

    application = FakeApplication(inspection=Inspection(find_protocol, noted.append))
    application.listeners += map(application.network.listen, protocols)
    nursery.start_soon(application.run)
    assert await application.connect() == chosen
    await trio.sleep(100)
    assert [report.address for report in noted] == announced
    assert len(asked) == len(set(asked))


async def test_requests_wait_for_the_http_port_although_another_one_stays_open(nursery, autojump_clock):
    async def find_protocol(address):
        return PortProtocol.HTTP if address == NEW else PortProtocol.TCP

    application = FakeApplication(inspection=Inspection(find_protocol, lambda _: None))
    nursery.start_soon(application.run)
    await application.listen_after(0, OLD)
    for _ in range(2):
        nursery.start_soon(application.listen_after, 5, NEW)
        if len(application.moves) < 2:
            await trio.sleep(10)
        assert await application.connect() == NEW
        application.listeners.pop().close()


async def test_the_user_learns_the_port_and_that_there_is_none(nursery, autojump_clock, caplog):
    reports = []
    application = FakeApplication(inspection=Inspection(speaks_http, reports.append))
    nursery.start_soon(application.run)
    await trio.sleep(LISTEN_TIMEOUT - 1)
    assert reports == []
    await trio.sleep(2 * MAX_WAIT)
    assert (reports, caplog.messages) == ([PortReport(None)], [NO_PORT])

    server, profiler = Address("127.0.0.1", 8080), Address("127.0.0.1", 6060)
    application.listeners += map(application.network.listen, (server, profiler))
    assert await application.connect() == server
    # A reload is no news.
    application.listeners.pop(0).close()
    await application.listen_after(LISTEN_TIMEOUT / 2, server)
    await trio.sleep(MAX_WAIT)
    assert reports[1:] == [PortReport(server, PortProtocol.HTTP, (6060,))]

    application.listeners.pop().close()
    await trio.sleep(MAX_WAIT)
    assert reports[2:] == [PortReport(None, other_ports=(6060,))]
