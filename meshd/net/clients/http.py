"""An HTTP client for one external service, with retries and limits.

``StreamingServiceClient`` can also read a response that continues, line by line.

Theory of operation. A client belongs to one ``Service``, so it cannot use its connections, certificates and credentials
for another one. The client in ``net/http/client.py`` keeps the connections. ``ServiceClient`` adds the protection that
external services need: the ``Dialer`` with its forbidden addresses, a limit for connections, retries with pauses, and
one deadline for all of it. ``service.py`` decides about responses and failures.

The client does not accept compressed responses, so it never decompresses data.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import TypeVar

import attrs
import trio

from meshd.errors import ConfigError, DeadlineExceeded, MeshdError, ProtocolError
from meshd.net.abc import Connection, Network, Resolver
from meshd.net.clients.dialer import Dialer
from meshd.net.clients.service import (
    IDEMPOTENT_METHODS,
    REDIRECTS,
    Service,
    ServiceError,
    Trust,
    check_response,
    next_url,
    to_service_error,
)
from meshd.net.clients.tunnel import USER_AGENT, TunnelDialer
from meshd.net.forward_proxy import ForwardProxy
from meshd.net.http.client import ClientResponse, ClientTls, HttpClient, Origin, StreamingResponse
from meshd.net.timers import Timers

ALPN = ("http/1.1",)
MAX_REDIRECTS = 3

T = TypeVar("T")

TlsFactory = Callable[[Trust, tuple[str, ...], Callable[[], float]], Callable[[], ClientTls]]
"""Takes the trust, the ALPN protocols and the wall clock of a client. Its result is called for each connection."""


@attrs.frozen
class ClientContext:
    """The dependencies of a client, from ``certs/tls/clients.py``; ``timers`` must be running."""

    network: Network
    resolver: Resolver
    timers: Timers
    rng: Random
    wall_clock: Callable[[], float]
    tls: TlsFactory
    forward_proxy: ForwardProxy = ForwardProxy()

    def external_dialer(self, dialer: Dialer, *, prefers_direct: bool = False) -> TunnelDialer:
        """Add the forward proxy to a dialer."""
        return TunnelDialer(dialer, self.forward_proxy, self.tls(Trust(), ALPN, self.wall_clock), prefers_direct)


@attrs.frozen
class _ServiceRequest:
    """One request to a service."""

    method: str
    path: str
    body: bytes = attrs.field(repr=False)
    headers: tuple[tuple[str, str], ...] = attrs.field(repr=False)
    repeatable: bool


class ServiceClient:
    """Sends requests to one service. The creator of a client closes it."""

    def __init__(self, service: Service, context: ClientContext) -> None:
        limits = service.limits
        self._service = service
        self._context = context
        dialer = Dialer(context.network, context.resolver, limits.connect)
        self._dialer: Dialer | TunnelDialer = dialer
        if service.external and context.forward_proxy.url:
            self._dialer = context.external_dialer(dialer, prefers_direct=service.prefers_direct)
        self._tls = context.tls(service.trust, ALPN, context.wall_clock)
        self._last_peer: tuple[str, str] | None = None
        """The host name and the address of the newest connection."""
        self._silent_at = -math.inf
        self._http = HttpClient(self._connect, context.timers)
        self._limiter = trio.CapacityLimiter(limits.connections)

    @property
    def name(self) -> str:
        """The name of the service in messages."""
        return self._service.name

    def close(self) -> None:
        """Close idle connections; requests in progress continue."""
        self._http.close()

    def report_silence(self, reason: object, started: float) -> ServiceError:
        """Use new connections after a timeout, and another address if the name has one. Return the error to raise.

        ``started``: when the request began. Requests from before the last report have waited for the old address.
        """
        if started >= self._silent_at:
            self._silent_at = trio.current_time()
            self.close()
            if self._last_peer is not None:
                self._context.resolver.report_failure(*self._last_peer)
                self._last_peer = None
        return ServiceError(self.name, f"did not respond: {reason}", temporary=True)

    async def fetch_json(
        self,
        kind: type[T],
        path: str = "",
        *,
        body: bytes | None = None,
        repeatable: bool | None = None,
        on_response: Callable[[ClientResponse], None] = lambda _response: None,
    ) -> T:
        """Send a request and decode its JSON response. The method is GET, or POST if there is a body.

        Args:
            kind: The type of the response (see ``json.py``).
            path: The path after the URL of the service.
            body: JSON to post.
            repeatable: As for ``request``.
            on_response: Gets a successful response, before it is decoded.

        Raises:
            ServiceError: as for ``request``, or the response has another structure.
        """
        headers = [("accept", "application/json")]
        if body is not None:
            headers.append(("content-type", "application/json"))
        response = await self.request(
            "GET" if body is None else "POST", path, headers=headers, body=body or b"", repeatable=repeatable
        )
        on_response(response)
        # cattrs costs 6 MB, which a sidecar without JSON responses does not need.
        from meshd.net.clients.json import decode_json

        try:
            return decode_json(response.body, kind)
        except ConfigError as error:
            raise ServiceError(
                self._service.name,
                f"sent an unexpected response: {error}",
                hint="check the URL and the version of the service",
                status=response.status,
            ) from error

    async def request(
        self,
        method: str,
        path: str = "",
        *,
        headers: Iterable[tuple[str, str]] = (),
        body: bytes = b"",
        repeatable: bool | None = None,
    ) -> ClientResponse:
        """Send a request and wait for its complete response with the status 2xx or 304.

        Args:
            method: In capitals.
            path: The path after the URL of the service.
            headers: Additional headers to those of the service.
            body: The body to send.
            repeatable: Whether the service may get the request twice. With None, the HTTP method decides.

        Raises:
            ServiceError: there is no such response. The text has the name of the service, the problem and the fix.

        Cancellation: the connection is closed.
        """
        service = self._service
        may_repeat = method in IDEMPOTENT_METHODS if repeatable is None else repeatable
        all_headers = _with_defaults(*service.headers, *headers)
        started = trio.current_time()
        with trio.move_on_after(service.limits.total) as scope:
            return await self._retry(_ServiceRequest(method, path, body, all_headers, may_repeat), scope.deadline)
        raise self.report_silence(f"timeout after {service.limits.total:g} s", started)

    async def _retry(self, request: _ServiceRequest, deadline: float) -> ClientResponse:
        limits = self._service.limits
        attempts = 0
        while True:
            attempts += 1
            try:
                async with self._limiter:
                    return await self._follow_redirects(request)
            except ServiceError as error:
                retry = error.temporary and (request.repeatable or error.unsent)
                retry = retry and (attempts < limits.tries or error.retry_after > 0)
                pause = limits.pauses.after(attempts, self._context.rng.random(), at_least=error.retry_after)
                # If the next attempt would be too late, the caller gets the error now.
                if not retry or trio.current_time() + pause >= deadline:
                    raise
            await trio.sleep(pause)

    async def _follow_redirects(self, request: _ServiceRequest) -> ClientResponse:
        service = self._service
        url = f"{service.url.rstrip('/')}/{request.path.lstrip('/')}" if request.path else service.url
        for _ in range(MAX_REDIRECTS + 1):
            response = await self._send_once(request, url)
            if response.status not in REDIRECTS:
                return check_response(service, response, self._context.wall_clock())
            url = next_url(service, request.method, url, response)
        raise ServiceError(service.name, f"sent more than {MAX_REDIRECTS} redirects", status=response.status)

    async def _send_once(self, request: _ServiceRequest, url: str) -> ClientResponse:
        limits, started = self._service.limits, trio.current_time()
        try:
            return await self._http.request(
                request.method,
                url,
                timeout=limits.answer,
                headers=request.headers,
                body=request.body,
                max_body=limits.body,
            )
        except DeadlineExceeded as error:
            raise self.report_silence(f"timeout after {limits.answer:g} s", started) from error
        except MeshdError as error:
            raise to_service_error(self._service, error) from error

    async def _connect(self, origin: Origin) -> Connection:
        return await self._dial(origin.host, origin.port, self._tls() if origin.scheme == "https" else None)

    async def _dial(self, host: str, port: int, tls: ClientTls | None) -> Connection:
        connection = await self._dialer.connect(host, port, tls)
        self._last_peer = host, connection.peer.host
        return connection


class StreamingServiceClient(ServiceClient):
    """A ``ServiceClient`` that can also read continuing responses.

    Each such response has its own connection, which ``Limits.connections`` does not count.
    """

    async def follow(
        self,
        path: str,
        on_line: Callable[[bytes], None],
        *,
        duration: float,
        on_response: Callable[[], None] = lambda: None,
        body: bytes | None = None,
        headers: Iterable[tuple[str, str]] = (),
    ) -> None:
        """Send a request and pass every line of the response to ``on_line`` until the response ends.

        Args:
            path: The path after the URL of the service.
            on_line: Gets each line without its line end; empty lines are left out. An exception from it ends the
                response.
            duration: Seconds after which the response counts as lost. Its head must come within ``Limits.answer``.
            on_response: Called when the response starts. Its first line may come much later.
            body: JSON to post; None for GET.
            headers: Additional headers to those of the service.

        Raises:
            ServiceError: as for ``request``, or a line has more than ``Limits.body`` bytes.

        Cancellation: the connection is closed.
        """
        service = self._service
        url = f"{service.url.rstrip('/')}/{path.lstrip('/')}"
        method = "GET" if body is None else "POST"
        all_headers = _with_defaults(("accept", "application/json"), *service.headers, *headers)
        started = trio.current_time()
        try:
            with trio.move_on_after(service.limits.answer) as until_head:
                async with self._stream(method, url, all_headers, body or b"", duration) as response:
                    if response.status != 200:
                        check_response(service, await response.read(service.limits.body), self._context.wall_clock())
                    until_head.deadline = math.inf
                    on_response()
                    await _split_lines(response, on_line, service.limits.body)
                    return
        except ServiceError:
            raise
        except DeadlineExceeded as error:
            problem = f"did not end its response within {duration:g} s"
            raise ServiceError(service.name, problem, temporary=True) from error
        except MeshdError as error:
            raise to_service_error(service, error) from error
        raise self.report_silence(f"timeout after {service.limits.answer:g} s", started)

    def _stream(
        self, method: str, url: str, headers: Iterable[tuple[str, str]], body: bytes, duration: float
    ) -> AbstractAsyncContextManager[StreamingResponse]:
        return self._http.stream(method, url, timeout=duration, headers=headers, body=body)


def _with_defaults(*headers: tuple[str, str]) -> tuple[tuple[str, str], ...]:
    # Web application firewalls refuse requests without a User-Agent, and ACME requires one (RFC 8555, section 6.1).
    has_agent = any(name.lower() == "user-agent" for name, _ in headers)
    return (("accept-encoding", "identity"), *(() if has_agent else (("user-agent", USER_AGENT),)), *headers)


async def _split_lines(response: StreamingResponse, on_line: Callable[[bytes], None], max_line_size: int) -> None:
    partial_line = bytearray()
    while piece := await response.receive():
        *lines, tail = piece.split(b"\n")
        for line in lines:
            partial_line += line
            if partial_line:
                on_line(bytes(partial_line))
            partial_line.clear()
        partial_line += tail
        if len(partial_line) > max_line_size:
            raise ProtocolError(
                f"the response has a line of more than {max_line_size} bytes", status=502, detail="body_too_large"
            )
    if partial_line:
        on_line(bytes(partial_line))
