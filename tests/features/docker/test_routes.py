"""What the routes of the store need from a gateway in Docker."""

from __future__ import annotations

import pytest
import trio

from meshd.certs.authority import Subject
from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.yaml.document import HOST_LABEL_FILE
from meshd.config.yaml.loader import Loader
from meshd.control.sources.sidecars.workloads import documents
from meshd.features.docker.routes import find_closed_ports, find_routes
from meshd.protocol.messages.docker import DOCKER_GATEWAY, ROUTES_PATH, GatewayRoutes
from tests.support.builders.resources import resource
from tests.support.builders.workloads import container
from tests.support.mesh.control_client import Client

SHOP = "shop.default.svc.cluster.local"
APPLIED = "applied/a.yaml"
INGRESS = "istio", "ingressgateway"


def site(selector="ingressgateway", port=80):
    server = f"{{port: {{number: {port}, name: http, protocol: HTTP}}, hosts: [shop.test]}}"
    route = "{hosts: [shop.test], gateways: [public], http: [{route: [{destination: {host: shop}}]}]}"
    gateway = resource("Gateway", "public", f"{{selector: {{istio: {selector}}}, servers: [{server}]}}")
    return f"{gateway}\n---\n{resource('VirtualService', 'shop', route)}"


def mesh_of(text, file=APPLIED, others=()):
    return Mesh.of([*(entry.document for entry in read_entries(Loader(applied="applied/"), text, file)), *others])


@pytest.mark.parametrize(
    ("text", "file", "routes"),
    [
        (site(), APPLIED, GatewayRoutes((SHOP,), needs_gateway=True)),
        (site(), "a.yaml", GatewayRoutes((SHOP,))),
        (
            site().replace("name: shop", "name: shop, annotations: {meshd.dev/published: shop.test=shop:80}"),
            "a.yaml",
            GatewayRoutes((SHOP,), needs_gateway=True),
        ),
        (site(), HOST_LABEL_FILE, GatewayRoutes()),
        (site("egressgateway"), APPLIED, GatewayRoutes()),
    ],
)
def test_only_commands_start_a_gateway(text, file, routes):
    assert find_routes(mesh_of(text, file)) == routes


def test_a_written_service_leads_to_the_containers_that_it_selects():
    service = resource("Service", "shop", "{selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}")
    mesh = mesh_of(f"{site()}\n---\n{service}", others=documents([container("web"), container("db")]))
    assert find_routes(mesh).services == (SHOP, "web.default.svc.cluster.local")


@pytest.mark.parametrize(("port", "has_other", "errors"), [(9000, False, 1), (9000, True, 0), (80, False, 0)])
def test_a_port_that_docker_does_not_publish_is_an_error(port, has_other, errors):
    labels = [(INGRESS, DOCKER_GATEWAY), *([(INGRESS,)] if has_other else [])]
    proxies = [ProxyAttributes(kind=GATEWAY, namespace="istio-system", labels=each) for each in labels]
    assert len(list(find_closed_ports(mesh_of(site(port=port)), proxies))) == errors


async def test_an_agent_learns_of_a_route_at_once_and_a_wait_includes_it(control):
    machine, other = (
        Client(control, control.authority.make_identity(Subject(f"spiffe://cluster.local/meshd/node/{name}")))
        for name in ("docker-1", "other")
    )
    assert (await other.ask("GET", ROUTES_PATH)).status == 403
    control.publisher.publish(Mesh())
    path, responses = f"{ROUTES_PATH}?version={GatewayRoutes().version}", []
    await machine.ask("PUT", "/v1/node/containers", {"routes": GatewayRoutes().version})
    assert not list(control.docker.waiting())

    async def poll():
        responses.append(await machine.ask("GET", path))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(poll)
        await trio.testing.wait_all_tasks_blocked()
        control.publisher.publish(mesh_of(site()))
    assert responses[0].json == {"services": [SHOP], "needs_gateway": True}
    assert [row.name for row in control.docker.waiting()] == ["docker-1"]
    await machine.ask("PUT", "/v1/node/containers", {"routes": GatewayRoutes((SHOP,), needs_gateway=True).version})
    assert not list(control.docker.waiting())
