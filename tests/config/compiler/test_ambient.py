"""Settings for sidecars do not apply in ambient mode, and each call between pods has mutual TLS."""

from __future__ import annotations

import attrs
import pytest

from meshd.app.envoy.preview import snapshot_differences
from meshd.config.compiler.ambient import pod_address_differences, pod_addresses
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.chains import (
    ConnectionProperties,
    select_chain,
    select_listener,
    service_listeners_by_address,
)
from meshd.protocol.snapshot.cluster import TlsMode
from meshd.proxy.dns.records import table_of
from tests.support.builders.ambient import (
    AMBIENT_NAMESPACE,
    SETTING,
    USES,
    pod,
    policy,
    principal,
    route,
    source,
    to,
    waypoint,
)
from tests.support.builders.documents import LOADER, documents
from tests.support.builders.resources import resource
from tests.support.servers.envoy import translated

OPEN_PORTS = [{"name": "a", "number": 80, "protocol": "TLS"}, {"name": "b", "number": 81, "protocol": "HTTP"}]
AMBIENT = ProxyAttributes(address="10.0.0.9")
WITH_SIDECAR = ProxyAttributes(address="10.0.0.9", labels=(("sidecar.istio.io/inject", "true"),))


def service(name, address, labels=None):
    spec = {"clusterIP": address, "selector": {"app": name}, "ports": [{"name": "http", "port": 80}]}
    return resource("Service", name, spec, labels=labels or {})


def compiled(text, scope=AMBIENT, flow=None, builder=None):
    return compile_snapshot((builder or MeshBuilder()).build(documents(text)), scope, flow)


def addresses(snapshot):
    return [one.host for each in snapshot.endpoints if each.cluster == "PassthroughCluster" for one in each.endpoints]


WEB = service("web", "10.96.0.1") + pod("web", "10.0.0.1")


@pytest.mark.parametrize(
    "setting",
    [
        resource("Sidecar", "old", {"egress": [{"hosts": ["other/*"]}]}),
        resource("PeerAuthentication", "disabled", {"mtls": {"mode": "DISABLE"}}),
        resource("DestinationRule", "disabled", {"host": "web", "trafficPolicy": {"tls": {"mode": "DISABLE"}}}),
    ],
    ids=["Sidecar", "PeerAuthentication", "DestinationRule"],
)
def test_no_setting_for_sidecars_removes_mutual_tls(setting):
    def is_secured(snapshot):
        return any(each.service_name == "web" and each.tls is not None for each in snapshot.clusters)

    assert is_secured(compiled(AMBIENT_NAMESPACE + WEB + setting))
    assert not is_secured(compiled(SETTING + WEB + setting))


def test_registry_only_is_for_sidecars():
    closed = AMBIENT_NAMESPACE.replace("true", r"true\noutboundTrafficPolicy: {mode: REGISTRY_ONLY}", 1) + WEB
    for scope, name in ((AMBIENT, "allow_any"), (WITH_SIDECAR, "block_all")):
        table = next(each for each in compiled(closed, scope).route_tables if each.name == "80")
        assert name in {each.name for each in table.virtual_hosts}


def test_the_addresses_of_pods_follow_changes():
    flow, builder = MeshDataflow(), MeshBuilder()
    others = pod("done", "10.0.0.2", "Succeeded") + pod("out", "10.0.0.3", **{"istio.io/dataplane-mode": "none"})
    others += pod("failed", "10.0.0.5", "Failed")
    snapshot = compiled(AMBIENT_NAMESPACE + WEB + others, flow=flow, builder=builder)
    assert addresses(snapshot) == ["10.0.0.1"]
    assert next(each for each in snapshot.clusters if each.name == "PassthroughCluster").tls.mode is TlsMode.AUTO
    assert addresses(compiled(AMBIENT_NAMESPACE + WEB + pod("job", "10.0.0.4"), flow=flow, builder=builder)) == [
        "10.0.0.1",
        "10.0.0.4",
    ]
    assert addresses(compiled(AMBIENT_NAMESPACE + WEB, flow=flow, builder=builder)) == ["10.0.0.1"]


@pytest.mark.parametrize("scope", [WITH_SIDECAR, attrs.evolve(AMBIENT, envoy=True)])
def test_other_proxies_get_no_addresses(scope):
    snapshot = compiled(AMBIENT_NAMESPACE + WEB, scope)
    assert not addresses(snapshot)
    assert next(each for each in snapshot.clusters if each.name == "PassthroughCluster").tls is None


def routes_at(snapshot, address):
    listener = next(each for each in snapshot.listeners if each.host == address)
    table = next(each for each in snapshot.route_tables if each.name == listener.chains[0].http.route_table)
    (host,) = table.virtual_hosts
    assert host.domains == ("*",)
    return host.routes


