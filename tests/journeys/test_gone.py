"""A service that was called with mutual TLS is never called in plain text, whatever has become of it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest

from meshd.testing import Mesh

pytestmark = pytest.mark.slow


ENTRY = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: stock}
spec:
  hosts: [stock.example.com]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{number: 80, name: http, targetPort: 9080}]
  workloadSelector: {labels: {app: reviews}}
"""


async def stopped(mesh: Mesh) -> None:
    await mesh.workload("reviews").proxy.stop()
    await mesh.sleep(5)


async def killed(mesh: Mesh) -> None:
    await mesh.workload("reviews").proxy.kill()
    await mesh.sleep(60)


async def stopped_while_the_control_plane_was_down(mesh: Mesh) -> None:
    await mesh.control.kill()
    await mesh.workload("reviews").proxy.stop()
    await mesh.control.restart()
    await mesh.sleep(60)


async def stopped_before_everything_else_started_again(mesh: Mesh) -> None:
    await mesh.workload("reviews").proxy.stop()
    await mesh.sleep(5)
    await mesh.control.restart()
    await mesh.workload("productpage").proxy.restart()


@pytest.mark.parametrize(
    "end",
    [stopped, killed, stopped_while_the_control_plane_was_down, stopped_before_everything_else_started_again],
    ids=lambda end: end.__name__,
)
async def test_a_service_that_has_gone_is_not_called_in_plain_text(
    mesh: Mesh, end: Callable[[Mesh], Awaitable[None]]
) -> None:
    await mesh.service("reviews")
    await mesh.service("productpage")
    assert (await mesh.call("productpage", "GET", "http://reviews:9080/")).served_by == "reviews"
    await end(mesh)
    # The name leads somewhere, as it may with a resolver of one's own.
    mesh.names["reviews"] = ("10.9.9.9",)
    # Callers still try the address of a sidecar that has not signed off.
    silent = end in (killed, stopped_while_the_control_plane_was_down)
    for url in ("http://reviews:9080/", "http://reviews/", "http://reviews:9999/"):
        answer = await mesh.call("productpage", "GET", url)
        if silent and "9999" not in url:
            assert (answer.status, answer.flags) == (503, ("URX", "UF")), url
            assert f"{mesh.workload('reviews').ip}:15006" in answer.reason
        else:
            assert (answer.status, answer.flags) == (503, ("UH",)), url
            assert answer.reason.startswith("UH; reviews")
    assert [each.code for each in mesh.control.findings if "reviews" in each.resource] == ["MD0092"]
    # Its operator gives it up: its name is like any other.
    assert mesh.control.components.services.forget("reviews", "default") == "reviews.default.svc.cluster.local"
    assert bool(mesh.control.components.nodes.silent.forget("reviews", "default")) is silent
    await mesh.sleep(1)
    await mesh.settled()
    answer = await mesh.call("productpage", "GET", "http://reviews:9080/")
    assert (answer.cluster, answer.flags) == ("PassthroughCluster", ("UF",))
    await mesh.sleep(5)
    assert [each for each in mesh.control.findings if each.code == "MD0092"] == []


async def test_a_document_that_is_deleted_takes_no_protection_away(mesh: Mesh) -> None:
    await mesh.service("reviews")
    await mesh.service("productpage")
    mesh.put(ENTRY, "stock.yaml")
    await mesh.settled()
    mesh.names["stock.example.com"] = (mesh.workload("reviews").ip,)
    assert (await mesh.call("productpage", "GET", "http://stock.example.com/")).status == 200
    await mesh.delete("stock.yaml")
    assert (await mesh.call("productpage", "GET", "http://stock.example.com/")).status == 503
    mesh.put(ENTRY, "stock.yaml")
    await mesh.settled()
    assert (await mesh.call("productpage", "GET", "http://stock.example.com/")).status == 200
    assert [each for each in mesh.control.findings if each.code == "MD0092"] == []


async def test_a_service_that_comes_back_is_called_again(mesh: Mesh) -> None:
    await mesh.service("reviews")
    await mesh.service("productpage")
    await mesh.workload("reviews").proxy.stop()
    await mesh.sleep(5)
    mesh.workload("reviews").proxy.start()
    await mesh.workload("reviews").proxy.ready()
    await mesh.settled()
    assert (await mesh.call("productpage", "GET", "http://reviews:9080/")).served_by == "reviews"
    assert mesh.control.components.services.gone == ()


async def test_a_port_that_a_service_does_not_have_is_named(mesh: Mesh) -> None:
    await mesh.service("reviews")
    await mesh.service("productpage")
    answer = await mesh.call("productpage", "GET", "http://reviews:9999/")
    assert answer.status == 503
    assert answer.reason == "UH; reviews is a mesh service, but has no port 9999; its ports are 80, 9080"


async def test_what_the_mesh_never_had_is_passed_on(mesh: Mesh) -> None:
    """Also when the name begins as that of a service does."""
    await mesh.service("reviews")
    await mesh.service("productpage")
    for name in ("review", "reviews.default.example.com"):
        mesh.names[name] = ("10.9.9.9",)
        answer = await mesh.call("productpage", "GET", f"http://{name}:9080/")
        assert answer.reason.startswith("UF"), name
