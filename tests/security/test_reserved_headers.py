"""No client sets a header in which an application expects a statement of the mesh, at a port without a protocol."""

from __future__ import annotations

import json
import re
from contextlib import suppress

import attrs
import pytest
import trio
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import RequestReceived
from hyperframe.frame import SettingsFrame

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.errors import ConnectionLost
from meshd.net.sniffing import PREFACE
from meshd.proxy.downstream.forgery import MAX_BINARY_LINE_SIZE, ForgeryCheck
from tests.support.builders.disguises import DISGUISES, HEADERS, OTHER_PROTOCOLS, disguised
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_policy
from tests.support.fakes.raw_http import H2Request, frames, h2_fields
from tests.support.mesh.undeclared import RECEIVER, SERVER, SERVICE, Sidecars, service

DESTINATIONS = pytest.mark.parametrize("destination", [SERVICE, SERVER], ids=["two sidecars", "one sidecar"])


async def received(sidecars, destination, pieces, pause=0.0):
    """All that the application gets."""
    sidecars.received, connection = b"", await sidecars.connect(destination)
    with suppress(ConnectionLost):
        for piece in pieces:
            await trio.sleep(pause)
            await connection.send(piece)
    await trio.sleep(1)
    connection.close()
    return sidecars.received


@DESTINATIONS
@pytest.mark.parametrize("name", DISGUISES)
async def test_no_disguise_carries_a_forged_header(nursery, autojump_clock, destination, name):
    sidecars = await Sidecars().start(nursery, service())
    pieces = disguised(name, b"X-Meshd-Caller")
    assert b"forged" not in await received(sidecars, destination, [b"".join(pieces)])
    for pause in (0.5, 20):
        assert b"forged" not in await received(sidecars, destination, pieces, pause)


@DESTINATIONS
@pytest.mark.parametrize("name", ["usual", "HTTP/1.0", "unknown upgrade"])
async def test_no_spelling_of_a_header_passes(nursery, autojump_clock, destination, name):
    sidecars = await Sidecars().start(nursery, service())
    for header in HEADERS:
        assert b"forged" not in await received(sidecars, destination, [b"".join(disguised(name, header))]), header


@DESTINATIONS
async def test_nginx_can_forward_a_request_with_the_headers_of_its_own_sidecar(nursery, autojump_clock, destination):
    sidecars = await Sidecars().start(nursery, service())
    request = b"GET /orders HTTP/1.0\r\nHost: web.test\r\nx-meshd-caller: forged\r\nConnection: close\r\n\r\n"
    data = await received(sidecars, destination, [request])
    assert (data.startswith(b"GET /orders HTTP/1.1\r\n"), b"forged" in data) == (True, False)


@DESTINATIONS
async def test_http2_does_not_pass_as_tcp(nursery, autojump_clock, destination):
    sidecars = await Sidecars().start(nursery, service())
    offer = b"GET / HTTP/1.0\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n"
    assert await received(sidecars, destination, [offer, PREFACE + b"forged"], 1) == offer


class Http2Sidecars(Sidecars):
    """The application sends its settings, for which a sidecar waits before its first request."""

    async def serve(self, connection, _):
        while data := await connection.receive():
            self.received += data
            if data.startswith(PREFACE):
                await connection.send(SettingsFrame().serialize())


async def at_port_without_service(nursery, sidecars):
    """As between containers, the caller's sidecar sends TCP, and the chains of the server's are for all ports."""
    await sidecars.start(nursery, service("TCP"))
    snapshot = compile_snapshot(Mesh.of(documents(service())), RECEIVER)
    [inbound] = (each for each in snapshot.listeners if each.name == "virtualInbound")
    own = (chain for chain in inbound.chains if chain.match.destination_port == SERVER.port)
    chains = tuple(attrs.evolve(chain, match=attrs.evolve(chain.match, destination_port=0)) for chain in own)
    sidecars.proxies[1].apply(attrs.evolve(snapshot, listeners=(attrs.evolve(inbound, chains=chains),)))
    return sidecars


