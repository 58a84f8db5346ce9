"""Who calls whom, as a whole mesh tells its control plane."""

from __future__ import annotations

import json
from contextlib import suppress
from itertools import pairwise

import pytest
import trio

from meshd.errors import ConnectionLost, MeshdError
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import Headers, ResponseHead
from meshd.protocol.messages.graph import CLIENT, SERVER
from meshd.protocol.messages.operator import GraphEdge, GraphResponse
from meshd.protocol.messages.proxy import read
from meshd.testing import Action, Mesh, Received, hang, respond
from tests.journeys.bookinfo import open_bookinfo
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import gateway, ingress_policy, manifest, resource, route_to, virtual_service
from tests.support.disturbances.plan import LastPart

pytestmark = pytest.mark.slow


SLOW = virtual_service(
    "  - {fault: {delay: {fixedDelay: 2s, percentage: {value: 100}}}, route: [{destination: {host: ratings}}]}",
    "ratings",
)
WAY = ("unknown", "istio-ingressgateway", "productpage-v1", "reviews-v2", "ratings-v1")


async def graph(mesh: Mesh, query: str = "seconds=60") -> GraphResponse:
    return read(GraphResponse, (await mesh.control.components.api.graph.show(query)).body)


def between(found: GraphResponse, source: str, target: str) -> GraphEdge | None:
    """An edge, by the names of its ends."""
    names = {node.id: node.name for node in found.nodes}
    edges = [edge for edge in found.edges if (names[edge.source], names[edge.target]) == (source, target)]
    assert len(edges) < 2
    return edges[0] if edges else None


@pytest.mark.corpus
async def test_every_call_counts_once_and_what_is_slow_is_found(mesh: Mesh) -> None:
    bookinfo = await open_bookinfo(mesh)
    for _ in range(60):
        await bookinfo.page()
        await mesh.sleep(1)
    await mesh.sleep(8)
    found = await graph(mesh)
    way = [between(found, *ends) for ends in pairwise(WAY)]
    assert [edge is not None and edge.mutual_tls for edge in way] == [0.0, 1.0, 1.0, 1.0]
    assert [edge.rate for edge in way[:2] if edge] == pytest.approx([1.0, 1.0], abs=0.1)
    reviews = [between(found, "productpage-v1", f"reviews-v{version}") for version in (1, 2, 3)]
    assert sum(edge.rate for edge in reviews if edge) == pytest.approx(1.0, abs=0.1)
    await mesh.apply(SLOW)
    for _ in range(30):
        await bookinfo.page()
    await mesh.sleep(8)
    slowest = max((await graph(mesh, "seconds=30")).loads, key=lambda load: load.own_ms)
    assert slowest.id == "default/ratings-v1"
    assert slowest.own_ms == pytest.approx(2000, rel=0.25)


async def test_a_service_that_is_gone_fails_in_the_graph(mesh: Mesh) -> None:
    mesh.service("reviews")
    mesh.service("productpage")
    await mesh.call("productpage", "GET http://reviews/")
    await mesh.workload("reviews").proxy.kill()
    await mesh.sleep(60)
    for _ in range(5):
        await mesh.call("productpage", "GET http://reviews/")
    await mesh.sleep(20)
    edge = between(await graph(mesh, "seconds=30"), "productpage", "reviews")
    assert edge is not None
    assert (edge.errors, edge.mutual_tls) == (1.0, 1.0)


async def test_what_passed_while_the_control_plane_was_away_is_told_afterwards(mesh: Mesh) -> None:
    mesh.service("reviews")
    mesh.service("productpage")
    await mesh.call("productpage", "GET http://reviews/")
    await mesh.sleep(10)
    await mesh.control.kill()
    for _ in range(7):
        await mesh.call("productpage", "GET http://reviews/")
        await mesh.sleep(10)
    await mesh.control.restart()
    await mesh.sleep(60)
    edge = between(await graph(mesh, "history=1"), "productpage", "reviews")
    assert edge is not None
    assert sum(minute.requests for minute in edge.minutes) == 7


