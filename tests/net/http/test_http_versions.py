"""HTTP/1.1 in, HTTP/2 between, HTTP/1.1 out: the message that arrives is the one that was sent."""

from __future__ import annotations

from random import Random

import attrs
import pytest
import trio

from meshd.net.http.abc import ServerStream
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.timers import Timers
from tests.net.http.servers import relaying
from tests.support.fakes.connections import receive_body

NAMES = (b"accept", b"x-a", b"x-b", b"cookie", b"te", b"content-type")
VALUES = (b"1", b"two words", b"\xc3\xa9", b"a,b", b"", b"%20")
TOKENS = (b"a=1", b"b=2; c=3")


@attrs.frozen
class Message:
    """What has to arrive."""

    line: tuple[bytes, ...]
    fields: tuple[tuple[bytes, bytes], ...]
    length: int | None
    body: bytes
    trailers: tuple[tuple[bytes, bytes], ...]


def fields(rng: Random) -> tuple[tuple[bytes, bytes], ...]:
    made: list[tuple[bytes, bytes]] = []
    for _ in range(rng.randrange(4)):
        name = rng.choice(NAMES)
        value = {b"te": b"trailers", b"cookie": rng.choice(TOKENS)}.get(name, rng.choice(VALUES))
        if name not in (b"te", b"cookie") or name not in dict(made):
            made.append((name, value))
    # A joined Cookie comes last out of HTTP/2, so it goes last into it.
    return tuple(sorted(made, key=lambda item: item[0] == b"cookie"))


def message(rng: Random, line: tuple[bytes, ...]) -> Message:
    body = rng.randbytes(rng.choice((0, 1, 10, 1000, 100_000)))
    chunked = rng.random() < 0.5
    trailers = ((b"x-sum", b"1"),) if chunked and rng.random() < 0.5 else ()
    length = None if chunked and (body or trailers) else len(body)
    return Message(line, fields(rng), length, body, trailers)


async def send(stream: object, made: Message) -> None:
    """The body in odd pieces."""
    at = 0
    while at < len(made.body):
        step = 1 + (at * 7919) % 30_000
        piece = made.body[at : at + step]
        at += step
        await stream.send(piece, end=at >= len(made.body) and not made.trailers)  # type: ignore[attr-defined]
    if made.trailers:
        await stream.send_trailers(Headers.of(made.trailers))  # type: ignore[attr-defined]


class Server:
    """Keeps its requests, and responds with ``answer``."""

    def __init__(self) -> None:
        self.seen: list[Message] = []
        self.answer = Message((b"200",), (), 0, b"", ())

    async def backend(self, stream: ServerStream) -> None:
        head = stream.request
        body = await receive_body(stream)
        trailers = tuple(stream.body.trailers.items()) if stream.body.trailers else ()
        line = (head.method, head.target, head.authority)
        self.seen.append(Message(line, tuple(head.headers.items()), head.length, body, trailers))
        answer = self.answer
        response = ResponseHead(int(answer.line[0]), Headers.of(answer.fields), length=answer.length)
        whole = not answer.body and not answer.trailers
        await stream.respond(response, end=whole)
        if not whole:
            await send(stream, answer)


@pytest.mark.slow
@pytest.mark.parametrize(("chunk", "rounds"), [(64 * 1024, 150), (1000, 40), (7, 3)])
async def test_messages_survive_the_journey(
    serve, timers: Timers, nursery: trio.Nursery, chunk: int, rounds: int
) -> None:
    rng = Random(chunk)
    server = Server()

    def connect(handler):
        served = serve(handler)
        served.wire.chunk = chunk
        return served.client

    middle = await connect_h2(connect(relaying(H1ClientConnection(connect(server.backend)))), nursery, timers=timers)
    client = H1ClientConnection(connect(relaying(middle)))
    for _ in range(rounds):
        asked = message(rng, (rng.choice((b"POST", b"PUT")), rng.choice((b"/", b"/a?b=%20")), b"H.example:80"))
        server.answer = message(rng, (rng.choice((b"200", b"404", b"503")),))
        head = RequestHead(asked.line[0], asked.line[1], asked.line[2], Headers.of(asked.fields), length=asked.length)
        assert client.is_available()
        stream = client.open()
        whole = not asked.body and not asked.trailers
        await stream.send_head(head, end=whole)
        if not whole:
            await send(stream, asked)
        answer = await stream.receive_head()
        body = await receive_body(stream)
        trailers = tuple(stream.body.trailers.items()) if stream.body.trailers else ()
        stream.finish()
        assert server.seen.pop() == asked
        status = (b"%d" % answer.status,)
        assert Message(status, tuple(answer.headers.items()), answer.length, body, trailers) == server.answer
