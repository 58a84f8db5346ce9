"""The outbound listeners and route tables of a sidecar."""

from __future__ import annotations

import pytest

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain, select_listener
from meshd.protocol.snapshot.cluster import Discovery
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Forward
from tests.support.builders.compiled import cluster, compiled, listener, routes, shares, virtual_host
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, dns_service, joined, mesh_config, resource


def entry(name: str, protocol: str, more: str = "", port: int = 70) -> str:
    named = 'name: p, protocol: ""' if protocol == "AUTO" else f"name: x, protocol: {protocol}"
    spec = f"{{hosts: [{name}.example.com], ports: [{{number: {port}, {named}}}], resolution: DNS, {more}}}"
    return resource("ServiceEntry", name, spec)


def reached(snapshot: Snapshot, host: str, connection: ConnectionProperties, port: int = 70) -> str:
    found = chain_of(snapshot, select_listener(snapshot.listeners, host, port).name, connection)
    return found.removeprefix("tcp ").removeprefix("outbound|70||").removesuffix(".example.com")


HTTP = ConnectionProperties(70, application_protocols=("http/1.1",))
BYTES = ConnectionProperties(70)
TLS = ConnectionProperties(70, transport_protocol="tls", application_protocols=("http/1.1",))


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    ("first", "second", "http", "rest"),
    [
        ("HTTP", "HTTP", "http 70", "PassthroughCluster"),
        ("HTTP", "TCP", "http 70", "b"),
        ("TCP", "HTTP", "http 70", "a"),
        ("TCP", "TCP", "a", "a"),
        ("AUTO", "TCP", "http 70", "a"),
        ("TCP", "AUTO", "http 70", "a"),
        ("HTTP", "AUTO", "http 70", "b"),
        ("AUTO", "AUTO", "http 70", "a"),
        ("GRPC", "HTTP2", "http 70", "PassthroughCluster"),
    ],
)
def test_what_meets_at_a_port_without_addresses(first: str, second: str, http: str, rest: str) -> None:
    snapshot = compiled(entry("a", first) + entry("b", second))
    assert reached(snapshot, "1.2.3.4", HTTP) == http
    assert reached(snapshot, "1.2.3.4", BYTES) == rest
    # TLS is no HTTP that a sidecar can read, whatever it offers by ALPN.
    assert reached(snapshot, "1.2.3.4", TLS) == rest


def test_an_address_keeps_bytes_apart_and_http_together() -> None:
    snapshot = compiled(
        entry("a", "TCP", "addresses: [10.0.0.1]")
        + entry("b", "TCP", "addresses: [10.0.0.2, 10.0.0.1]")
        + entry("c", "HTTP", "addresses: [10.0.0.3]")
    )
    assert reached(snapshot, "10.0.0.1", BYTES) == "a"
    assert reached(snapshot, "10.0.0.2", BYTES) == "b"
    assert reached(snapshot, "10.0.0.3", HTTP) == "http 70"
    assert "10.0.0.3_70" not in {each.name for each in snapshot.listeners}


def test_a_sniffed_port_with_an_address_is_its_services_alone() -> None:
    snapshot = compiled(entry("a", "AUTO", "addresses: [10.0.0.1]") + entry("b", "TCP", "addresses: [10.0.0.1]"))
    assert reached(snapshot, "10.0.0.1", HTTP) == "http a.example.com:70"
    assert reached(snapshot, "10.0.0.1", BYTES) == "a"


def test_ranges_go_from_narrow_to_wide_and_what_has_none_is_last() -> None:
    snapshot = compiled(
        entry("a", "TCP", "addresses: [10.0.0.0/8]").replace("DNS", "NONE")
        + entry("b", "TCP", "addresses: [10.1.0.0/16]").replace("DNS", "NONE")
        + entry("c", "TCP")
    )
    assert reached(snapshot, "10.2.0.1", ConnectionProperties(70, destination_ip="10.2.0.1")) == "a"
    assert reached(snapshot, "10.1.0.1", ConnectionProperties(70, destination_ip="10.1.0.1")) == "b"
    assert reached(snapshot, "192.168.0.1", ConnectionProperties(70, destination_ip="192.168.0.1")) == "c"


WORKLOADS = "endpoints: [{address: 10.0.0.7}, {address: 10.0.0.8}]"


def test_a_service_without_addresses_that_goes_where_the_client_goes_is_known_by_its_workloads() -> None:
    text = entry("a", "TCP", WORKLOADS).replace("DNS", "NONE") + entry("b", "TCP").replace("DNS", "NONE")
    snapshot = compiled(text, ProxyAttributes(address="10.0.0.8"))
    names = {each.name for each in snapshot.listeners}
    assert {"10.0.0.7_70", "0.0.0.0_70"} <= names
    assert "10.0.0.8_70" not in names, "the proxy's own"
    assert reached(snapshot, "10.0.0.7", BYTES) == "a"
    assert reached(snapshot, "10.0.0.9", BYTES) == "b"


