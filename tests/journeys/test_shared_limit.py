"""A RateLimit that all proxies count together, as traffic meets it."""

from __future__ import annotations

import pytest
import trio

from meshd.testing import Mesh
from tests.journeys.bookinfo import add_reviews, statuses
from tests.support.builders.resources import app_policy

pytestmark = pytest.mark.slow


ALICE, BOB = {"x-user": "alice"}, {"x-user": "bob"}


def open_shop(mesh: Mesh, requests: int, per: str, more: str = "rateLimitHeaders: true") -> None:
    fields = f'shared: true, limits: [{{requests: {requests}, per: {per}, by: ["request.headers[x-user]"]}}]'
    add_reviews(mesh, app_policy("RateLimit", "reviews", fields, more), v1=b"1", v2=b"2", v3=b"3", v4=b"4")


async def test_four_proxies_let_as_many_through_as_one(mesh: Mesh) -> None:
    open_shop(mesh, 10, "minute")
    assert await statuses(mesh, 13, ALICE) == [200] * 10 + [429] * 3
    refused = await mesh.call("productpage", "GET http://reviews/", headers=ALICE)
    refused.expect(status=429, body="local_rate_limited", headers={"x-ratelimit-remaining": "0"})
    assert 1 <= int(refused.headers["retry-after"]) <= 6
    assert (
        "RateLimit default/reviews allows 10 requests per minute for each request.headers[x-user] for all proxies together"
        in refused.reason
    )
    assert await statuses(mesh, 2, BOB) == [200, 200]
    await mesh.sleep(13)
    assert await statuses(mesh, 4, ALICE) == [200, 200, 429, 429]


async def test_the_limit_holds_under_load_and_without_the_control_plane(mesh: Mesh) -> None:
    open_shop(mesh, 20, "second", more="")
    mesh.service("other")
    await mesh.settled()

    async def load(seconds: float) -> float:
        """Requests that passed in a second, of forty."""
        passed, took = 0, 0.0

        async def one() -> None:
            nonlocal passed, took
            answer = await mesh.call("productpage", "GET http://reviews/", headers=ALICE)
            passed += answer.status == 200
            took = max(took, answer.took)

        async with trio.open_nursery() as nursery:
            for _ in range(int(seconds * 40)):
                nursery.start_soon(one)
                await trio.sleep(1 / 40)
        assert took < 0.3
        return passed / seconds

    await load(2)
    assert await load(6) == pytest.approx(20, rel=0.05)
    await mesh.control.kill()
    await load(2)
    assert await load(6) == pytest.approx(20, rel=0.15)
    await mesh.control.restart()
    await mesh.sleep(20)
    await load(2)
    assert await load(6) == pytest.approx(20, rel=0.05)
