"""TLS 1.2 resumes by session ID, which ``ssl`` cannot switch off. Such a client gets the verdict of a full handshake."""

from __future__ import annotations

import ssl
from contextlib import suppress
from functools import partial

import attrs
import pytest

from meshd.certs.spiffe.federation import write_federated_roots
from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.certs.tls.servers import gateway_server
from meshd.errors import ConnectionLost
from meshd.net.memory import memory_pair
from meshd.net.tls import context as context_module
from meshd.net.tls.connection import TlsConnection, wrap_server
from tests.support.builders.pki import DAY, HOUR, RATINGS, REVIEWS, make_ca, make_crl
from tests.support.builders.tls import CA, OTHER_CA, IdentityHolder, issue, needs_chains, tls_client
from tests.support.fakes.connections import both
from tests.support.fakes.process import ManualClock
from tests.support.mesh.engine import EPOCH

pytestmark = needs_chains

ISSUER = make_ca("intermediate", parent=CA, not_before=EPOCH - DAY, not_after=EPOCH + HOUR)
ISSUER = attrs.evolve(ISSUER, chain_pem=ISSUER.pem, root_pem=CA.pem)
OWN, PEER = issue(REVIEWS), issue(RATINGS, ISSUER)
REVOKED = make_crl(CA, attrs.evolve(PEER, serial=f"{ISSUER.certificate.serial_number:x}"), now=EPOCH)


class Client:
    def __init__(self, identity=PEER) -> None:
        self._context = tls_client(identity, ciphers="ECDHE+AESGCM")
        self._session: ssl.SSLSession | None = None

    async def meet(self, server: ssl.SSLContext):
        """The server's connection or error. Each handshake after the first must be resumed."""
        near, far = memory_pair()
        client = TlsConnection(near, self._context, server_side=False, server_hostname=None)
        if self._session is not None:
            client.ssl_object.session = self._session
        _, verdict = await both(client.do_handshake, partial(wrap_server, far, server))
        assert client.ssl_object.session_reused == (self._session is not None)
        self._session = client.ssl_object.session
        # OpenSSL forgets a session that ends without close_notify.
        with suppress(ConnectionLost):
            await client.send_eof()
        if isinstance(verdict, TlsConnection):
            await verdict.send_eof()
        return verdict


def server_of(kind: str, clock: ManualClock, crl: str = "", foreign: str = "") -> ssl.SSLContext:
    contexts = TlsContexts(IdentityHolder(attrs.evolve(OWN, crl_pem=crl, foreign_pem=foreign)), wall_clock=clock)
    if kind == "sidecar":
        return contexts.mesh_server()
    return gateway_server(
        contexts, Credential(OWN.chain_pem, OWN.key_pem), client_roots_pem=CA.pem, revocations_pem=crl
    )


@pytest.mark.parametrize("kind", ["sidecar", "gateway"])
async def test_a_client_with_a_revoked_intermediate_stays_refused(kind):
    client, server = Client(), server_of(kind, ManualClock(EPOCH), REVOKED + make_crl(ISSUER, now=EPOCH))
    for _ in range(2):
        assert "has been revoked" in str(await client.meet(server))


@pytest.mark.parametrize("kind", ["sidecar", "gateway"])
async def test_a_session_has_the_same_description_until_its_intermediate_expires(kind):
    clock = ManualClock(EPOCH)
    client, server = Client(), server_of(kind, clock, foreign=write_federated_roots({"other.example": OTHER_CA.pem}))
    full, resumed = await client.meet(server), await client.meet(server)
    assert resumed.tls == full.tls
    clock.now += 2 * HOUR
    assert "has expired" in str(await client.meet(server))


async def test_a_session_whose_chain_is_unknown_is_refused(monkeypatch):
    monkeypatch.setattr(context_module, "MAX_CLIENT_CHAINS", 0)
    client, server = Client(), server_of("gateway", ManualClock(EPOCH))
    assert isinstance(await client.meet(server), TlsConnection)
    assert "not verified" in str(await client.meet(server))


async def test_clients_share_the_stored_certificates_of_their_issuers():
    server, chains = server_of("gateway", ManualClock(EPOCH)), []
    for client in (Client(), Client(issue(REVIEWS, ISSUER))):
        await client.meet(server)
        chains.append(context_module.resumed_chain((await client.meet(server)).ssl_object))
    first, second = chains
    assert [one is other for one, other in zip(first, second, strict=True)] == [False, True, True]
