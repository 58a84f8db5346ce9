"""The agent's door on a real Unix socket: this very process comes in, and is known."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncIterator
from pathlib import Path

import attrs
import pytest
import trio

from meshd.certs.workload_api.messages import WORKLOAD
from meshd.certs.workload_api.server import ServerLimits, WorkloadApiServer, open_socket
from meshd.errors import ConnectionLost
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.http.h2.client import H2ClientConnection, connect_h2
from meshd.net.network import SocketNetwork, open_socket_network
from meshd.net.timers import Timers
from meshd.net.unix import connect_unix
from meshd.protocol.messages.node import Selectors
from tests.support.fakes.workload_api import BATCH, WEB, FakeKeyring, call
from tests.support.system.programs import needs_linux

pytestmark = needs_linux


@attrs.frozen(eq=False)
class AgentSocket:
    """An agent, and how to get there."""

    path: Path
    server: WorkloadApiServer
    network: SocketNetwork
    timers: Timers
    nursery: trio.Nursery

    async def enter(self) -> H2ClientConnection:
        connection = await connect_unix(self.network, str(self.path))
        return await connect_h2(connection, self.nursery, timers=self.timers)


@pytest.fixture
async def agent(ring: FakeKeyring, tmp_path: Path, nursery: trio.Nursery, timers: Timers) -> AsyncIterator[AgentSocket]:
    path = tmp_path / "agent.sock"
    server = WorkloadApiServer(
        ring, timers, time.time, limits=ServerLimits(max_connections_per_user=2, max_calls_per_user=2)
    )
    async with open_socket_network() as network:
        nursery.start_soon(server.serve, open_socket(network, path))
        yield AgentSocket(path, server, network, timers, nursery)
        nursery.cancel_scope.cancel()


PROGRAM = str(Path("/proc/self/exe").resolve())


def select(ring: FakeKeyring, web: Selectors, batch: Selectors) -> None:
    entries = [
        attrs.evolve(each, selectors=wanted) for each, wanted in zip(ring.snapshot.entries, (web, batch), strict=True)
    ]
    ring.change(entries=tuple(entries))


async def names(client: H2ClientConnection) -> list[str]:
    with call(client, "FetchX509SVID") as stream:
        await stream.send(b"")
        answer = WORKLOAD.X509SVIDResponse.FromString(await stream.receive())
    return [each.spiffe_id for each in answer.svids]


async def test_a_process_gets_what_is_for_it(
    ring: FakeKeyring, agent: AgentSocket, caplog: pytest.LogCaptureFixture
) -> None:
    client = await agent.enter()
    select(ring, Selectors(uids=(os.geteuid(),), paths=(PROGRAM,)), Selectors(uids=(os.geteuid() + 1,)))
    assert await names(client) == [WEB]
    select(ring, Selectors(sha256=("0" * 64,)), Selectors(gids=(os.getegid(), 4_000_000)))
    assert await names(client) == [BATCH]
    select(ring, Selectors(), Selectors(units=("payments.service",)))
    with pytest.raises(CallFailed) as caught:
        await names(client)
    assert caught.value.code is Code.PERMISSION_DENIED
    (record,) = caplog.records
    assert (record.uid, record.path) == (os.geteuid(), PROGRAM)  # type: ignore[attr-defined]


async def test_one_user_does_not_crowd_out_others(ring: FakeKeyring, agent: AgentSocket) -> None:
    both = [await agent.enter(), await agent.enter()]
    with pytest.raises(ConnectionLost):
        await agent.enter()
    entry = Selectors(uids=(os.geteuid(),))
    select(ring, entry, entry)
    calls = [call(client, "FetchX509SVID") for client in (*both, both[0])]
    with calls[0], calls[1], calls[2]:
        for each in calls[:2]:
            await each.send(b"")
            assert await each.receive()
        await calls[2].send(b"")
        with pytest.raises(CallFailed, match="has too many open calls"):
            await calls[2].receive()
    both[0].close()
    while agent.server.connections > 1:  # noqa: ASYNC110 - the kernel tells the other side, which has no event
        await trio.sleep(0.001)
    await agent.enter()
