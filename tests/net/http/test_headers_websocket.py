"""A WebSocket is asked for and granted in one form, whichever HTTP says it."""

from __future__ import annotations

import pytest
import trio

from meshd.errors import UpstreamError
from meshd.net.http import headers
from meshd.net.http.abc import ClientConnection, ServerStream
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.timers import Timers
from tests.net.http.conftest import Serve

KEY, ANSWER = b"dGhlIHNhbXBsZSBub25jZQ==", b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
"""Of RFC 6455 section 1.3."""
ASKED = RequestHead(b"GET", b"/chat", b"h", Headers.of([(headers.KEY, KEY), (b"a", b"b")]), upgrade=b"websocket")


def test_the_answer_proves_the_question() -> None:
    assert headers.websocket_accept(KEY) == ANSWER
    asked, answered = Headers(), Headers.of([(headers.ACCEPT, ANSWER)])
    assert not headers.is_websocket_accept(asked, answered)
    headers.add_websocket_key(asked, b"the sample nonce")
    assert asked.get(headers.KEY) == KEY
    assert headers.is_websocket_accept(asked, answered)
    assert not headers.is_websocket_accept(asked, Headers())


async def dial(serve: Serve, handler, nursery: trio.Nursery, timers: Timers, *, http2: bool, **more: object):
    served = serve(handler, **more)
    client: ClientConnection = H1ClientConnection(served.client)
    if http2:
        client = await connect_h2(served.client, nursery, timers=timers)
    return client, served


@pytest.mark.parametrize("http2", [False, True])
async def test_one_form(serve: Serve, nursery: trio.Nursery, timers: Timers, http2: bool) -> None:
    """What a handler sees and what a client gets do not tell the protocol between them."""
    seen: list[RequestHead] = []

    async def handler(stream: ServerStream) -> None:
        seen.append(stream.request)
        assert stream.body.ended, "there is no body before there is a tunnel"
        proof = [] if http2 else [(headers.ACCEPT, ANSWER)]
        await stream.respond(ResponseHead(101, Headers.of([*proof, (b"c", b"d")]), upgrade=b"websocket"), end=False)
        assert not stream.body.ended
        while not stream.body.ended:
            if data := await stream.body.receive():
                await stream.send(data.upper())
        await stream.send(b"bye", end=True)

    client, served = await dial(serve, handler, nursery, timers, http2=http2, upgrades=True)
    stream = client.open()
    await stream.send_head(ASKED, end=False)
    head = await stream.receive_head()
    assert (head.status, head.upgrade, head.headers.get(b"c")) == (101, b"websocket", b"d")
    assert headers.is_websocket_accept(ASKED.headers, head.headers)
    await stream.send(b"hello")
    assert await stream.body.receive() == b"HELLO"
    await stream.send(b"", end=True)
    assert await stream.body.receive() == b"bye"
    assert not await stream.body.receive()
    stream.finish()
    (request,) = seen
    assert (request.method, request.target, request.upgrade) == (b"GET", b"/chat", b"websocket")
    assert (request.headers.get(b"a"), request.headers.get(headers.KEY)) == (b"b", None if http2 else KEY)
    assert not served.bugs


async def test_over_http2_a_refusal_is_never_a_yes(serve: Serve, nursery: trio.Nursery, timers: Timers) -> None:
    """A server that knows nothing of upgrades answers 200 with a page; any 2xx would open the tunnel here."""

    async def handler(stream: ServerStream) -> None:
        status = 200 if stream.request.target == b"/chat" else 403
        await stream.respond(ResponseHead(status, length=4), b"page", end=True)

    client, served = await dial(serve, handler, nursery, timers, http2=True, upgrades=True)
    for target, status in ((b"/chat", 501), (b"/no", 403)):
        stream = client.open()
        asked = ASKED.copy()
        asked.target = target
        await stream.send_head(asked, end=False)
        head = await stream.receive_head()
        assert (head.status, head.upgrade, await stream.body.receive()) == (status, b"", b"page")
        stream.finish()
    assert client.is_available()
    assert not served.bugs


async def test_what_was_not_offered_is_not_asked_for(serve: Serve, nursery: trio.Nursery, timers: Timers) -> None:
    async def handler(stream: ServerStream) -> None:
        raise AssertionError("nothing comes")

    client, served = await dial(serve, handler, nursery, timers, http2=True)
    stream = client.open()
    with pytest.raises(UpstreamError, match="RFC 8441"):
        await stream.send_head(ASKED, end=False)
    assert not stream.request_bytes_sent
    stream.finish()
    assert client.is_available()
    assert not served.bugs
