"""The TCP network of the operating system: opens connections, binds listening sockets and accepts connections.

*Resource handling.* When the process or the machine has no file descriptors or memory left, ``accept`` waits for a
moment and tries again; meanwhile clients wait in the kernel's backlog. *Error handling.* Linux also reports errors of
connections that have already ended; these are skipped. Any other exception of ``accept`` is a bug and propagates.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import logging
import math
import os
import socket
import termios
from collections.abc import AsyncIterator, Callable, Container, Iterable
from contextlib import asynccontextmanager
from functools import lru_cache
from typing import Generic, TypeVar

import trio

from meshd.errors import (
    ConnectionLost,
    ConnectionRefused,
    ProblemKind,
    describe_os_error,
)
from meshd.internals.accept import accept_socket
from meshd.net.abc import Listener
from meshd.net.address import Address, is_ip_literal, is_loopback, is_wildcard_host
from meshd.net.arrivals import Arrivals
from meshd.net.backlog import has_handshakes, refuse_new_clients
from meshd.net.handover import BoundSocket, TransferableResources
from meshd.net.keepalive import TCP_KEEPIDLE
from meshd.net.linux import BIND_ADDRESS_NO_PORT, IS_LINUX, mark_forwarded
from meshd.net.namespace import NAMESPACE, open_socket
from meshd.net.owners import process_problems
from meshd.net.poller import Poller, make_poller
from meshd.net.queued import read_client
from meshd.net.remote_source import RemoteSource, bind_remote_source
from meshd.net.shares import OVERLOAD_TTL
from meshd.net.shedding import Shedding
from meshd.net.sources import IPV4_SOURCES, ForeignSource
from meshd.net.tcp import SocketConnection
from meshd.units import SECONDS

OVERLOAD_RETRY_DELAY = 0.1 * SECONDS
"""Seconds. trio.serve_listeners waits as long."""
OVERLOAD_LOG_INTERVAL = 10 * SECONDS
"""Seconds. Overloads within this time cause a single log message."""
ACCEPTS_PER_WAKE = 16
"""Number of connections that are accepted before other tasks run."""
SHEDDING_ACCEPTS_PER_WAKE = 4
"""The same while clients are shed. A handshake needs several rounds of the event loop, so these must stay short."""
REFUSALS_PER_WAKE = 256
MAX_QUEUE_SIZE = 4096
"""Maximum number of connections that are accepted at once when a listener ends (Linux's ``somaxconn``)."""

_OVERLOADED = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS})
_CONNECTION_ENDED = frozenset(
    getattr(errno, name)
    for name in (
        # accept(2), "Error handling", and POSIX.
        *("EPERM", "ECONNABORTED", "EPROTO", "ENETDOWN", "ENOPROTOOPT", "EHOSTDOWN"),
        *("ENONET", "EHOSTUNREACH", "EOPNOTSUPP", "ENETUNREACH", "EINTR"),
    )
    if hasattr(errno, name)
)

logger = logging.getLogger(__name__)

C = TypeVar("C")
Adopt = Callable[[socket.socket, tuple[str, int]], C]


