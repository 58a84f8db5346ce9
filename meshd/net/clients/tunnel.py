"""Opens connections through the forward proxy of ``HTTPS_PROXY``, where it applies.

The proxy gets the server's name, because its rules need it, and resolves it again. So the check for blocked addresses
is only as good as the local resolver. TLS closes the gap: no request is sent without a valid certificate for the name.

For control planes and gateways, the proxy is only the second choice. A server often has the variable for its calls to
the internet, and its proxy does not reach the mesh.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import attrs
import trio

from meshd import __version__
from meshd.errors import ConnectionLost, IdentityError, LinkFault, MeshdError, TlsAlert, link_fault_of
from meshd.net.abc import Connection, Listener, Network
from meshd.net.address import Address, is_ip_literal
from meshd.net.clients.blocklist import blocked_address_reason
from meshd.net.clients.dialer import AddressBlocked, Dialer, NotConnected, start_tls
from meshd.net.forward_proxy import ForwardProxy, ProxyServer
from meshd.net.http.client import ClientTls
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.tcp import mark_complete
from meshd.units import SECONDS

USER_AGENT: Final = f"meshd/{__version__}"
LOOKUP_TIMEOUT: Final = 1 * SECONDS
"""Behind a forward proxy, the resolver often gives no answer for public names. A request for keys has only 5 s."""
DIRECT_HEAD_START: Final = 0.5 * SECONDS
"""A firewall may drop a direct connection without an error. After this time, the proxy is tried in parallel."""
_STATUS_HINTS: Final = {
    403: ", its rules must allow CONNECT to this host and to the port {port}",
    407: ", it needs a valid USER:PASSWORD@",
}


class TunnelFailed(NotConnected):
    """The forward proxy is unreachable, or opens no tunnel."""


class MeshConnection(NamedTuple):
    """A connection to a control plane or a gateway."""

    connection: Connection
    proxy: Network | None = None
    """Opens more connections through the same forward proxy; None if the connection is direct."""


async def _unchanged(connection: Connection) -> Connection:
    return connection


@attrs.frozen
class TunnelDialer:
    """A ``Dialer`` that respects a forward proxy. ``proxy_tls``: the settings for a proxy with ``https://``."""

    dialer: Dialer
    proxy: ForwardProxy
    proxy_tls: Callable[[], ClientTls]
    prefers_direct: bool = False

    async def connect(self, host: str, port: int, tls: ClientTls | None) -> Connection:
        """See ``Dialer.connect``. Also raises ``ConfigError`` for an invalid ``HTTPS_PROXY``."""
        target = Address(host, port)
        connect_directly = partial(self.dialer.connect, host, port, tls)
        if tls is not None and self.prefers_direct:
            opened = await self.connect_either(target, connect_directly, partial(start_tls, host=host, tls=tls))
            return opened.connection
        if tls is None or (server := await self._find_server(target)) is None:
            return await connect_directly()
        for literal in await self._known_addresses(host):
            if reason := blocked_address_reason(literal):
                raise AddressBlocked(host, literal, reason)
        connection = await self.open_tunnel(server, target)
        try:
            with trio.fail_after(self.dialer.timeout):
                return await start_tls(connection, host, tls)
        except (trio.TooSlowError, ConnectionLost) as error:
            problem = str(error) or "timeout"
            raise TunnelFailed(
                f"the TLS handshake through the forward proxy {server.address} failed: {problem}"
            ) from error

    async def connect_either(
        self,
        target: Address,
        connect_directly: Callable[[], Awaitable[Connection]],
        handshake: Callable[[Connection], Awaitable[Connection]] = _unchanged,
    ) -> MeshConnection:
        """Connect to a control plane or a gateway directly, or else through the proxy.

        Args:
            target: The server.
            connect_directly: Connects without the proxy, with its own deadline.
            handshake: Does with a tunnel what ``connect_directly`` does after TCP. A failure closes the tunnel.

        Raises:
            TunnelFailed: neither way works. The message has both reasons.
            MeshdError: that of a server that has responded, or of ``connect_directly`` if no proxy applies.
        """
        opened: list[MeshConnection] = []
        direct_errors: list[MeshdError] = []
        proxy_errors: list[MeshdError] = []

        async def try_directly() -> None:
            try:
                opened.append(MeshConnection(await connect_directly()))
            except MeshdError as error:
                direct_errors.append(error)
                head_start.cancel()
            if opened or any(map(_has_responded, direct_errors)):
                attempt_nursery.cancel_scope.cancel()

        head_start = trio.move_on_after(DIRECT_HEAD_START)
        try:
            # Each attempt keeps its own error. The first success ends the other one.
            async with trio.open_nursery() as attempt_nursery:
                attempt_nursery.start_soon(try_directly)
                with head_start:
                    await trio.sleep_forever()
                try:
                    if (server := await self._find_server(target)) is not None:
                        opened.append(await self._connect_through(server, target, handshake))
                        attempt_nursery.cancel_scope.cancel()
                except MeshdError as error:
                    proxy_errors.append(error)
        except BaseException:
            for each in opened:
                each.connection.close()
            raise
        for each in opened[1:]:
            each.connection.close()
        if opened:
            return opened[0]
        raise _choose_error(direct_errors[0], proxy_errors)

    async def _connect_through(
        self, server: ProxyServer, target: Address, handshake: Callable[[Connection], Awaitable[Connection]]
    ) -> MeshConnection:
        connection = await self.open_tunnel(server, target)
        try:
            with trio.fail_after(self.dialer.timeout):
                return MeshConnection(await handshake(connection), _ProxyNetwork(self, server))
        except (trio.TooSlowError, MeshdError) as error:
            if link_fault_of(error) is LinkFault.TRUST_DOMAIN:
                raise
            # The other end may be the proxy itself, so a wrong certificate says nothing about the mesh.
            raise TunnelFailed(
                f"the TLS handshake through the forward proxy {server.address} failed: {str(error) or 'timeout'}; "
                "that proxy must not inspect TLS to this server"
            ) from None

    async def _find_server(self, target: Address) -> ProxyServer | None:
        server = self.proxy.server_for(target)
        if server is None:
            return None
        literals = await self._known_addresses(server.address.host)
        is_own = any(self.proxy.is_own(Address(literal, server.address.port)) for literal in literals)
        return None if is_own else server

    async def _known_addresses(self, host: str) -> tuple[str, ...]:
        if is_ip_literal(host):
            return (host,)
        with trio.move_on_after(LOOKUP_TIMEOUT), suppress(ConnectionLost):
            return await self.dialer.resolver.resolve(host)
        return ()

    async def open_tunnel(self, server: ProxyServer, target: Address) -> Connection:
        """A connection on which the client speaks first. Raises ``TunnelFailed``."""
        try:
            return await self._open_tunnel(server, target)
        except MeshdError as error:
            raise TunnelFailed(
                f"the forward proxy {server.address} did not open a tunnel to {target}: {error}"
            ) from None

    async def _open_tunnel(self, server: ProxyServer, target: Address) -> Connection:
        tls = self.proxy_tls() if server.has_tls else None
        connection = await self.dialer.connect(server.address.host, server.address.port, tls)
        try:
            await self._request_tunnel(connection, server, target)
        except BaseException:
            connection.close()
            raise
        return connection

    async def _request_tunnel(self, connection: Connection, server: ProxyServer, target: Address) -> None:
        """The client speaks first, so no bytes of the tunnel arrive with the response."""
        headers = [(b"user-agent", USER_AGENT.encode())]
        if server.login:
            headers.append((b"proxy-authorization", b"Basic " + b64encode(server.login)))
        stream = H1ClientConnection(connection).open()
        with trio.move_on_after(self.dialer.timeout):
            await stream.send_head(RequestHead(b"CONNECT", b"", str(target).encode(), Headers.of(headers)), end=False)
            status = (await stream.receive_head()).status
            if 200 <= status < 300:
                # TLS marks the end of its data itself.
                mark_complete(connection)
                return
            raise NotConnected(f"status {status}{_STATUS_HINTS.get(status, '').format(port=target.port)}")
        raise NotConnected(f"no response within {self.dialer.timeout:g} s")


@attrs.frozen
class _ProxyNetwork:
    """A ``Network`` that connects through one forward proxy. A host may be a name."""

    dialer: TunnelDialer
    server: ProxyServer

    async def connect(self, address: Address, *, source: str = "") -> Connection:  # noqa: ARG002 - the proxy chooses it
        return await self.dialer.open_tunnel(self.server, address)

    def listen(self, address: Address, *, backlog: int = 1024) -> Listener:
        return self.dialer.dialer.network.listen(address, backlog=backlog)


def _has_responded(error: MeshdError) -> bool:
    """Whether the error comes from the TLS handshake with a server, so that another way to it would not help."""
    return isinstance(error, TlsAlert | IdentityError)


def _choose_error(direct_error: MeshdError, proxy_errors: list[MeshdError]) -> MeshdError:
    for error in (direct_error, *proxy_errors):
        if _has_responded(error):
            return error
    if not proxy_errors:
        return direct_error
    return TunnelFailed(f"{proxy_errors[0]} (a direct connection has failed too: {direct_error})")
