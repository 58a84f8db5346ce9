"""Chunked uploads to an Ingress for ingress-nginx arrive with their length."""

from __future__ import annotations

import hashlib
import random
import tempfile

import pytest
import trio

from meshd.net.http.body import whole_body
from meshd.net.http.headers import ResponseHead
from meshd.proxy.http.spool import PIECE_SIZE, SpooledBody
from meshd.request.exchange import SpoolSpace
from meshd.testing import Action
from tests.support.mesh.nginx import ingress, send_raw, serve

pytestmark = pytest.mark.slow


async def test_the_backend_gets_the_length(mesh, monkeypatch) -> None:
    async def act(stream, received) -> None:
        text = b"%r %b" % (stream.request.length, hashlib.sha256(received.body).hexdigest().encode())
        await stream.respond(ResponseHead(200, length=len(text)), text, end=True)

    gateway = await serve(
        mesh, ingress(), ingress({"proxy-request-buffering": "off"}, "/off", name="off"), web=Action(act)
    )

    async def upload(size: int, path: bytes = b"/", trailers: bytes = b"") -> str:
        """The length that the backend got, or the status of a refusal."""
        body = random.Random(size).randbytes(size)
        chunks = b"".join(
            b"%x\r\n%b\r\n" % (len(each), each) for each in (body[at : at + 50_000] for at in range(0, size, 50_000))
        )
        head = b"POST %b HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n" % path
        words = (await send_raw(mesh, gateway, head + chunks + b"0\r\n" + trailers + b"\r\n")).decode().split()
        if words[1] != "200":
            return f"status {words[1]}"
        assert words[-1] == hashlib.sha256(body).hexdigest()
        return words[-2]

    for size in (0, 10, PIECE_SIZE, 3 * PIECE_SIZE + 1):
        assert await upload(size) == await upload(size, trailers=b"a: b\r\n") == str(size)
    assert await upload(2**20 + 1) == "status 413"
    assert await upload(10, b"/off") == "None"

    def fail(**_) -> None:
        raise OSError

    monkeypatch.setattr(tempfile, "TemporaryFile", fail)
    assert await upload(3 * PIECE_SIZE) == "None"


async def test_all_bodies_share_a_limit() -> None:
    space = SpoolSpace(10)
    first, second = SpooledBody(whole_body(b""), space), SpooledBody(whole_body(b""), space)
    assert (first.write(b"x" * 6), second.write(b"x" * 6)) == (True, False)
    with trio.move_on_after(0):
        await first.close_at_end()
    assert space.free == 10
