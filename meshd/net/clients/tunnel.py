"""Opens TLS connections to servers outside the mesh, through the forward proxy of ``HTTPS_PROXY`` where it applies.

The proxy gets the server's name, because its rules need it, and resolves it again. So the check for blocked addresses
is only as good as the local resolver. TLS closes the gap: no request is sent without a valid certificate for the name.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import attrs
import trio

from meshd import __version__
from meshd.errors import ConnectionLost, MeshdError
from meshd.net.abc import Connection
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


class TunnelFailed(NotConnected):
    """The forward proxy is unreachable, or opens no tunnel."""


@attrs.frozen
class TunnelDialer:
    """A ``Dialer`` that respects a forward proxy. ``proxy_tls``: the settings for a proxy with ``https://``."""

    dialer: Dialer
    proxy: ForwardProxy
    proxy_tls: Callable[[], ClientTls]

    async def connect(self, host: str, port: int, tls: ClientTls | None) -> Connection:
        """See ``Dialer.connect``. Also raises ``ConfigError`` for an invalid ``HTTPS_PROXY``."""
        target = Address(host, port)
        if tls is None or (server := self.proxy.server_for(target)) is None or await self._is_own(server.address):
            return await self.dialer.connect(host, port, tls)
        for literal in await self._known_addresses(host):
            if reason := blocked_address_reason(literal):
                raise AddressBlocked(host, literal, reason)
        try:
            connection = await self._open_tunnel(server, target)
        except MeshdError as error:
            raise TunnelFailed(
                f"the forward proxy {server.address} did not open a tunnel to {target}: {error}"
            ) from None
        try:
            with trio.fail_after(self.dialer.timeout):
                return await start_tls(connection, host, tls)
        except (trio.TooSlowError, ConnectionLost) as error:
            problem = str(error) or "timeout"
            raise TunnelFailed(
                f"the TLS handshake through the forward proxy {server.address} failed: {problem}"
            ) from error

    async def _is_own(self, address: Address) -> bool:
        literals = await self._known_addresses(address.host)
        return any(self.proxy.is_own(Address(literal, address.port)) for literal in literals)

    async def _known_addresses(self, host: str) -> tuple[str, ...]:
        if is_ip_literal(host):
            return (host,)
        with trio.move_on_after(LOOKUP_TIMEOUT), suppress(ConnectionLost):
            return await self.dialer.resolver.resolve(host)
        return ()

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
        """In TLS the client speaks first, so no bytes of the tunnel arrive with the response."""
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
            raise NotConnected(f"status {status}{', it needs a valid USER:PASSWORD@' if status == 407 else ''}")
        raise NotConnected(f"no response within {self.dialer.timeout:g} s")
