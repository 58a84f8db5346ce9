"""A server that announced a confirmation and sent none would delay every large upload."""

from __future__ import annotations

import attrs
import pytest

from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.confirmation import CONFIRMATION_ALPN, announce_confirmation
from tests.support.builders.snapshots import gateway

MUTUAL = DownstreamTls(require_client_certificate=True)
AT_EDGE = gateway().listeners[0].chains[0].http
IN_MESH = attrs.evolve(AT_EDGE, use_remote_address=False)


@pytest.mark.parametrize(
    ("tls", "http", "direction", "is_announced"),
    [
        (MUTUAL, IN_MESH, Direction.INBOUND, True),
        (MUTUAL, IN_MESH, Direction.GATEWAY, False),
        (MUTUAL, AT_EDGE, Direction.INBOUND, False),
        (MUTUAL, None, Direction.INBOUND, False),
        (DownstreamTls(require_client_certificate=False), IN_MESH, Direction.INBOUND, False),
    ],
)
def test_only_a_chain_that_reads_the_header_announces(tls, http, direction, is_announced):
    assert (announce_confirmation(tls, http, direction).alpn[0] == CONFIRMATION_ALPN) is is_announced
