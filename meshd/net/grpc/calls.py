"""gRPC calls over HTTP/2: the client, the server, and the messages that they receive."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import closing
from types import TracebackType
from typing import Self, TypeVar

import trio

from meshd.errors import MeshdError
from meshd.net.abc import Connection
from meshd.net.grpc.wire import (
    MAX_MESSAGE_SIZE,
    CallFailed,
    Code,
    FrameDecoder,
    frame,
    raise_for_grpc_status,
    write_status,
)
from meshd.net.http.abc import Body, ClientStream, ServerStream
from meshd.net.http.handler import log_bug
from meshd.net.http.headers import GRPC_CONTENT_TYPE, Headers, RequestHead, ResponseHead, is_grpc, read_grpc_timeout
from meshd.net.http.limits import HttpLimits
from meshd.net.timers import Timers

T = TypeVar("T")


class MessageReader:
    """Reads a body by messages. It reads only as much of the body as necessary."""

    __slots__ = ("_body", "_decoder")

    def __init__(self, body: Body, max_size: int = MAX_MESSAGE_SIZE) -> None:
        self._body = body
        self._decoder = FrameDecoder(max_size)

    async def receive(self) -> bytes | None:
        """The next message; None after the last one.

        Raises:
            CallFailed: the data is invalid, or a message is too large.
            MeshdError: as ``Body.receive``.
        """
        while (message := self._decoder.next()) is None:
            if self._body.ended or not (piece := await self._body.receive()):
                self._decoder.end()
                return None
            self._decoder.feed(piece)
        return message


USER_AGENT = b"meshd-grpc"


class ClientCall:
    """A call with one request message and any number of response messages. It ends with its ``with`` block.

    Args:
        stream: The stream of the call, which owns it.
        method: ``/package.Service/Method``.
        authority: The host name of the server.
        metadata: Additional headers; names in lower case.
        agent: The name of the client for the server.
        max_size: Maximum bytes of one response message.
    """

    __slots__ = ("_head", "_max_size", "_messages", "_request", "_stream")

    def __init__(
        self,
        stream: ClientStream,
        method: str,
        authority: str,
        *,
        metadata: Iterable[tuple[bytes, bytes]] = (),
        agent: bytes = USER_AGENT,
        max_size: int = MAX_MESSAGE_SIZE,
    ) -> None:
        grpc_headers = ((b"content-type", GRPC_CONTENT_TYPE), (b"te", b"trailers"), (b"user-agent", agent))
        headers = Headers.of((*grpc_headers, *metadata))
        self._request = RequestHead(b"POST", method.encode("ascii"), authority.encode("ascii", "replace"), headers)
        self._stream = stream
        self._max_size = max_size
        self._head: ResponseHead | None = None
        self._messages: MessageReader | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stream.finish()

    async def send(self, message: bytes) -> None:
        """Send the request.

        Raises:
            MeshdError: as ``ClientStream.send_head``.
        """
        body = frame(message)
        self._request.length = len(body)
        await self._stream.send_head(self._request, body, end=True)

    async def receive(self) -> bytes | None:
        """The next response message; None when the call has succeeded.

        Raises:
            CallFailed: the call has failed, or the response is not gRPC.
            MeshdError: as ``ClientStream.receive_head`` and ``Body.receive``.
        """
        stream = self._stream
        if self._head is None:
            self._head = await stream.receive_head()
            self._messages = MessageReader(stream.body, self._max_size)
        head = self._head
        assert self._messages is not None
        if head.status == 200 and is_grpc(head.headers.get(b"content-type")):
            message = await self._messages.receive()
            if message is not None:
                return message
            raise_for_grpc_status(head.status, stream.body.trailers, head.headers)
            return None
        raise_for_grpc_status(head.status)
        raise AssertionError("a response that is not gRPC cannot have a successful status")


async def call_unary(call: ClientCall, message: bytes) -> bytes:
    """Make a call with a single response message.

    Raises:
        CallFailed: the call has failed, or did not return exactly one message.
        MeshdError: as ``ClientCall.receive``.
    """
    with call:
        await call.send(message)
        response = await call.receive()
        if response is None or await call.receive() is not None:
            raise CallFailed(Code.INTERNAL, "the response does not have exactly one message")
    return response


async def run_h2_client(
    connection: Connection,
    use: Callable[[ClientStream], Awaitable[T]],
    timers: Timers,
    limits: HttpLimits | None = None,
) -> T:
    """Start HTTP/2 on a new connection, pass one stream to a function, and close the connection.

    Raises:
        MeshdError: as ``connect_h2`` and the function do, without an exception group.
    """
    # HTTP/2 is only loaded when it is necessary.
    from meshd.net.http.h2.client import connect_h2

    # The tasks of this connection. They end with it and never fail.
    async with trio.open_nursery() as connection_nursery:
        try:
            with closing(await connect_h2(connection, connection_nursery, timers=timers, limits=limits)) as client:
                return await use(client.open())
        except MeshdError as error:
            failure = error
        finally:
            connection_nursery.cancel_scope.cancel()
    raise failure


class ServerCall:
    """One call for the code of its method."""

    __slots__ = ("_has_responded", "_messages", "_stream", "connection", "request")

    def __init__(self, stream: ServerStream, max_size: int) -> None:
        self._stream = stream
        self._messages = MessageReader(stream.body, max_size)
        self._has_responded = False
        self.connection: Connection = stream.connection
        self.request: RequestHead = stream.request
        """The request head. Its headers are the metadata of the call."""

    async def receive(self) -> bytes | None:
        """The next message; None after the last one.

        Raises:
            CallFailed: the received data is invalid.
        """
        return await self._messages.receive()

    async def send(self, message: bytes) -> None:
        """Send a message. Waits while the client does not read."""
        if self._has_responded:
            await self._stream.send(frame(message))
        else:
            self._has_responded = True
            head = ResponseHead(200, Headers.of(((b"content-type", GRPC_CONTENT_TYPE),)), length=None)
            await self._stream.respond(head, frame(message), end=False)

    async def end(self, code: Code, message: str = "") -> None:
        """End the call. ``GrpcServer`` does this when the method has ended."""
        fields = write_status(code, message)
        if self._has_responded:
            await self._stream.send_trailers(Headers.of(fields))
        else:
            headers = Headers.of(((b"content-type", GRPC_CONTENT_TYPE), *fields))
            await self._stream.respond(ResponseHead(200, headers, length=None), end=True)


Method = Callable[[ServerCall], Awaitable[None]]
"""Handles one call. It ends the call by returning, or with ``CallFailed``.

