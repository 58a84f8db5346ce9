"""Long bodies over the kernel's sockets, where their middle is moved unseen: never a byte too many or too few."""

from __future__ import annotations

import contextlib
import random
import re
import sys

import pytest
import trio

from meshd.errors import ConnectionLost, MeshdError
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.http.h1 import server
from meshd.net.tcp import CHUNK
from meshd.proxy.addresses import Binding, Bindings
from tests.support.builders.snapshots import gateway_to
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.connections import open_sockets, until
from tests.support.mesh.engine import RunningProxy

MIB = 1024 * 1024
ANY = Address("127.0.0.1", 0)
MOVED = sys.platform == "linux"
"""Whether the kernel can do it here; the same must hold where it cannot."""

RNG = random.Random(11)
SOME = RNG.randbytes(6 * MIB)
LENGTHS = (
    *(CHUNK + more for more in (-1, 0, 1, 2)),
    *(2 * MIB + more for more in (-1, 0, 1)),
    *(RNG.randrange(CHUNK, 6 * MIB) for _ in range(8)),
)


@pytest.fixture
def opened():
    """Connections to close at the end."""
    connections: list[Connection] = []
    yield connections
    for connection in connections:
        connection.close()


async def started(nursery, behave, opened) -> tuple[RunningProxy, Connection]:
    """A gateway before a backend that speaks bytes, and a connection to it."""
    network = await open_sockets(nursery)
    address = await nursery.start(RawUpstream(behave).run, network, ANY)
    ports = ((80, Binding(ANY)),)
    snapshot = gateway_to(str(address))
    proxy = await RunningProxy.start(nursery, snapshot, network=network, bindings=Bindings(ports=ports))
    opened.append(await network.connect(proxy.address()))
    return proxy, opened[0]


class Reader:
    """Takes messages off a connection, each exactly as long as its head says."""

    def __init__(self, connection) -> None:
        self.connection = connection
        self.held = b""

    async def message(self) -> tuple[bytes, bytes]:
        """The next one's first line and body."""
        while b"\r\n\r\n" not in self.held:
            more = await self.connection.receive()
            if not more:
                raise ConnectionLost("no more")
            self.held += more
        head, _, rest = self.held.partition(b"\r\n\r\n")
        found = re.search(rb"content-length: (\d+)", head)
        length = int(found[1]) if found else 0
        body = bytearray(rest)
        while len(body) < length:
            piece = await self.connection.receive()
            if not piece:
                raise ConnectionLost("cut")
            body += piece
        self.held = bytes(body[length:])
        return head.partition(b"\r\n")[0], bytes(body[:length])


async def send_in_pieces(connection, data: bytes, rng: random.Random) -> None:
    """As a network would deliver it."""
    at = 0
    while at < len(data):
        size = rng.choice((1, 1_000, CHUNK, 300_000, 3 * MIB))
        await connection.send(data[at : at + size])
        at += size
        if rng.random() < 0.3:
            await trio.lowlevel.checkpoint()


@pytest.mark.slow
async def test_downloads_of_any_length_follow_each_other_on_one_connection(nursery, opened):
    rng = random.Random(3)

    async def behave(connection, raw) -> None:
        reader = Reader(connection)
        while True:
            line, _ = await reader.message()
            length = int(line.split(b"/")[1].split()[0])
            head = b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % length
            await send_in_pieces(connection, head + SOME[:length], rng)

    proxy, connection = await started(nursery, behave, opened)
    reader = Reader(connection)
    for length in LENGTHS:
        await connection.send(b"GET /%d HTTP/1.1\r\nhost: x\r\n\r\n" % length)
        line, body = await reader.message()
        assert (line, len(body)) == (b"HTTP/1.1 200 OK", length)
        assert body == SOME[:length]
    assert reader.held == b""
    assert bool(proxy.engine.deps.pipes.open) is MOVED
    assert {line["bytes_sent"] for line in await proxy.logs()} == set(LENGTHS)


