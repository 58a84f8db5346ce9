"""The calls of a case. Each returns its observations by name, which must be equal in all modes."""

from __future__ import annotations

import gzip
import re
import ssl
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from typing import Any
from urllib.parse import urlsplit

import attrs
import trio

from meshd.errors import MeshdError
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.http.headers import Headers
from meshd.net.tls.connection import wrap_client
from tests.interop.modes.mesh import Mesh
from tests.interop.modes.servers import CLIENT, GATEWAY
from tests.support.fakes.backends import Answer, FakeClient, Received, call_websocket

Observations = dict[str, Any]
SIDECAR = Address("127.0.0.1", 15001)
BACKGROUND_SERVERS = (b"issuer", b"collector")
"""Their requests do not belong to one call."""
VARIABLE_HEADERS = frozenset(
    ("x-request-id", "x-envoy-upstream-service-time", "x-envoy-expected-rq-timeout-ms", "grpc-timeout", "date")
) | frozenset(("traceparent", "x-b3-traceid", "x-b3-spanid", "x-b3-parentspanid"))
"""Only their presence is compared."""
IGNORED_HEADERS = frozenset(("connection", "content-length", "transfer-encoding"))
"""The framing of a message."""


@attrs.frozen
class Containing:
    """Equals each text that has this part."""

    part: str = attrs.field(eq=False)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, str) and self.part in other

    def __hash__(self) -> int:
        return hash(self.part)


@attrs.frozen
class Call:
    target: Any
    expect: Mapping[str, object]
    """Some of the observations. None stands for one that is missing."""
    envoy: Mapping[str, object] | None = attrs.field(default=None, kw_only=True)
    """What Envoy does instead, in a case with a ``difference``. Nothing else is then compared with Envoy."""
    ignore: tuple[str, ...] = attrs.field(default=(), kw_only=True)
    """The beginnings of the names of observations that are not compared. ``expect`` still applies."""

    async def observe(self, mesh: Mesh) -> Observations:
        raise NotImplementedError


@attrs.frozen
class Request(Call):
    """A request for a URL to the gateway.

    The client observes ``status`` (0 without a response), ``body``, ``header.NAME`` and ``trailer.NAME``. A server such
    as ``shop`` observes ``shop.calls``, and of its last request ``shop.method``, ``.path``, ``.host``, ``.version``,
    ``.body``, ``.header.NAME``, ``.tls``, ``.sni`` and ``.certificate``.
    """

    method: str = "GET"
    headers: Mapping[str, str] = {}
    body: bytes = b""
    http2: bool = False
    certificate: bool = False
    """Whether the client has ``client.crt``."""
    source: str = CLIENT
    preface: bytes = b""
    """The first bytes of the connection."""
    times: int = 1
    """The client observes the last response, and ``bodies``: the number of different ones. It returns cookies."""

    async def connect(self, mesh: Mesh) -> Connection:
        url = urlsplit(self.target)
        port = url.port or {"http": 80, "https": 443}[url.scheme]
        connection = await mesh.network.connect(Address(GATEWAY, port), source=self.source)
        if self.preface:
            await connection.send(self.preface)
        return connection

    async def observe(self, mesh: Mesh) -> Observations:
        start = len(mesh.servers.requests)
        seen: Observations = {}
        cookies, bodies = {}, set()
        for _ in range(self.times):
            response = await self._send(mesh, cookies.values())
            seen = _describe_response(response)
            bodies.add(seen.get("body"))
            for line in response.headers.get_all(b"set-cookie") if response else ():
                cookies[line.partition(b"=")[0]] = line.partition(b";")[0]
        return seen | {"bodies": len(bodies)} | describe_requests(mesh.servers.requests[start:])

    async def _send(self, mesh: Mesh, cookies: Iterable[bytes]) -> Answer | None:
        url = urlsplit(self.target)
        headers = [(name.encode(), value.encode()) for name, value in self.headers.items()]
        if cookie := b"; ".join(cookies):
            headers.append((b"cookie", cookie))
        response = None
        async with trio.open_nursery() as nursery:
            with suppress(MeshdError), closing(await self.connect(mesh)) as connection:
                response = await FakeClient(_Connected(connection), nursery).request(
                    connection.peer,
                    self.method,
                    self.target.partition(url.netloc)[2],
                    host=url.netloc,
                    headers=headers,
                    body=self.body,
                    http2=self.http2,
                    context=self.tls_context(mesh) if url.scheme == "https" else None,
                    server_name=url.hostname,
                )
            nursery.cancel_scope.cancel()
        return response

    def tls_context(self, mesh: Mesh) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=mesh.home / "public-ca.pem")
        context.set_alpn_protocols(["h2" if self.http2 else "http/1.1"])
        if self.certificate:
            mesh.servers.certificates.client.configure_cert(context)
        return context


