"""Clients of HTTP/1.0: refused where HTTP is declared, unless they are allowed; bytes where nobody has said a word."""

from __future__ import annotations

import pytest

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Peer
from tests.fakes import RawUpstream
from tests.proxy.rig import Rig
from tests.proxy.snapshots import forward, gateway, route

A = "10.0.0.1:9080"
ASK = b"GET / HTTP/1.0\r\nHost: example.com\r\n"
AGAIN = b"Connection: keep-alive\r\n"


async def say(rig: Rig, address: Address, text: bytes) -> bytes:
    """All that comes back until the other end closes."""
    connection = await rig.network.connect(address)
    await connection.send(text)
    heard = b""
    while data := await connection.receive():
        heard += data
    connection.close()
    return heard


async def served(nursery, answer: bytes, **http: object) -> Rig:
    """A gateway before a backend that says the same to every request."""

    async def talk(connection, raw) -> None:
        while await connection.receive():
            await connection.send(answer)

    rig = await Rig.start(nursery, gateway(route(forward("c")), endpoints={"c": [A]}, http=http))
    await nursery.start(RawUpstream(talk).run, rig.network, Address.parse(A))
    return rig


async def test_it_is_refused(nursery, autojump_clock):
    rig = await served(nursery, b"")
    assert (await say(rig, rig.address(), ASK + b"\r\n")).startswith(b"HTTP/1.1 426 Upgrade Required\r\n")


CHUNKED = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n3\r\ndef\r\n0\r\n\r\n"
WHOLE = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


@pytest.mark.parametrize("more", [b"", AGAIN])
async def test_an_answer_without_a_length_ends_with_the_connection(nursery, autojump_clock, more):
    rig = await served(nursery, CHUNKED, accept_http_10=True)
    head, _, body = (await say(rig, rig.address(), ASK + more + b"\r\n")).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.0 200 OK\r\n")
    assert b"transfer-encoding" not in head
    assert b"connection: close" in head
    assert body == b"abcdef"


async def test_connections_are_kept_for_those_who_ask(nursery, autojump_clock):
    rig = await served(nursery, WHOLE, accept_http_10=True)
    heard = await say(rig, rig.address(), (ASK + AGAIN + b"\r\n") * 2 + ASK + b"\r\n")
    assert (heard.count(b"connection: keep-alive"), heard.count(b"connection: close")) == (2, 1)


async def test_where_http_is_only_found_its_bytes_pass(nursery, autojump_clock):
    rig = await Rig.start(nursery, plain_snapshot(Address("127.0.0.1", 8080), Peer()))
    seen = []

    async def talk(connection, raw) -> None:
        seen.append(await connection.receive())
        await connection.send(b"HTTP/1.0 200 OK\r\n\r\nbye")
        await connection.aclose()

    await nursery.start(RawUpstream(talk).run, rig.network, Address("127.0.0.1", 8080))
    assert await say(rig, rig.address("virtualInbound"), ASK + b"\r\n") == b"HTTP/1.0 200 OK\r\n\r\nbye"
    assert seen == [ASK + b"\r\n"]
    # An explicit proxy has nowhere else to send them.
    refused = await say(rig, rig.address("virtualOutbound"), ASK + b"\r\n")
    assert refused.startswith(b"HTTP/1.1 426 ")
    assert b"ISTIO_META_HTTP10 allows it" in refused
