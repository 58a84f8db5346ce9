"""Backends that answer with what is no answer: the client sees an error or a cut, never someone else's bytes."""

from __future__ import annotations

import re

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.address import Address
from tests.support.builders.snapshots import gateway_to
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.raw_http import BACKEND, GET, bugs, statuses_of
from tests.support.mesh.engine import RunningProxy

pytestmark = pytest.mark.slow


OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
EVIL = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nevil"


@attrs.frozen
class Answer:
    """What a backend sends, then (``close``) it closes. ``status`` None: the client's connection is cut."""

    name: str
    sent: bytes
    status: int | None = 502
    close: bool = False
    method: bytes = b"GET"


def head(*lines: bytes, line: bytes = b"HTTP/1.1 200 OK", body: bytes = b"") -> bytes:
    return b"\r\n".join((line, *lines)) + b"\r\n\r\n" + body


CHUNKED = b"transfer-encoding: chunked"

ANSWERS = [
    Answer("garbage", b"\x00\x01\x02\x03" * 100),
    Answer("http 0.9", b"<html>hello</html>\r\n\r\n"),
    Answer("status 099", head(line=b"HTTP/1.1 099 No")),
    Answer("status 1000", head(line=b"HTTP/1.1 1000 No")),
    Answer("status 20", head(line=b"HTTP/1.1 20 No")),
    Answer("status 2000", head(line=b"HTTP/1.1 2000 No")),
    Answer("status plus", head(line=b"HTTP/1.1 +20 No")),
    Answer("unasked 101", head(b"connection: upgrade", b"upgrade: websocket", line=b"HTTP/1.1 101 Switching") + EVIL),
    Answer("two lengths", head(b"content-length: 2", b"content-length: 4", body=b"evil")),
    Answer("length list", head(b"content-length: 2, 4", body=b"evil")),
    Answer("length negative", head(b"content-length: -4", body=b"evil")),
    Answer("length plus", head(b"content-length: +4", body=b"evil")),
    Answer("length overflow", head(b"content-length: " + b"9" * 30, body=b"evil")),
    Answer("length and chunked", head(b"content-length: 4", CHUNKED, body=b"0\r\n\r\n" + EVIL)),
    Answer("coding of another kind", head(b"transfer-encoding: gzip", body=b"evil"), close=True),
    Answer("splitting by LF", head(b"x: a\nset-cookie: evil=1", b"content-length: 2", body=b"ok")),
    Answer("splitting by two LF", head(b"x: a\n\nevil", b"content-length: 2", body=b"ok")),
    Answer("splitting by CR", head(b"x: a\rset-cookie: evil=1", b"content-length: 2", body=b"ok")),
    Answer("NUL", head(b"x: a\x00b", b"content-length: 2", body=b"ok")),
    Answer("folded length", head(b"content-length: 2\r\n 4", body=b"evil")),
    Answer("space before the second length's colon", head(b"content-length: 2", b"content-length : 4", body=b"evil")),
    Answer("no colon", head(b"hello", b"content-length: 2", body=b"ok")),
    Answer("headers over limit", head(*[b"a%d: b" % n for n in range(200)], b"content-length: 2", body=b"ok")),
    Answer("a header of 100 KiB", head(b"a: " + b"b" * 100 * 1024, b"content-length: 2", body=b"ok")),
    Answer("a head without end", b"HTTP/1.1 200 OK\r\n" + b"a: b\r\n" * 50_000),
    Answer("1xx without end", head(line=b"HTTP/1.1 103 Early") * 50),
    Answer("closes at once", b"", 503, close=True),
    Answer("closes in the head", b"HTTP/1.1 200 OK\r\ncontent-le", 502, close=True),
    # The head has gone on; the body must not look whole.
    Answer("body too short", head(b"content-length: 10", body=b"short"), None, close=True),
    Answer("chunk size junk", head(CHUNKED, body=b"5x\r\nhello\r\n0\r\n\r\n"), None),
    Answer("chunk data junk", head(CHUNKED, body=b"5\r\nhelloworld\r\n0\r\n\r\n"), None),
    Answer("chunk by LF", head(CHUNKED, body=b"5\nhello\n0\n\n"), None),
    Answer("chunks cut", head(CHUNKED, body=b"5\r\nhello\r\n"), None, close=True),
    # Complete, and something behind it: what is behind must reach nobody.
    Answer("a second answer", OK + EVIL, 200),
    Answer("a body to HEAD", head(b"content-length: 40", body=EVIL), 200, method=b"HEAD"),
    Answer("a body to 304", head(line=b"HTTP/1.1 304 No") + EVIL, 304),
    Answer("a body to 204", head(line=b"HTTP/1.1 204 No") + EVIL, 204),
    Answer("junk after chunks", head(CHUNKED, body=b"2\r\nok\r\n0\r\n\r\n") + EVIL, 200),
    Answer("until close", head(body=b"ok"), 200, close=True),
    # Repaired. The connection to the server is not used again, because a body may follow later.
    Answer("http 2.0", head(b"content-length: 0", line=b"HTTP/2.0 200 OK"), 200),
    Answer("http 1.2", head(b"content-length: 0", line=b"HTTP/1.2 200 OK"), 200),
    Answer("chunked twice", head(CHUNKED, CHUNKED, body=b"0\r\n\r\n"), 200),
    Answer("bare LF", b"HTTP/1.1 200 OK\ncontent-length: 2\n\nok", 200),
    Answer("204 with a body", head(b"content-length: 4", line=b"HTTP/1.1 204 No", body=b"evil"), 204),
    Answer("204 with a late body", head(b"content-length: 4", line=b"HTTP/1.1 204 No"), 204),
    Answer("103 with a body", head(b"content-length: 40", line=b"HTTP/1.1 103 Early") + OK, 200),
    Answer("trailers with framing", head(CHUNKED, body=b"0\r\ncontent-length: 4\r\n\r\nevil"), 200),
]  # fmt: skip


