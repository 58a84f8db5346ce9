"""Who calls whom, as a whole mesh tells its control plane."""

from __future__ import annotations

from itertools import pairwise

import pytest
import trio

from meshd.cli.top.load import workload_loads
from meshd.protocol.messages.graph import CLIENT, SERVER
from meshd.protocol.messages.operator import GraphEdge, GraphResponse
from meshd.protocol.messages.proxy import read
from meshd.testing import Mesh, respond
from tests.journeys.bookinfo import open_bookinfo
from tests.support.builders.resources import virtual_service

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
    slowest = max(workload_loads(await graph(mesh, "seconds=30")), key=lambda load: load.own_ms)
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