class SocketListener(Generic[C]):
    """A bound, listening socket (``Listener``). Created by ``SocketNetwork.listen``; the caller closes it.

    Args:
        sock: A listening, non-blocking socket, which the listener owns from now on.
        address: The address of the socket.
        adopt: Creates a connection from an accepted socket and the address of its peer.
        opening: Nothing is accepted before this event, because another process still accepts.
        only_local: Connections from other machines are closed, because the socket has more addresses than wanted.
        accept: Accepts one connection of the socket.
        exclusive: See ``TransferableResources``.
        poller: For ``serve_directly``.
    """

    def __init__(
        self,
        sock: socket.socket,
        address: Address,
        adopt: Adopt[C],
        *,
        opening: trio.Event | None = None,
        only_local: bool = False,
        accept: Callable[[socket.socket], tuple[socket.socket, tuple[str, int]]] = accept_socket,
        exclusive: Container[socket.socket] = (),
        poller: Poller | None = None,
    ) -> None:
        self.address = address
        self._sock = sock
        self._adopt = adopt
        self._accept = accept
        self._exclusive = exclusive
        self._poller = poller
        self._arrivals: Arrivals | None = None
        self._opening = opening
        self._only_local = only_local
        self._waiting: trio.CancelScope | None = None
        self._consecutive = 0.0
        self._last_overload = -OVERLOAD_LOG_INTERVAL
        self._shedding = Shedding()
        self._is_behind = False
        self._next_report = -math.inf
        self.on_shed: Callable[[], None] = lambda: None
        """Called for each TLS client that gets no handshake (``shedding.py``)."""

    def serve_directly(self, serve: Callable[[C], None], has_room: Callable[[], bool]) -> None:
        """While ``accept`` waits, pass single clients to ``serve`` instead of returning them: see ``arrivals.py``."""

        def accept_one() -> None:
            try:
                connection = self._admit(*self._accept(self._sock)) if has_room() else None
            except OSError:
                # If the client is still in the queue, ``accept`` gets the same error.
                return
            if isinstance(connection, SocketConnection):
                connection.expect_data()
            if connection is not None:
                serve(connection)

        if self._poller is not None and self._poller.edge_triggered and self._sock.fileno() >= 0:
            self._arrivals = Arrivals(self._sock, self._poller, accept_one)

    async def accept(self) -> C:
        if self._opening is not None:
            await self._wait_opening(self._opening)
        while True:
            if self._consecutive >= ACCEPTS_PER_WAKE:
                self._consecutive = 0
                await trio.lowlevel.checkpoint()
                self._is_behind = self._shedding.note_backlog(trio.current_time())
            try:
                sock, peer = self._accept(self._sock)
            except BlockingIOError:
                self._consecutive = 0
                self._is_behind = False
                self._shedding.note_empty()
                if self._arrivals is None:
                    await trio.lowlevel.wait_readable(self._sock)
                else:
                    await self._arrivals.wait()
                continue
            except OSError as error:
                await self._handle_error(error)
                continue
            if not self._is_behind:
                self._consecutive += 1
            elif self._shed(sock):
                continue
            connection = self._admit(sock, peer)
            if connection is not None:
                return connection

    def _shed(self, sock: socket.socket) -> bool:
        """Refuse a client if ``Shedding`` says so, and count it for this round. Returns whether it was refused."""
        now = trio.current_time()
        is_active = self._shedding.is_active(now)
        client = read_client(sock)
        if client is None or not self._shedding.refuses(client, now):
            self._consecutive += ACCEPTS_PER_WAKE / SHEDDING_ACCEPTS_PER_WAKE if is_active and client else 1
            return False
        self._consecutive += ACCEPTS_PER_WAKE / REFUSALS_PER_WAKE
        # Its data is unread, so the client gets a reset.
        sock.close()
        self.on_shed()
        if is_active and now >= self._next_report:
            self._next_report = now + OVERLOAD_LOG_INTERVAL
            problem = f"not enough CPU: new TLS clients at port {self.address.port} are refused"
            logger.warning(problem)
            process_problems().set(ProblemKind.OVERLOAD, str(self.address), problem, ttl=OVERLOAD_TTL)
        return True

    def _admit(self, sock: socket.socket, peer: tuple[str, int]) -> C | None:
        try:
            if not self._only_local or is_loopback(to_address(sock.getsockname()).host):
                return self._adopt(sock, peer)
        except OSError:
            # The client disconnected before its connection was accepted.
            pass
        sock.close()
        return None

    def refuse_new_clients(self) -> None:
        """See ``QueueingListener``."""
        if self._sock in self._exclusive:
            refuse_new_clients(self._sock)

    def has_handshakes(self) -> bool:
        return has_handshakes(self._sock)

    def take_queue(self) -> list[C]:
        connections = []
        for _ in range(MAX_QUEUE_SIZE if self._opening is None or self._opening.is_set() else 0):
            try:
                connections.append(self._admit(*self._accept(self._sock)))
            except OSError as error:
                if error.errno not in _CONNECTION_ENDED:
                    break
        return [each for each in connections if each is not None]

    async def _wait_opening(self, opening: trio.Event) -> None:
        with trio.CancelScope() as self._waiting:
            await opening.wait()
        # There is no checkpoint here. If the listener was closed in the meantime, ``accept`` notices it below.
        self._opening = self._waiting = None

    async def _handle_error(self, error: OSError) -> None:
        """Wait, skip the error, or raise it."""
        if self._sock.fileno() < 0:
            raise trio.ClosedResourceError("this listener was closed") from None
        if error.errno in _CONNECTION_ENDED:
            self._consecutive += 1
            return
        if error.errno not in _OVERLOADED:
            raise error
        now = trio.current_time()
        if now - self._last_overload >= OVERLOAD_LOG_INTERVAL:
            logger.warning(
                "cannot accept connections at the moment: %s; new clients must wait (raise the hard limit of `ulimit -n`, or lower the connection limits)",
                error.strerror,
                extra={"listener": str(self.address), "errno": errno.errorcode.get(error.errno, "")},
            )
        self._last_overload = now
        await trio.sleep(OVERLOAD_RETRY_DELAY)

    def close(self) -> None:
        if self._arrivals is not None:
            self._arrivals.wake()
            self._arrivals = None
        if self._sock.fileno() >= 0:
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()
        if self._waiting is not None:
            self._waiting.cancel()


