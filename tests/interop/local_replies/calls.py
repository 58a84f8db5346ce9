"""Sends the request of each case to a proxy, and writes down what the client and the access log got."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

import attrs
import trio

from meshd.errors import ConnectionLost, MeshdError
from meshd.net.abc import Connection, Network
from meshd.net.address import Address
from meshd.protocol.snapshot.names import HTTP1_SUFFIX
from tests.support.fakes.backends import FakeClient, RawUpstream

CALL = "x-call"
LEFT_OUT = frozenset(
    (
        *("date", "server", "x-request-id", "content-length", "transfer-encoding", "connection"),
        *("x-meshd-reason", "x-envoy-upstream-service-time"),
    )
)
"""Headers that both proxies add to every response, or that describe only the connection."""
WAITING = ("retry-after", "x-ratelimit-reset")
"""Headers with the time until the next request is possible."""
PATIENCE = 0.1
"""Seconds in which a connection closes if the proxy closes it."""
OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
APPLICATION = {
    b"/closes": b"",
    b"/garbage": b"garbage\r\n\r\n",
    b"/half": b"HTTP/1.1 200 OK\r\ncontent-le",
    b"/large": b"HTTP/1.1 200 OK\r\nx: " + b"x" * 200_000 + b"\r\ncontent-length: 0\r\n\r\n",
    b"/length": b"HTTP/1.1 200 OK\r\ncontent-length: x\r\n\r\n",
    b"/authorizer": b"HTTP/1.1 401 Unauthorized\r\nwww-authenticate: Basic\r\nx: 1\r\ncontent-length: 2\r\n\r\nno",
}
"""What the application sends for a path before it closes the connection."""
FULL = "/full"
"""A path whose destination accepts only one request."""
SILENT = (b"/silent", b"/try", FULL.encode())


@attrs.frozen
class Request:
    """One request of a client. ``raw`` is sent as it is, with the name of the call for ``CALL``."""

    path: str = "/"
    host: str = "shop.test"
    method: str = "GET"
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""
    raw: str = ""

    def wire(self, call: str) -> bytes:
        """The bytes of HTTP/1.1."""
        if self.raw:
            return self.raw.replace("\n", "\r\n").replace("CALL", call).encode("latin-1")
        length = [("content-length", str(len(self.body)))] if self.method == "POST" else []
        lines = [("host", self.host), (CALL, call), *self.headers, *length]
        head = "".join(f"{name}: {value}\r\n" for name, value in lines)
        return f"{self.method} {self.path} HTTP/1.1\r\n{head}\r\n".encode() + self.body


@attrs.frozen
class Answered:
    """A response of the proxy itself. ``headers`` are sorted, and without those in ``LEFT_OUT``."""

    status: int
    body: str = ""
    headers: tuple[str, ...] = ()
    closes: bool = False
    """Whether the proxy closes the connection."""
    flags: str = "-"
    detail: str = ""
    cluster: str = ""


async def application(connection: Connection, upstream: RawUpstream) -> None:
    """Answer by the path of the request."""
    while True:
        path = (await upstream.read_head(connection)).split()[1]
        if path.startswith(SILENT):
            await trio.sleep_forever()
        for begin, answer in APPLICATION.items():
            if path.startswith(begin):
                await connection.send(answer)
                return
        await connection.send(OK)


async def by_http1(network: Network, proxy: Address, request: Request, call: str) -> Answered:
    """Over a connection of its own."""
    connection = await network.connect(proxy)
    try:
        with suppress(ConnectionLost):
            # The proxy may refuse the request before it has read everything.
            await connection.send(request.wire(call))
        data = b""
        while b"\r\n\r\n" not in data:
            more = await connection.receive()
            if not more:
                return Answered(0, closes=True)
            data += more
        head, _, body = data.partition(b"\r\n\r\n")
        first, *lines = head.decode("latin-1").split("\r\n")
        headers = [(name.lower(), value.strip()) for name, _, value in (line.partition(":") for line in lines)]
        length = 0 if request.method == "HEAD" else int(dict(headers).get("content-length", "0"))
        while len(body) < length:
            body += await connection.receive()
        closes = ("connection", "close") in headers or await _closed(connection)
        return _answered(int(first.split()[1]), headers, body, closes=closes)
    except ConnectionLost:
        return Answered(0, closes=True)
    finally:
        connection.close()


async def _closed(connection: Connection) -> bool:
    with trio.move_on_after(PATIENCE):
        return not await connection.receive()
    return False


async def by_http2(client: FakeClient, proxy: Address, request: Request, call: str) -> Answered:
    """As a stream of a shared connection."""
    headers = [(CALL.encode(), call.encode()), *((name.encode(), value.encode()) for name, value in request.headers)]
    try:
        got = await client.request(
            proxy, request.method, request.path, host=request.host, headers=headers, body=request.body, http2=True
        )
    except MeshdError:
        return Answered(0)
    lines = [(name.decode(), value.decode()) for name, value in got.headers.items()]
    return _answered(got.status, lines, got.body, closes=False)


def _about(value: str) -> str:
    """A number of seconds, which depends on the time of the request, without its last two digits."""
    return f"{round(int(value), -2)}"


def _answered(status: int, headers: Iterable[tuple[str, str]], body: bytes, *, closes: bool) -> Answered:
    shown = sorted(
        f"{name}: {_about(value) if name in WAITING else value}" for name, value in headers if name not in LEFT_OUT
    )
    return Answered(status, body.decode(), tuple(shown), closes)


def with_logs(seen: Mapping[str, Answered], lines: Sequence[Mapping[str, str]]) -> dict[str, Answered]:
    """The answers by call, together with what the access log says about them."""
    logged = {each["call"]: each for each in lines}
    found = dict(seen)
    for call in seen.keys() & logged.keys():
        entry = logged[call]
        cluster = re.sub(r"^inbound\|\d+", "inbound|PORT", entry["cluster"] or "").removesuffix(HTTP1_SUFFIX)
        found[call] = attrs.evolve(
            seen[call], flags=entry["flags"] or "-", detail=entry["detail"] or "", cluster=cluster
        )
    return found