def sidecar(egress: str) -> str:
    return resource("Sidecar", "default", f"{{egress: [{egress}]}}")


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("egress", "name", "bound"),
    [
        ('{hosts: ["*/*"]}', "0.0.0.0_70", False),
        ('{hosts: ["*/*"], captureMode: NONE}', "127.0.0.1_70", True),
        ('{hosts: ["*/*"], captureMode: NONE, bind: 127.0.0.5}', "127.0.0.5_70", True),
        ('{port: {number: 70, protocol: HTTP, name: p}, hosts: ["*/*"], captureMode: NONE}', "127.0.0.1_70", True),
        ('{port: {number: 70, protocol: TCP, name: p}, hosts: ["*/*"]}', "10.0.0.1_70", False),
        ('{port: {number: 70, protocol: TCP, name: p}, bind: 10.0.0.6, hosts: ["*/*"]}', "10.0.0.6_70", False),
    ],
)
def test_where_a_sidecars_listeners_are(egress: str, name: str, bound: bool) -> None:
    snapshot = compiled(entry("a", "HTTP", "addresses: [10.0.0.1]") + sidecar(egress))
    others = {"virtualInbound", "virtualOutbound", "a.example.com:70"}
    assert {each.name: each.bound for each in snapshot.listeners if each.name not in others} == {name: bound}


def test_a_listeners_port_says_what_is_spoken_there() -> None:
    text = entry("a", "HTTP") + sidecar('{port: {number: 70, protocol: TCP, name: p}, hosts: ["*/*"]}')
    snapshot = compiled(text)
    assert reached(snapshot, "1.2.3.4", HTTP) == "a"
    assert "70" not in {each.name for each in snapshot.route_tables}


def test_a_unix_socket_is_not_listened_at() -> None:
    text = entry("a", "HTTP") + sidecar(
        '{port: {number: 70, protocol: HTTP, name: p}, bind: "unix:///s", hosts: ["*/*"]}'
    )
    assert {each.name for each in compiled(text).listeners if not each.service} == {"virtualInbound", "virtualOutbound"}


def test_a_listener_that_did_not_change_is_the_same_object_which_is_not_written_again() -> None:
    flow = MeshDataflow()
    text = entry("a", "TCP", "addresses: [10.0.0.1]")
    before = compile_snapshot(Mesh.of(documents(text)), ProxyAttributes(), flow)
    after = compile_snapshot(Mesh.of(documents(text + entry("b", "HTTP", port=71))), ProxyAttributes(), flow)
    assert listener(before, "10.0.0.1_70") is listener(after, "10.0.0.1_70")
    assert before.version != after.version


def test_requests_beside_a_listener_for_bytes_of_the_same_port_have_routes() -> None:
    """The listener for bytes has an address of its own; the port's requests elsewhere come to the one for all ports."""
    snapshot = compiled(BYTES_AT_LOOPBACK)
    shared = listener(snapshot, "0.0.0.0_9080")
    tables = {chain.http.route_table for chain in shared.every_chain if chain.http is not None}
    assert tables == {"9080"}
    (table,) = (each for each in snapshot.route_tables if each.name == "9080")
    assert "reviews.default.svc.cluster.local:9080" in {host.name for host in table.virtual_hosts}


BYTES_AT_LOOPBACK = app_service("reviews", "{port: 9080, name: http}") + sidecar(
    '{port: {number: 9080, protocol: TCP, name: x}, bind: 127.0.0.1, hosts: ["*/*"]}, {hosts: ["*/*"]}'
)


def test_each_declaration_of_a_host_is_listened_for_where_it_says() -> None:
    """As Istio listens for each by itself, and joins their ports to one service."""
    text = entry("a", "TCP", "addresses: [10.1.1.1]") + entry("b", "TCP", "addresses: [10.1.1.2]", 71)
    snapshot = compiled(text.replace("b.example.com", "a.example.com"))
    assert {each.name for each in snapshot.listeners if each.host and not each.service} == {
        "10.1.1.1_70",
        "10.1.1.2_71",
    }
    assert {f"outbound|{port}||a.example.com" for port in (70, 71)} <= {each.name for each in snapshot.clusters}


