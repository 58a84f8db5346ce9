"""A gRPC call whose server fails after the response has begun."""

from __future__ import annotations

import pytest
import trio

from meshd.errors import ConnectionLost, StreamReset
from meshd.net.grpc.wire import frame
from meshd.net.http.h2.frames import CANCEL, ENHANCE_YOUR_CALM, INTERNAL_ERROR
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.protocol.snapshot.filters import GrpcWeb
from tests.support.builders.snapshots import A, gateway_to
from tests.support.fakes.backends import GRPC
from tests.support.fakes.connections import begin_request, receive_body
from tests.support.mesh.engine import with_backend
from tests.support.mesh.sidecars import SidecarPair

MESSAGE = frame(b"first")


def begin_and_fail(*, code=None, headers=(GRPC,), length=None):
    """The server resets the stream with this code, or else its connection."""

    async def behave(stream, _received):
        await stream.respond(ResponseHead(200, Headers.of(headers), length=length), MESSAGE, end=False)
        await trio.sleep(1)
        if code is None:
            stream.connection.abort(ConnectionLost("the server has failed"))
        else:
            stream.abort(StreamReset(code))

    return behave


async def call(proxy, address, *, headers=(GRPC,), http2=True, is_sending=False):
    client = await proxy.client.connection(address, http2=http2)
    head = RequestHead(b"POST", b"/shop.Shop/Watch", b"example.com", Headers.of(headers), length=None)
    stream = await begin_request(client, head, frame(b""), end=not is_sending)
    assert (await stream.receive_head()).status == 200
    return stream


async def call_pair(nursery, behaviour):
    pair = await SidecarPair().start(nursery, http2=True)
    pair.app.script(behaviour)
    return pair, await call(pair.client_side, pair.client_side.address("virtualOutbound"))


async def assert_unavailable(stream):
    assert await receive_body(stream) == MESSAGE
    assert stream.body.trailers.get(b"grpc-status") == b"14"


@pytest.mark.parametrize("is_sending", [False, True], ids=["server stream", "both streams"])
@pytest.mark.parametrize("more", [(), ((b"x-envoy-attempt-count", b"1"),)], ids=["direct", "behind another proxy"])
async def test_a_lost_connection_is_unavailable(nursery, autojump_clock, is_sending, more):
    proxy, _ = await with_backend(nursery, gateway_to(A, http2=True), begin_and_fail())
    await assert_unavailable(await call(proxy, proxy.address(), headers=(GRPC, *more), is_sending=is_sending))
    await trio.sleep(1)
    [record] = await proxy.logs()
    assert record["response_flags"] == "UC"
    assert 'grpc_response_status="14"' in proxy.metrics()


async def test_the_sidecar_of_the_caller_still_sees_the_failure(nursery, autojump_clock):
    pair, stream = await call_pair(nursery, begin_and_fail())
    await assert_unavailable(stream)
    await trio.sleep(1)
    [record] = await pair.client_side.logs()
    assert record["response_flags"] == "UR"


@pytest.mark.parametrize("code", [CANCEL, INTERNAL_ERROR, ENHANCE_YOUR_CALM])
async def test_a_reset_keeps_its_code(nursery, autojump_clock, code):
    _, stream = await call_pair(nursery, begin_and_fail(code=code))
    with pytest.raises(ConnectionLost) as reset:
        await receive_body(stream)
    assert reset.value.__cause__.reset_code == code


WITHOUT_TRAILERS = {
    "HTTP/1.1": ({"http2": False}, {}),
    "gRPC-Web": ({"headers": [(b"content-type", b"application/grpc-web")]}, {}),
    "another request": ({"headers": [(b"content-type", b"text/plain")]}, {}),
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
