"""A gRPC call whose server fails after the response has begun."""

from __future__ import annotations

import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.grpc.wire import frame
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.protocol.snapshot.filters import GrpcWeb
from tests.support.builders.snapshots import A, gateway_to
from tests.support.fakes.backends import GRPC
from tests.support.fakes.connections import begin_request, receive_body
from tests.support.mesh.engine import with_backend
from tests.support.mesh.sidecars import SidecarPair

MESSAGE = frame(b"first")


def begin_and_fail(*, closes_connection=True, headers=(GRPC,), length=None):
    async def behave(stream, _received):
        await stream.respond(ResponseHead(200, Headers.of(headers), length=length), MESSAGE, end=False)
        await trio.sleep(1)
        failed = stream.connection if closes_connection else stream
        failed.abort(ConnectionLost("the server has failed"))

    return behave


async def call(proxy, address, *, header=GRPC, http2=True, is_sending=False):
    client = await proxy.client.connection(address, http2=http2)
    head = RequestHead(b"POST", b"/shop.Shop/Watch", b"example.com", Headers.of([header]), length=None)
    stream = await begin_request(client, head, frame(b""), end=not is_sending)
    assert (await stream.receive_head()).status == 200
    return stream


@pytest.mark.parametrize("is_sending", [False, True], ids=["server stream", "both streams"])
@pytest.mark.parametrize(("closes_connection", "flag"), [(True, "UC"), (False, "UR")])
async def test_the_client_gets_unavailable(nursery, autojump_clock, closes_connection, flag, is_sending):
    proxy, _ = await with_backend(
        nursery, gateway_to(A, http2=True), begin_and_fail(closes_connection=closes_connection)
    )
    stream = await call(proxy, proxy.address(), is_sending=is_sending)
    assert await receive_body(stream) == MESSAGE
    assert stream.body.trailers.get(b"grpc-status") == b"14"
    await trio.sleep(1)
    [record] = await proxy.logs()
    assert record["response_flags"] == flag
    assert 'grpc_response_status="14"' in proxy.metrics()


async def test_the_sidecar_of_the_caller_still_sees_the_failure(nursery, autojump_clock):
    pair = await SidecarPair().start(nursery, http2=True)
    pair.app.script(begin_and_fail())
    stream = await call(pair.client_side, pair.client_side.address("virtualOutbound"))
    assert await receive_body(stream) == MESSAGE
    assert stream.body.trailers.get(b"grpc-status") == b"14"
    await trio.sleep(1)
    [record] = await pair.client_side.logs()
    assert record["response_flags"] == "UR"


WITHOUT_TRAILERS = {
    "HTTP/1.1": ({"http2": False}, {}),
    "gRPC-Web": ({"header": (b"content-type", b"application/grpc-web")}, {}),
    "another request": ({"header": (b"content-type", b"text/plain")}, {}),
    "another response": ({}, {"headers": ()}),
    "declared length": ({}, {"length": 100}),
}


@pytest.mark.parametrize("case", WITHOUT_TRAILERS)
async def test_other_responses_never_end_cleanly(nursery, autojump_clock, case):
    request, response = WITHOUT_TRAILERS[case]
    snapshot = gateway_to(A, http2=True, filters=(GrpcWeb(),))
    proxy, _ = await with_backend(nursery, snapshot, begin_and_fail(**response))
    stream = await call(proxy, proxy.address(), **request)
    with pytest.raises(ConnectionLost):
        await receive_body(stream)
