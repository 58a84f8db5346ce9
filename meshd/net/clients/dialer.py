"""Opens TCP and TLS connections to external services, for any protocol.

``Dialer`` connects to exactly the address that it has checked. A second DNS lookup could return another address.
"""

from __future__ import annotations

import attrs
import trio

from meshd.errors import ConnectionLost, IdentityError, MeshdError, ProtocolError, TlsAlert
from meshd.net.abc import Connection, Network, Resolver
from meshd.net.address import Address
from meshd.net.clients.blocklist import blocked_address_reason
from meshd.net.http.client import ClientTls
from meshd.net.tls.connection import wrap_client
from meshd.units import SECONDS


class NotConnected(ConnectionLost):
    """There is no connection, so no service has received the request."""


class NotResolved(NotConnected):
    """The host name has no address, or DNS did not respond."""


class ConnectTimeout(NotConnected):
    """An address neither accepted nor refused the connection, as behind a firewall that drops packets."""


class AddressBlocked(MeshdError):
    """A name has only addresses to which meshd does not connect."""

    def __init__(self, host: str, literal: str, reason: str) -> None:
        super().__init__(f"{host} has the address {literal}, to which meshd never connects ({reason})")


@attrs.frozen
class Dialer:
    """Opens connections; keeps none.

    ``timeout``: seconds to resolve a name, and then for each of its addresses, including TLS.
    """

    network: Network
    resolver: Resolver
    timeout: float = 5 * SECONDS
    source: str = ""
    """The local address of the connections; "" lets the kernel choose."""

    async def connect(self, host: str, port: int, tls: ClientTls | None = None) -> Connection:
        """Connect to the first address that responds.

        Args:
            host: A name or an IP literal (IPv6 without brackets).
            port: The port.
            tls: The settings for TLS; None for a connection without TLS. SNI is sent for names only.

        Raises:
            NotConnected: no address responds.
            AddressBlocked: meshd does not connect to these addresses.
            IdentityError: the server has another identity than expected.
            ProtocolError: the server does not support TLS.
            TlsAlert: the server refuses the TLS handshake.
        """
        failure: MeshdError = NotResolved(f"{host} has no address")
        refusal: MeshdError | None = None
        for literal in await self._resolve(host):
            if reason := blocked_address_reason(literal):
                failure = AddressBlocked(host, literal, reason)
                continue
            address = Address(literal, port)
            try:
                with trio.fail_after(self.timeout):
                    return await self._open(address, host, tls)
            except trio.TooSlowError:
                failure = ConnectTimeout(f"{address} did not respond within {self.timeout:g} s")
            except (IdentityError, ProtocolError, TlsAlert) as error:
                refusal = error
            except ConnectionLost as error:
                failure = NotConnected(f"{address}: {error}").with_tls_fault(error.tls_fault)
            except trio.Cancelled:
                # The deadline of the caller may end first. Its next attempt must not begin with the same address.
                self.resolver.report_failure(host, literal)
                raise
            self.resolver.report_failure(host, literal)
        # The error of a server that responds explains more than that of an unreachable address.
        raise refusal or failure

    async def _resolve(self, host: str) -> tuple[str, ...]:
        try:
            with trio.fail_after(self.timeout):
                return await self.resolver.resolve(host)
        except trio.TooSlowError as error:
            raise NotResolved(f"DNS did not resolve {host} within {self.timeout:g} s") from error
        except ConnectionLost as error:
            raise NotResolved(str(error)) from error

    async def _open(self, address: Address, host: str, tls: ClientTls | None) -> Connection:
        connection = await self.network.connect(address, source=self.source)
        return connection if tls is None else await start_tls(connection, host, tls)


async def start_tls(connection: Connection, host: str, tls: ClientTls) -> Connection:
    """Run the handshake with a host. A failure closes the connection."""
    return await wrap_client(
        connection, tls.context, server_hostname=tls.server_name or host.rstrip("."), verify=tls.verify
    )
