"""Quotas and shared RateLimits that a real Redis counts, inside a mesh."""

from __future__ import annotations

import pytest

from meshd.testing import Mesh
from tests.support.builders.resources import resource
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.redis import REDIS_HOST, bridge, redis_at
from tests.support.servers.redis import needs_redis

__all__ = ["bridge"]

QUOTA = resource("Quota", "plans", '{amount: 10, per: month, by: [source.principal], redis: "SERVER:6379"}')
LIMIT = resource("RateLimit", "ratings", '{shared: true, redis: "SERVER:6379", limits: [{requests: 10, per: minute}]}')


@needs_redis
@pytest.mark.slow
@pytest.mark.parametrize("text", [QUOTA, LIMIT])
async def test_four_proxies_count_together_without_the_control_plane(
    mesh: Mesh, bridge: RawUpstream, text: str
) -> None:
    mesh.apply(text.replace("SERVER", REDIS_HOST))
    mesh.service("reviews", sidecar=True)
    mesh.service("ratings", v1=b"1", v2=b"2", v3=b"3", v4=b"4")
    await mesh.settled()
    await mesh.control.kill()
    async with redis_at(mesh, bridge):
        found = [(await mesh.call("reviews", "GET http://ratings/")).status for _ in range(12)]
    assert found == [200] * 10 + [429] * 2


@needs_redis
@pytest.mark.slow
async def test_a_proxy_that_stops_reports_to_redis_and_returns_its_lease(mesh, bridge):
    mesh.apply(QUOTA.replace("SERVER", REDIS_HOST).replace("amount: 10", "amount: 1000, quotaHeaders: true"))
    mesh.service("reviews", sidecar=True)
    (ratings,) = mesh.service("ratings")
    await mesh.settled()
    async with redis_at(mesh, bridge):
        for _ in range(3):
            await mesh.call("reviews", "GET http://ratings/")
        await ratings.sidecar.stop()
        await ratings.sidecar.restart()
        await mesh.settled()
        (await mesh.call("reviews", "GET http://ratings/")).expect(headers={"x-quota-remaining": "996"})
