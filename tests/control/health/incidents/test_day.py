"""A simulated day of a healthy shop. Each case needs about a quarter of an hour of CPU time."""

import pytest

from tests.control.health.incidents.simulation import Shop, live_healthy

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(3600)]


@pytest.mark.parametrize("has_routes", [True, False])
async def test_a_healthy_day_has_no_incident(has_routes):
    shop = Shop(seed=1, has_routes=has_routes)
    await live_healthy(shop, hours=24)
    assert not shop.warned