async def test_opaque_connections_are_edges_of_their_callers(mesh: Mesh) -> None:
    """Both versions have one identity, which is all that the database knows of its callers."""
    mesh.service("db", b"rows", protocol="tcp", port=5432)
    await mesh.service("shop", versions={"v1": b"1", "v2": b"2"}, account="shop", binds=["db:5432"])
    for version in ("v1", "v2", "v2"):
        connection = await mesh.workload(f"shop-{version}").connect("db:5432")
        assert await connection.receive() == b"rows"
        connection.close()
    await mesh.sleep(20)
    found = await graph(mesh)
    assert {edge.protocol for edge in found.edges} == {"tcp"}
    assert len(found.edges) == 2
    opened = [
        edge.rate * found.seconds for version in ("v1", "v2") if (edge := between(found, f"shop-{version}", "db"))
    ]
    assert opened == pytest.approx([1, 2])
    assert all(edge.mutual_tls == 1 and edge.bytes_rate and not edge.p99_ms for edge in found.edges)


async def test_who_leaves_does_not_come_back_and_its_last_requests_count(mesh: Mesh) -> None:
    reviews = await mesh.service("reviews")
    await mesh.service("productpage")
    reviews.behave(respond(delay=4))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mesh.call, "productpage", "GET http://reviews/")
        await mesh.sleep(1)
        nursery.start_soon(mesh.workload("reviews").proxy.stop)
        for _ in range(3):
            await mesh.sleep(1)
            assert len(mesh.control.nodes) == 1
    await mesh.workload("productpage").proxy.stop()
    edge = between(await graph(mesh, "history=1"), "productpage", "reviews")
    assert edge is not None
    assert sum(minute.requests for minute in edge.minutes) == 1
    ways = [account.key.way for account in mesh.control.components.api.graph._reports.accounts]
    assert sorted(ways) == [CLIENT, SERVER], "each end has told of it"


CANARY = resource(
    "DestinationRule",
    "shop",
    "{host: shop, subsets: [{name: stable, labels: {version: v1}}, {name: canary, labels: {version: v2}}]}",
)


def split(more: str = "") -> str:
    routes = ", ".join(f"{{destination: {{host: shop, subset: {each}}}, weight: 50}}" for each in ("stable", "canary"))
    return virtual_service(f"  - {{route: [{routes}], {more}}}", "shop")


async def counts(mesh: Mesh, source: str) -> dict[str, tuple[int, int, int]]:
    """The requests, errors and refusals of a caller in the last hour, by the version that it called."""
    await mesh.sleep(15)
    found = await graph(mesh, "history=1")
    versions = {node.id: node.version for node in found.nodes}
    totals: dict[str, tuple[int, int, int]] = {}
    for edge in found.edges:
        for minute in edge.minutes if edge.source == source else ():
            requests, errors, refused = totals.get(versions[edge.target], (0, 0, 0))
            totals[versions[edge.target]] = (
                requests + minute.requests,
                errors + minute.errors,
                refused + minute.refused,
            )
    return totals


@pytest.mark.parametrize(
    ("state", "route"),
    [("never started", ""), ("stopped", "retries: {attempts: 3}"), ("killed", "timeout: 1s"), ("killed", "")],
)
@pytest.mark.sample(2)
async def test_requests_for_a_dead_version_are_its_errors(
    mesh: Mesh, last_part: LastPart, state: str, route: str
) -> None:
    """They end in different ways: at once, after retries, in a wait for an instance, or at its end."""
    # The version of each request is chosen at random.
    last_part.repeats_requests = False
    mesh.service("shop", versions={"v1": 200} if state == "never started" else {"v1": 200, "v2": 200})
    await mesh.service("web")
    await mesh.apply(CANARY, split(route))
    if state != "never started":
        proxy = mesh.workload("shop-v2").proxy
        await (proxy.kill() if state == "killed" else proxy.stop())
    statuses = [(await mesh.call("web", "GET http://shop/")).status for _ in range(10)]
    good = statuses.count(200)
    assert 0 < good < 10
    found = await counts(mesh, "default/web")
    assert found.keys() == {"v1", "v2"}
    assert (found["v1"][1], found["v2"]) == (0, (10 - good, 10 - good, 0))
    edges = (await graph(mesh, "seconds=600")).edges
    assert all(edge.mutual_tls == 1 or edge.tls_unknown for edge in edges)