def open_overlapping_listener(address: Address, backlog: int, others: Iterable[socket.socket]) -> socket.socket:
    """Bind and listen at one address of a port, while another socket has all addresses; or the other way round.

    The kernel gives a connection to the socket with exactly its address, otherwise to the one with all addresses.
    Linux allows this only when both sockets have SO_REUSEPORT. They have it only during this call, so that no other
    process can use the port.

    Args:
        address: The address to bind.
        backlog: As for ``listen``.
        others: The sockets of this process that listen at this port.

    Raises:
        OSError: as ``bind`` does.
    """
    sockets = list(others)
    before = [sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT) for sock in sockets]
    try:
        for sock in sockets:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        listener = open_listener(address, backlog, reuse_port=True)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
        return listener
    finally:
        for sock, value in zip(sockets, before, strict=True):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, value)


def open_listener(address: Address, backlog: int | None, *, reuse_port: bool = False) -> socket.socket:
    """Bind and listen. Without a ``backlog``, only bind, so that another process can listen.

    Raises:
        OSError: as ``bind`` does.
    """
    if not IS_LINUX and address.port and not reuse_port:
        _check_overlap(address)
    if address.host:
        return _bind(*_resolve(address), backlog, reuse_port=reuse_port)
    if socket.has_dualstack_ipv6():
        try:
            return _bind(socket.AF_INET6, ("::", address.port), backlog, reuse_port=reuse_port)
        except OSError as error:
            # The kernel supports IPv6, but it is switched off.
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                raise
    return _bind(socket.AF_INET, ("0.0.0.0", address.port), backlog, reuse_port=reuse_port)  # noqa: S104 - "" asks for it


def _check_overlap(address: Address) -> None:
    """Refuse a port that another socket has at all addresses, or at loopback if this one needs all addresses.

    Linux does this itself. With SO_REUSEADDR, macOS refuses only the same address, so a proxy would silently take a
    part of another program's connections.

    Raises:
        OSError: the port is in use.
    """
    if is_wildcard_host(address.host):
        hosts = ["127.0.0.1", "0.0.0.0", *(() if "." in address.host else ("::1",))]  # noqa: S104 - it does not listen
    else:
        hosts = ["::" if ":" in address.host else "0.0.0.0"]  # noqa: S104 - as above
    for host in hosts:
        try:
            _bind(*_resolve(Address(host, address.port)), None, reuse_port=False).close()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise


def _resolve(address: Address) -> tuple[socket.AddressFamily, tuple[str | int, ...]]:
    flags = socket.AI_PASSIVE | (socket.AI_NUMERICHOST if is_ip_literal(address.host) else 0)
    try:
        infos = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM, flags=flags)
    except socket.gaierror as error:
        raise OSError(errno.EADDRNOTAVAIL, f"no address for {address.host!r}: {error.strerror}") from error
    return infos[0][0], infos[0][4]  # type: ignore[return-value]  # int and bytes only without AI_NUMERIC support


def _bind(
    family: socket.AddressFamily, name: tuple[str | int, ...], backlog: int | None, *, reuse_port: bool
) -> socket.socket:
    sock = open_socket(family, socket.SOCK_STREAM)
    try:
        sock.settimeout(0)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if reuse_port:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0 if name[0] == "::" else 1)
        sock.bind(name)
        if backlog is not None:
            sock.listen(backlog)
    except BaseException:
        sock.close()
        raise
    return sock