@attrs.frozen
class Outbound(Request):
    """A request of the application ``client``, whose sidecar is its HTTP proxy."""

    tunnel: bool = False
    """Use CONNECT also without TLS, as gRPC libraries do."""
    address: Address = SIDECAR

    async def connect(self, mesh: Mesh) -> Connection:
        url = urlsplit(self.target)
        connection = await mesh.network.connect(self.address)
        if self.tunnel or url.scheme == "https":
            authority = f"{url.hostname}:{url.port or 443}"
            await connection.send(f"CONNECT {authority} HTTP/1.1\r\nhost: {authority}\r\n\r\n".encode())
            if not (await connection.receive()).startswith(b"HTTP/1.1 200"):
                connection.close()
                raise MeshdError("the tunnel is refused")
        return connection


@attrs.frozen
class WebSocket(Call):
    """Its target is a ``Request``. The client observes the ``status`` and the ``reply`` to its data."""

    async def observe(self, mesh: Mesh) -> Observations:
        request, start = self.target, len(mesh.servers.requests)
        url = urlsplit(request.target)
        context = request.tls_context(mesh) if url.scheme == "https" else None
        status, reply = 0, b""
        async with trio.open_nursery() as nursery:
            with suppress(MeshdError), closing(await request.connect(mesh)) as connection:
                client = await FakeClient(_Connected(connection), nursery).connection(
                    connection.peer, http2=request.http2, context=context, server_name=url.hostname
                )
                status, reply = await call_websocket(client, url.netloc.encode(), key=not request.http2)
            nursery.cancel_scope.cancel()
        versions = [received.version for received, _ in mesh.servers.requests[start:]]
        return {"status": status, "reply": reply.decode(), "versions": versions}


@attrs.frozen
class Tcp(Call):
    """A connection to an ``Address``. The client observes the ``greeting``, and the ``reply`` to its data."""

    data: bytes = b"ping"
    greeting_timeout: float = 0
    """The seconds for which the client waits for the server to send first."""
    waits_for_end: bool = False
    """Whether it then also waits until the server has ended its direction."""
    server_name: str = ""
    """Use TLS."""
    source: str = ""
    sends_close_notify: bool = True
    needs_clean_end: bool = False
    """After a reset, the ``reply`` is empty."""

    async def observe(self, mesh: Mesh) -> Observations:
        greeting = reply = b""
        has_ended = False
        with suppress(MeshdError), closing(await mesh.network.connect(self.target, source=self.source)) as plain:
            connection = plain
            if self.server_name:
                context = ssl.create_default_context(cafile=mesh.home / "public-ca.pem")
                connection = await wrap_client(plain, context, server_hostname=self.server_name)
            if self.greeting_timeout:
                with trio.move_on_after(self.greeting_timeout):
                    greeting = await connection.receive()
            if self.waits_for_end:
                greeting += await connection.receive()
            await connection.send(self.data)
            await (connection if self.sends_close_notify else plain).send_eof()
            while data := await connection.receive():
                reply += data
            has_ended = True
        if self.needs_clean_end and not has_ended:
            reply = b""
        return {"greeting": greeting.decode(), "reply": reply.decode("latin-1")}


@attrs.frozen
class Eventually(Call):
    """Waits until a function of the mesh returns observations."""

    target: Callable[[Mesh], Observations | None]
    expect: Mapping[str, object]

    async def observe(self, mesh: Mesh) -> Observations:
        while not (seen := self.target(mesh)):  # noqa: ASYNC110 - other processes set no event
            await trio.sleep(0.1)
        return seen


@attrs.frozen
class _Connected:
    """The network of a ``FakeClient`` whose connection is open."""

    connection: Connection

    async def connect(self, _address: Address) -> Connection:
        return self.connection


def _describe_headers(prefix: str, headers: Headers | None) -> Observations:
    values: dict[str, list[str]] = {}
    for raw_name, raw_value in headers.items() if headers else ():
        name, value = raw_name.decode().lower(), raw_value.decode("latin-1")
        if name in VARIABLE_HEADERS:
            value = "present"
        elif name == "x-forwarded-client-cert":
            # Each mesh has its own keys.
            value = re.sub(r"(By=spiffe[^;]*;Hash=)\w+(;Cert=[^;]*)?", r"\1", value)
        if name not in IGNORED_HEADERS:
            values.setdefault(f"{prefix}.{name}", []).append(value)
    return {name: ",".join(lines) for name, lines in values.items()}


def _describe_response(response: Answer | None) -> Observations:
    if response is None:
        return {"status": 0}
    body = response.body
    if response.header("content-encoding") == "gzip":
        body = gzip.decompress(body)
    headers = _describe_headers("header", response.headers) | _describe_headers("trailer", response.trailers)
    return {"status": response.status, "body": body.decode("latin-1"), **headers}


def describe_request(request: Received) -> Observations:
    return {
        "method": request.method.decode(),
        "path": request.target.decode(),
        "host": request.authority.decode(),
        "version": request.version,
        "body": request.body.decode("latin-1"),
        **_describe_headers("header", request.headers),
    }


def describe_requests(requests: Iterable[tuple[Received, Observations]]) -> Observations:
    by_server: dict[str, Observations] = {}
    for request, tls in requests:
        if request.server not in BACKGROUND_SERVERS:
            server = request.server.decode()
            calls = by_server.get(server, {}).get("calls", 0)
            by_server[server] = describe_request(request) | tls | {"calls": calls + 1}
    return {f"{server}.{name}": value for server, seen in by_server.items() for name, value in seen.items()}
