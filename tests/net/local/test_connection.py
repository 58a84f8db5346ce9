"""What a connection in memory adds to a socket. The tests of all connections in ``tests/net`` include it."""

from __future__ import annotations

import pytest
import trio

from meshd.net.local.connection import TlsOffer
from meshd.net.sniffing import OPAQUE
from meshd.net.tls.context import LocalHandshakes
from tests.support.fakes.connections import LocalPairs


@pytest.fixture
async def ends(network):
    return LocalPairs(network._poller).make()


async def test_bytes_before_an_offer_do_not_become_a_part_of_the_secured_stream(ends):
    caller, callee = ends
    await caller.send(b"PROXY")
    offer = callee.end.offer = TlsOffer(None, LocalHandshakes(), OPAQUE)
    assert callee.find_offer() is None
    callee.unread(await callee.receive())
    assert callee.find_offer() is None
    await callee.receive()
    assert callee.find_offer() is offer


@pytest.mark.parametrize("action", ["read", "close"])
async def test_a_callee_that_ignores_an_offer_declines_it(ends, action):
    _, callee = ends
    offer = callee.end.offer = TlsOffer(None, LocalHandshakes(), OPAQUE)
    callee.expect_data()
    callee.receive_nowait() if action == "read" else callee.close()
    with trio.fail_after(30):
        await offer.answered.wait()
    assert (offer.result, callee.find_offer()) == (None, None)
