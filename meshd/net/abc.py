"""The interfaces of connections, listeners, networks and resolvers, which sockets, TLS and the memory network implement.

The interfaces have two implementations: ``net/network.py`` for TCP, and ``net/memory.py`` for tests with
a whole mesh in one process and virtual time. ``net/tls/connection.py`` adds TLS to both. Code outside this package
never uses sockets directly.

Rules of a connection:

- At most one task reads and one task writes at a time; they may be the same task.
- ``receive`` and ``send`` wait only when necessary. They are *not* checkpoints when they can continue immediately. A
  loop with many calls must therefore let other tasks run regularly (the HTTP server does so after a number of
  requests).
- After a ``send`` that failed or was cancelled, the state of the stream is undefined; the caller must close the
  connection.
- Other tasks use ``abort`` to end a wait, for example because of a deadline, a disconnected client or a drain. It is
  synchronous and may be called from any task, any number of times.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar, runtime_checkable

import attrs

from meshd.errors import ConnectionLost
from meshd.net.address import Address

T = TypeVar("T")


@attrs.frozen
class TlsInfo:
    """The result of a TLS handshake.

    ``peer_uri`` is the peer's SPIFFE ID after meshd's own checks, "" when the peer has no certificate or a normal web
    certificate. ``peer_certificate`` is in DER form (b"" if none), for the hash in x-forwarded-client-cert.
    ``peer_subject`` (RFC 2253) and ``peer_dns`` are from a verified certificate. ``trusted`` is False when no trusted
    authority signed the certificate, and the listener accepts such certificates.
    """

    version: str
    cipher: str
    alpn: str
    server_name: str
    peer_uri: str
    peer_certificate: bytes = attrs.field(default=b"", repr=False)
    local_uri: str = ""
    peer_subject: str = ""
    peer_dns: tuple[str, ...] = ()
    trusted: bool = True
    peer_uris: tuple[str, ...] = ()
    """All URIs in the certificate, also those of a web certificate, which identify nobody in the mesh."""
    peer_intermediates: int = 0
    """The number of certificates between a client's web certificate and its root."""
    peer_authorities: tuple[bytes, ...] = attrs.field(default=(), repr=False)
    """The verified certificates above the peer's, the root last. Only the control plane's API sets them."""

    def peer_pem(self) -> str:
        """The certificate of the peer in PEM form."""
        # Loaded here because plain connections do not need it.
        from ssl import DER_cert_to_PEM_cert

        return DER_cert_to_PEM_cert(self.peer_certificate)


class Connection(Protocol):
    """A byte stream in both directions with one peer."""

    local: Address
    peer: Address
    tls: TlsInfo | None
    on_hangup: Callable[[], None] | None
    """Called once (and then reset to None) soon after the peer ended or reset the stream, when no task waits in
    ``receive``. The kernel does not distinguish the end of one direction from a close, and there may be unread data.
    If the stream ended before this was set, it is not called; ``receive_nowait`` shows the end. The callback must be
    quick and must not raise. The code that sets it must also reset it."""

    @property
    def truncated(self) -> bool:
        """True after an end of stream that may be a truncation: the mesh's mutual TLS without close_notify.

        A message that ends only with the stream may then be incomplete. Always False on other connections,
        where only a reset shows a truncation.
        """
        ...

    def receive(self) -> Awaitable[bytes]:
        """The next bytes (at most 64 KiB); b"" after the peer has ended the stream.

        Raises:
            ConnectionLost: the peer reset the connection.
            BaseException: the error that was passed to ``abort``.
        """
        ...

    def receive_nowait(self) -> bytes | None:
        """Bytes that have already arrived; None when there are none, b"" at the end."""
        ...

    async def send(self, data: bytes) -> None:
        """Send all bytes. Waits while the peer does not read.

        Raises:
            ConnectionLost: the peer has disconnected.
        """
        ...

    def send_nowait(self, data: bytes) -> int:
        """Send as many bytes as possible without waiting. Use ``send`` for the rest.

        Returns:
            The number of accepted bytes. 0 may also mean that this connection does not support the call.

        Raises:
            ConnectionLost: the peer has disconnected.
        """
        ...

    def holds(self, size: int) -> bool:
        """Whether ``send_nowait`` would certainly accept this number of bytes. False may mean that it is unknown."""
        ...

    async def send_eof(self) -> None:
        """Tell the peer that no more data follows (half-close)."""
        ...

    def unread(self, data: bytes) -> None:
        """Put bytes back. The next ``receive`` returns them first."""
        ...

    def abort(self, error: Exception) -> None:
        """Close immediately. All waiting and later operations raise ``error``."""
        ...

    def close(self) -> None:
        """Close immediately, without waiting. Idempotent."""
        ...

    async def aclose(self) -> None:
        """Close gracefully, within a time limit.

        Ends the stream, reads some of the data that still arrives (so that the peer can read the last response), and
        then closes. As ``send``, it waits only when necessary.
        """
        ...


