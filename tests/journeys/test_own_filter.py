"""A filter as users write one, with real traffic through it: it remembers, holds bodies, and asks for the route again."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable
from typing import Any

import attrs
import pytest

from meshd.policy import chain
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.filters import RateLimits
from meshd.request.exchange import TOO_LARGE, Exchange, Next, Reply, Response
from meshd.testing import Gateway, Mesh, echo
from tests.support.builders.resources import ingress_policy, ingress_routes

pytestmark = pytest.mark.slow


DOOR = ingress_routes(
    "*",
    '{match: [{headers: {x-digest: {exact: "%s"}}}], route: [{destination: {host: ratings, port: {number: 9080}}}]}',
    "{route: [{destination: {host: reviews, port: {number: 9080}}}], retries: {attempts: 2, retryOn: 5xx}}",
)

MOST = 300_000
KNOWN = b"k" * 200_000


class Digest:
    """Tells backends what a body's digest is; the route may depend on it."""

    def __init__(self, *, refuse: bool, seen: list[str]) -> None:
        self._refuse = refuse
        self._seen = seen

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        body = await exchange.hold_body(MOST)
        if body is None:
            return TOO_LARGE if self._refuse else await next(exchange)
        digest = hashlib.sha256(body).hexdigest()
        self._seen.append(digest)
        exchange.request.headers.set(b"x-digest", digest.encode())
        exchange.reroute = True
        response = await next(exchange)
        response.head.headers.set(b"x-seen", b"%d" % len(self._seen))
        return response


@attrs.frozen
class Stage:
    """A mesh whose gateway has the filter."""

    mesh: Mesh
    gateway: Gateway
    let_go: list[list[str]]

    def post(self, body: bytes, **more: Any) -> Awaitable[Any]:
        return self.gateway.call("POST", "http://shop.example.com/", body=body, **more)


LIMIT = ingress_policy("RateLimit", "stand-in", "limits: [{requests: %d, per: second}]")
"""The filter stands in this one's line of the list."""


async def open_stage(mesh: Mesh, monkeypatch: pytest.MonkeyPatch, *, refuse: bool = True) -> Stage:
    """``refuse``: what becomes of bodies that are too long."""
    let_go: list[list[str]] = []

    def make(_specification: RateLimits, context: FilterContext) -> Digest:
        return Digest(refuse=refuse, seen=context.kept.find("digest", list[str], let_go.append))

    lines = [each for each in chain.FILTERS if each.specification is not RateLimits]
    monkeypatch.setattr(
        chain,
        "FILTERS",
        (chain.FilterRegistration("digest", RateLimits, (make,)), *lines),
    )
    mesh.service("reviews", echo())
    mesh.service("ratings")
    gateway = mesh.gateway()
    mesh.apply(DOOR % hashlib.sha256(KNOWN).hexdigest())
    mesh.put(LIMIT % 1, "limit.yaml")
    await mesh.settled()
    return Stage(mesh, gateway, let_go)


@pytest.mark.parametrize("size", [0, 10, 250_000])
@pytest.mark.parametrize("protocol", ["http", "h2"])
@pytest.mark.sample(2)
async def test_a_held_body_goes_on_untouched(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch, size: int, protocol: str
) -> None:
    body = bytes(range(250)) * (size // 250) + b"x" * (size % 250)
    answer = await (await open_stage(mesh, monkeypatch)).post(body, protocol=protocol)
    assert (answer.status, answer.body == body) == (200, True)


async def test_a_held_body_goes_up_again_with_every_try(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    opened = await open_stage(mesh, monkeypatch)
    opened.mesh.services["reviews"].behave([503, 503, echo()])
    body = b"b" * 250_000
    answer = await opened.post(body)
    answer.expect(status=200, attempts=3)
    assert answer.body == body
    assert [len(each.body) for each in opened.mesh.services["reviews"].requests] == [250_000] * 3


async def test_a_body_that_is_too_long_is_refused_or_passes_unseen(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    body = b"b" * (MOST + 1)
    opened = await open_stage(mesh, monkeypatch)
    refused = await opened.post(body)
    refused.expect(status=413)
    assert opened.gateway.proxy.log[-1].detail == "request_payload_too_large"


async def test_a_body_that_is_too_long_may_pass_unseen(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    opened = await open_stage(mesh, monkeypatch, refuse=False)
    body = b"b" * 1_000_000
    answer = await opened.post(body)
    assert (answer.status, answer.body == body) == (200, True)
    (received,) = opened.mesh.services["reviews"].requests
    assert "x-digest" not in received.headers


async def test_the_route_is_asked_for_again(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    opened = await open_stage(mesh, monkeypatch)
    (await opened.post(b"other")).expect(served_by="reviews")
    (await opened.post(KNOWN)).expect(served_by="ratings")


async def test_it_remembers_until_no_configuration_has_it(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    opened = await open_stage(mesh, monkeypatch)
    assert [(await opened.post(b"a")).headers["x-seen"] for _ in range(2)] == ["1", "2"]
    mesh.put(LIMIT % 2, "limit.yaml")
    await mesh.settled()
    assert (await opened.post(b"a")).headers["x-seen"] == "3"
    await mesh.sleep(100)
    assert opened.let_go == []
    await mesh.delete("limit.yaml")
    assert "x-seen" not in (await opened.post(b"a")).headers
    assert opened.let_go == []
    await mesh.sleep(31)
    assert [len(each) for each in opened.let_go] == [3]
