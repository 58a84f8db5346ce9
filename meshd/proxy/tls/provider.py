"""The TLS interface of the proxy, and the check of the certificates in a new configuration.

Each handshake uses the certificates that are current when it begins; a context in use never changes. Acceptors and
connectors use the interface ``TlsProvider``. ``MeshTls`` implements it. The code for both sides,
``handshakes.py``, is loaded with the first handshake.

Each problem of a configured certificate creates a warning and has no other effect: the other hosts of a gateway still
work, and a renewed certificate is used without a new configuration.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Protocol

import trio

from meshd.net.abc import Connection
from meshd.protocol.snapshot.cluster import Endpoint, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.root import Snapshot

if TYPE_CHECKING:
    from meshd.net.tls.connection import TlsConnection
    from meshd.proxy.tls.handshakes import TlsKeys

_log = logging.getLogger(__name__)


class TlsProvider(Protocol):
    """TLS handshakes with the current certificates."""

    def missing(self, tls: DownstreamTls) -> str:
        """Why a listener with these settings cannot accept handshakes now, or ""."""
        ...

    def chain(self, certificate: str) -> str:
        """The certificate chain with this name (``DownstreamTls.certificate``) as PEM text, or ""."""
        ...

    def pending(self, certificate: str) -> str:
        """Why the present files of a certificate are not in use, although earlier ones are; "" if they are."""
        ...

    def examine(self, tls: DownstreamTls | UpstreamTls) -> str:
        """Why no handshake can succeed with the certificates in these settings. "" when no problem is known."""
        ...

    async def accept(self, connection: Connection, tls: DownstreamTls, server_name: str) -> Connection:
        """The server side of a handshake; ``server_name`` is the name in the ClientHello.

        Raises:
            ConnectionLost, ProtocolError: the handshake failed.
            IdentityError: the client has no valid certificate, or a wrong identity; or the proxy has no certificate.
            ConfigError: a certificate, a root certificate or a cipher suite is invalid.
        """
        ...

    async def connect(
        self,
        connection: Connection,
        tls: UpstreamTls,
        endpoint: Endpoint,
        *,
        mutual: bool,
        alpn: tuple[str, ...],
        server_name: str,
        own_name: str = "",
    ) -> Connection:
        """The client side of a handshake. The server's identity is checked before this function returns.

        Args:
            connection: A new connection to the endpoint.
            tls: The settings of the cluster.
            endpoint: The intended endpoint (with its ``identity``, when known).
            mutual: Whether to use mutual TLS of the mesh (ISTIO_MUTUAL, or AUTO to an endpoint of the mesh).
            alpn: The protocols to offer.
            server_name: The name for SNI and for the check of a web certificate. For a host pattern, no name is sent,
                and the certificate must be valid for any host that the pattern covers.
            own_name: Another configured name that a web certificate may have, or "".

        Raises:
            ConnectionLost, ProtocolError, IdentityError, ConfigError: as for ``accept``.
        """
        ...

    def close_revoked(self) -> None:
        """End connections of the mesh whose peer was banned or revoked, or lost its root, after the handshake."""
        ...


def has_no_common_alpn(tls: DownstreamTls, offered: tuple[str, ...]) -> bool:
    """Whether a client outside the mesh offers only application protocols that the server does not have.

    Such a client must not get a response in another protocol (RFC 7301; ``acme-tls/1`` asks for a proof of ownership,
    RFC 8737). An offer of HTTP/1.0 passes, because the HTTP layer accepts or refuses that version. Clients of the mesh
    offer special names, so this check does not apply to them.
    """
    if not tls.alpn or not offered or tls.of_the_mesh:
        return False
    return "http/1.0" not in offered and set(offered).isdisjoint(tls.alpn)


class MeshTls:
    """``TlsProvider`` with the keys of one process."""

    def __init__(self, make_keys: Callable[[], TlsKeys]) -> None:
        """``make_keys`` is called when TLS is first needed, so that a proxy without TLS does not load these modules."""
        self._make_keys = make_keys
        # The open connections with peers of the mesh, and the roots of their handshakes (PEM).
        self._connections: set[TlsConnection] = set()
        self._bundles: set[str] = set()

    @cached_property
    def _keys(self) -> TlsKeys:
        return self._make_keys()

    def missing(self, tls: DownstreamTls) -> str:
        return self._keys.missing(tls.certificate)

    def chain(self, certificate: str) -> str:
        secret = self._keys.secrets.get(certificate)
        return secret.certificate_pem if secret is not None else ""

    def pending(self, certificate: str) -> str:
        return self._keys.pending(certificate)

    def examine(self, tls: DownstreamTls | UpstreamTls) -> str:
        from meshd.proxy.tls.handshakes import check_client_settings, check_server_settings

        if isinstance(tls, DownstreamTls):
            return check_server_settings(self._keys, tls)
        return check_client_settings(self._keys, tls)

    async def accept(self, connection: Connection, tls: DownstreamTls, server_name: str) -> Connection:
        from meshd.proxy.tls.handshakes import accept

        return self._track(await accept(self._keys, connection, tls, server_name))

    async def connect(
        self,
        connection: Connection,
        tls: UpstreamTls,
        endpoint: Endpoint,
        *,
        mutual: bool,
        alpn: tuple[str, ...],
        server_name: str,
        own_name: str = "",
    ) -> Connection:
        from meshd.proxy.tls.handshakes import connect

        names = {"server_name": server_name, "own_name": own_name}
        return self._track(await connect(self._keys, connection, tls, endpoint, mutual=mutual, alpn=alpn, **names))

    def _track(self, connection: TlsConnection) -> TlsConnection:
        if connection.tls is not None and connection.tls.peer_uri:
            self._connections.add(connection)
            connection.on_closed = self._connections.discard
            if (identity := self._keys.source.current) is not None:
                self._bundles.update((identity.bundle_pem, identity.foreign_pem))
        return connection

    def close_revoked(self) -> None:
        if self._connections:
            from meshd.proxy.tls.revocation import close_revoked_connections

            close_revoked_connections(self._keys, tuple(self._connections), self._bundles)


class CertificateCheck:
    """Created and run by the engine, which passes each new configuration to it."""

    def __init__(self, tls: TlsProvider) -> None:
        self._tls = tls
        self._next: Snapshot | None = None
        self._changed = trio.Event()
        self._warned: frozenset[tuple[str, str]] = frozenset()

    def submit(self, snapshot: Snapshot) -> None:
        """Check a configuration soon. Of several, only the last one is checked."""
        self._next = snapshot
        self._changed.set()

    async def run(self) -> None:
        """Check configurations until cancelled."""
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            assert self._next is not None
            await self._examine(self._next)

    async def _examine(self, snapshot: Snapshot) -> None:
        problems: set[tuple[str, str]] = set()
        for origin, tls in _settings(snapshot):
            # A gateway may have thousands of certificates, so other tasks must run in between.
            await trio.lowlevel.checkpoint()
            problem = self._tls.examine(tls)
            if problem and (origin, problem) not in problems | self._warned:
                _log.warning("%s: TLS cannot work: %s", origin, problem)
            if problem:
                problems.add((origin, problem))
        self._warned = frozenset(problems)


def _settings(snapshot: Snapshot) -> Iterator[tuple[str, DownstreamTls | UpstreamTls]]:
    """Each certificate once, with the first place that uses it."""
    seen: set[DownstreamTls | UpstreamTls] = set()
    for listener in snapshot.listeners:
        for chain in listener.every_chain:
            if chain.tls is not None and chain.tls not in seen:
                seen.add(chain.tls)
                yield f"listener {listener.name}, {chain.tls.certificate}", chain.tls
    for cluster in snapshot.clusters:
        if cluster.tls is not None and cluster.tls not in seen:
            seen.add(cluster.tls)
            yield f"{cluster.rules[0] if cluster.rules else cluster.name}", cluster.tls
