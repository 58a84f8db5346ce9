"""The interface for adapters: Python functions or classes of users that a proxy calls for each request. Public.

::

    from meshd.policy import Answer, Request

    def adapter(request: Request) -> Answer | None:
        if request.headers.get("x-plan") == "free" and request.canonical_path.startswith("/reports"):
            return Answer(402, "reports are not in the free plan")
        return None
"""

from __future__ import annotations

import datetime
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from typing import TYPE_CHECKING, Protocol, overload
from urllib.parse import parse_qsl

import attrs

from meshd.errors import MeshdError

# The process of a threaded adapter must stay small, so this module loads nothing of the proxy.
if TYPE_CHECKING:
    from meshd.net.http.abc import Body
    from meshd.net.http.headers import Headers
    from meshd.request.exchange import Exchange
    from meshd.request.exchange import Response as ProxyResponse

DEFAULT_MAX_BODY_SIZE = 64 * 1024
"""The default maximum size in bytes of a body that an adapter reads."""
_FIELD_NAME = re.compile(r"[!-9;-~]+")
_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


def _text(value: bytes) -> str:
    return value.decode("utf-8", "surrogateescape")


def _bytes(value: str) -> bytes:
    return value.encode("utf-8", "surrogateescape")


def _encode_field(name: str, value: str) -> tuple[bytes, bytes]:
    encoded = _bytes(value)
    if _CONTROL_CHARACTER.search(value) or not _FIELD_NAME.fullmatch(name):
        raise ValueError(f"the header {name!r} cannot have the value {value!r:.80}")
    return _bytes(name.lower()), encoded


@attrs.frozen
class Answer:
    """A response to the client instead of that of the service."""

    status: int = 403
    text: str = ""
    headers: Mapping[str, str | list[str] | tuple[str, ...]] = attrs.field(factory=dict)
    """Each value of a list becomes a field of its own."""


class FetchedFields(dict[str, str]):
    """The last value of each header field of a server, by its name in lower case."""

    def __init__(self, pairs: Iterable[tuple[str, str]] = ()) -> None:
        self.pairs = tuple(pairs)
        super().__init__(self.pairs)

    def all(self, name: str) -> tuple[str, ...]:
        """All values of a field."""
        return tuple(value for other, value in self.pairs if other == name.lower())


@attrs.frozen
class Fetched:
    """The response of a server to ``Request.fetch``."""

    status: int
    headers: FetchedFields
    body: bytes


class HeaderList(Protocol):
    """The methods of ``Headers`` that ``Fields`` needs."""

    def get(self, name: bytes) -> bytes | None: ...

    def get_all(self, name: bytes) -> list[bytes]: ...

    def items(self) -> Iterator[tuple[bytes, bytes]]: ...

    def add(self, name: bytes, value: bytes) -> None: ...

    def set(self, name: bytes, value: bytes) -> None: ...

    def remove(self, name: bytes) -> None: ...


class Fields(MutableMapping[str, str]):
    """Header fields. The case of names does not matter; an assignment replaces all fields with this name."""

    __slots__ = ("_headers",)

    def __init__(self, headers: HeaderList) -> None:
        self._headers = headers

    def __getitem__(self, name: str) -> str:
        value = self._headers.get(_bytes(name.lower()))
        if value is None:
            raise KeyError(name)
        return _text(value)

    # The default value must be text here.
    @overload  # type: ignore[override]
    def get(self, name: str, default: None = None) -> str | None: ...
    @overload
    def get(self, name: str, default: str) -> str: ...
    def get(self, name: str, default: str | None = None) -> str | None:
        """The value of a field."""
        value = self._headers.get(name.lower().encode())
        return default if value is None else _text(value)

    def __setitem__(self, name: str, value: str) -> None:
        self._headers.set(*_encode_field(name, value))

    def add(self, name: str, value: str) -> None:
        """Add a field, and keep the others with this name, as ``set-cookie`` needs."""
        self._headers.add(*_encode_field(name, value))

    def __delitem__(self, name: str) -> None:
        if name not in self:
            raise KeyError(name)
        self._headers.remove(_bytes(name.lower()))

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and self._headers.get(_bytes(name.lower())) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys(_text(name) for name, _ in self._headers.items()))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def all(self, name: str) -> tuple[str, ...]:
        """All values of a field."""
        return tuple(map(_text, self._headers.get_all(_bytes(name.lower()))))


class ProxyServices(Protocol):
    """The functions of the proxy that adapters can use."""

    now: Callable[[], float]

    def count(self, name: str, amount: float) -> None: ...

    def take(self, key: str, requests: int, seconds: float) -> bool: ...

    async def fetch(self, method: str, url: str, headers: Mapping[str, str], body: bytes) -> Fetched: ...


