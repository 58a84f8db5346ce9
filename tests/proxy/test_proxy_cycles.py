"""A connection, or an exchange that ends badly, leaves nothing that only the collector can free.

Whatever is kept by a circle waits for a collection of the oldest generation,
which may come after hundreds of thousands of exchanges, and a stranger can
make as many as he likes.
"""

from __future__ import annotations

import gc
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, suppress

import pytest
import trio
import trio.testing

from meshd.errors import ConnectionLost
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h2.server import H2ServerStream
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.downstream.http import HttpConnection
from meshd.proxy.downstream.tcp import TcpConnection, _Relay
from meshd.proxy.http.attempts import UpstreamAttempts
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.upstream.endpoint import PooledConnection, Waiter
from tests.support.builders.snapshots import A, cluster, forward, gateway, route, tcp
from tests.support.fakes.backends import Behaviour, answer, hang, reset
from tests.support.fakes.connections import LOOPBACK, open_sockets, until
from tests.support.fakes.raw_http import PREFACE, RST_STREAM, SETTINGS, frame, head, number
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.sidecars import LoopbackMesh

Clients = Callable[[RunningProxy], Awaitable[None]]

EXCHANGES = 50
OF_A_PROXY = (
    ProxyExchange,
    UpstreamAttempts,
    Waiter,
    PooledConnection,
    H1ClientConnection,
    H2ServerStream,
    HttpConnection,
)
ZERO_WINDOW = PREFACE + frame(SETTINGS, 0, 0, b"\0\4" + number(0))
IDS = range(1, 2 * EXCHANGES, 2)
GET = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"


async def cut(proxy: RunningProxy, sent: bytes, then: bytes = b"") -> None:
    """Ask, wait until everybody waits, and go."""
    connection = await proxy.connect(sent)
    await trio.testing.wait_all_tasks_blocked()
    if then:
        await connection.send(then)
        await trio.testing.wait_all_tasks_blocked()
    connection.close()
    await trio.testing.wait_all_tasks_blocked()


async def h2_connection(proxy: RunningProxy) -> None:
    await cut(proxy, ZERO_WINDOW + b"".join(map(head, IDS)))


async def h2_resets(proxy: RunningProxy) -> None:
    await cut(
        proxy, ZERO_WINDOW + b"".join(map(head, IDS)), b"".join(frame(RST_STREAM, 0, each, number(8)) for each in IDS)
    )


async def h1_connections(proxy: RunningProxy) -> None:
    for _ in range(EXCHANGES):
        await cut(proxy, GET)


async def patient_client(proxy: RunningProxy) -> None:
    connection = await proxy.connect(GET)
    await trio.sleep(1)
    connection.close()
    await trio.testing.wait_all_tasks_blocked()


def served(
    behaviour: Behaviour | None, *, clients: Clients, **limits: int
) -> tuple[Clients, Behaviour | None, Cluster]:
    return clients, behaviour, cluster("c", **limits)


CASES = {
    "short HTTP/1.1 connections": served(answer(200, b"x"), clients=h1_connections),
    "short HTTP/2 connection": served(answer(200, b""), clients=h2_connection),
    "large answers, connection cut": served(answer(200, b"x" * 1_000_000), clients=h2_connection),
    "large answers, streams reset": served(answer(200, b"x" * 1_000_000), clients=h2_resets),
    "large answers, HTTP/1.1 cut": served(answer(200, b"x" * 1_000_000), clients=h1_connections),
    "no answer, connection cut": served(hang(), clients=h2_connection),
    "no answer, streams reset": served(hang(), clients=h2_resets),
    "no answer, HTTP/1.1 cut": served(hang(), clients=h1_connections),
    "in line, connection cut": served(hang(), clients=h2_connection, max_connections=1),
    "in line, streams reset": served(hang(), clients=h2_resets, max_connections=1),
    "backend resets": served(reset(), clients=h2_connection),
    "backend resets HTTP/1.1": served(reset(), clients=h1_connections),
    "backend refuses": served(None, clients=h2_connection),
    "backend refuses HTTP/1.1": served(None, clients=h1_connections),
    "cut between retries": served(reset(), clients=h1_connections),
    "retries after resets": served(reset(), clients=patient_client),
    "retries after refusals": served(None, clients=patient_client),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
@pytest.mark.sample(6)
async def test_nothing_is_left(nursery, autojump_clock, case: str) -> None:
    clients, behaviour, upstream = CASES[case]
    action = forward("c", retry=RetryPolicy(on=("5xx",))) if "retries" in case else forward("c")
    proxy = await RunningProxy.start(nursery, gateway(route(action), clusters=[upstream], endpoints={"c": [A]}))
    if behaviour is not None:
        await proxy.upstream(A, behaviour=behaviour)
    await clients(proxy)
    gc.collect()
    # Held, so that it cannot be taken for what is left from here on, be it of this test or of an earlier one.
    before = [each for each in gc.get_objects() if type(each) in OF_A_PROXY]
    gc.disable()
    try:
        await clients(proxy)
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        # The backend is made of the same parts; these are only in a proxy.
        left = Counter(type(each).__qualname__ for each in gc.garbage if type(each) in OF_A_PROXY)
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()
    del before
    assert left == Counter()


@pytest.mark.slow
@pytest.mark.parametrize("end", ["clean", "client resets", "server resets", "timeout", "refused"])
async def test_a_tcp_connection_leaves_nothing(nursery, end: str) -> None:
    mesh = LoopbackMesh(nursery, await open_sockets(nursery))
    # A socket that is bound but does not listen refuses connections.
    with closing(mesh.network.listen(LOOPBACK)) as listener, socket.socket() as unused:
        unused.bind((LOOPBACK.host, 0))
        port = unused.getsockname()[1] if end == "refused" else listener.address.port
        limits = {"max_connection_duration": 0.01} if end == "timeout" else {}
        endpoints = {"c": [f"{LOOPBACK.host}:{port}"]}
        proxy = await mesh.proxy(tcp(("c", 1), endpoints=endpoints, more=[cluster("c", **limits)]))
        gc.disable()
        try:
            with ExitStack() as stack, suppress(ConnectionLost):
                client = stack.enter_context(closing(await proxy.connect()))
                if end not in ("timeout", "refused"):
                    server = stack.enter_context(closing(await listener.accept()))
                if end == "clean":
                    await server.send_eof()
                elif end.endswith("resets"):
                    (client if end == "client resets" else server).abort(ConnectionLost("reset"))
                await client.receive()
            await until(lambda: not proxy.engine.open_connections())
            gc.set_debug(gc.DEBUG_SAVEALL)
            gc.collect()
            left = [each for each in gc.garbage if type(each) in (TcpConnection, _Relay)]
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
            gc.enable()
    assert [each for each in left if each._config is proxy.engine.config] == []
