"""The record has the connections and streams that have not ended."""

from __future__ import annotations

import pytest
import trio

from meshd.app.proxy.calls import OnDemandCallCounter
from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.protocol.messages.calls import ComparedNames
from meshd.telemetry.calls.history import HOUR, CallRecord
from tests.support.mesh.proxies import HOST, UNDECLARED, start_proxy

UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n\r\n"
GET = b"GET / HTTP/1.1\r\nhost: web\r\n"
CALLS = {
    "TCP": (b"\0query", b"", 0),
    "WebSocket": (GET + UPGRADE, b"HTTP/1.1 101 OK\r\n" + UPGRADE, 101),
    "events": (GET + b"\r\n", b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n", 200),
    "silent gRPC stream": (GET.replace(b"GET", b"POST") + b"content-type: application/grpc\r\n\r\n", b"", 200),
}


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("case", CALLS)
async def test_an_open_call_counts_once_and_stays_in_the_record(nursery, autojump_clock, case):
    async def serve(connection, _):
        await connection.receive()
        await connection.send(response)
        await trio.sleep_forever()

    async def report():
        await trio.sleep(5)
        for calls in counter.take():
            record.add(calls)

    def counts(since=0):
        return [each.count for each in record.since(since) if each.kind.status == status and not each.kind.refused]

    request, response, status = CALLS[case]
    now = 0.0
    counter, record = OnDemandCallCounter(lambda: now), CallRecord()
    counter.want(ComparedNames())
    proxy = await start_proxy(nursery, "", UNDECLARED, observers=(counter.observer,))
    await proxy.running.raw_upstream(f"{HOST}:5432", serve)
    pool = []
    for _ in range(3):
        pool.append(await proxy.running.connect_captured(proxy.address(5432), Address(HOST, 5432)))
        await pool[-1].send(request)
    await report()
    assert counts() == [3]
    now = 5.0 * HOUR
    await report()
    assert (counts(), counts(now - HOUR)) == ([3], [1])
    for connection in pool:
        connection.abort(ConnectionLost("the client has ended"))
    await report()
    assert (counts(), counter.take()) == ([3], ())
