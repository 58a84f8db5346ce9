"""Which open connections end when the roots or the revocation lists of the mesh change."""

from __future__ import annotations

import attrs
import pytest

from meshd.certs.tls.contexts import TlsContexts
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.proxy.tls.revocation import close_revoked_connections
from tests.support.builders.pki import DAY, RATINGS, make_crl
from tests.support.builders.tls import CA, OTHER_CA, TlsListener, issue, tls_client
from tests.support.mesh.engine import EPOCH

CLIENTS = [tls_client(issue(RATINGS, ca=each)) for each in (CA, OTHER_CA)]


@attrs.define
class Peer:
    """A connection after its handshake, which records its end."""

    tls: object
    ssl_object: object
    is_open: bool = True

    def abort(self, _error: Exception) -> None:
        self.is_open = False


@pytest.mark.parametrize(
    ("change", "now", "still_open"),
    [
        ({"bundle_pem": CA.pem}, EPOCH, [True, False]),
        ({"bundle_pem": CA.pem}, EPOCH + 2 * DAY, [True, True]),
        ({"crl_pem": make_crl(CA, now=EPOCH - DAY, next_update=EPOCH - 60)}, EPOCH, [True, True]),
    ],
    ids=["removed root", "regular rotation", "outdated list"],
)
async def test_open_connections(change: dict[str, str], now: float, still_open: list[bool]) -> None:
    server = TlsListener(DownstreamTls(trust_domains=("cluster.local",)), {})
    server.own.current = attrs.evolve(server.own.current, bundle_pem=CA.pem + OTHER_CA.pem)
    accepted = [(await server.meet(each))[1] for each in CLIENTS]
    peers = [Peer(each.tls, each.ssl_object) for each in accepted]
    server.own.current = attrs.evolve(server.own.current, **change)
    keys = attrs.evolve(server.keys, contexts=TlsContexts(server.own, wall_clock=lambda: now))
    close_revoked_connections(keys, peers, [CA.pem + OTHER_CA.pem])
    assert [each.is_open for each in peers] == still_open
