"""Closes connections whose peer was banned, or whose certificate was revoked or lost its root, after the handshake."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import TYPE_CHECKING

from meshd.certs.spiffe.federation import read_banned
from meshd.certs.tls.peers import verified_chain
from meshd.certs.tls.pinning import read_leaf
from meshd.certs.x509.crl import Revocations, read_lists
from meshd.certs.x509.parser import read_certificate
from meshd.certs.x509.roots import der, split_pem
from meshd.errors import ConnectionLost, IdentityError
from meshd.proxy.tls.handshakes import TlsKeys

if TYPE_CHECKING:
    from meshd.proxy.tls.handshakes import SecuredConnection

_log = logging.getLogger(__name__)


def close_revoked_connections(keys: TlsKeys, connections: Iterable[SecuredConnection], bundles: Iterable[str]) -> None:
    """Check connections against the current lists and roots. ``bundles``: the roots at the time of their handshakes.

    Revocations of an intermediate apply only to new handshakes.
    """
    identity = keys.source.current
    if identity is None:
        return
    banned = read_banned(identity.banned)
    lists = Revocations(read_lists(identity.crl_pem) if identity.crl_pem else (), strict=False)
    removed = _keys_of(bundles) - _keys_of((identity.bundle_pem, identity.foreign_pem))
    now = keys.contexts.wall_clock()
    for connection in connections:
        peer = connection.tls
        if peer is None:
            continue
        try:
            banned.check((peer.peer_uri,), peer.peer_certificate)
            lists.check((peer.peer_certificate,), now)
            # A regular rotation removes a root after its certificates have expired. Their connections may continue.
            if removed and now < read_certificate(peer.peer_certificate).not_after and _root_of(connection) in removed:
                raise IdentityError("the root of the peer's certificate is no longer trusted")  # noqa: TRY301 - as the checks above
        except IdentityError as error:
            _log.warning(
                "connection ended because its peer was banned or its certificate revoked",
                extra={"peer": peer.peer_uri, "why": str(error)},
            )
            connection.abort(ConnectionLost(str(error)))


def _keys_of(bundles: Iterable[str]) -> set[str]:
    """The key hashes of all roots. A root that was issued again has the same key."""
    return {read_leaf(der(root)).key_hash for bundle in bundles if "BEGIN" in bundle for root in split_pem(bundle)}


def _root_of(connection: SecuredConnection) -> str:
    """The key hash of the root that verified the peer."""
    assert connection.ssl_object is not None
    return read_leaf(verified_chain(connection.ssl_object)[-1]).key_hash