def test_the_address_of_a_hidden_external_host_leads_to_its_policies():
    spec = {"hosts": ["api.example"], "addresses": ["192.0.2.1"], "exportTo": ["."], "resolution": "DNS"}
    spec["ports"] = [{"name": "http", "number": 80, "protocol": "HTTP"}]
    entry = resource("ServiceEntry", "api", spec, labels=USES, namespace="egress")
    text = (
        AMBIENT_NAMESPACE
        + waypoint(namespace="egress")
        + entry
        + policy("Gateway/waypoint", to(paths=["/a"]), namespace="egress")
    )
    assert routes_at(compiled(text), "192.0.2.1")[0].filters


def external(name, protocol, *addresses):
    spec = {"hosts": [f"{name}.example"], "addresses": addresses, "resolution": "NONE" if addresses else "DNS"}
    spec["ports"] = [{"name": "a", "number": 80, "protocol": protocol}]
    return resource("ServiceEntry", name, spec, labels=USES)


def is_open(snapshot, address, port, **properties):
    """Whether a connection reaches a server without a check, with a Host header that no service has."""
    by_address = service_listeners_by_address(snapshot.listeners, table_of(snapshot, "default").virtual)
    listener = select_listener(snapshot.listeners, address, port, by_address.get((address, port)))
    chain = select_chain(listener, ConnectionProperties(port, destination_ip=address, **properties))
    if chain.http is None:
        # A virtual address leads nowhere without a service.
        nowhere = "PassthroughCluster" if address.startswith("240.240.") else ""
        return chain.tcp.clusters[0][0] not in ("denied", "BlackHoleCluster", nowhere)
    table = next(each for each in snapshot.route_tables if each.name == chain.http.route_table)
    pinned = chain.http.virtual_host
    (route,) = next(
        each for each in table.virtual_hosts if (each.name == pinned if pinned else "*" in each.domains)
    ).routes
    return hasattr(route.action, "clusters") and not route.filters


@pytest.mark.parametrize("protocol", ["HTTP", "TLS", "TCP", ""])
@pytest.mark.parametrize("address", ["192.0.2.1", "192.0.2.0/24", ""])
def test_no_connection_to_an_external_address_bypasses_its_waypoint(protocol, address):
    older = resource("ServiceEntry", "a", {"hosts": ["a.example"], "resolution": "DNS", "ports": OPEN_PORTS})
    text = AMBIENT_NAMESPACE + WEB + waypoint() + older + external("api", protocol, *filter(None, [address]))
    for allowed, expected in (("default", True), ("other", False)):
        snapshot = compiled(text + policy("ServiceEntry/api", source(namespaces=[allowed])))
        table = table_of(snapshot, "default")
        ip = "192.0.2.1" if address else table.virtual["api.example"]
        tls = {"transport_protocol": "tls"}
        ways = ({}, {"application_protocols": ("http/1.1",)}, tls, {**tls, "server_name": "a.example"})
        found = [is_open(snapshot, ip, 80, **each) for each in ways]
        assert any(found) == expected
        if address:
            assert all(found) == expected
            assert not any(is_open(snapshot, ip, port, **each) for port in (81, 82) for each in ways)
            assert all(is_open(snapshot, "192.0.3.1", port) for port in (80, 81, 82))


def test_envoy_gets_the_ranges_of_a_waypoint():
    text = (
        AMBIENT_NAMESPACE + waypoint() + external("a", "HTTP", "192.0.2.0/24") + external("b", "TLS", "198.51.100.0/24")
    )
    snapshot = compiled(text, attrs.evolve(AMBIENT, envoy=True))
    assert any(b"198.51.100.0" in each.body for each in translated(snapshot, "/run/envoy").others.values())


def test_a_server_may_speak_first_unless_it_has_a_waypoint():
    def timeout(labels, scope=AMBIENT):
        spec = {"clusterIP": "10.96.0.1", "ports": [{"name": "unknown", "port": 9000}]}
        snapshot = compiled(AMBIENT_NAMESPACE + waypoint() + resource("Service", "mail", spec, labels=labels), scope)
        return select_listener(snapshot.listeners, "10.96.0.1", 9000).detection_timeout

    assert (timeout({}), timeout(USES), timeout({}, WITH_SIDECAR)) == (1.0, 0.0, 0.0)


def test_a_direct_call_cannot_use_the_host_of_a_route():
    text = AMBIENT_NAMESPACE + waypoint() + WEB + service("main", "10.96.0.2", USES) + route("main", "web")
    (check,) = routes_at(compiled(text), "10.96.0.1")[0].filters
    assert "main" in {each.value for each in check.deny[0].rules[0].operations[0].hosts}
    assert not routes_at(compiled(text), "10.96.0.2")[0].filters