_FREEBIND = 15
"""``IP_FREEBIND`` (linux/in.h)."""
_KEEPALIVE_OPTIONS = ((TCP_KEEPIDLE, 60), (socket.TCP_KEEPINTVL, 10), (socket.TCP_KEEPCNT, 3))
"""They detect a peer that has disappeared after 90 s."""


def set_socket_options(sock: socket.socket) -> None:
    """Set the options of a connected socket. On Linux, accepted connections inherit them from the listener."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _KEEPALIVE_OPTIONS:
        sock.setsockopt(socket.IPPROTO_TCP, option, value)


class SocketNetwork:
    """Connections and listeners of the kernel (``Network``).

    Args:
        poller: Its ``run`` must be running in a nursery that lasts longer than all connections.
        resources: Contains sockets from another process, and registers listening ones.
        forwards: Whether it connects for others, who must not get the rights of this user (``net/access.py``).
    """

    def __init__(
        self, poller: Poller, resources: TransferableResources | None = None, *, forwards: bool = False
    ) -> None:
        self._poller = poller
        self._forwards = forwards
        self.namespace = NAMESPACE.get()
        """That of its creator, whoever calls it later."""
        self._resources = resources if resources is not None else TransferableResources()

    async def connect(self, address: Address, *, source: str = "") -> SocketConnection:
        # A whole checkpoint would cost each connection another round of Trio's loop.
        await trio.lowlevel.checkpoint_if_cancelled()
        try:
            sock, local = await self._connect(address, source)
        except OSError as error:
            # A caller that tries again at once must not stop the other tasks.
            await trio.lowlevel.cancel_shielded_checkpoint()
            kind = ConnectionRefused if isinstance(error, ConnectionRefusedError) else ConnectionLost
            raise kind(describe_os_error(error)) from error
        return SocketConnection(sock, self._poller, local, address)

    async def _connect(self, address: Address, source: str) -> tuple[socket.socket, Address]:
        family, target = _sockaddr(address)
        sock = self.namespace.open_socket(family, socket.SOCK_STREAM)
        try:
            sock.settimeout(0)
            set_socket_options(sock)
            if self._forwards:
                mark_forwarded(sock)
            if source:
                _bind_source(sock, source, address.host)
            try:
                sock.connect(target)
            except BlockingIOError:
                if not _is_connected(sock):
                    await trio.lowlevel.wait_writable(sock)
                    _check_connected(sock)
        except BaseException:
            sock.close()
            raise
        name = sock.getsockname()
        if name == target:
            # Linux may connect a free ephemeral port of this machine to itself.
            sock.close()
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        return sock, to_address(name)

    def listen(self, address: Address, *, backlog: int = 1024) -> SocketListener[SocketConnection]:
        """See ``Network.listen``. "" means IPv4 and IPv6 on one socket. A host name blocks until it is resolved.

        Listeners for one address and for all addresses of a port are possible at the same time. The first gets the
        connections to its address, the second all others.
        """
        sock = self._resources.take(address)
        opening, exclusive = None, self._resources.exclusive
        if sock is None:
            sock = self._open_listener(address, backlog)
            exclusive.add(sock)
        else:
            opening = self._resources.opening
            sock.settimeout(0)
            sock.listen(backlog)
        set_socket_options(sock)
        host, port = sock.getsockname()[:2]
        bound_address = Address(address.host, port)
        # systemd may have bound all addresses.
        only_local = is_loopback(address.host) and is_wildcard_host(host)
        listener = SocketListener(
            sock,
            bound_address,
            self._adopt,
            opening=opening,
            only_local=only_local,
            exclusive=exclusive,
            poller=self._poller,
        )
        self._resources.use(BoundSocket(bound_address, sock), listener.close)
        return listener

    def _open_listener(self, address: Address, backlog: int) -> socket.socket:
        try:
            return open_listener(address, backlog)
        except OSError as error:
            overlapping = [
                each.sock
                for each in self._resources.sockets
                if each.address.port == address.port
                and each.sock.type == socket.SOCK_STREAM
                and is_wildcard_host(each.address.host) != is_wildcard_host(address.host)
            ]
            if error.errno != errno.EADDRINUSE or not overlapping:
                raise
        return open_overlapping_listener(address, backlog, overlapping)

    def _adopt(self, sock: socket.socket, peer: tuple[str, int]) -> SocketConnection:
        sock.settimeout(0)
        if not IS_LINUX:
            # On macOS, this fails for a client that has already sent a reset, and whose ``peer`` is None.
            set_socket_options(sock)
        return SocketConnection(sock, self._poller, _local_address(sock.getsockname()), to_address(peer))

    def hold(self, sock: socket.socket, address: Address) -> SocketConnection:
        """Create a connection from a connected socket without a network address (``net/unix.py``).

        Args:
            sock: A non-blocking socket, which the connection owns from now on.
            address: The name for both ends in messages.
        """
        return SocketConnection(sock, self._poller, address, address)

    def hold_listener(self, sock: socket.socket, address: Address, opening: trio.Event | None = None) -> Listener:
        """Create a listener from a listening socket. Its connections are those of ``hold``."""

        def adopt(accepted: socket.socket, _peer: object) -> SocketConnection:
            accepted.settimeout(0)
            return self.hold(accepted, address)

        return SocketListener(sock, address, adopt, opening=opening)


@asynccontextmanager
async def open_socket_network(
    resources: TransferableResources | None = None, *, forwards: bool = False
) -> AsyncIterator[SocketNetwork]:
    """A network whose poller runs as long as the block. Parameters as for ``SocketNetwork``."""
    poller = make_poller()
    async with trio.open_nursery() as nursery:
        await nursery.start(poller.run)
        yield SocketNetwork(poller, resources, forwards=forwards)
        nursery.cancel_scope.cancel()


def allows_foreign_sources() -> bool:
    """Whether ``meshd capture`` has prepared this machine for ``ForeignSource``.

    Raises:
        OSError: the process has no room for a socket.
    """
    with open_socket(socket.AF_INET, socket.SOCK_DGRAM) as probe, contextlib.suppress(OSError):
        probe.bind((f"{IPV4_SOURCES.first_byte}.0.0.1", 0))
        # With `ip_nonlocal_bind`, only this step fails. It sends nothing.
        probe.connect(probe.getsockname())
        return True
    return False


def _is_connected(sock: socket.socket) -> bool:
    """On one machine, Linux finishes the TCP handshake within ``connect``."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


