"""The address and login of a Redis server, and the encoding of commands and replies (RESP2). Pure.

The decoder accepts data in pieces of any size. Another program than Redis may listen at the address and send
anything. Therefore the decoder never keeps more than the limit of one result.

Source: https://redis.io/docs/latest/develop/reference/protocol-spec/
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from urllib.parse import unquote, urlsplit

import attrs

from meshd.errors import ConfigError, ProtocolError
from meshd.net.address import Address
from meshd.units import KIB

PORT = 6379
MAX_DATABASES = 1 << 31


@attrs.frozen
class RedisServer:
    """One Redis server."""

    host: str
    port: int = PORT
    database: int = 0
    user: str = ""
    """The user; "" for the ``default`` user of Redis."""
    password: str = attrs.field(default="", repr=False)
    tls: bool = False
    """Whether to use TLS. The certificate must be for ``host``, from a certificate authority of the system."""

    def __str__(self) -> str:
        return f"the Redis at {Address(self.host, self.port)}"


def read_server(url: str) -> RedisServer:
    """Read a server from the configuration: ``host:port``, or ``redis://host:port/database``; ``rediss`` means TLS.

    Raises:
        ConfigError: the text has neither form, or contains a password. The error does not repeat the password.
    """
    server = _parse_url(url)
    if server.user or server.password:
        raise ConfigError(
            "other users can read a password in the configuration; put it into the file of --redis-logins at the proxies"
        )
    return server


def with_credentials(server: RedisServer, logins: str, origin: str = "") -> RedisServer:
    """Add the user and the password from the file of this machine to a server.

    A password belongs to one server. Thus a person who can write configuration cannot send it to another server.

    Args:
        server: The server from the configuration.
        logins: One URL in each line, ``redis://user:password@host:port``; a login with ``rediss`` is used only with
            TLS. ``#`` starts a comment.
        origin: The file name, for errors.

    Raises:
        ConfigError: a line is not such a URL.
    """
    for number, line in enumerate(logins.splitlines(), 1):
        if not line.strip() or line.startswith("#"):
            continue
        try:
            stored = _parse_url(line.strip())
        except ConfigError as error:
            raise ConfigError(error.message, origin=f"{origin}:{number}") from error
        if (stored.host, stored.port) == (server.host, server.port):
            return attrs.evolve(server, user=stored.user, password=stored.password, tls=server.tls or stored.tls)
    return server


def _parse_url(url: str) -> RedisServer:
    problem = f"{url.rpartition('@')[2]!r} is not a Redis address; expected HOST:PORT or redis://HOST:PORT/DATABASE"
    try:
        parts = urlsplit(url if "://" in url else f"redis://{url}")
        host, port = parts.hostname, parts.port
        database = int(parts.path.strip("/") or 0)
    except ValueError as error:
        raise ConfigError(problem) from error
    usable = parts.scheme in {"redis", "rediss"} and host and port != 0 and url.isascii() and url.isprintable()
    if not usable or parts.query or parts.fragment or not 0 <= database < MAX_DATABASES or " " in url:
        raise ConfigError(problem)
    return RedisServer(
        host or "",
        port or PORT,
        database,
        unquote(parts.username or ""),
        unquote(parts.password or ""),
        tls=parts.scheme == "rediss",
    )


MAX_REPLY_SIZE: Final = 64 * KIB
"""The maximum size of one result in bytes. The commands of meshd return only a few numbers."""
MAX_DEPTH: Final = 8
"""The maximum depth of nested arrays."""
MIN_ELEMENT_SIZE: Final = 3
"""The size of the smallest element in bytes: a type and a line end."""

TLS_ALERT: Final = 0x15


class RedisFault(ProtocolError):
    """A violation of the protocol, as a sentence without its beginning, which is the name of the Redis server."""


Argument = bytes | str | int
Command = tuple[Argument, ...]


@attrs.frozen
class RedisErrorReply:
    """An error from Redis, such as ``NOAUTH Authentication required``."""

    text: str

    @property
    def code(self) -> str:
        """The first word of the error."""
        return self.text.partition(" ")[0]


RedisReply = bytes | int | None | RedisErrorReply | tuple["RedisReply", ...]


def encode(commands: Iterable[Command]) -> bytes:
    """Encode commands for one transmission."""
    pieces: list[bytes] = []
    for command in commands:
        pieces.append(b"*%d\r\n" % len(command))
        for word in command:
            value = word if isinstance(word, bytes) else str(word).encode("utf-8", "surrogateescape")
            pieces.append(b"$%d\r\n%b\r\n" % (len(value), value))
    return b"".join(pieces)


class ReplyReader:
    """Decodes results from bytes."""

    def __init__(self, max_size: int = MAX_REPLY_SIZE) -> None:
        self._max_size = max_size
        self._unread = bytearray()
        self._arrays: list[tuple[int, list[RedisReply]]] = []
        self._string_length = -1
        self._size = 0

    def feed(self, data: bytes) -> list[RedisReply]:
        """Add bytes, and return the results that are now complete.

        Raises:
            RedisFault: the server is not Redis, or a result is too large. The reader cannot be used any more.
        """
        self._unread += data
        replies: list[RedisReply] = []
        while (length := self._next_length()) >= 0:
            piece = bytes(self._unread[:length])
            del self._unread[: length + 2]
            self._size += length + 2
            if self._string_length >= 0:
                self._string_length = -1
                self._add(piece, replies)
            else:
                self._read_line(piece, replies)
        if self._size + len(self._unread) > self._max_size + 2:
            raise RedisFault(f"sent a result of more than {self._max_size} bytes")
        return replies

    def _next_length(self) -> int:
        """The length of the line or string at the beginning; -1 if it is incomplete."""
        if self._string_length < 0:
            if self._unread and self._unread[0] not in b"+-:$*":
                raise _not_redis_error(self._unread[0])
            return self._unread.find(b"\r\n")
        if len(self._unread) < self._string_length + 2:
            return -1
        if self._unread[self._string_length : self._string_length + 2] != b"\r\n":
            raise _protocol_error("a string without a line end")
        return self._string_length

    def _read_line(self, line: bytes, replies: list[RedisReply]) -> None:
        kind, payload = line[:1], line[1:]
        if kind == b"+":
            self._add(payload, replies)
        elif kind == b"-":
            self._add(RedisErrorReply(payload.decode("utf-8", "replace")), replies)
        elif kind == b":":
            self._add(_parse_integer(payload), replies)
        elif (size := _parse_integer(payload)) < 0:
            self._add(None, replies)
        elif size * (1 if kind == b"$" else MIN_ELEMENT_SIZE) > self._max_size - self._size:
            raise RedisFault(f"sent a result of more than {self._max_size} bytes")
        elif kind == b"$":
            self._string_length = size
        elif not size:
            self._add((), replies)
        elif len(self._arrays) == MAX_DEPTH:
            raise _protocol_error("too many nested arrays")
        else:
            self._arrays.append((size, []))

    def _add(self, reply: RedisReply, replies: list[RedisReply]) -> None:
        """Add a complete value to the innermost array. This can complete the array."""
        while self._arrays:
            size, items = self._arrays[-1]
            items.append(reply)
            if len(items) < size:
                return
            self._arrays.pop()
            reply = tuple(items)
        replies.append(reply)
        self._size = 0


def _parse_integer(digits: bytes) -> int:
    # Integers of Redis have 64 bits.
    if len(digits) > 20 or not digits.removeprefix(b"-").isdigit():
        raise _protocol_error("a value that is not a number")
    return int(digits)


def _not_redis_error(first: int) -> RedisFault:
    if first in b"H<":
        return RedisFault("responded like a web server, not like Redis")
    if first == TLS_ALERT:
        return RedisFault("responded with TLS; write its URL with rediss://")
    return _protocol_error("data that is not the Redis protocol")


def _protocol_error(content: str) -> RedisFault:
    return RedisFault(f"sent {content}")