def test_ports_of_a_service_that_share_a_target_are_called_by_their_own_protocols() -> None:
    service = """
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  clusterIP: 10.96.0.5
  ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp-raw, port: 81, targetPort: 8080}]
---
apiVersion: v1
kind: Endpoints
metadata: {name: web}
subsets: [{addresses: [{ip: 10.0.0.7}], ports: [{name: http, port: 8080}, {name: tcp-raw, port: 8080}]}]
"""
    snapshot = compiled(service)
    found = {
        each.cluster.split("|")[1]: [host.port for host in each.endpoints]
        for each in snapshot.endpoints
        if "web" in each.cluster
    }
    assert found == {"80": [8080], "81": [8080]}
    assert {"0.0.0.0_80", "10.96.0.5_81"} <= {each.name for each in snapshot.listeners}


def test_tls_with_a_short_name_of_the_service() -> None:
    """Callers of the same namespace also use the short names in the server name (SNI)."""
    service = joined(
        resource("Service", "web", "{ports: [{port: 70, name: https}]}"),
        resource("Service", "other", "{ports: [{port: 70, name: https}]}"),
    )
    snapshot = compiled(service)
    for name, expected in (
        ("web", "web"),
        ("web.default.svc", "web"),
        ("web.default.svc.cluster.local", "web"),
        ("other.default", "other"),
    ):
        found = chain_of(snapshot, "0.0.0.0_70", ConnectionProperties(70, server_name=name, transport_protocol="tls"))
        assert found == f"tcp outbound|70||{expected}.default.svc.cluster.local"


SERVICES = """
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{port: 80, name: http}, {port: 90, name: tcp}]}
---
apiVersion: v1
kind: Service
metadata: {name: hidden, namespace: far, annotations: {networking.istio.io/exportTo: "."}}
spec: {ports: [{port: 80, name: http}]}
"""


def tables(snapshot: Snapshot) -> dict[str, list[str]]:
    return {table.name: [host.name for host in table.virtual_hosts] for table in snapshot.route_tables}


def chain_of(snapshot: Snapshot, name: str, connection: ConnectionProperties = ConnectionProperties()) -> str:
    found = select_chain(listener(snapshot, name), connection)
    if found is None:
        return ""
    if found.http is not None:
        return f"http {found.http.route_table}"
    assert found.tcp is not None
    return f"tcp {found.tcp.clusters[0][0]}"


def test_tables_hold_what_is_seen() -> None:
    far = tables(compiled(SERVICES, ProxyAttributes(namespace="far")))
    near = tables(compiled(SERVICES))
    assert near["80"] == ["allow_any", "web.default.svc.cluster.local:80"]
    assert far["80"] == ["allow_any", "hidden.far.svc.cluster.local:80", "web.default.svc.cluster.local:80"]
    assert "90" not in near
    assert near["http_proxy"] == ["allow_any"]


def test_unknown_hosts_go_where_they_were_going() -> None:
    snapshot = compiled(SERVICES)
    (route,) = routes(snapshot, "80", "allow_any")
    assert isinstance(route.action, Forward)
    assert [each.cluster for each in route.action.clusters] == ["PassthroughCluster"]
    assert cluster(snapshot, "PassthroughCluster").discovery is Discovery.ORIGINAL_DESTINATION
    assert "BlackHoleCluster" not in {group.cluster for group in snapshot.endpoints}


def test_a_domain_is_the_first_services_that_has_it() -> None:
    spec = "{hosts: [web.default, only.example.com], ports: [{number: 80, name: a, protocol: HTTP}], resolution: NONE}"
    snapshot = compiled(SERVICES + resource("ServiceEntry", "a", spec, namespace="other"))
    # A service's full name is its own, even where it is a short name of another.
    assert virtual_host(snapshot, "80", "web.default:80").domains == ("web.default",)
    assert "web.default" not in virtual_host(snapshot, "80", "web.default.svc.cluster.local:80").domains
    assert "web" in virtual_host(snapshot, "80", "web.default.svc.cluster.local:80").domains


def test_of_two_services_with_one_address_the_older_is_reached_by_it() -> None:
    spec = "{hosts: [%s.example.com], addresses: [10.0.0.9], ports: [{number: 80, name: a, protocol: HTTP}], resolution: DNS}"
    young = resource("ServiceEntry", "young", spec % "young", creationTimestamp='"2021-01-01T00:00:00Z"')
    snapshot = compiled(
        young + resource("ServiceEntry", "old", spec % "old", creationTimestamp='"2020-01-01T00:00:00Z"')
    )
    assert "10.0.0.9" in virtual_host(snapshot, "80", "old.example.com:80").domains
    assert "10.0.0.9" not in virtual_host(snapshot, "80", "young.example.com:80").domains


