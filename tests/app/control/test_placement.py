"""A control plane reports misplaced and bypassed protections as errors, holds new routes back, and closes ports."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.protections.exposure import admits_anybody
from meshd.analysis.protections.placement import find_misplaced
from meshd.config.documents.hold import RouteHold
from meshd.config.documents.source import Hold, SourceSet, read_entries
from meshd.config.model.findings import HELD_BACK
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader
from meshd.control.registry.status import NodeKey
from meshd.control.sources.sidecars.claims import Claim, parse_sites
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.protocol.messages.proxy import ContainerPort
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND
from tests.support.builders.resources import app_policy, resource
from tests.support.builders.scopes import HASH
from tests.support.builders.workloads import container, servers
from tests.support.mesh.shop import open_shop

__all__ = ["open_shop"]

SERVER = "{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}"
PUBLIC = resource("Gateway", "public", f"{{selector: {{istio: ingressgateway}}, servers: [{SERVER}]}}")
AT_GATEWAY = "selector: {matchLabels: {istio: ingressgateway}}"
USERS = f"users: ['ann:{HASH}']"


def site(*hosts, service="reviews", port=9080, **more):
    route = f"{{route: [{{destination: {{host: {service}, port: {{number: {port}}}}}}}]}}"
    spec = f"{{hosts: [{', '.join(hosts)}], gateways: [public], http: [{route}]}}"
    return resource("VirtualService", hosts[0][0], spec, **more)


def password(namespace="istio-system", host="b.test", **more):
    spec = f"{{{AT_GATEWAY}, {USERS}, to: [{{operation: {{hosts: [{host}]}}}}]}}"
    return resource("Password", "login", spec, namespace=namespace, api="meshd.dev/v1", **more)


async def errors_of(mesh):
    findings = await mesh.control.program.pipeline.current_findings()
    return {(finding.code, finding.resource) for finding in findings if finding.level == "Error"}


async def statuses(gateway):
    return [(await gateway.call(f"GET http://{host}/")).status for host in ("a.test", "b.test")]


async def start_container(mesh, namespace, name, *sites, ports=(ContainerPort(8080),), claimed_at=None, pause=1):
    nodes = mesh.control.components.nodes
    nodes.sites.allows = lambda *_: True
    since = claimed_at or mesh.wall_clock()
    nodes.set_claims(
        (*nodes.sites.claims, *(Claim(namespace, name, each, since, since) for each in parse_sites(sites)))
    )
    workload = attrs.evolve(container(name, *sites, ports=ports), namespace=namespace)
    key = NodeKey(f"spiffe://cluster.local/ns/{namespace}/sa/{name}", name)
    node = nodes.register(key, workload, "cluster.local", 0)
    if pause:
        await mesh.sleep(pause)
    return node


def published_hosts(mesh):
    routes = mesh.control.components.publisher.mesh.virtual_services
    return {host for each in routes for host in each.resource.hosts}


@pytest.mark.slow
async def test_a_route_waits_for_its_misplaced_password_also_after_a_restart(mesh, open_shop):
    shop = await open_shop(mesh)
    gateway = mesh.gateway()
    await shop.apply(PUBLIC + site("a.test"))
    await shop.apply(password("default") + site("b.test"))
    for _ in range(2):
        assert await errors_of(mesh) == {("MD0068", "Password default/login"), (HELD_BACK, "VirtualService default/b")}
        await mesh.sleep(5)
        assert await statuses(gateway) == [200, 404]
        await mesh.control.restart()
        await mesh.sleep(5)
    findings = await mesh.control.program.pipeline.current_findings()
    assert [finding.level for finding in findings if finding.code == "MD0068"] == ["Error"]
    await shop.apply(password().replace("hosts: [b.test]", "notHosts: [a.test]"))
    await mesh.sleep(5)
    assert (await errors_of(mesh), await statuses(gateway)) == (set(), [200, 401])


@pytest.mark.slow
async def test_the_start_of_its_workload_releases_a_route(mesh, open_shop):
    shop = await open_shop(mesh)
    await mesh.service("blog", namespace="blog", labels={"app": "web"})
    await shop.apply(app_policy("AuthorizationPolicy", "web", "rules: [{}]") + PUBLIC + site("a.test"))
    assert published_hosts(mesh) == set()
    await mesh.service("web")
    await mesh.sleep(5)
    assert (await errors_of(mesh), published_hosts(mesh)) == (set(), {"a.test"})


@pytest.mark.slow
async def test_the_first_host_of_a_project_waits_for_its_misplaced_policies(mesh, open_shop):
    shop = await open_shop(mesh)
    (shop.store / "namespace=myapp").mkdir()
    (shop.store / "namespace=myapp" / "a.yaml").write_text(
        app_policy("AuthorizationPolicy", "web", "action: DENY, rules: [{}]")
    )
    await mesh.sleep(5)
    await start_container(mesh, "blog", "web", "blog.test")
    assert await errors_of(mesh) == set()
    claimed_at = mesh.wall_clock()
    await start_container(mesh, "my-app", "web", "app.test")
    assert published_hosts(mesh) == {"blog.test"}
    await mesh.sleep(10)
    await start_container(mesh, "wiki", "web", "wiki.test")
    assert published_hosts(mesh) == {"blog.test", "wiki.test"}
    assert {code for code, _ in await errors_of(mesh)} == {"MD0068", HELD_BACK}

    await mesh.control.restart()
    await start_container(mesh, "my-app", "web", "app.test", claimed_at=claimed_at)
    assert "app.test" not in published_hosts(mesh)
    (shop.store / "namespace=myapp").rename(shop.store / "namespace=my-app")
    await mesh.sleep(10)
    assert "app.test" in published_hosts(mesh)
    assert await errors_of(mesh) == set()


@pytest.mark.slow
async def test_a_bypass_is_an_error_unless_it_is_suppressed(mesh, open_shop):
    shop = await open_shop(mesh)
    mesh.gateway()
    await shop.apply(PUBLIC + site("a.test", "b.test") + password())
    assert await errors_of(mesh) == {("MD0262", "Password istio-system/login")}
    await shop.apply(password(annotations={"galley.istio.io/analyze-suppress": "MD0262"}))
    assert await errors_of(mesh) == set()


def at_gateway(rules):
    return resource("AuthorizationPolicy", "a", f"{{{AT_GATEWAY}, rules: [{rules}]}}", namespace="istio-system")


OFFICE = "{from: [{source: {ipBlocks: [192.0.2.0/24]}}]}"
CLOSED_PORTS = {
    "password": (password(), {8080}),
    "allow list": (at_gateway(OFFICE), {8080}),
    "public beside an allow list": (at_gateway(OFFICE + ", {to: [{operation: {hosts: [b.test]}}]}"), set()),
    "other site": (password(host="a.test"), set()),
    "own password": (password() + app_policy("Password", "web", USERS), set()),
    "chosen": (
        password() + app_policy("PeerAuthentication", "web", "portLevelMtls: {'8080': {mode: PERMISSIVE}}"),
        set(),
    ),
}


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("name", CLOSED_PORTS)
async def test_a_container_behind_a_protection_refuses_other_machines(mesh, name):
    def closed_ports():
        halves = mesh.control.components.publisher.current(node.scope).halves
        inbound = (listener for half in halves for listener in half.listeners if listener.name == VIRTUAL_INBOUND)
        return {chain.match.destination_port for listener in inbound for chain in listener.chains if chain.local_only}

    text, expected = CLOSED_PORTS[name]
    await mesh.settled()
    node = await start_container(mesh, "default", "web", ports=(ContainerPort(8080, "http"), ContainerPort(22, "tcp")))
    mesh.store.put("a.yaml", PUBLIC + site("b.test", service="web", port=8080) + text)
    await mesh.sleep(2)
    assert closed_ports() == expected
    mesh.store.put("a.yaml", PUBLIC + site("b.test", service="web", port=8080))
    await mesh.sleep(2)
    assert closed_ports() == set()


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("has_label", [False, True], ids=["route", "label"])
async def test_the_first_configuration_of_a_container_has_its_port_closed(mesh, has_label):
    routes = "" if has_label else PUBLIC + site("b.test", service="web", port=8080)
    mesh.store.put("a.yaml", routes + password())
    await mesh.sleep(2)
    node = await start_container(mesh, "default", "web", *(["b.test"] if has_label else []), pause=0)
    components = mesh.control.components
    assert admits_anybody(components.publisher.current(node.scope).halves, 8080, "/"), "there is no need to wait"
    await components.api_context.wait_ports_decided(node.workload)
    await components.publisher.catch_up([node.scope])
    assert not admits_anybody(components.publisher.current(node.scope).halves, 8080, "/")


@pytest.mark.slow
async def test_a_container_port_that_a_policy_opens_again_is_an_error(mesh):
    opened = app_policy("PeerAuthentication", "web", "portLevelMtls: {8080: {mode: PERMISSIVE}}")
    mesh.gateway()
    await start_container(mesh, "default", "web")
    for policy, errors in (("", set()), (opened, {("MD0262", "Password istio-system/login")})):
        mesh.store.put("a.yaml", PUBLIC + site("b.test", service="web", port=8080) + password() + policy)
        await mesh.sleep(3)
        assert await errors_of(mesh) == errors


@pytest.mark.slow
async def test_a_worker_with_the_address_of_its_machine_is_no_way_to_another_container(mesh):
    mesh.gateway()
    web = await start_container(mesh, "default", "web", ports=(ContainerPort(8080, inbound_port=15101),))
    worker = await start_container(mesh, "default", "worker", ports=())
    assert worker.workload.address == web.workload.address
    permissive = app_policy("PeerAuthentication", "worker", "mtls: {mode: PERMISSIVE}")
    mesh.store.put("a.yaml", PUBLIC + site("b.test", service="web", port=8080) + password() + permissive)
    await mesh.sleep(3)
    assert await errors_of(mesh) == set()


@pytest.mark.parametrize(("cluster", "held"), [(None, {"a", "b"}), ("", {"a"})], ids=["directory", "cluster"])
def test_in_a_cluster_a_misplaced_protection_holds_only_the_routes_of_its_team(cluster, held):
    gateway = ProxyAttributes("gateway", "istio-system", labels=[("istio", "ingressgateway")])
    hold = RouteHold([lambda stored: find_misplaced(stored, stored, [gateway])])
    hold.apply(SourceSet("store", cluster=cluster))
    text = password("shop") + site("a.test", namespace="shop") + site("b.test", namespace="blog")
    published = hold.apply(SourceSet("store", read_entries(Loader(), text, "a.yaml"), cluster=cluster))
    assert {entry.key.name for entry in published.entries if entry.document is None} == held


@pytest.mark.parametrize(("annotations", "is_skipped"), [({}, False), ({"meshd.dev/local": "true"}, True)])
def test_a_namespace_directory_does_not_skip_a_published_password(annotations, is_skipped):
    text = password(annotations=annotations).replace("login", "published-for-b.test")
    entries = read_entries(Loader(), text, "namespace=shop/a.yaml")
    hold = RouteHold()
    hold.apply(SourceSet("store", entries))
    messages = [finding.message for entry in entries for finding in entry.findings]
    assert ["protects nothing in namespace=shop" in message for message in messages] == ([] if is_skipped else [True])
    assert (hold.for_other_sources(1.0) is None) is is_skipped


def test_a_hold_that_precedes_the_store_keeps_the_served_hosts():
    claims = [Claim("default", name, *parse_sites([f"{name}.test"]), 9.0, 9.0) for name in ("old", "new")]
    old, new = (container(name, f"{name}.test") for name in ("old", "new"))
    sites = PublishedSites(lambda *_: True, claims=claims)
    sites.entries([old])
    sites.hold_sources.append(lambda _claimed_at: Hold("it is misplaced", 1.0, frozenset({"default"})))
    assert servers(sites, old, new) == {"http": ("old.test",)}
    sites.hold_sources[:] = [lambda _claimed_at: Hold("it is misplaced", 1.0, frozenset({"other"}))]
    assert servers(sites, old, new) == {"http": ("new.test", "old.test")}