class Scripted:
    """The first connection gets the attack, every later one a plain answer to each request."""

    def __init__(self, answer: Answer) -> None:
        self.answer = answer
        self.upstream = RawUpstream(self._serve)

    async def _serve(self, connection: Connection, upstream: RawUpstream) -> None:
        if upstream.connections == 1:
            await upstream.read_head(connection)
            await connection.send(self.answer.sent)
            if self.answer.close:
                return
            # What is asked on this connection again is answered with poison.
            while await connection.receive():
                await connection.send(EVIL)
            return
        while True:
            await upstream.read_head(connection)
            await connection.send(OK)


async def exchange(connection: Connection, request: bytes) -> tuple[bytes, bool]:
    """What comes back within a minute, and whether the connection ended by a reset."""
    got = b""
    await connection.send(request)
    with trio.move_on_after(60):
        try:
            while piece := await connection.receive():
                got += piece
        except ConnectionLost:
            return got, True
    return got, False


@pytest.mark.parametrize("answer", ANSWERS, ids=lambda answer: answer.name.replace(" ", "_"))
async def test_answers_that_are_none(nursery, autojump_clock, answer: Answer) -> None:
    proxy = await RunningProxy.start(nursery, gateway_to(BACKEND))
    scripted = Scripted(answer)
    await nursery.start(scripted.upstream.run, proxy.network, Address.parse(BACKEND))
    connection = await proxy.connect()
    got, reset = await exchange(connection, GET.replace(b"GET", answer.method))
    # What is said before an answer is passed on, as much as there may be.
    got = re.sub(rb"\A(HTTP/1\.1 1[0-9]{2} [^\r]*\r\n\r\n){,16}", b"", got)
    assert b"evil" not in got
    if answer.status is None:
        assert reset or b"\r\n0\r\n\r\n" not in got, "a truncated body is never shown as complete"
        assert statuses_of_start(got) in ([], [200], [502])
        assert reset, got
    elif answer.method == b"HEAD" or answer.status == 304:
        assert got.startswith(b"HTTP/1.1 %d " % answer.status)
        assert got.count(b"HTTP/") == 1
    else:
        assert got.startswith(b"HTTP/1.1 %d " % answer.status), got
        assert got.count(b"HTTP/") == 1
    # Others, and this client on another connection, are served, and by clean connections.
    for _ in range(2):
        other, _ = await exchange(await proxy.connect(), GET)
        assert statuses_of(other) == [200]
        assert other.endswith(b"ok")
    assert bugs(proxy) == 0


def statuses_of_start(got: bytes) -> list[int]:
    return [int(got[9:12])] if got else []


async def test_an_answer_that_nobody_asked_for(nursery, autojump_clock) -> None:
    """A backend that sends on an idle connection cannot answer the next request before it is made."""
    proxy = await RunningProxy.start(nursery, gateway_to(BACKEND))
    poison = trio.Event()
    poisoned = trio.Event()

    async def behave(connection: Connection, upstream: RawUpstream) -> None:
        first = upstream.connections == 1
        await upstream.read_head(connection)
        await connection.send(OK)
        if first:
            await poison.wait()
            await connection.send(EVIL)
            poisoned.set()
        while await connection.receive():
            await connection.send(EVIL if first else OK)

    upstream = await proxy.raw_upstream(BACKEND, behave)
    connection = await proxy.connect()
    got, _ = await exchange(connection, GET)
    assert got.endswith(b"ok")
    poison.set()
    await poisoned.wait()
    got, _ = await exchange(connection, GET)
    assert got.endswith(b"ok")
    assert b"evil" not in got
    assert upstream.connections == 2
