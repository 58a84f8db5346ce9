"""The console and `meshd graph` show the calls that were made in a simulated mesh."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from meshd.protocol.messages.health import HealthResponse, Line
from meshd.testing import Mesh, respond
from meshd.testing.runner import run_mesh
from tests.control.console.fake import FakeControl
from tests.control.console.meshes import NOW
from tests.support.builders.resources import app_policy, subsets, virtual_service
from tests.support.mesh.console import Console
from tests.support.system.browser import Open
from tests.support.system.programs import finished

pytestmark = pytest.mark.slow

DOMAIN = "default.svc.cluster.local"
SENT = {"shop": (20, 0), "plain": (10, 0), "retried": (15, 5), "orders": (8, 2), "db": (3, 0)}
"""The requests that reach each service, and the failed ones."""
RETRY = virtual_service(
    "  - {route: [{destination: {host: retried}}], retries: {attempts: 2, retryOn: 5xx}}", "retried"
)
PLAINTEXT = [
    app_policy("PeerAuthentication", name, "mtls: {mode: DISABLE}", name=name) for name in ("plain", "retried")
]
BY_PATH = virtual_service(
    "  - {match: [{uri: {exact: /slow}}], route: [{destination: {host: shop, subset: v2}}]}\n"
    "  - {route: [{destination: {host: shop, subset: v1}}]}",
    "shop",
)
PATHS = (
    "/debug/graph?seconds=600",
    "/debug/graph?seconds=600&services=1",
    *(f"/debug/graph?seconds=600&services=1&history=1&routes={name}&caller=" for name in SENT),
)


def grpc(status: int) -> Any:
    return respond(headers={"content-type": "application/grpc"}, trailers={"grpc-status": str(status)})


async def make_calls(mesh: Mesh) -> dict[str, Any]:
    """Return the responses of the control plane, three minutes after calls in its first seconds."""
    mesh.service("shop", v1=respond(delay=0.002), v2=respond(delay=1.8))
    mesh.service("plain")
    mesh.service("retried", [503, 200] * 5 + [200])
    mesh.service("orders", [grpc(13), grpc(13), grpc(0)], protocol="grpc")
    mesh.service("db", b"rows", protocol="tcp", port=5432)
    await mesh.service("web", binds=["db:5432"])
    await mesh.apply(subsets("shop", "v1", "v2"), BY_PATH, RETRY, *PLAINTEXT)
    for url, count in (("plain/", 10), ("retried/", 10), ("shop/", 16), ("shop/slow", 4)):
        for _ in range(count):
            assert (await mesh.call("web", f"GET http://{url}")).status == 200
    for _ in range(8):
        await mesh.call("web", "POST http://orders/shop.Orders/Get", protocol="grpc")
    for _ in range(3):
        connection = await mesh.workload("web").connect("db:5432")
        await connection.receive()
        connection.close()
    await mesh.sleep(180)
    console = Console(mesh)
    return {path: (await console.ask(path))[1] for path in PATHS}


def cells(page: Any, table: str) -> dict[str, dict[str, str]]:
    """The texts of a table by row and column."""
    region = page.get_by_role("region", name=table, exact=True)
    region.wait_for()
    read = """(rows) => Object.fromEntries(rows.map((row) => [row.cells[0].textContent,
        Object.fromEntries([...row.querySelectorAll("td")].map((cell) => [cell.dataset.label, cell.textContent]))]))"""
    return region.locator("tbody tr").evaluate_all(read)  # type: ignore[no-any-return]


def number(text: str) -> float:
    """A rate per second, a share, or milliseconds."""
    value, unit = re.fullmatch(r"(?:sends )?([0-9.]+) ?(.+)", text).groups()  # type: ignore[union-attr]
    return float(value) * {"/s": 1, "/min": 1 / 60, "%": 0.01, "ms": 1, "s": 1000}[unit]


def test_the_figures_are_those_of_the_calls(look: Open, control: FakeControl, tmp_path: Path) -> None:
    control.recorded = run_mesh(make_calls)
    code, output = finished(tmp_path, "graph", "--since", "10m", "--control", control.url, "-o", "json")
    assert code == 0, output
    graph = json.loads(output)
    seconds = graph["seconds"]
    assert {edge["source"] for edge in graph["edges"]} == {"default/web"}
    page = look("table?period=10m")
    services, calls = cells(page, "Services"), cells(page, "Calls")
    assert services.keys() == {*SENT, "web"}
    page.get_by_text(f"The control plane has data for the last {seconds:.0f} s only").wait_for()
    for name, (requests, errors) in SENT.items():
        edges = [edge for edge in graph["edges"] if edge["target"].startswith(f"default/{name}")]
        assert sum(edge["rate"] for edge in edges) * seconds == pytest.approx(requests)
        assert sum(edge["rate"] * edge["errors"] for edge in edges) * seconds == pytest.approx(errors)
        call = calls[f"web → {name}"]
        assert call["Encryption"] == ("no mutual TLS" if name in ("plain", "retried") else "mutual TLS")
        for row in (services[name], call):
            assert number(row["Requests"]) * seconds == pytest.approx(requests, rel=0.2)
            assert number(row["Errors"]) == pytest.approx(errors / requests, abs=0.005)
    for row in (services["shop"], calls["web → shop"]):
        assert number(row["p50"]) < 10
        assert 1600 <= number(row["p99"]) <= 2000
    for name, (requests, errors) in SENT.items():
        page.evaluate(f"location.hash = '#/service/{name}?period=10m'")
        page.get_by_text(
            re.compile(
                f"^{requests} (requests|new connections) in the last [0-9]+ (s|min), {errors} errors.*before its start"
            )
        ).wait_for()
        if name == "shop":
            versions = cells(page, "Versions")
            for edge in graph["edges"]:
                if row := versions.get(edge["target"].partition("shop-")[2]):
                    assert number(row["p50"]) == pytest.approx(edge["p50_ms"], rel=0.05)


def test_a_service_has_its_incident(look: Open, control: FakeControl) -> None:
    lines = (
        Line("incidents", "error", f"{name} is down", service=f"{name}.{DOMAIN}") for name in ("reviews", "ratings")
    )
    control.answers["/debug/verdict"] = (200, HealthResponse(NOW, tuple(lines)))
    problems = look("service/reviews").get_by_role("region", name="Problems of this service")
    assert problems.inner_text().split() == ["Error", "reviews", "is", "down"]
