"""The reports of real proxies reach the verdict, the graph and ``describe``."""

import json
from functools import partial

import pytest
import trio

from meshd.control.api.operator.roles import ANONYMOUS
from meshd.testing import Mesh, respond
from tests.support.builders.resources import resource
from tests.support.mesh.shop import open_shop

__all__ = ["open_shop"]

pytestmark = pytest.mark.slow
STOCK = "stock.default.svc.cluster.local"


async def send(mesh, seconds):
    for _ in range(3 * seconds):
        await mesh.call("web", "GET http://stock/items?user=anna")
        await mesh.sleep(1 / 3)


async def verdict(mesh):
    response = await mesh.control.components.api.health.show_verdict("", ANONYMOUS)
    return json.loads(response.body)["lines"]


async def incidents(mesh):
    return [line for line in await verdict(mesh) if line["part"] == "incidents"]


async def test_a_policy_that_denies_a_caller(mesh: Mesh):
    await mesh.service("stock", v1=200, v2=200)
    await mesh.service("web")
    await send(mesh, 40)
    assert not await incidents(mesh)
    await mesh.apply(resource("AuthorizationPolicy", "closed", "{selector: {matchLabels: {app: stock}}}"))
    await send(mesh, 35)
    (line,) = await incidents(mesh)
    assert line["text"].startswith("stock: ")
    assert "an authorization policy denied them" in line["details"]
    assert "anna" not in json.dumps(line)


async def test_an_outage_has_one_line_with_the_level_of_an_error(mesh: Mesh):
    await mesh.service("stock", [200] * 120 + [500] * 1000)
    await mesh.service("web")
    await send(mesh, 80)
    (line,) = [line for line in await verdict(mesh) if line["state"] != "ok"]
    assert (line["part"], line["state"], line["service"]) == ("incidents", "error", STOCK)
    assert line["mend"].startswith("`meshd tap --mesh stock --since 2m --status 500`")


@pytest.mark.parametrize(("declared", "count"), [("/events", 0), ("/other", 1)])
async def test_a_route_that_begins_to_hang_may_be_a_long_poll(mesh: Mesh, declared, count):
    delay = [0]

    async def stock(request):
        await trio.sleep(delay[0] if "events" in request.path else 0)
        return 200

    await mesh.service("stock", stock)
    await mesh.service("web")
    annotations = f"annotations: {{meshd.dev/long-polls: {declared}}}"
    spec = "{selector: {app: stock}, ports: [{name: http, port: 80, targetPort: 8080}]}"
    await mesh.apply(f"{{apiVersion: v1, kind: Service, metadata: {{name: stock, {annotations}}}, spec: {spec}}}")
    async with trio.open_nursery() as nursery:
        for second in range(85):
            delay[0] = 0 if second < 40 else 1000
            nursery.start_soon(lambda: mesh.call("web", "GET http://stock/events", timeout=2000))
            await send(mesh, 1)
        lines = await incidents(mesh)
        nursery.cancel_scope.cancel()
    assert len(lines) == count
    assert all(line["mend"].endswith("`meshd.dev/long-polls: /events`") for line in lines)


async def test_a_service_that_hangs_for_a_single_client(mesh: Mesh):
    await mesh.service("stock", [200] * 120 + [respond(200, delay=1000)])
    await mesh.service("web")
    await send(mesh, 40)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: mesh.call("web", "GET http://stock/items", timeout=2000))
        await mesh.sleep(60)
        (line,) = await incidents(mesh)
        nursery.cancel_scope.cancel()
    assert line["text"].startswith("stock: 1 request has been waiting for a response since")


async def test_each_instance_has_its_own_figures(mesh: Mesh):
    await mesh.service("stock", v1=200, v2=500)
    await mesh.service("web")
    await send(mesh, 40)
    (line,) = await incidents(mesh)
    assert line["details"][0].startswith("only instance 10.")
    assert "(v2, " in line["details"][0]
    activity = mesh.control.components.api_context.activity
    rows = activity.rows_of(STOCK)
    assert [(row.version, row.errors, row.restarts) for row in rows] == [("v2", 1, 0), ("v1", 0, 0)]


def route(name, rule):
    return resource("VirtualService", name, f"{{hosts: [{name}], http: [{{{rule}}}]}}")


TO_STOCK = "route: [{destination: {host: stock}}]"
ABORT = "fault: {abort: {httpStatus: 503, percentage: {value: 100}}}"


@pytest.mark.parametrize(
    "rule",
    [
        f"{ABORT}, {TO_STOCK}",
        f"fault: {{delay: {{fixedDelay: 5s, percentage: {{value: 100}}}}}}, {TO_STOCK}",
        "route: [{destination: {host: stock, subset: empty}}]",
        "route: [{destination: {host: stock, subset: v2}}]",
    ],
    ids=["abort", "delay", "empty subset", "other version"],
)
async def test_an_instance_that_gets_no_request_is_not_named(mesh: Mesh, open_shop, rule):
    shop = await open_shop(mesh)
    stock = await mesh.service("stock", v1=200, v2=200)
    await mesh.service("web")
    subsets = ", ".join(f"{{name: {name}, labels: {{version: {name}}}}}" for name in ("v1", "v2", "empty"))
    await shop.apply(resource("DestinationRule", "stock", f"{{host: stock, subsets: [{subsets}]}}"), force=True)
    await send(mesh, 40)
    if "v2" in rule:
        await stock.workloads[1].sidecar.kill()
    assert "version" in await shop.apply(route("stock", rule), force=True)
    async with trio.open_nursery() as nursery:
        for _ in range(45 * 3):
            nursery.start_soon(partial(call_briefly, mesh))
            await mesh.sleep(1 / 3)
    (line,) = await incidents(mesh)
    assert "(v1, " not in json.dumps(line)
    assert "meshd rollback" in line["mend"]


