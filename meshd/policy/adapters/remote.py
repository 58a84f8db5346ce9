"""The request and the response that an adapter gets in its own process, and their connection to the proxy.

The heads are copies. For everything else, such as a body, the child calls a *service* of the proxy.
"""

from __future__ import annotations

import datetime
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import suppress
from itertools import count
from typing import Any
from urllib.parse import parse_qsl

from meshd.errors import MeshdError
from meshd.policy.adapter import DEFAULT_MAX_BODY_SIZE, Fetched, FetchedFields, Fields, Request, Response
from meshd.policy.adapters import messages
from meshd.policy.adapters.messages import HeaderEdit, Message
from meshd.policy.adapters.threads import wait_future


class ProxyConnection:
    """The child's end of the socket. All threads may send, and one receives."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._send_lock = threading.RLock()
        self._numbers = count()
        self._futures: dict[int, Future[Any]] = {}
        self._has_ended = False

    def send(self, *message: object) -> None:
        """Send a message, unless the proxy has disconnected."""
        data = messages.encode(message)
        with self._send_lock, suppress(OSError):
            self._sock.sendall(data)

    def receive(self) -> Iterator[Message]:
        """The messages until the proxy stops this process, except the results of services."""
        buffer = bytearray()
        with suppress(OSError):
            while data := self._sock.recv(messages.RECEIVE_SIZE):
                buffer += data
                for message in messages.take_messages(buffer):
                    if message[0] == messages.SERVICE_RESULT:
                        self._finish_service(*message[1:])
                    else:
                        yield message
        self._has_ended = True
        for future in self._futures.copy().values():
            future.set_exception(MeshdError(messages.CALL_ENDED))

    def call_service(self, call: int, name: str, *arguments: object) -> Future[Any]:
        """Let the proxy run one of its functions for a call."""
        number = next(self._numbers)
        future = self._futures[number] = Future[Any]()
        # The proxy responds even if the adapter cancels its wait.
        future.set_running_or_notify_cancel()
        if self._has_ended:
            raise MeshdError(messages.CALL_ENDED)
        try:
            self.send(messages.SERVICE, number, call, name, arguments)
        except ValueError:
            del self._futures[number]
            raise
        return future

    def _finish_service(self, number: int, value: object, error: Message | None) -> None:
        future = self._futures.pop(number)
        if error is None:
            future.set_result(value)
        else:
            future.set_exception(messages.unpack_error(*error))


class HeaderCopy:
    """A copy of header lines that reports its changes (``HeaderList``)."""

    def __init__(self, names: list[bytes], lines: list[bytes], on_edit: Callable[[HeaderEdit], object]) -> None:
        self._fields = list(zip(names, lines, strict=True))
        self._on_edit = on_edit

    def get(self, name: bytes) -> bytes | None:
        values = self.get_all(name)
        return b",".join(values) if values else None

    def get_all(self, name: bytes) -> list[bytes]:
        return [_value_of(line) for other, line in self._fields if other == name]

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        return ((name, _value_of(line)) for name, line in self._fields)

    def add(self, name: bytes, value: bytes) -> None:
        self._fields.append((name, b"%b: %b" % (name, value)))
        self._on_edit((name, value))

    def set(self, name: bytes, value: bytes) -> None:
        self.remove(name)
        self.add(name, value)

    def remove(self, name: bytes) -> None:
        self._fields = [field for field in self._fields if field[0] != name]
        self._on_edit((name, None))


def _value_of(line: bytes) -> bytes:
    return line.partition(b":")[2].strip(b" \t")


def _copied(name: str) -> Any:
    """A read-only attribute whose value the proxy has sent."""
    index = messages.REQUEST_ATTRIBUTES.index(name)
    return property(lambda request: request._attributes[index])


def _plain(value: object) -> str:
    """Messages cannot contain subclasses of ``str``, such as enums."""
    return str.__str__(value) if isinstance(value, str) else str(value)


class RemoteRequest(Request):
    """The request of one call."""

    __slots__ = ("_attributes", "_call_service", "_headers", "_query")

    method = _copied("method")
    path = _copied("path")
    host = _copied("host")
    canonical_host = _copied("canonical_host")
    canonical_path = _copied("canonical_path")
    server_name = _copied("server_name")
    caller = _copied("caller")
    address = _copied("address")
    id = _copied("id")

    def __init__(
        self, head: Message, call_service: Callable[..., Future[Any]], on_edit: Callable[[HeaderEdit], object]
    ) -> None:
        self._attributes, self._query, names, lines = head
        self._headers = HeaderCopy(names, lines, on_edit)
        self._call_service = call_service

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(self._query.decode("utf-8", "surrogateescape"), keep_blank_values=True))

    @property
    def headers(self) -> Fields:
        return Fields(self._headers)

    @property
    def time(self) -> datetime.datetime:
        # In a test, the proxy's clock is simulated.
        return datetime.datetime.fromtimestamp(self._call_service("now").result(), datetime.UTC)

    def count(self, name: str, amount: float = 1) -> None:
        self._call_service("count", _plain(name), float(amount)).result()

    def take(self, key: str, requests: int, seconds: float) -> bool:
        return bool(self._call_service("take", _plain(key), float(requests), float(seconds)).result())

    async def body(self, most: int = DEFAULT_MAX_BODY_SIZE) -> bytes | None:
        future: Future[bytes | None] = self._call_service("request_body", most)
        return await wait_future(future)

    async def fetch(
        self, method: str, url: str, *, headers: Mapping[str, str] | None = None, body: bytes = b""
    ) -> Fetched:
        fields = {_plain(name): _plain(value) for name, value in dict(headers or {}).items()}
        future = self._call_service("fetch", _plain(method), _plain(url), fields, body)
        status, pairs, content = await wait_future(future)
        return Fetched(status, FetchedFields(pairs), content)


class RemoteResponse(Response):
    """The response of one call."""

    __slots__ = ("_call_service",)

    def __init__(self, head: Message, request: RemoteRequest, on_edit: Callable[[HeaderEdit], object]) -> None:
        status, names, lines = head
        super().__init__(status, HeaderCopy(names, lines, on_edit), request)
        self._call_service = request._call_service

    async def body(self, most: int = DEFAULT_MAX_BODY_SIZE) -> bytes | None:
        future: Future[bytes | None] = self._call_service("response_body", most)
        return await wait_future(future)

    def set_body(self, data: bytes) -> None:
        self._call_service("set_body", data).result()
