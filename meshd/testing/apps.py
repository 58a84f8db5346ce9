"""Fake applications for tests: scripted HTTP responses, recorded requests, and an external authorizer.

A behaviour defines the response to one request:

- a status (``503``), a body (``b"one"``), or ``respond(...)`` for all parts;
- ``hang()``, ``reset()``, ``echo()``;
- a function of the request, plain or async, that returns any of these; an async
  one may call other services through its own sidecar:
  ``await request.call("GET http://ratings/")``.

A list of behaviours is a script: one for each request. The last one is repeated.

An application with plain TCP sends bytes (or a text) at once to every client. ``echo()``, ``hang()`` and ``reset()``
are also possible, and an async function gets the connection.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeAlias

import attrs
import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection, Listener, Network
from meshd.net.address import Address
from meshd.net.grpc.wire import Code, FrameDecoder, frame
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import Headers, ResponseHead, is_grpc
from meshd.net.http.server import serve_connection
from meshd.net.timers import Timers
from meshd.testing.responses import Answer, Fields, FieldView, headers_of

DENIED = 403


@attrs.frozen(eq=False)
class Received:
    """A request as the application got it, behind its sidecar and without mutual TLS."""

    at: float
    """The time on trio's clock."""
    method: str
    path: str
    """The path with the query."""
    host: str
    headers: FieldView
    body: bytes
    served_by: str
    """The name of the application that got it."""
    call: Callable[..., Awaitable[Answer]] = attrs.field(repr=False)
    """Calls another service, as ``Workload.call``: ``await request.call("GET http://ratings/")``."""


HttpHandler = Callable[[ServerStream, Received], Awaitable[None]]
TcpHandler = Callable[[Connection], Awaitable[None]]


@attrs.frozen
class Action:
    """The definition of one response. Created by ``respond`` and similar functions."""

    act: HttpHandler = attrs.field(repr=False)
    talk: TcpHandler | None = attrs.field(default=None, repr=False)
    """The same for a connection without HTTP, if it supports this."""


Behaviour: TypeAlias = "int | bytes | str | Action | Callable[[Received], Any] | Callable[[Connection], Any]"
Script: TypeAlias = "Behaviour | list[Behaviour]"


def respond(
    status: int = 200,
    body: bytes | str | None = None,
    headers: Fields = (),
    *,
    delay: float = 0.0,
    trailers: Fields = (),
) -> Action:
    """Send this response.

    Args:
        status: The status.
        body: The body; None means the name of the application.
        headers: Header fields.
        delay: Seconds to wait first.
        trailers: Fields after the body.
    """
    if isinstance(status, bool) or not 200 <= status <= 599:
        raise ValueError(f"{status!r} is not a valid status for a response: expected 200 to 599")
    fields, trailer_fields = headers_of(headers), headers_of(trailers)

    async def act(stream: ServerStream, received: Received) -> None:
        if delay:
            await trio.sleep(delay)
        data = received.served_by.encode() if body is None else as_bytes(body)
        if not len(trailer_fields):
            await stream.respond(ResponseHead(status, fields.copy(), length=len(data)), data, end=True)
            return
        await stream.respond(ResponseHead(status, fields.copy(), length=None), data, end=False)
        await stream.send_trailers(trailer_fields.copy())

    return Action(act)


DEFAULT_RESPONSE = respond()
"""The default response: the name of the workload."""


def echo(status: int = 200) -> Action:
    """Respond with the request's own body, and the headers ``x-echo-method`` and ``x-echo-path``."""

    async def act(stream: ServerStream, received: Received) -> None:
        fields = headers_of({"x-echo-method": received.method, "x-echo-path": received.path})
        await stream.respond(ResponseHead(status, fields, length=len(received.body)), received.body, end=True)

    return Action(act, echo_bytes)


def hang() -> Action:
    """Accept the request and never respond."""

    async def act(stream: ServerStream, _received: Received) -> None:
        aborted = trio.Event()
        stream.on_abort = lambda _error: aborted.set()
        await aborted.wait()
        raise ConnectionLost("the client has disconnected")

    return Action(act, discard_bytes)