It is cancelled when the client disconnects, or the deadline of the client has passed.
"""


class GrpcServer:
    """Serves gRPC calls (``handle`` is an HTTP handler).

    Args:
        methods: The methods by path: ``/package.Service/Method``.
        max_size: Maximum bytes of one received message.
        on_bug: Called with unexpected exceptions of a method.
    """

    def __init__(
        self,
        methods: Mapping[str, Method],
        *,
        max_size: int = MAX_MESSAGE_SIZE,
        on_bug: Callable[[BaseException], None] = log_bug,
    ) -> None:
        self._methods = dict(methods)
        self._max_size = max_size
        self._on_bug = on_bug

    async def handle(self, stream: ServerStream) -> None:
        """Serve one request."""
        request = stream.request
        if request.method != b"POST" or not is_grpc(request.headers.get(b"content-type")):
            text = b"this is a gRPC service\n"
            await stream.respond(ResponseHead(415, Headers(), length=len(text)), text, end=True)
            return
        call = ServerCall(stream, self._max_size)
        try:
            code, message = await self._run_method(stream, call)
            await call.end(code, message)
        except MeshdError as error:
            # The client has disconnected.
            stream.abort(error)

    async def _run_method(self, stream: ServerStream, call: ServerCall) -> tuple[Code, str]:
        """Run the method. Returns the final status of the call."""
        path = stream.request.target.decode("latin-1")
        method = self._methods.get(path)
        if method is None:
            return Code.UNIMPLEMENTED, f"the method {path} does not exist"
        aborts: list[Exception] = []
        seconds = read_grpc_timeout(stream.request.headers)
        with trio.move_on_after(math.inf if seconds is None else seconds) as scope:

            def on_abort(error: Exception) -> None:
                aborts.append(error)
                scope.cancel()

            stream.on_abort = on_abort
            try:
                await method(call)
            except CallFailed as error:
                return error.code, error.message
            except MeshdError:
                raise
            except Exception as error:  # noqa: BLE001 - whatever a method does, its caller is answered
                self._on_bug(error)
                return Code.INTERNAL, "a bug in the service; its log has the traceback"
            finally:
                stream.on_abort = None
            return Code.OK, ""
        if aborts:
            raise aborts[0]
        return Code.DEADLINE_EXCEEDED, "the deadline of the call has passed"