@runtime_checkable
class RedirectedConnection(Protocol):
    """A connection that the kernel may have redirected to this process."""

    def original_destination(self) -> Address | None:
        """The original destination of the client.

        None when the client connected to this address, or it is unknown.
        """
        ...


@runtime_checkable
class AcknowledgedConnection(Protocol):
    """A connection that knows whether its data arrives."""

    def unresponsive(self) -> bool:
        """Whether the peer's machine has acknowledged nothing for some seconds, although there was data."""
        ...

    def peer_closed(self) -> bool:
        """Whether the peer certainly no longer reads. An end of the stream alone does not prove this."""
        ...


class ReceiveInterrupted(Exception):
    """Another task has ended the wait for data. The connection is still usable."""


@runtime_checkable
class InterruptibleConnection(Protocol):
    """A connection whose reader can be woken. This costs nothing until it is used, unlike a cancel scope."""

    def interrupt(self) -> bool:
        """Let the running ``receive`` raise ``ReceiveInterrupted``. Returns False if this is not supported."""
        ...


def interrupt(connection: Connection) -> bool:
    """See ``InterruptibleConnection``. False for other connections."""
    return isinstance(connection, InterruptibleConnection) and connection.interrupt()


class Listener(Protocol):
    """A bound, listening address."""

    address: Address

    async def accept(self) -> Connection:
        """The next connection. When file descriptors run out (EMFILE and similar errors), this waits."""
        ...

    def close(self) -> None:
        """Stop listening; a waiting ``accept`` raises ``trio.ClosedResourceError``."""
        ...


@runtime_checkable
class QueueingListener(Protocol):
    """A listener whose clients are connected before ``accept``. ``close`` would reset them: see ``net/backlog.py``."""

    def refuse_new_clients(self) -> None:
        """Begin no further handshakes, unless another process may still need the socket."""
        ...

    def has_handshakes(self) -> bool:
        """Whether a client is about to enter the queue."""
        ...

    def take_queue(self) -> list[Connection]:
        """Accept the connections that wait in the queue."""
        ...


class Network(Protocol):
    """Opens connections: with sockets in production, in memory for tests."""

    async def connect(self, address: Address, *, source: str = "") -> Connection:
        """Connect to an IP address (a ``Resolver`` converts names before). The caller sets the deadline.

        ``source`` is the local address for the connection; "" lets the kernel choose.

        Raises:
            ConnectionLost: refused, unreachable or reset. The message is that of the system.
        """
        ...

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        """Bind and listen immediately.

        If one socket has a single address of a port and another one has all addresses, the first gets the connections
        to its address, and the second all others.

        Raises:
            OSError: as ``bind`` does (EADDRINUSE, EACCES, ...).
        """
        ...


class DnsUnavailable(ConnectionLost):
    """DNS did not respond, or failed. The name may be correct."""


class Resolver(Protocol):
    """Converts names to addresses."""

    async def resolve(self, host: str) -> tuple[str, ...]:
        """The IP addresses of a host name (or the host itself, if it is an address), in order of preference.

        Raises:
            ConnectionLost: the name does not exist, or DNS did not answer (``DnsUnavailable``).
        """
        ...

    def report_failure(self, host: str, address: str) -> None:
        """An address of a host name does not respond. ``resolve`` returns it last, and looks the name up again soon."""
        ...


@runtime_checkable
class NameService(Protocol):
    """A resolver that returns the current addresses and how long they are valid."""

    async def look_up(self, host: str) -> tuple[str, ...]:
        """The IP addresses of a host name in order of preference; () when the name has none.

        Raises:
            ConnectionLost: DNS did not answer, so it is unknown whether the name exists.
        """
        ...

    async def lifetime(self, host: str) -> float:
        """For how many seconds the result of ``look_up`` is valid (the TTL in DNS); 0.0 when it is unknown."""
        ...


class Work(Protocol):
    """Runs a slow function without blocking the event loop, usually in a thread."""

    def __call__(self, function: Callable[[], T], /) -> Awaitable[T]: ...
