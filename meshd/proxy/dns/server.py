"""The DNS proxy of a sidecar: answers queries for names of the mesh, and forwards all others.

*Limits.* The number of forwarded queries, the number of TCP connections and the time for each are limited. Beyond a
limit its largest user gets an error immediately, and may repeat the query or use another server. *Errors.* Invalid data
from a client or a server can only end its own query.
"""

from __future__ import annotations

import itertools
import math
import random
import struct
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

import trio

from meshd.errors import ConnectionLost
from meshd.net import abc as net
from meshd.net.dns.client import (
    MAX_MESSAGE_SIZE,
    PORT,
    ResolvConf,
    SendQuery,
    query_servers,
    query_tcp,
    query_udp,
    read_message,
    server_order,
)
from meshd.net.dns.message import (
    Code,
    Malformed,
    denies_name,
    make_error_response,
    read_question,
)
from meshd.net.dns.resolver import domain_of
from meshd.net.owners import Contained, Owner, accept_next, run_job, run_owned
from meshd.net.shares import Slots
from meshd.proxy.dns.records import Names, Reply, reply_to
from meshd.proxy.limits import DnsLimits
from meshd.telemetry.metrics.prometheus import Registry

RESOLV_CONF_TTL = 5.0
"""Seconds. DHCP and VPN clients change the name servers of a running machine."""
Peer = tuple[object, ...]
"""The address of a client in the format of sockets."""
_CLOSED = (OSError, ConnectionLost, trio.BrokenResourceError, trio.ClosedResourceError)