def stream_that(*, breaks: bool) -> Action:
    async def act(stream: ServerStream, received: Received) -> None:
        head = ResponseHead(200, Headers.of([(b"content-type", b"application/grpc")]), length=None)
        await stream.respond(head, b"\0\0\0\0\0", end=False)
        if not breaks:
            await hang().act(stream, received)
        await trio.sleep(1)
        stream.abort(ConnectionLost("the server has crashed"))

    return Action(act)


@pytest.mark.parametrize("breaks", [True, False], ids=["broken", "cancelled"])
async def test_a_grpc_stream_without_a_status_fails_unless_its_client_cancelled_it(mesh: Mesh, breaks: bool) -> None:
    mesh.service("shop", v1=stream_that(breaks=breaks), protocol="grpc")
    mesh.service("web")
    with suppress(MeshdError):
        await mesh.call("web", "POST http://shop/shop.Orders/Watch", protocol="grpc", timeout=5)
    assert await counts(mesh, "default/web") == {"v1": (1, int(breaks), 0)}
    for name in ("web", "shop-v1"):
        _, page = await mesh.workload(name).proxy.admin("/stats/prometheus")
        (line,) = (each for each in page.splitlines() if each.startswith(b"istio_requests_total{"))
        assert b'response_code="200",grpc_response_status="2"' in line


async def test_a_gateway_refuses_https_clients_without_any_plaintext(mesh: Mesh) -> None:
    ca = make_ca(not_before=mesh.wall_clock())
    certificate = ca.issue(None, dns=("shop.test",), not_before=mesh.wall_clock())
    secret = manifest("Secret", "shop", api="v1", namespace="istio-system")
    secret["stringData"] = {"tls.key": certificate.key_pem, "tls.crt": certificate.chain_pem}
    servers = (
        "{port: {number: 80, name: http, protocol: HTTP}, hosts: [shop.test], tls: {httpsRedirect: true}},"
        "{port: {number: 443, name: https, protocol: HTTPS}, hosts: [shop.test], tls: {mode: SIMPLE, credentialName: shop}}"
    )
    mesh.service("shop", v1=200)
    door = await mesh.gateway()
    await mesh.apply(
        json.dumps(secret),
        gateway(servers),
        route_to("shop", "shop.test", "shop", gateway="gw", port=9080),
        ingress_policy(
            "AuthorizationPolicy", "deny", "action: DENY", "rules: [{to: [{operation: {paths: [/admin]}}]}]"
        ),
        ingress_policy("RateLimit", "limit", "limits: [{requests: 2, per: hour, by: ['request.headers[user]']}]"),
        ingress_policy("Quota", "quota", "amount: 3", "per: day"),
    )

    async def status(path: str, user: str) -> int:
        return (await door.call("GET", f"https://shop.test{path}", headers={"user": user}, trust=ca.root_pem)).status

    assert await status("/admin", "ann") == 403
    assert await counts(mesh, "istio-system/istio-ingressgateway") == {"v1": (1, 0, 1)}
    refused = between(await graph(mesh), "istio-ingressgateway", "shop-v1")
    assert refused is not None
    assert refused.tls_unknown
    assert [await status("/", user) for user in ("bob", "bob", "bob", "eve", "eve")] == [200, 200, 429, 200, 429]
    assert (await door.call("GET http://shop.test/")).status == 429, "the quota also ends plaintext requests"
    assert (await counts(mesh, "istio-system/istio-ingressgateway"))["v1"] == (6, 0, 3)
    found = await graph(mesh)
    way = [between(found, *ends) for ends in pairwise(("unknown", "istio-ingressgateway", "shop-v1"))]
    assert [(edge.mutual_tls, edge.tls, edge.tls_unknown) for edge in way if edge] == [(0, 1, False), (1, 0, False)]
