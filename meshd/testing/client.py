"""The client with which a test's applications send requests."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from urllib.parse import urlsplit

import attrs
import trio
import trio.testing

from meshd.errors import DeadlineExceeded
from meshd.net.abc import Connection, Network
from meshd.net.address import Address
from meshd.net.http.abc import ClientConnection
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.timers import Timers
from meshd.net.tls.connection import wrap_client
from meshd.testing.logs import DURATION_DECIMALS, Journal, Records
from meshd.testing.responses import Answer, Fields, FieldView, headers_of

CALL_TIMEOUT = 300.0
"""Default time limit of a call in simulated seconds."""
IDLE_TIMEOUT = 60.0
"""Seconds for which an application keeps an idle connection.

This is much less than its sidecar's limit, as in most clients.
"""
PROTOCOLS = ("http", "h2", "grpc")
EXAMPLE = "GET http://reviews/reviews/0"


class UnknownWorkload(KeyError):
    """There is no service or workload with this name."""

    def __str__(self) -> str:
        return str(self.args[0])


@attrs.frozen
class Call:
    """A request to send."""

    method: str
    url: str
    headers: Fields = ()
    body: bytes = b""
    timeout: float = CALL_TIMEOUT
    context: ssl.SSLContext | None = None
    """For ``https``: the trusted roots."""
    protocol: str = "http"
    """``http`` (HTTP/1.1), ``h2``, or ``grpc``, which is ``h2`` with the header fields of gRPC."""

    @classmethod
    def of(cls, request: str, url: str = "", **more: object) -> Call:
        """Parse a call as tests write it: ``"GET http://reviews/"``, or method and URL separately.

        Raises:
            ValueError: the request is not valid; the message has an example.
        """
        method, _, target = request.strip().partition(" ")
        if url and target:
            raise ValueError(f"{request!r} already has a URL; write {EXAMPLE!r}, or method and URL separately")
        url = url or target.strip()
        if "://" in method or not method.isupper() or not url:
            raise ValueError(
                f"{f'{request} {url}'.strip()!r} is not a request: expected a method and a URL, as in {EXAMPLE!r}"
            )
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.netloc:
            raise ValueError(f"{url!r} is not a valid URL: expected http://SERVICE[:PORT]/PATH, as in {EXAMPLE!r}")
        call = cls(method, url, **more)  # type: ignore[arg-type]
        if call.protocol not in PROTOCOLS:
            raise ValueError(
                f"{call.protocol!r} is not a protocol for a call: it must be one of {', '.join(PROTOCOLS)}"
            )
        return call

    @property
    def line(self) -> str:
        """``GET http://reviews/``."""
        return f"{self.method} {self.url}"

    def head(self) -> RequestHead:
        """The head of its request."""
        parts = urlsplit(self.url)
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        headers = headers_of(self.headers)
        if self.protocol == "grpc":
            for name, value in ((b"te", b"trailers"), (b"content-type", b"application/grpc")):
                if headers.get(name) is None:
                    headers.set(name, value)
        return RequestHead(
            self.method.encode(),
            target.encode(),
            parts.netloc.encode(),
            headers,
            length=len(self.body),
            scheme=parts.scheme.encode(),
        )


@attrs.frozen(eq=False)
class MeshView:
    """A client's view of the mesh: the workload of each endpoint, and the requests of each workload."""

    nursery: trio.Nursery
    """The mesh's nursery, for HTTP/2 connections."""
    timers: Timers
    name_of: Callable[[str], tuple[str, str]]
    """Returns the workload and the service of an endpoint ``host:port``, ("", "") when there is none."""
    journal: Journal
    busy: Callable[[], str]
    """Describes the workloads with open requests; "" without any."""


class Client:
    """Sends requests from one machine over reused connections, like real applications."""

    def __init__(self, network: Network, view: MeshView) -> None:
        self._network = network
        self._view = view
        self._idle: dict[tuple[Address, str], list[H1ClientConnection]] = {}

    async def send(self, call: Call, to: Address, records: Records | None = None) -> Answer:
        """Send a request. When this returns, all other work at this moment of simulated time is complete.

        Args:
            call: The request.
            to: The address to connect to.
            records: The records of the proxy at this address.

        Raises:
            DeadlineExceeded: it took longer than ``call.timeout``.
            MeshdError: the connection failed or was refused, as the application sees it.
        """
        with trio.move_on_after(call.timeout):
            return await self._send(call, to, records)
        busy = self._view.busy()
        raise DeadlineExceeded(f"{f'{busy}; ' if busy else ''}{call.line}: {call.timeout:g} simulated seconds")

    async def _send(self, call: Call, to: Address, records: Records | None) -> Answer:
        started = trio.current_time()
        client = await self._connection(call, to)
        local = client.connection.local
        expected = records.expect(local) if records is not None else None
        try:
            head, body, trailers = await _send_request(client, call)
            duration = round(trio.current_time() - started, DURATION_DECIMALS)
            if expected is not None:
                # A proxy that was killed in the meantime has no record.
                with trio.move_on_after(1):
                    await expected.recorded.wait()
        finally:
            self._put_back(client, call, to)
            if records is not None:
                records.forget(local)
        await trio.testing.wait_all_tasks_blocked()
        record = expected.record if expected is not None else None
        answered = record is not None and record.detail == "via_upstream"
        served_by, service = self._view.name_of(record.endpoint) if record is not None and answered else ("", "")
        hosts = self._view.journal.hosts(record.request_id) if record is not None else ()
        headers = FieldView(head.headers)
        return Answer(
            head.status, headers, body, duration, served_by, record, hosts, trailers, call.line, service=service
        )

    async def connect(self, to: Address) -> Connection:
        """A plain TCP connection.

        Raises:
            MeshdError: it was refused.
        """
        return await self._network.connect(to)

    def close(self) -> None:
        """Close the idle connections."""
        for clients in self._idle.values():
            for client in clients:
                client.close()
        self._idle.clear()

    async def _connection(self, call: Call, to: Address) -> ClientConnection:
        if call.protocol == "http":
            return self._take(call, to) or H1ClientConnection(await self._connect(call, to))
        return await connect_h2(await self._connect(call, to), self._view.nursery, timers=self._view.timers)

    def _put_back(self, client: ClientConnection, call: Call, to: Address) -> None:
        # TLS connections are only reused for the same name and the same trusted roots.
        if isinstance(client, H1ClientConnection) and client.is_available() and call.context is None:
            self._idle.setdefault((to, call.url.partition("://")[0]), []).append(client)
        else:
            client.close()

    def _take(self, call: Call, to: Address) -> H1ClientConnection | None:
        idle = self._idle.get((to, call.url.partition("://")[0]), [])
        while idle:
            client = idle.pop()
            if client.is_available() and trio.current_time() - client.idle_since < IDLE_TIMEOUT:
                return client
            client.close()
        return None

    async def _connect(self, call: Call, to: Address) -> Connection:
        connection: Connection = await self._network.connect(to)
        if call.context is not None:
            host = urlsplit(call.url).hostname or ""
            connection = await wrap_client(connection, call.context, server_hostname=host)
        return connection


async def _send_request(client: ClientConnection, call: Call) -> tuple[ResponseHead, bytes, FieldView]:
    stream = client.open()
    try:
        await stream.send_head(call.head(), call.body, end=True)
        head = await stream.receive_head()
        pieces = []
        while not stream.body.ended:
            pieces.append(await stream.body.receive())
        trailers = FieldView(stream.body.trailers)
    finally:
        stream.finish()
    return head, b"".join(pieces), trailers