def test_envoy_accepts_the_configuration_of_a_backend():
    text = AMBIENT_NAMESPACE + waypoint() + WEB + service("main", "10.96.0.2", USES) + route("main", "web")
    text += policy("web", source(principals=principal("waypoint"))) + policy(
        "Service/main", source(namespaces=["a"]), action="DENY"
    )
    scope = ProxyAttributes(labels=(("app", "web"),), address="10.0.0.1", envoy=True)
    assert "main.default" in repr(translated(compiled(text, scope), "/run/envoy"))


def test_each_address_has_the_identity_of_its_newest_pod_with_a_sidecar():
    newer = pod("z", "10.0.0.1").replace('"podIP"', '"podIPs": [{"ip": "fd00::1"}, 1], "podIP"')
    plain = pod("plain", "10.0.0.2", **{"security.istio.io/tlsMode": "disabled"})
    disabled = resource("PeerAuthentication", "a", {"mtls": {"mode": "DISABLE"}})
    mesh = MeshBuilder().build(documents(AMBIENT_NAMESPACE + WEB + newer + plain + disabled))
    found = [(each.host, each.mtls, each.identity[-1]) for each in pod_addresses(mesh, "", "td").endpoints]
    assert (found, pod_addresses(mesh, "remote", "td").endpoints) == (
        [("10.0.0.1", True, "z"), ("fd00::1", True, "z")],
        (),
    )
    single = SETTING + pod("web", "10.0.0.1", **{"istio.io/dataplane-mode": "ambient"})
    for text, count in ((single, 1), (single + disabled, 0)):
        assert len(pod_addresses(MeshBuilder().build(documents(text)), "", "td").endpoints) == count


def test_only_unknown_destinations_get_automatic_tls():
    rule = resource("DestinationRule", "web", {"host": "web", "trafficPolicy": {"tls": {"mode": "SIMPLE"}}})
    assert [each.tls.mode for each in compiled(AMBIENT_NAMESPACE + WEB + rule).clusters if each.tls] == [
        "AUTO",
        "SIMPLE",
    ]


def test_an_invalid_sidecar_sends_no_call_of_an_unknown_host_to_a_pod():
    selector = {"labels": {"app": "client"}}
    sidecar = resource("Sidecar", "a", {"workloadSelector": selector, "outboundTrafficPolicy": {"mode": "REGISTRY"}})
    (entry,) = read_entries(LOADER, sidecar, "a.yaml")

    def pods(*more):
        mesh = MeshBuilder().build((*documents(AMBIENT_NAMESPACE + WEB), *more))
        groups = compile_snapshot(mesh, ProxyAttributes(address="10.0.0.9", labels=(("app", "client"),))).endpoints
        return [pod for group in groups if group.cluster == "PassthroughCluster" for pod in group.endpoints]

    assert pods()
    assert not pods(entry.stand_in)


ONLY_GET = {"to": [{"operation": {"methods": ["GET"]}}]}
MAIN = service("main", "10.96.0.2", USES)
REDIRECT = resource("VirtualService", "main", {"hosts": ["main"], "http": [{"redirect": {"uri": "/new"}}]})


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (policy("web", source(namespaces=["a"]), action="DENY"), "calls to a pod IP"),
        (MAIN + route("main", "web"), "direct calls to web.default"),
        (external("api", "HTTP") + policy("ServiceEntry/api", ONLY_GET), "refuses its calls to api.example"),
        (MAIN + REDIRECT + policy("Service/main", ONLY_GET), "without checking the policies of main.default"),
    ],
    ids=["pod address", "host", "conditions", "redirect"],
)
def test_the_snapshot_says_what_envoy_does_not_get(text, problem):
    mesh = AMBIENT_NAMESPACE + waypoint() + WEB
    with_envoy = attrs.evolve(AMBIENT, envoy=True)
    (difference,) = snapshot_differences(compiled(mesh + text, with_envoy))
    assert problem in difference.problem
    assert not compiled(mesh + text).process.envoy_differences


@pytest.mark.parametrize(
    ("is_ambient", "action", "has_source", "expected"),
    [(True, "DENY", True, 1), (False, "DENY", True, 0), (True, "ALLOW", True, 0), (True, "DENY", False, 0)],
)
def test_pod_addresses_matter_to_envoy_only_for_denied_callers(is_ambient, action, has_source, expected):
    rules = [{"to": [{"operation": {"ports": ["80"]}}]}]
    if has_source:
        rules.append({"from": [{"source": {"namespaces": ["other"]}}]})
    mesh = MeshBuilder().build(documents(resource("AuthorizationPolicy", "p", {"action": action, "rules": rules})))
    assert len(pod_address_differences(mesh, ProxyAttributes(ambient=is_ambient, envoy=True))) == expected