class DnsServer:
    """Created by the sidecar. ``serve_udp`` and ``serve_tcp`` run in its nursery until it is cancelled.

    Args:
        network: For queries over TCP.
        read_resolv: Returns the DNS servers for all other names, and the search domains.
        names: Returns the current names of the mesh, or None while there is no configuration.
        rng: For the ids of forwarded queries.
        registry: Counts the queries.
        limits: The limits of queries and connections.
    """

    def __init__(
        self,
        network: net.Network,
        read_resolv: Callable[[], ResolvConf],
        names: Callable[[], Names | None],
        *,
        rng: random.Random,
        registry: Registry,
        limits: DnsLimits = DnsLimits(),
        server_port: int = PORT,
    ) -> None:
        self._network = network
        self._read_resolv = read_resolv
        self._resolv, self._read_at = read_resolv(), -math.inf
        self._names = names
        self._rng = rng
        self._limits = limits
        self._server_port = server_port
        self._results = registry.counter("meshd_dns_requests_total", "DNS queries, by result.", ("result",))
        self._forwarding = Slots(limits.dns_questions)
        self._connections: dict[trio.CancelScope, str] = {}
        """The TCP clients, the oldest first, each with the domain for which it waits, or ""."""
        self._turn = itertools.count()
        self._receiving: list[trio.CancelScope] = []
        self._is_stopped = False

    def set_limits(self, limits: DnsLimits) -> None:
        """Use these limits from now on."""
        self._limits = limits
        self._forwarding.capacity = limits.dns_questions

    def stop(self) -> None:
        """Accept no more queries over UDP. Running ones still get their response."""
        self._is_stopped = True
        for scope in self._receiving:
            scope.cancel()

    async def serve_udp(self, sock: trio.socket.SocketType) -> None:
        """Answer queries over UDP, and close the socket at the end. Each forwarded query has its own task."""
        with sock:
            await run_job(self._serve_udp, sock)

    async def _serve_udp(self, sock: trio.socket.SocketType) -> None:
        # A failure in this nursery concerns a single query.
        async with trio.open_nursery() as query_nursery:
            with trio.CancelScope() as scope:
                self._receiving.append(scope)
                while not self._is_stopped:
                    await self._serve_query(sock, query_nursery)

    async def _serve_query(self, sock: trio.socket.SocketType, query_nursery: trio.Nursery) -> None:
        try:
            message, client = await sock.recvfrom(MAX_MESSAGE_SIZE)
        except ConnectionError:
            # An earlier response could not be delivered because its client is gone.
            return
        with Contained(Owner.REQUEST, "DNS") as contained:
            reply = self._local_reply(message, udp=True)
        if contained.error is not None:
            return
        if reply is None or reply.tentative:
            if self._forwarding.take(_domain(message)):
                query_nursery.start_soon(
                    run_owned, Contained(Owner.REQUEST, "DNS"), self._forward_udp, sock, message, client, reply
                )
                return
            reply = Reply("limit", make_error_response(message, Code.SERVER_FAILURE))
        await self._send(sock, reply, client)

    async def serve_tcp(self, listener: net.Listener) -> None:
        """Answer queries over TCP, and close the listener at the end."""
        with closing(listener):
            await self._serve_tcp(listener)

    async def _serve_tcp(self, listener: net.Listener) -> None:
        # A failure in this nursery concerns a single client.
        async with trio.open_nursery() as client_nursery:
            while True:
                try:
                    connection = await accept_next(listener.accept)
                except trio.ClosedResourceError:
                    break
                if len(self._connections) >= self._limits.dns_connections:
                    self._make_room()
                scope = trio.CancelScope()
                self._connections[scope] = ""
                client_nursery.start_soon(
                    run_owned,
                    Contained(Owner.CONNECTION, "DNS", connection.abort),
                    self._serve_client,
                    connection,
                    scope,
                )

    def _make_room(self) -> None:
        """End a connection of the largest user. All idle ones count as one user (RFC 7766, section 6.2.3)."""
        # The newest query goes, also among equal users. Otherwise none would get its answer under a steady overload.
        ((largest, _),) = Counter(reversed(self._connections.values())).most_common(1)
        scopes = [scope for scope, user in self._connections.items() if user == largest]
        scope = scopes[-1] if largest else scopes[0]
        del self._connections[scope]
        scope.cancel()
        self._results.labels("limit").inc()

    def _set_user(self, scope: trio.CancelScope, user: str) -> None:
        if scope in self._connections:
            self._connections[scope] = user

    def _local_reply(self, message: bytes, *, udp: bool) -> Reply | None:
        if trio.current_time() - self._read_at >= RESOLV_CONF_TTL:
            self._resolv, self._read_at = self._read_resolv(), trio.current_time()
        resolv = self._resolv
        # With a counter, a client that sends two queries for each lookup would always get the same one of two addresses.
        turn = self._rng.getrandbits(16)
        return reply_to(message, self._names(), resolv.search, ndots=resolv.ndots, turn=turn, udp=udp)

    async def _send(self, sock: trio.socket.SocketType, reply: Reply, client: Peer) -> None:
        self._results.labels(reply.result).inc()
        if reply.message:
            try:
                await sock.sendto(reply.message, client)
            except OSError:
                # The client is gone, or the system cannot send to its address.
                self._results.labels("unsent").inc()

    async def _forward_udp(
        self, sock: trio.socket.SocketType, message: bytes, client: Peer, tentative: Reply | None
    ) -> None:
        try:
            reply = await self._forward(message, partial(query_udp, port=self._server_port), tentative)
        finally:
            self._forwarding.release(_domain(message))
        await self._send(sock, reply, client)

    async def _serve_client(self, connection: net.Connection, scope: trio.CancelScope) -> None:
        try:
            with scope, suppress(*_CLOSED, trio.TooSlowError):
                await self._serve_messages(connection, scope)
        finally:
            self._connections.pop(scope, None)
            connection.close()

    async def _serve_messages(self, connection: net.Connection, scope: trio.CancelScope) -> None:
        """Serve one TCP client. Each message has a prefix of two bytes with its length (RFC 1035, section 4.2.2)."""
        while True:
            with trio.fail_after(self._limits.dns_idle):
                message = await read_message(connection)
            if not message:
                break
            reply = self._local_reply(message, udp=False)
            if reply is None or reply.tentative:
                self._set_user(scope, _domain(message))
                reply = await self._forward_tcp(message, reply)
                self._set_user(scope, "")
            self._results.labels(reply.result).inc()
            if not reply.message:
                break
            with trio.fail_after(self._limits.dns_idle):
                await connection.send(struct.pack("!H", len(reply.message)) + reply.message)

    async def _forward_tcp(self, message: bytes, tentative: Reply | None) -> Reply:
        if not self._forwarding.take(_domain(message)):
            return Reply("limit", make_error_response(message, Code.SERVER_FAILURE))
        try:
            return await self._forward(message, partial(query_tcp, self._network, port=self._server_port), tentative)
        finally:
            self._forwarding.release(_domain(message))

    async def _forward(self, message: bytes, send_query: SendQuery, tentative: Reply | None) -> Reply:
        """Forward a query to the DNS servers of the machine. ``tentative`` is the reply if they do not know the name."""
        ident = self._rng.getrandbits(16)
        query = ident.to_bytes(2, "big") + message[2:]
        response = b""
        servers = server_order(self._resolv, next(self._turn))
        # After an error, a client asks for the name without the search domain. After its own timeout, it gives up.
        timeout = self._limits.dns_timeout if tentative is None else self._limits.dns_timeout / 2
        server_timeout = min(self._resolv.timeout, timeout / max(1, len(servers)))
        with trio.move_on_after(timeout):
            response = await query_servers(query, servers, send_query, server_timeout)
        if tentative is not None and (not servers or (response and denies_name(response))):
            return tentative
        if not response:
            return Reply("failed", make_error_response(message, Code.SERVER_FAILURE))
        return Reply("forwarded", message[:2] + response[2:])


def _domain(message: bytes) -> str:
    try:
        return domain_of(read_question(message).name)
    except Malformed:
        return ""
