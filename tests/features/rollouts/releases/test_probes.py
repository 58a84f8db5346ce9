"""The probes of ``meshd rollout deploy`` judge a new version, and count for nothing else."""

from __future__ import annotations

import pytest

from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import PROBE_HEADER, ConnectionInfo, Exchange, is_probe
from meshd.testing import hang, respond
from tests.features.rollouts.releases.shop import LONG, QUICK, Shop
from tests.support.builders.resources import http_gateway, route_to

PROBE = {PROBE_HEADER.decode(): "1"}


def reported_requests(mesh):
    """The calls that the graph, `meshd check`, incidents and guards know."""
    accounts = mesh.control.components.api_context.graph.accounts
    return [account.key for account in accounts if account.key.protocol == "http"]


@pytest.mark.slow
@pytest.mark.parametrize(("new", "phase"), [("v2", "promoted"), (500, "failed"), (404, "failed"), (hang(), "failed")])
async def test_probes_judge_a_quiet_version_and_are_no_traffic(mesh, new, phase):
    shop = await Shop.open(mesh, QUICK, v2=new)
    await shop.start("v2")
    await shop.load(headers=PROBE, timeout=12)
    await mesh.sleep(10)
    assert (shop.row.phase, reported_requests(mesh)) == (phase, [])
    await shop.served(1)
    await mesh.sleep(10)
    assert reported_requests(mesh)


@pytest.mark.slow
async def test_probes_of_a_path_that_no_version_serves_decide_nothing(mesh):
    shop = await Shop.open(mesh, LONG, v1=404, v2=404)
    await shop.start("v2")
    await shop.load(30, headers=PROBE)
    assert "callers have not reported requests" in shop.row.message


@pytest.mark.slow
@pytest.mark.parametrize(("headers", "has_advice"), [(PROBE, False), ({}, True)])
async def test_only_visitors_cause_the_advice_to_use_sticky_sessions(mesh, headers, has_advice):
    shop = await Shop.open(mesh, LONG)
    await shop.served(20)
    await mesh.sleep(6)
    await shop.start("v2")
    shop.service.behave([respond(200), respond(429)] * 200)
    await shop.load(40, headers=headers)
    assert ("sticky" in shop.row.message) == has_advice


@pytest.mark.slow
async def test_a_visitor_with_the_header_is_counted(mesh):
    gateway = mesh.gateway()
    route = route_to("shop", "shop.test", "shop", gateway="istio-system/web", port=80)
    await Shop.open(mesh, LONG, http_gateway("web", namespace="istio-system"), route, v1=500)
    await gateway.call("GET http://shop.test/broken", headers=PROBE | {"x-forwarded-for": "127.0.0.1"})
    await mesh.sleep(10)
    assert {key.way for key in reported_requests(mesh)} == {"client", "server"}


@pytest.mark.parametrize(
    ("direction", "peer", "forwarded_for", "expected"),
    [
        (Direction.GATEWAY, "127.0.0.1", b"127.0.0.1", True),
        (Direction.GATEWAY, "127.0.0.1", b"192.0.2.1,127.0.0.1", False),
        (Direction.GATEWAY, "192.0.2.1", None, False),
        (Direction.INBOUND, "10.0.0.2", b"127.0.0.1", True),
        (Direction.INBOUND, "10.0.0.2", b"192.0.2.1", False),
    ],
)
def test_a_probe_begins_at_a_proxy(direction, peer, forwarded_for, expected):
    headers = [(PROBE_HEADER, b"1"), *([(b"x-forwarded-for", forwarded_for)] if forwarded_for else [])]
    connection = ConnectionInfo(direction, Address(peer, 1234), Address("10.0.0.1", 80), 80)
    request = RequestHead(method=b"GET", target=b"/", headers=Headers.of(headers))
    assert is_probe(Exchange(connection, request, 0.0)) == expected