def reset() -> Action:
    """Accept the request and reset the connection."""

    async def act(stream: ServerStream, _received: Received) -> None:
        # Without any response data, proxies could treat the request as not processed, and send it again.
        await stream.send_informational(ResponseHead(102))
        stream.abort(ConnectionLost("reset by the fake service"))

    return Action(act, reset_at_once)


def action_of(behaviour: Behaviour) -> Action:
    """Convert any behaviour to an action.

    Raises:
        TypeError: it is not a behaviour.
    """
    match behaviour:
        case Action():
            return behaviour
        case int():
            return respond(behaviour)
        case bytes() | str():
            return respond(200, behaviour)
    if not callable(behaviour):
        raise TypeError(
            f"{behaviour!r} is not a behaviour: give a status, a body, respond(...), hang(), reset(), echo(),"
            " a function of the request, or a list of these"
        )

    async def act(stream: ServerStream, received: Received) -> None:
        result: Any = behaviour(received)  # type: ignore[arg-type]
        if inspect.isawaitable(result):
            result = await result
        await action_of(result).act(stream, received)

    return Action(act)


@attrs.frozen(eq=False)
class AppEnvironment:
    """The environment of an application."""

    nursery: trio.Nursery
    """The mesh's nursery, for the tasks of the application."""
    network: Network
    """The machine of the application."""
    address: Address
    """Its address on this machine."""
    timers: Timers
    http: bool = True
    """False: it gets connections instead of requests."""


class FakeApp:
    """An application. Created by ``Mesh.service``, which starts it."""

    def __init__(self, name: str, script: Script, site: AppEnvironment, call: Callable[..., Awaitable[Answer]]) -> None:
        self.name = name
        self.requests: list[Received] = []
        """All requests so far, in the order in which they were complete."""
        self.unanswered: list[Received] = []
        """The requests without a response."""
        self.connections = 0
        """The number of accepted connections so far."""
        self.on_request: Callable[[Received], None] | None = None
        """Called with every request."""
        self._environment = site
        self._call = call
        self._script: list[Any] = []
        self._scope: trio.CancelScope | None = None
        self._ended = trio.Event()
        self.behave(script)

    def behave(self, script: Script) -> None:
        """Set the behaviour for the next requests."""
        behaviours: Iterable[Behaviour] = script if isinstance(script, list) else [script]
        self._script = [action_of(each) if self._environment.http else to_tcp_behaviour(each) for each in behaviours]
        if not self._script:
            raise TypeError("the script is empty: give at least one behaviour")

    @property
    def running(self) -> bool:
        """Whether it listens."""
        return self._scope is not None

    def start(self) -> None:
        """Listen, and serve until stopped.

        Raises:
            RuntimeError: it is already running.
        """
        if self._scope is not None:
            raise RuntimeError(f"the application {self.name} is already running")
        listener = self._environment.network.listen(self._environment.address)
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self._environment.nursery.start_soon(self._run, listener, self._scope)

    async def stop(self) -> None:
        """End at once, as after a crash. ``start`` starts it again."""
        if self._scope is not None:
            self._scope.cancel()
            await self._ended.wait()

    async def _run(self, listener: Listener, scope: trio.CancelScope) -> None:
        try:
            with scope:
                # An error affects only its connection. After a bug in a behaviour the response has status 500, and the
                # bug is logged.
                async with trio.open_nursery() as app_nursery:
                    while True:
                        connection = await listener.accept()
                        self.connections += 1
                        app_nursery.start_soon(self._serve_one, connection)
        finally:
            listener.close()
            self._scope = None
            self.unanswered.clear()
            self._ended.set()

    async def _serve_one(self, connection: Connection) -> None:
        try:
            if self._environment.http:
                await serve_connection(connection, self._handle, timers=self._environment.timers)
            else:
                await self._next()(connection)
        except ConnectionLost:
            # A client may disconnect at any time.
            pass
        finally:
            connection.abort(ConnectionLost("the application has stopped"))

    async def _handle(self, stream: ServerStream) -> None:
        head = stream.request
        body = b""
        while not stream.body.ended:
            body += await stream.body.receive()
        received = Received(
            at=trio.current_time(),
            method=head.method.decode("latin-1"),
            path=head.target.decode("latin-1"),
            host=head.authority.decode("latin-1"),
            headers=FieldView(head.headers),
            body=body,
            served_by=self.name,
            call=self._call,
        )
        self.requests.append(received)
        if self.on_request is not None:
            self.on_request(received)
        action = self._next()
        self.unanswered.append(received)
        try:
            await action.act(stream, received)
        finally:
            if received in self.unanswered:
                self.unanswered.remove(received)

    def _next(self) -> Any:
        return self._script.pop(0) if len(self._script) > 1 else self._script[0]