class Request:
    """A request before the proxy forwards it. An adapter can change the headers and read everything else."""

    __slots__ = ("_exchange", "_fetched_size", "_services")

    def __init__(self, exchange: Exchange, help: ProxyServices) -> None:
        self._exchange = exchange
        self._services = help
        self._fetched_size = 0

    @property
    def method(self) -> str:
        """The method, such as ``GET``."""
        return _text(self._exchange.request.method)

    @property
    def path(self) -> str:
        """The normalized path without the query, as policies see it."""
        return _text(self._exchange.request.target.partition(b"?")[0])

    @property
    def query(self) -> dict[str, str]:
        """The parameters of the query. If a name occurs several times, the last value counts."""
        return dict(parse_qsl(_text(self._exchange.request.target.partition(b"?")[2]), keep_blank_values=True))

    @property
    def host(self) -> str:
        """The host of the request, such as ``shop.example.com``, with the port if the client sent one."""
        return _text(self._exchange.request.authority)

    @property
    def canonical_host(self) -> str:
        """The host for comparisons: in lower case, without the port and a final dot."""
        from meshd.protocol.snapshot.spellings import canonical_host

        return _text(canonical_host(_bytes(self.host)))

    @property
    def canonical_path(self) -> str:
        """The path for comparisons: decoded, in lower case, without ``;x``, ``..``, and repeated or final slashes."""
        from meshd.protocol.snapshot.spellings import canonical_path

        return _text(canonical_path(_bytes(self.path)))

    @property
    def server_name(self) -> str:
        """The name that the client sent in its TLS handshake (SNI); "" without one."""
        return self._exchange.connection.server_name

    @property
    def headers(self) -> Fields:
        """The header fields. The adapter can change them."""
        return Fields(self._exchange.request.headers)

    @property
    def caller(self) -> str:
        """The identity of the caller from mutual TLS: ``cluster.local/ns/default/sa/frontend``; "" if it is unknown."""
        return self._exchange.connection.principal

    @property
    def address(self) -> str:
        """The IP address of the client. Trusted proxies in between are taken into account."""
        return self._exchange.remote_host or self._exchange.connection.peer.host

    @property
    def id(self) -> str:
        """The header ``x-request-id``, which identifies the request in logs and traces."""
        return _text(self._exchange.request_id)

    @property
    def time(self) -> datetime.datetime:
        """The current time in UTC."""
        return datetime.datetime.fromtimestamp(self._services.now(), datetime.UTC)

    def count(self, name: str, amount: float = 1) -> None:
        """Increase a counter: ``meshd_adapter_counts_total{name="…"}`` in the metrics of the proxy."""
        self._services.count(name, amount)

    def take(self, key: str, requests: int, seconds: float) -> bool:
        """Count a request for a key. Return False if this proxy had more than ``requests`` with this key in ``seconds``."""
        return self._services.take(key, requests, seconds)

    async def body(self, most: int = DEFAULT_MAX_BODY_SIZE) -> bytes | None:
        """The body, which is also forwarded unchanged; None if it is larger than ``most`` bytes.

        Only for ``async`` adapters.
        """
        return await self._exchange.hold_body(most)

    async def fetch(
        self, method: str, url: str, *, headers: Mapping[str, str] | None = None, body: bytes = b""
    ) -> Fetched:
        """Send a request to a server and return its response with any status. Only for ``async`` adapters.

        Raises:
            MeshdError: the server does not respond.
        """
        fetched = await self._services.fetch(method, url, headers or {}, body)
        self._exchange.reserve_memory(len(fetched.body))
        self._fetched_size += len(fetched.body)
        return fetched


class _HeldBody:
    """A body whose beginning an adapter has read (``Body``)."""

    def __init__(self, rest: Body) -> None:
        self.data = bytearray()
        self.rest = rest
        self._error: MeshdError | None = None

    @property
    def is_read(self) -> bool:
        return self._error is None and self.rest.ended

    @property
    def ended(self) -> bool:
        return not self.data and self.is_read

    @property
    def trailers(self) -> Headers | None:
        return self.rest.trailers

    async def receive(self) -> bytes:
        return self.receive_nowait() if self.data else await self.read_rest()

    async def read_rest(self) -> bytes:
        """The next piece. An adapter may ignore an error, but the body must not continue after it."""
        if self._error is not None:
            raise self._error
        try:
            return await self.rest.receive()
        except MeshdError as error:
            self._error = error
            raise

    def receive_nowait(self) -> bytes:
        data, self.data = bytes(self.data), bytearray()
        return data if data or self._error is not None else self.rest.receive_nowait()


class Response:
    """A response before the client gets it. An adapter can change its headers, and in an ``async`` method its body."""

    __slots__ = ("_response", "headers", "request", "status")

    def __init__(
        self, status: int, headers: HeaderList, request: Request, response: ProxyResponse | None = None
    ) -> None:
        self._response = response
        self.status = status
        self.headers = Fields(headers)
        self.request = request
        """The request of this response, with the headers that the application received."""

    async def body(self, most: int = DEFAULT_MAX_BODY_SIZE) -> bytes | None:
        """The body, which is also forwarded unchanged; None if it is larger than ``most`` bytes, or a tunnel."""
        response = self._response
        if response is None or response.head.upgrade:
            return None
        if not isinstance(response.body, _HeldBody):
            response.body = _HeldBody(response.body)
        buffered = response.body
        while not buffered.is_read and max(len(buffered.data), response.head.length or 0) <= most:
            piece = await buffered.read_rest()
            buffered.data += piece
            # The adapter gets a second copy.
            self.request._exchange.reserve_memory(2 * len(piece))
        return bytes(buffered.data) if buffered.is_read and len(buffered.data) <= most else None

    def set_body(self, data: bytes) -> None:
        """Send this body instead of the one that ``body`` returned.

        Raises:
            ValueError: ``body`` has not returned the whole body.
        """
        response = self._response
        if response is None or not isinstance(response.body, _HeldBody) or not response.body.is_read:
            raise ValueError("set_body needs the whole body: call `await response.body()` first")
        self.request._exchange.reserve_memory(len(data))
        response.body.data = bytearray(data)
        # With a length, HTTP/1.1 cannot send trailers.
        response.head.length = len(data) if response.body.trailers is None else None


def release_fetched(request: Request) -> None:
    """For the proxy, after a call: its request may last for hours, but no longer holds the fetched bodies."""
    if request._fetched_size:
        request._exchange.release_memory(request._fetched_size)
        request._fetched_size = 0