@pytest.mark.slow
async def test_uploads_of_any_length_are_one_message_each_though_sent_without_a_gap(nursery, opened):
    """What lies behind a body is the next request, and never part of the body."""
    got: list[tuple[bytes, int, bool]] = []

    async def behave(connection, raw) -> None:
        reader = Reader(connection)
        while True:
            line, body = await reader.message()
            got.append((line, len(body), body == SOME[: len(body)]))
            await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok")

    proxy, connection = await started(nursery, behave, opened)
    sent = b"".join(
        b"POST /%d HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n%b" % (length, length, SOME[:length])
        for length in LENGTHS
    )
    nursery.start_soon(send_in_pieces, connection, sent, random.Random(5))
    reader = Reader(connection)
    for _ in LENGTHS:
        assert await reader.message() == (b"HTTP/1.1 200 OK", b"ok")
    assert got == [(b"POST /%d HTTP/1.1" % length, length, True) for length in LENGTHS]
    assert bool(proxy.engine.deps.pipes.open) is MOVED
    assert {line["bytes_received"] for line in await proxy.logs()} == set(LENGTHS)


async def test_what_a_backend_sends_too_much_reaches_nobody(nursery, opened):
    length = 3 * MIB
    evil = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nevil"

    async def behave(connection, raw) -> None:
        await Reader(connection).message()
        await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % length + SOME[:length] + evil)

    _, connection = await started(nursery, behave, opened)
    reader = Reader(connection)
    for _ in range(2):
        await connection.send(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
        assert await reader.message() == (b"HTTP/1.1 200 OK", SOME[:length])
    assert reader.held == b""


@pytest.mark.parametrize("politely", [True, False])
async def test_a_download_that_is_cut_never_looks_whole(nursery, opened, politely):
    async def behave(connection, raw) -> None:
        await Reader(connection).message()
        await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % len(SOME) + SOME[:-1])
        if not politely:
            connection.abort(ConnectionLost("cut"))

    proxy, connection = await started(nursery, behave, opened)
    await connection.send(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
    with pytest.raises(ConnectionLost, match="reset"):
        await Reader(connection).message()
    await until(lambda: not proxy.engine.open_connections())
    (line,) = await proxy.logs()
    assert line["response_flags"] == "UPE"


async def test_a_client_that_goes_away_ends_its_download(nursery, opened):
    gone = trio.Event()

    async def behave(connection, raw) -> None:
        await Reader(connection).message()
        await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n" % 2**40)
        with contextlib.suppress(MeshdError):
            while True:
                await connection.send(SOME)
        gone.set()

    proxy, connection = await started(nursery, behave, opened)
    await connection.send(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
    for _ in range(100):
        await connection.receive()
    connection.abort(ConnectionLost("enough"))
    with trio.fail_after(30):
        await gone.wait()
    await until(lambda: not proxy.engine.open_connections())
    (line,) = await proxy.logs()
    assert line["response_flags"] == "DC"


async def test_a_client_that_goes_away_ends_its_upload(nursery, opened):
    seen: list[str] = []

    async def behave(connection, raw) -> None:
        try:
            await Reader(connection).message()
        except ConnectionLost as error:
            seen.append(str(error))
            raise

    proxy, connection = await started(nursery, behave, opened)
    await connection.send(b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n" % len(SOME))
    await connection.send(SOME[:-1])
    connection.close()
    await until(lambda: bool(seen))
    assert seen == ["connection reset by peer"]
    await until(lambda: not proxy.engine.open_connections())


async def test_an_early_answer_comes_though_the_upload_goes_on(nursery, opened, monkeypatch):
    """The backend reads no further; the client learns why, and its connection ends."""
    monkeypatch.setattr(server, "DISCARD_TIMEOUT", 0.2)

    async def behave(connection, raw) -> None:
        await connection.receive()
        await connection.send(b"HTTP/1.1 413 No\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno")
        await trio.sleep_forever()

    proxy, connection = await started(nursery, behave, opened)

    async def send() -> None:
        with contextlib.suppress(MeshdError):
            await connection.send(b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n" % 2**40)
            while True:
                await connection.send(SOME)

    nursery.start_soon(send)
    with trio.fail_after(30):
        line, body = await Reader(connection).message()
    assert (line.split()[1], body) == (b"413", b"no")
    await until(lambda: not proxy.engine.open_connections())
