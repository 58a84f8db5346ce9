"""Checks that a sidecar listens at an address, before the gateway relays the bytes of a tunnel to it.

Any workload can register any address. The gateway does not see the certificates in a relayed connection, so it begins a
handshake of its own. It leaves before it sends its certificate, so no policy and no application sees a connection.
"""

from __future__ import annotations

from typing import Any, Final, cast

import attrs
import trio

from meshd.caches import put_newest
from meshd.net.abc import Connection, Network
from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Endpoint, TlsMode, UpstreamTls
from meshd.protocol.snapshot.names import MESH_ALPN, PROOF_ALPN
from meshd.proxy.tls.provider import TlsProvider

PROOF_LIFETIME: Final = 30.0
"""Seconds. Another program can get the port of a sidecar that has crashed."""
MAX_PROOFS: Final = 4096
_CHANGE_CIPHER_SPEC: Final = b"\x14\x03\x03\x00\x01\x01"
_HANDSHAKE_RECORD: Final = b"\x16"


@attrs.define(eq=False)
class _HelloOnly:
    """A connection that drops the encrypted messages of TLS 1.3. The server has proved its identity before those."""

    _connection: Connection

    async def send(self, data: bytes) -> None:
        if data.removeprefix(_CHANGE_CIPHER_SPEC).startswith(_HANDSHAKE_RECORD):
            await self._connection.send(data)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)


@attrs.define(eq=False)
class AddressProofs:
    """The addresses at which a sidecar has recently proved its identity."""

    _network: Network
    _tls: TlsProvider
    _valid_until: dict[tuple[Address, str], float] = attrs.field(factory=dict, init=False)

    async def require(self, endpoint: Endpoint, server_name: str, trust_domains: tuple[str, ...]) -> None:
        """Check an endpoint, unless its last proof is still valid. The caller sets the deadline.

        Raises:
            MeshdError: the server has no certificate of the mesh for the endpoint's identity.
        """
        address = Address(endpoint.host, endpoint.port)
        key = address, endpoint.identity
        if key in self._valid_until and trio.current_time() < self._valid_until[key]:
            return
        connection = await self._network.connect(address)
        try:
            await self._tls.connect(
                cast("Connection", _HelloOnly(connection)),
                UpstreamTls(TlsMode.AUTO, trust_domains=trust_domains),
                endpoint,
                mutual=True,
                alpn=(*MESH_ALPN, PROOF_ALPN),
                server_name=server_name,
            )
        finally:
            connection.close()
        put_newest(self._valid_until, key, trio.current_time() + PROOF_LIFETIME, MAX_PROOFS)