def test_listeners_are_only_for_what_was_captured() -> None:
    snapshot = compiled(SERVICES)
    assert {each.name: each.bound for each in snapshot.listeners if not each.service} == {
        "0.0.0.0_80": False,
        "virtualInbound": True,
        "virtualOutbound": True,
    }
    http = ConnectionProperties(80, "", "raw_buffer", ("http/1.1",))
    assert chain_of(snapshot, "0.0.0.0_80", http) == "http 80"
    assert chain_of(snapshot, "0.0.0.0_80") == "tcp PassthroughCluster"
    assert chain_of(snapshot, "web.default.svc.cluster.local:90") == "tcp outbound|90||web.default.svc.cluster.local"


def test_virtual_outbound_is_a_proxy_for_http_and_passes_the_rest() -> None:
    snapshot = compiled("")
    http = ConnectionProperties(15001, "", "raw_buffer", ("http/1.1",))
    assert chain_of(snapshot, "virtualOutbound", http) == "http http_proxy"
    assert chain_of(snapshot, "virtualOutbound", ConnectionProperties(9999)) == "tcp PassthroughCluster"
    assert chain_of(snapshot, "virtualOutbound", ConnectionProperties(15001)) == "tcp BlackHoleCluster"


TABLE_TLS = joined(
    dns_service("one", "one.example.com", "{number: 443, name: a, protocol: TLS}"),
    dns_service("two", "two.example.com", "{number: 443, name: a, protocol: TLS}"),
    """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: two}
spec:
  hosts: [two.example.com]
  tls:
  - match: [{sniHosts: [two.example.com, "*.two.example.com"], port: 443}]
    route: [{destination: {host: one.example.com}, weight: 1}, {destination: {host: gone}, weight: 0}]
  - match: [{sniHosts: [x.example.com], port: 444}]
    route: [{destination: {host: gone}}]
""",
)


def test_tls_goes_by_server_name() -> None:
    snapshot = compiled(TABLE_TLS)

    def by_name(name: str) -> str:
        return chain_of(snapshot, "0.0.0.0_443", ConnectionProperties(443, name, "tls"))

    assert by_name("one.example.com") == "tcp outbound|443||one.example.com"
    assert by_name("two.example.com") == "tcp outbound|443||one.example.com"
    assert by_name("a.two.example.com") == "tcp outbound|443||one.example.com"
    assert by_name("x.example.com") == "tcp PassthroughCluster"


def test_two_services_without_an_address_on_one_tcp_port() -> None:
    port = "{number: 9, name: tcp}"
    text = dns_service("young", "young.example.com", port, creationTimestamp='"2021-01-01T00:00:00Z"')
    text += dns_service("old", "old.example.com", port, creationTimestamp='"2020-01-01T00:00:00Z"')
    assert chain_of(compiled(text), "0.0.0.0_9") == "tcp outbound|9||old.example.com"


def test_a_sniffed_port_with_an_address() -> None:
    text = resource("Service", "web", "{clusterIP: 10.0.0.1, ports: [{port: 70}]}")
    snapshot = compiled(text)
    http = ConnectionProperties(70, "", "raw_buffer", ("http/1.1",))
    assert chain_of(snapshot, "10.0.0.1_70", http) == "http web.default.svc.cluster.local:70"
    assert chain_of(snapshot, "10.0.0.1_70") == "tcp outbound|70||web.default.svc.cluster.local"
    # What is sent to its address is for it, whatever its Host.
    alone = virtual_host(snapshot, "web.default.svc.cluster.local:70", "web.default.svc.cluster.local:70")
    assert alone.domains == ("*",)
    assert "70" in tables(snapshot)
    assert "0.0.0.0_70" not in {each.name for each in snapshot.listeners}


def test_unknown_hosts_may_be_looked_up_when_they_are_called() -> None:
    mesh = mesh_config("outboundTrafficPolicy: {mode: %s, tls: {mode: SIMPLE, caCertificates: /ca}}")
    dynamic, plain = compiled(mesh % "ALLOW_ANY_DYNAMIC_DNS"), compiled(mesh % "ALLOW_ANY")
    found = cluster(dynamic, "AllowAnyDynamicDNSCluster")
    assert (found.discovery, found.dynamic_dns, found.named_by_calls) == (Discovery.ORIGINAL_DESTINATION, True, True)
    for table in ("http_proxy", "allow_any_dynamic_dns"):
        (route,) = routes(dynamic, table, "allow_any_dynamic_dns")
        assert shares(route) == {found.name: 1}
    chains = {
        name: [chain.name for chain in listener(snapshot, "virtualOutbound").every_chain]
        for name, snapshot in (("dynamic", dynamic), ("plain", plain))
    }
    assert set(chains["dynamic"]) - set(chains["plain"]) == {"virtualOutbound-catchall-tcp-http"}
    assert found.name not in {each.name for each in plain.clusters}