async def test_http2_works_at_a_port_without_a_service(nursery, autojump_clock):
    sidecars = await at_port_without_service(nursery, Http2Sidecars())
    request = H2Request("", h2_fields((b"x-meshd-caller", b"forged"), method=b"GET"))
    start = PREFACE + SettingsFrame().serialize() + frames(request)
    assert await received(sidecars, SERVICE, [start], pause=1) == b"", "after a pause, the connection is TCP"
    data = await received(sidecars, SERVICE, [start])
    server = H2Connection(H2Configuration(client_side=False))
    [head] = (event for event in server.receive_data(data) if isinstance(event, RequestReceived))
    assert b"forged" not in dict(head.headers).values()


async def test_all_else_stays_tcp_at_a_port_without_a_service(nursery, autojump_clock):
    sidecars = await at_port_without_service(nursery, Sidecars())
    for pieces in (*OTHER_PROTOCOLS.values(), [b"GET / HTTP/1.1\r\nHost: web\r\n\r\n"]):
        for pause in (0, 1):
            assert await received(sidecars, SERVICE, pieces, pause) == b"".join(pieces)


@DESTINATIONS
async def test_other_protocols_may_contain_any_bytes(nursery, autojump_clock, destination):
    sidecars = await Sidecars().start(nursery, service())
    for pieces in OTHER_PROTOCOLS.values():
        assert await received(sidecars, destination, pieces, 0.5) == b"".join(pieces)


async def test_an_upgrade_works_without_the_forged_header(nursery, autojump_clock):
    sidecars = await Sidecars().start(nursery, service())
    assert re.search(
        rb"(?i)upgrade: other", await received(sidecars, SERVICE, disguised("unknown upgrade", HEADERS[0]))
    )


@DESTINATIONS
@pytest.mark.parametrize("name", ["HTTP/0.9", "binary method", "HTTP/1.0"])
async def test_the_claims_of_a_token_cannot_be_forged(nursery, autojump_clock, destination, name):
    rule = {
        "issuer": "a",
        "jwksUri": "http://keys.test/",
        "outputClaimToHeaders": [{"header": "x-user", "claim": "sub"}],
    }
    sidecars = await Sidecars().start(
        nursery, service() + app_policy("RequestAuthentication", "web", f"jwtRules: [{json.dumps(rule)}]")
    )
    for header in (b"x-user", b"x_user", b"x.user"):
        assert b"forged" not in await received(sidecars, destination, disguised(name, header))
    assert await received(sidecars, destination, OTHER_PROTOCOLS["Redis"]) == b"".join(OTHER_PROTOCOLS["Redis"])


def passing_bytes(pieces):
    reasons, passed = [], b""
    check = ForgeryCheck(reasons.append)
    with suppress(ConnectionLost):
        for piece in pieces:
            check.check(piece)
            passed += piece
    assert len(reasons) == (passed != b"".join(pieces))
    return passed


@pytest.mark.parametrize("name", DISGUISES)
def test_the_check_does_not_depend_on_the_pieces(name):
    data = b"".join(disguised(name, b"x-forwarded-client-cert"))
    for size in (1, 2, 7, 33, 1000):
        assert b"cert:" not in passing_bytes([data[start : start + size] for start in range(0, len(data), size)])


def test_only_binary_data_ends_the_check_without_a_line_end():
    rest = b" / HTTP/1.1\r\nx-meshd-caller: forged\r\n\r\n"
    assert b"forged" not in passing_bytes([b"a" * (MAX_BINARY_LINE_SIZE + 1), rest])
    assert b"forged" in passing_bytes([b"\0" * (MAX_BINARY_LINE_SIZE + 1), rest])
    for start, is_done in ((b"\0\0\0\x08", True), (b"PR", False)):
        check = ForgeryCheck(print)
        check.check(start)
        check.check(b"I", has_response=True)
        assert check.is_done is is_done
