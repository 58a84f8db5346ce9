"""Generated traffic of a developer runs beside real traffic, and changes nothing that judges a service."""

from __future__ import annotations

import json
import re
from collections import Counter
from contextlib import suppress
from random import Random

import pytest
import trio

from meshd.app.proxy.binds import listener_name
from meshd.errors import MeshdError
from meshd.testing import Mesh, hang, reset, respond
from tests.support.builders.resources import resource
from tests.support.mesh.intercepts import SHOP, Laptop, open_shop, verdict
from tests.support.mesh.rollouts import RolloutControl
from tests.support.seeds import more_seeds

FRAGILE = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: all, namespace: staging}
spec:
  host: "*.staging.svc.cluster.local"
  trafficPolicy:
    connectionPool: {http: {http2MaxRequests: 3}}
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
"""
MIRROR = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: api, namespace: staging}
spec: {hosts: [api], http: [{route: [{destination: {host: api}}], mirror: {host: db}}]}
"""
CACHE_FOR_WEB = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: cache, namespace: staging}
spec:
  selector: {matchLabels: {app: cache}}
  rules: [{from: [{source: {principals: [cluster.local/ns/staging/sa/web]}}]}]
"""
FAILURES = (500, 503, reset(), hang(), respond(200, b"", trailers={"grpc-status": "14"}), respond(200, delay=8))
GRPC = {"grpc-timeout": "2S"}
ROUNDS = 20
REPORT_TIME = 20


async def call_api(request):
    headers = {"baggage": request.headers["baggage"]} if "baggage" in request.headers else {}
    answer = await request.call("GET http://api.staging/", headers=headers, timeout=4000)
    return respond(answer.status, answer.body)


async def real_round(mesh: Mesh, gateway) -> None:
    (await gateway.call(f"GET {SHOP}/")).expect(status=200)
    (await mesh.call("partner", "GET http://front/")).expect(status=200)
    (await mesh.call("web", "GET http://db/")).expect(status=200)
    await mesh.call("web", "GET http://real.test/")
    await trio.sleep(1)


async def developer_call(mesh: Mesh, gateway, laptop: Laptop, rng: Random) -> None:
    """One call that fails: at the laptop, or on its way from there."""
    mark = laptop.mark

    async def connect(variable: str) -> None:
        address = laptop.sidecar.engine.addresses[listener_name(laptop.settings.urls[variable])]
        connection = await laptop.machine.connect(address)
        try:
            await connection.send(b"\0hello")
            await connection.receive()
        finally:
            connection.close()

    calls = (
        lambda: gateway.call(f"GET {SHOP}/", headers=mark, timeout=10),
        lambda: mesh.call("partner", "GET http://front/", headers=mark, timeout=10),
        lambda: mesh.call("web", "POST http://api/broken", headers=mark, body=b"x", timeout=10),
        lambda: mesh.call("web", "POST http://api/a.B/C", headers=mark | GRPC, protocol="grpc"),
        lambda: mesh.call("front", "POST http://api.staging/a.B/C", headers=mark | GRPC, protocol="grpc"),
        lambda: mesh.call("web", "GET http://unknown.test/", headers=mark),
        lambda: laptop.call("GET http://db/broken", timeout=10),
        lambda: laptop.call("DELETE http://db/broken", headers=mark, timeout=10),
        lambda: laptop.call("GET http://unknown.test/", timeout=10),
        lambda: connect("MESH_CACHE_URL"),
        lambda: connect("MESH_QUEUE_URL"),
    )
    with suppress(MeshdError):
        await rng.choice(calls)()


def counted(mesh: Mesh) -> Counter[str]:
    """What the metrics and the hosts of all proxies have counted."""
    totals: Counter[str] = Counter()
    for proxy in mesh.proxies:
        page = b"".join(proxy.engine.deps.registry.render()).decode()
        for name, value in re.findall(r"^(istio_\w+_total)\{.*\} (\d+)$", page, re.MULTILINE):
            totals[f"{proxy.name} {name}"] += int(value)
        for name, upstream in proxy.engine.upstreams.items():
            totals[f"{proxy.name} overflows of {name}"] += upstream.usage.overflows
            for host in upstream.hosts.values():
                totals[f"{proxy.name} failures of {name}"] += host.outcomes.failures
                totals[f"{proxy.name} ejections of {name}"] += host.ejection is not None
    return +totals


async def judgments(mesh: Mesh, laptop: Laptop) -> dict[str, object]:
    await trio.sleep(REPORT_TIME)
    lines = await verdict(mesh, laptop)
    graph = json.loads(await laptop.ask("GET", "/v1/graph", bearer=laptop.credential))
    return {
        "check": [(line["part"], line["state"], re.sub(r"[\d.]+", "N", line["text"])) for line in lines],
        "calls for proposals and guards": {
            each.kind for each in mesh.control.components.api.context.calls.record.since(0)
        },
        "graph": {(edge["source"], edge["target"]) for edge in graph["edges"]},
    }


@pytest.mark.slow
@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", [*range(4), *more_seeds()])
async def test_the_traffic_of_a_developer_changes_no_judgment(mesh: Mesh, seed):
    rng = Random(seed)
    mesh.service("partner", namespace="shop")
    mesh.service("front", call_api, namespace="shop")
    mesh.service("db", lambda request: rng.choice(FAILURES) if "broken" in request.path else 200, namespace="staging")
    for name in ("cache", "queue"):
        mesh.service(name, b"hello", namespace="staging", protocol="tcp")
    gateway = await open_shop(mesh, FRAGILE, MIRROR, CACHE_FOR_WEB)
    laptop = await Laptop(mesh, "ann", lambda _request: rng.choice(FAILURES)).intercept("api")
    for _ in range(ROUNDS):
        await real_round(mesh, gateway)
    before, real_counts = await judgments(mesh, laptop), counted(mesh)
    assert all(before.values())

    async with trio.open_nursery() as nursery:
        for _ in range(ROUNDS):
            for _ in range(rng.randint(2, 6)):
                nursery.start_soon(developer_call, mesh, gateway, laptop, rng)
            await real_round(mesh, gateway)
    assert await judgments(mesh, laptop) == before
    assert counted(mesh) == real_counts + real_counts
    assert len(laptop.app.requests) > ROUNDS / 2
    assert any("broken" in request.path for request in mesh.workload("db").requests)

    # Without a developer, the same failure counts.
    mesh.workload("db").app.behave(500)
    await mesh.call("web", "GET http://db/")
    assert any(name.startswith("web.staging ejections") for name in counted(mesh))


@pytest.mark.slow
async def test_a_release_goes_on_while_a_laptop_fails(mesh: Mesh):
    await open_shop(mesh, v1="v1", v2="v2")
    new = mesh.workload("api-v2").proxy
    await new.stop()
    await mesh.apply(
        resource("Rollout", "api", "{steps: [50], stepDuration: 5s, maxErrorIncrease: 30}", namespace="staging")
    )
    laptop = await Laptop(mesh, "ann", 500).intercept("api")
    new.start()
    await new.ready()
    await trio.sleep(2)
    control = RolloutControl(mesh.control.components)

    # The developer's requests are no evidence for or against the new version.
    for _ in range(80):
        (await mesh.call("web", "GET http://api/", headers=laptop.mark)).expect(status=500)
        await trio.sleep(0.5)
    assert [row.phase for row in control.rows()] == ["progressing"]
    while control.rows()[0].phase == "progressing" and len(mesh.workload("api-v2").requests) < 300:
        await mesh.call("web", "GET http://api/")
        await trio.sleep(0.25)
    assert [(row.phase, row.stable) for row in control.rows()] == [("promoted", "v2")]


async def test_a_call_at_a_breakpoint_neither_ejects_nor_blocks_the_real_instance(mesh: Mesh):
    await open_shop(mesh, FRAGILE)
    laptop = await Laptop(mesh, "ann", hang()).intercept("api")

    async def call() -> None:
        answer = await mesh.call("web", "POST http://api/a.B/C", headers=laptop.mark | GRPC, protocol="grpc")
        answer.expect(grpc_status=4)

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(call)
        await trio.sleep(1)
        (await mesh.call("web", "GET http://api/")).expect(body="api")
    (await mesh.call("web", "GET http://api/")).expect(body="api")
