"""Ends the connections of clients whose certificate an operator's roots and revocation lists no longer accept.

A revoked client ends at once. Any other problem must last for the drain time, so that a change in several steps can
finish first. Files change without a new configuration, so a task compares the material while such clients exist.
``proxy/tls/revocation.py`` applies the mesh's own roots, lists and bans.
"""

from __future__ import annotations

from functools import cache
from typing import Final

import attrs
import trio

from meshd.certs.tls.peers import verified_chain
from meshd.certs.tls.trust import TrustMaterial
from meshd.certs.tls.trust_source import TrustSource
from meshd.errors import IdentityError, TlsFault
from meshd.net.abc import Connection
from meshd.net.owners import Contained, Owner
from meshd.net.tls.connection import TlsConnection
from meshd.net.tls.context import VerifyingSslContext
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.proxy.downstream.context import AdmittedConnection, DownstreamContext

REVIEW_INTERVAL: Final = 0.5
"""Seconds. Two intervals must fit into the 2 s that the guarantee for open connections adds to the drain time."""


@attrs.define(eq=False)
class _Client:
    source: TrustSource
    accepted_by: TrustMaterial | None = None
    """None at first, because the material may have changed during the handshake."""
    refused_since: float | None = None


class CertificateReview:
    """The clients of one acceptor. Created by the acceptor for the first one."""

    def __init__(self, context: DownstreamContext) -> None:
        self._context = context
        self._clients: dict[Connection, _Client] = {}
        self._is_running = False

    def add(self, connection: Connection, tls: DownstreamTls) -> None:
        """Review an admitted connection with a verified client certificate, until it ends."""
        self._clients[connection] = _Client(TrustSource.of_clients(tls))
        if not self._is_running:
            self._is_running = True
            self._context.runtime.start_task(self._run)

    async def _run(self) -> None:
        try:
            while self._clients:
                await trio.sleep(REVIEW_INTERVAL)
                await self._review_all()
        finally:
            self._is_running = False

    async def _review_all(self) -> None:
        read = cache(self._read)
        for connection, client in tuple(self._clients.items()):
            admitted = self._context.admitted.get(connection)
            if admitted is None:
                del self._clients[connection]
                continue
            trust = read(client.source)
            if trust != client.accepted_by:
                with Contained(Owner.CONNECTION, admitted.info.listener, admitted.connection.abort):
                    self._review(admitted, client, trust)
                await trio.lowlevel.checkpoint()

    def _read(self, source: TrustSource) -> TrustMaterial | IdentityError:
        try:
            return source.read(self._context.deps.tls.secrets)
        except IdentityError as error:
            return error

    def _review(self, admitted: AdmittedConnection, client: _Client, trust: TrustMaterial | IdentityError) -> None:
        if isinstance(trust, IdentityError):
            self._refuse(admitted, client, trust)
            return
        assert isinstance(admitted.connection, TlsConnection)
        try:
            self._check(admitted.connection, trust)
        except IdentityError as error:
            self._refuse(admitted, client, error)
        else:
            client.accepted_by = trust
            client.refused_since = None

    def _check(self, connection: TlsConnection, trust: TrustMaterial) -> None:
        try:
            chain = verified_chain(connection.ssl_object)
        except IdentityError:
            # Without the internal tls_chain, a client's intermediates are unknown. It stays if nothing was withdrawn.
            ssl_context = connection.ssl_object.context
            assert isinstance(ssl_context, VerifyingSslContext)
            if trust.refuses_more_than(TrustMaterial(ssl_context.roots_pem)):
                raise
        else:
            trust.check(chain, self._context.deps.wall_clock())

    def _refuse(self, admitted: AdmittedConnection, client: _Client, error: IdentityError) -> None:
        context = self._context
        now = trio.current_time()
        if client.refused_since is None:
            client.accepted_by = None
            client.refused_since = now
        snapshot = context.config.snapshot
        drain_timeout = snapshot.drain_timeout(context.deps.limits.drain_timeout, stopping=False)
        if error.tls_fault is TlsFault.REVOKED or now >= client.refused_since + drain_timeout:
            context.refuse(admitted.connection, admitted.info.listener, "denied", str(error), admitted.info)
