"""Further calls that every case gets, because each feature can damage a URL or hold back a stream."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from typing import Final
from urllib.parse import urlsplit

import attrs
import h11
import trio

from meshd.errors import MeshdError
from meshd.net.abc import Connection
from meshd.net.tls.connection import wrap_client
from tests.interop.modes.calls import Call, Observations, Outbound, Request
from tests.interop.modes.mesh import Mesh
from tests.interop.modes.servers import FIRST_PIECE

QUERY: Final = "z=R%26D&q=red%20shoes&flag&z=a+b&empty=&p=100%25"
STREAM_PATIENCE: Final = 10


@attrs.frozen
class Streamed(Call):
    """Its target is a ``Request``, which a browser sends. ``first piece`` tells whether that arrives before the rest."""

    async def observe(self, mesh: Mesh) -> Observations:
        url, seen = urlsplit(self.target.target), {}
        headers = {"host": url.netloc, **self.target.headers, "x-stream": "1", "accept-encoding": "gzip, deflate, zstd"}
        request = h11.Request(method="GET", target=url.path or "/", headers=[*headers.items()])
        with suppress(MeshdError), closing(await self.target.connect(mesh)) as plain:
            connection = plain
            if url.scheme == "https":
                connection = await wrap_client(plain, self.target.tls_context(mesh), server_hostname=url.hostname)
            client = h11.Connection(h11.CLIENT)
            await connection.send(client.send(request) + client.send(h11.EndOfMessage()))
            with trio.move_on_after(STREAM_PATIENCE):
                await _read_first_piece(connection, client, seen)
        return seen


async def _read_first_piece(connection: Connection, client: h11.Connection, seen: Observations) -> None:
    received, decode = b"", bytes
    while received != FIRST_PIECE:
        event = client.next_event()
        if event is h11.NEED_DATA:
            client.receive_data(await connection.receive())
        elif isinstance(event, h11.Response) and b"x-stream" in dict(event.headers):
            seen["first piece"] = False
            if dict(event.headers).get(b"content-encoding") == b"gzip":
                decode = zlib.decompressobj(wbits=31).decompress
        elif isinstance(event, h11.Data):
            received += decode(event.data)
        else:
            return
    seen["first piece"] = True


def probes(calls: Sequence[Call]) -> Iterator[Call]:
    """They repeat the first ordinary request through the gateway and through a sidecar, and each one with a query."""
    kinds = set()
    for call in calls:
        if type(call) not in (Request, Outbound) or not _is_ordinary(call):
            continue
        if type(call) not in kinds or "?" in call.target:
            separator = "&" if "?" in call.target else "?"
            yield attrs.evolve(call, target=call.target + separator + QUERY, expect={})
        if type(call) not in kinds:
            yield Streamed(call, {})
        kinds.add(type(call))


def _is_ordinary(call: Request) -> bool:
    """A single GET that the same server answers at once in all modes."""
    is_plain = call.method == "GET" and not (call.http2 or call.envoy or call.ignore) and call.times == 1
    is_served = call.expect.get("status", 200) == 200 and not any(name.endswith("-status") for name in call.headers)
    return is_plain and is_served