@pytest.mark.parametrize("is_repaired", [True, False])
async def test_the_incident_of_a_mistyped_host_ends_with_its_route(mesh: Mesh, open_shop, is_repaired):
    shop = await open_shop(mesh)
    for name in ("stock", "web"):
        await mesh.service(name)
    await shop.apply(route("stock", TO_STOCK.replace("stock", "stokc")), force=True)
    await send(mesh, 35)
    if is_repaired:
        await shop.apply(route("stock", TO_STOCK))
    await mesh.sleep(45)
    (line,) = await incidents(mesh)
    assert line["text"].startswith("stokc: ")
    assert (line["state"] == "ok") == line["text"].endswith("no route leads to this host any more") == is_repaired


async def call_briefly(mesh):
    with trio.move_on_after(2):
        await mesh.call("web", "GET http://stock/items")


@pytest.mark.parametrize("stopped", ["app", "sidecar"])
@pytest.mark.parametrize("changed", ["db", "blog"])
async def test_a_change_of_another_service_is_not_blamed_for_a_stopped_one(mesh: Mesh, open_shop, changed, stopped):
    shop = await open_shop(mesh)
    stock = await mesh.service("stock")
    for name in ("web", "db", "blog"):
        await mesh.service(name)
    for _ in range(40):
        await mesh.call("stock", "GET http://db/")
        await mesh.call("web", "GET http://blog/")
        await send(mesh, 1)
    await shop.apply(route(changed, f"timeout: 9s, route: [{{destination: {{host: {changed}}}}}]"))
    await mesh.sleep(1)
    await getattr(stock.workloads[0], stopped).stop()
    await send(mesh, 40)
    assert [line["service"] for line in await incidents(mesh)] == [STOCK]
    assert "meshd rollback" not in json.dumps(await verdict(mesh))


async def test_a_change_of_a_called_service_can_be_the_cause_of_the_errors_of_an_application(mesh: Mesh, open_shop):
    shop = await open_shop(mesh)
    await mesh.service("stock", [200] * 120 + [500] * 1000)
    for name in ("web", "db"):
        await mesh.service(name)
    for _ in range(40):
        await mesh.call("stock", "GET http://db/")
        await send(mesh, 1)
    await shop.apply(route("db", "directResponse: {status: 200}"))
    await send(mesh, 40)
    (line,) = await incidents(mesh)
    assert "meshd rollback" in line["mend"]


async def test_a_site_that_loses_its_route(mesh: Mesh):
    server = "{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}"
    await mesh.service("stock")
    await mesh.apply(resource("Gateway", "door", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}"))
    for site in ("blog", "shop"):
        spec = (
            f"{{hosts: [{site}.example.com], gateways: [door], http: [{{route: [{{destination: {{host: stock}}}}]}}]}}"
        )
        mesh.put(resource("VirtualService", site, spec), site)
    gateway = await mesh.gateway()
    for second in range(160):
        if second == 80:
            await mesh.delete("blog")
        await mesh.call(gateway, f"GET http://{('blog', 'shop')[second % 2]}.example.com/")
        await mesh.sleep(0.75)
    (line,) = await incidents(mesh)
    assert "only GET blog.example.com/ (" in line["details"][0]


async def test_an_application_that_does_not_listen_has_one_line_without_any_call(mesh: Mesh):
    async def problems():
        lines = await verdict(mesh)
        assert not any("respond to their sidecars" in line["text"] for line in lines)
        return [line for line in lines if line["state"] != "ok"]

    stock = await mesh.service("stock")
    await mesh.sleep(40)
    await stock.app.stop()
    await mesh.sleep(12)
    assert [(line["state"], line["part"]) for line in await problems()] == [("error", "proxies")]
    await mesh.sleep(20)
    (line,) = await problems()
    assert (line["state"], line["part"]) == ("error", "incidents")
    assert "no application listens at" in line["details"][0]
    stock.app.start()
    await mesh.sleep(30)
    assert [line["state"] for line in await incidents(mesh)] == ["ok"]


@pytest.mark.parametrize("replicas", [1, 2])
async def test_silent_proxies_are_an_incident_without_any_call_unless_another_one_works(mesh: Mesh, replicas):
    stock = await mesh.service("stock", versions={f"v{number}": 200 for number in range(replicas)})
    gateway = await mesh.gateway()
    await mesh.sleep(40)
    await stock.workloads[0].sidecar.kill()
    await gateway.proxy.kill()
    await mesh.sleep(120)
    lines = await incidents(mesh)
    names = sorted(line["text"].partition(":")[0] for line in lines)
    assert names == ["istio-ingressgateway.istio-system", "stock"][: 3 - replicas]
    assert {line["state"] for line in lines} == {"error"}
    await stock.workloads[0].sidecar.restart()
    await gateway.proxy.restart()
    await mesh.sleep(40)
    assert {line["state"] for line in await incidents(mesh)} == {"ok"}


async def test_a_stop_is_no_incident_because_of_a_proxy_that_was_replaced_earlier(mesh: Mesh):
    stock = await mesh.service("stock", v1=200, v2=200)
    await stock.workloads[0].sidecar.kill()
    await mesh.sleep(200)
    await stock.workloads[1].sidecar.stop()
    await mesh.sleep(60)
    assert not await incidents(mesh)