def _check_connected(sock: socket.socket) -> None:
    """Raise the error of a finished attempt to connect.

    A server that has sent data has accepted the connection, even if its reset has arrived too. Linux returns that data
    before the error, so the reader gets both in order.
    """
    if _has_received(sock):
        return
    if error_code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
        raise OSError(error_code, os.strerror(error_code)) from None


def _has_received(sock: socket.socket) -> bool:
    """A read would clear the error of the socket."""
    return any(fcntl.ioctl(sock, termios.FIONREAD, bytes(4)))


def _bind_source(sock: socket.socket, source: str, destination: str) -> None:
    """Connect from this address.

    The kernel chooses the port later, when the destination is known, so that each port can be used for several
    destinations.
    """
    if IS_LINUX:
        with contextlib.suppress(OSError):  # Linux before 4.2
            sock.setsockopt(socket.IPPROTO_IP, BIND_ADDRESS_NO_PORT, 1)
    if isinstance(source, RemoteSource):
        bind_remote_source(sock, source, destination)
        return
    if isinstance(source, ForeignSource):
        encoded = source.encoded()
        if ":" in source:
            # For IPv6, a local route is not enough to bind its addresses.
            sock.setsockopt(socket.IPPROTO_IP, _FREEBIND, 1)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, encoded.hop_limit)
        else:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, encoded.hop_limit)
        source = socket.inet_ntop(sock.family, encoded.packed)
    sock.bind((source, 0))


def _sockaddr(address: Address) -> tuple[socket.AddressFamily, tuple[str, int] | tuple[str, int, int, int]]:
    if not is_ip_literal(address.host):
        raise OSError(errno.EINVAL, f"{address.host!r} is not an IP address")
    if ":" not in address.host:
        return socket.AF_INET, (address.host, address.port)
    infos = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    return infos[0][0], infos[0][4]  # type: ignore[return-value]


def to_address(name: tuple[str, int] | tuple[str, int, int, int]) -> Address:
    """Convert the result of ``getsockname``. IPv4 addresses of a dual-stack listener become normal IPv4 addresses."""
    host = name[0]
    return Address(host[7:] if host.startswith("::ffff:") and "." in host else host, name[1])


_local_address = lru_cache(maxsize=64)(to_address)
"""Accepted connections have few different local addresses."""