def as_bytes(body: bytes | str) -> bytes:
    """A body as a test writes it, in UTF-8."""
    return body.encode() if isinstance(body, str) else body


def authorizer(decide: Callable[[Received], bool | int]) -> Action:
    """Allow or deny requests, with the HTTP or the gRPC protocol.

    ``mesh.service("ext-authz", authorizer(lambda request: request.headers.get("x-user") == "ann"))``, and with
    ``protocol="grpc"`` where the provider is ``envoyExtAuthzGrpc``.

    Args:
        decide: Gets the request to decide about. With HTTP it has only the parts that the provider sends, with gRPC
            all parts. Returns whether the request is allowed, or the status of the denial (200 allows it).
    """

    async def act(stream: ServerStream, received: Received) -> None:
        uses_grpc = is_grpc(stream.request.headers.get(b"content-type"))
        decision = decide(_checked_request(received) if uses_grpc else received)
        status = (200 if decision else DENIED) if isinstance(decision, bool) else decision
        answer = _grpc_response(status) if uses_grpc else respond(status, b"")
        await answer.act(stream, received)

    return Action(act)


def _checked_request(received: Received) -> Received:
    """The request in a gRPC check."""
    from meshd.policy.ext_authz.grpc import MESSAGES

    decoder = FrameDecoder()
    decoder.feed(received.body)
    http = MESSAGES.CheckRequest.FromString(decoder.next() or b"").attributes.request.http
    headers = Headers.of((name.encode(), value.encode()) for name, value in http.headers.items() if name[0] != ":")
    return attrs.evolve(
        received,
        method=http.method,
        path=http.path,
        host=http.host,
        headers=FieldView(headers),
        body=http.raw_body or http.body.encode(),
    )


def _grpc_response(status: int) -> Action:
    from meshd.policy.ext_authz.grpc import MESSAGES

    response = MESSAGES.CheckResponse()
    if status != 200:
        response.status.code = Code.PERMISSION_DENIED
        response.denied_response.status.code = status
    return respond(
        200,
        frame(response.SerializeToString()),
        {"content-type": "application/grpc"},
        trailers={"grpc-status": "0"},
    )


async def echo_bytes(connection: Connection) -> None:
    """Send all received data back, until the client closes its side."""
    while data := await connection.receive():
        await connection.send(data)
    await connection.aclose()


async def discard_bytes(connection: Connection) -> None:
    """Receive data and send nothing."""
    while await connection.receive():
        pass


async def reset_at_once(connection: Connection) -> None:
    """Reset the connection."""
    connection.abort(ConnectionLost("reset by the fake service"))


def greeting(data: bytes) -> TcpHandler:
    """Send this at once, then receive."""

    async def talk(connection: Connection) -> None:
        await connection.send(data)
        await discard_bytes(connection)
        await connection.aclose()

    return talk


def to_tcp_behaviour(behaviour: Any) -> TcpHandler:
    """Convert any behaviour of a TCP application.

    Raises:
        TypeError: it is not a behaviour.
    """
    known: TcpHandler | None = getattr(behaviour, "talk", None)
    if known is not None:
        return known
    if isinstance(behaviour, bytes | str):
        return greeting(as_bytes(behaviour))
    if inspect.iscoroutinefunction(behaviour):
        found: TcpHandler = behaviour
        return found
    raise TypeError(
        f"{behaviour!r} is not a behaviour for a TCP connection: give bytes to send at once, echo(),"
        " hang(), reset(), an async function of the connection, or a list of these, one for each connection"
    )
