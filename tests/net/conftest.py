"""Real sockets, and connected pairs over every kind of transport."""

from __future__ import annotations

import pytest

from tests.support.fakes.connections import KINDS, Pairs, open_network, open_sockets


@pytest.fixture
async def network(nursery):
    return await open_sockets(nursery)


@pytest.fixture
async def socket_pair(network):
    pairs = Pairs("sockets", network)
    yield pairs
    pairs.close()


@pytest.fixture(params=KINDS)
async def pair(request, nursery):
    pairs = Pairs(request.param, await open_network(request.param, nursery))
    yield pairs
    pairs.close()
