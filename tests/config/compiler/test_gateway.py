"""Gateways: which servers, which hosts, whose routes, in which order; what conflicts is left out."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.chains import ConnectionProperties, other_owner, select_chain
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.compiled import GATEWAY, cluster, compiled, endpoints, listener, routes, virtual_host
from tests.support.builders.documents import documents
from tests.support.builders.resources import (
    app_service,
    dns_service,
    document,
    gateway,
    joined,
    resource,
    route_to,
    subsets,
)
from tests.support.counting import calls


def virtual_service(
    name: str,
    hosts: str,
    rules: str = "http: [{route: [{destination: {host: web, port: {number: 80}}}]}]",
    more: str = "",
) -> str:
    return resource("VirtualService", name, f"{{hosts: [{hosts}], gateways: [default/gw], {rules}}}", metadata=more)


HTTP = '{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}'


def hosts(snapshot: Snapshot, table: str = "http.80") -> list[str]:
    return [host.name for each in snapshot.route_tables if each.name == table for host in each.virtual_hosts]


def test_a_gateway_is_chosen_by_labels_in_any_namespace() -> None:
    far = gateway(HTTP, namespace="far")
    assert [each.name for each in compiled(far, GATEWAY).listeners] == ["0.0.0.0_80"]
    assert compiled(far, ProxyAttributes(kind="gateway", labels=(("istio", "egress"),))).listeners == ()
    everyone = gateway(HTTP, selector="")
    assert len(compiled(everyone, ProxyAttributes(kind="gateway")).listeners) == 1


def test_a_sidecar_has_nothing_of_a_gateway() -> None:
    text = gateway(HTTP) + virtual_service("v", '"*"')
    assert [each.name for each in compiled(text).listeners] == ["virtualInbound", "virtualOutbound"]


def test_no_routes_is_a_black_hole() -> None:
    snapshot = compiled(gateway(HTTP), GATEWAY)
    assert hosts(snapshot) == ["blackhole:80"]
    assert routes(snapshot, "http.80", "blackhole:80") == ()


@pytest.mark.parametrize(
    ("server", "own", "expected"),
    [
        ("*", "a.com", ["a.com:80"]),
        ("a.com", "*", ["a.com:80"]),
        ("*.a.com", "*.b.a.com", ["*.b.a.com:80"]),
        ("*.com", "a.com", ["a.com:80"]),
        ("b.com", "a.com", ["blackhole:80"]),
        ("./*", "a.com", ["a.com:80"]),
        ("default/a.com", "a.com", ["a.com:80"]),
        ("other/a.com", "a.com", ["blackhole:80"]),
        ("*/a.com", "a.com", ["a.com:80"]),
    ],
)
def test_a_virtual_host_is_the_narrower_of_both(server: str, own: str, expected: list[str]) -> None:
    servers = f'{{port: {{number: 80, name: http, protocol: HTTP}}, hosts: ["{server}"]}}'
    assert hosts(compiled(gateway(servers) + virtual_service("v", f'"{own}"'), GATEWAY)) == expected


def test_virtual_services_of_one_host_follow_each_other_what_catches_all_last() -> None:
    at = "http: [{match: [{uri: {prefix: /%s}}], route: [{destination: {host: web, port: {number: 80}}}]}]"
    text = (
        gateway(HTTP)
        + virtual_service("young", "a.com", at % "young", 'creationTimestamp: "2022-01-01T00:00:00Z"')
        + virtual_service("old-all", "a.com", more='creationTimestamp: "2020-01-01T00:00:00Z"')
        + virtual_service("middle", "a.com", at % "middle", 'creationTimestamp: "2021-01-01T00:00:00Z"')
    )
    found = routes(compiled(text, GATEWAY), "http.80", "a.com:80")
    assert [route.origin.resource for route in found] == [
        "VirtualService default/middle",
        "VirtualService default/young",
        "VirtualService default/old-all",
    ]


def test_servers_of_several_gateways_share_a_port() -> None:
    text = (
        gateway('{port: {number: 80, name: http, protocol: HTTP}, hosts: ["a.com"]}')
        + gateway('{port: {number: 80, name: web, protocol: HTTP2}, hosts: ["b.com"]}', "gw2")
        + virtual_service("v", "a.com, b.com")
        + virtual_service("w", "b.com").replace("default/gw]", "gw2]")
    )
    snapshot = compiled(text, GATEWAY)
    assert hosts(snapshot) == ["a.com:80", "b.com:80"]
    assert len(snapshot.listeners) == 1


def test_all_hosts_in_plain_text_and_with_tls_are_told_apart() -> None:
    secure = '{port: {number: 443, name: s, protocol: HTTPS}, hosts: ["*"], tls: {mode: SIMPLE, credentialName: c}}'
    plain = '{port: {number: 443, name: h, protocol: HTTP}, hosts: ["*"]}'
    (found,) = compiled(gateway(f"{secure}, {plain}"), GATEWAY).listeners
    assert {each.name: each.match.transport_protocol for each in found.chains} == {
        "http.443": "",
        "https.443.s.gw.default": "tls",
    }


def test_https_redirect() -> None:
    server = '{port: {number: 80, name: http, protocol: HTTP}, hosts: ["a.com"], tls: {httpsRedirect: true}}'
    without = compiled(gateway(server), GATEWAY)
    assert virtual_host(without, "http.80", "a.com:80").require_tls
    with_routes = compiled(gateway(server) + virtual_service("v", "a.com"), GATEWAY)
    assert virtual_host(with_routes, "http.80", "a.com:80").require_tls


@pytest.mark.slow
def test_matches_can_be_for_some_gateways_and_ports() -> None:
    rules = (
        "http: [{match: [{uri: {prefix: /other}, gateways: [other]}, {uri: {prefix: /port}, port: 81},"
        " {uri: {prefix: /here}, gateways: [gw], port: 80}], route: [{destination: {host: web}}]}]"
    )
    found = routes(compiled(gateway(HTTP) + virtual_service("v", "a.com", rules), GATEWAY), "http.80", "a.com:80")
    assert [route.match.path.value for route in found if route.match.path] == ["/here"]


def test_a_bound_address_is_a_listener_of_its_own() -> None:
    servers = f'{HTTP}, {{port: {{number: 80, name: in, protocol: HTTP}}, bind: 127.0.0.1, hosts: ["*"]}}'
    assert [(each.name, each.host) for each in compiled(gateway(servers), GATEWAY).listeners] == [
        ("0.0.0.0_80", ""),
        ("127.0.0.1_80", "127.0.0.1"),
    ]


def test_every_address_is_one_listener_however_it_is_written() -> None:
    """Two servers of a port, one of which says where to listen, were two listeners of one name: nothing compiled."""
    servers = f"{HTTP}, {{port: {{number: 80, name: in, protocol: HTTP}}, bind: 0.0.0.0, hosts: [a.b]}}"
    [served] = compiled(gateway(servers), GATEWAY).listeners
    assert (served.name, served.host) == ("0.0.0.0_80", "")


def test_only_what_is_used_travels() -> None:
    services = joined(
        resource("Service", "web", "{ports: [{port: 80, name: http}, {port: 81, name: http}]}"),
        resource("Service", "unused", "{ports: [{port: 80, name: http}]}"),
    )
    snapshot = compiled(services + gateway(HTTP) + virtual_service("v", "a.com"), GATEWAY)
    assert [each.name for each in snapshot.clusters] == [
        "BlackHoleCluster",
        "PassthroughCluster",
        "outbound|80||web.default.svc.cluster.local",
    ]


def test_what_is_not_exported_to_the_gateway_is_not_there() -> None:
    private = virtual_service("v", "a.com", 'exportTo: ["."], http: [{route: [{destination: {host: web}}]}]')
    assert hosts(compiled(gateway(HTTP) + private, GATEWAY)) == ["blackhole:80"]
    assert hosts(compiled(gateway(HTTP) + private, ProxyAttributes(kind="gateway", labels=GATEWAY.labels))) == [
        "a.com:80"
    ]


SECURE = """
{port: {number: 443, name: a, protocol: HTTPS}, hosts: [a.com, "*.b.com"], tls: {mode: SIMPLE, credentialName: one}},
{port: {number: 443, name: b, protocol: HTTPS}, hosts: [a.com, c.com], tls: {mode: SIMPLE, credentialName: two}},
{port: {number: 443, name: c, protocol: TLS}, hosts: [d.com], tls: {mode: SIMPLE, credentialName: three}},
{port: {number: 443, name: d, protocol: TLS}, hosts: [e.com], tls: {mode: PASSTHROUGH}},
{port: {number: 443, name: e, protocol: HTTP}, hosts: ["*"]}
"""


def test_tls_goes_by_server_name_and_a_server_with_a_name_of_an_earlier_one_is_left_out() -> None:
    rules = (
        "http: [{route: [{destination: {host: web, port: {number: 80}}}]}],"
        " tcp: [{route: [{destination: {host: bytes, port: {number: 1}}}]}],"
        " tls: [{match: [{sniHosts: [e.com]}], route: [{destination: {host: passed, port: {number: 2}}}]}]"
    )
    text = gateway(SECURE) + virtual_service("v", 'a.com, "*.b.com", c.com, d.com, e.com', rules)
    snapshot = compiled(text, GATEWAY)

    def by_name(name: str) -> tuple[str, str]:
        found = select_chain(listener(snapshot, "0.0.0.0_443"), ConnectionProperties(443, name, "tls", ("h2",)))
        if found is None:
            return "", ""
        certificate = found.tls.certificate if found.tls else ""
        return certificate, found.http.route_table if found.http else str(found.tcp and found.tcp.clusters[0][0])

    assert by_name("a.com") == ("kubernetes://one", "https.443.a.gw.default")
    assert by_name("x.b.com") == ("kubernetes://one", "https.443.a.gw.default")
    assert by_name("c.com") == ("", "http.443"), "plain HTTP, which came after TLS, takes the rest"
    assert by_name("d.com") == ("kubernetes://three", "outbound|1||bytes.default.svc.cluster.local")
    assert by_name("e.com") == ("", "outbound|2||passed.default.svc.cluster.local")
    assert by_name("nobody.com") == ("", "http.443")


EAST_WEST = (
    app_service("web", "{port: 80, name: http}, {port: 90, name: tcp}")
    + dns_service("far", "far.com", "{number: 443, name: tls, protocol: TLS}")
    + subsets("web", "v1")
    + resource("WorkloadEntry", "one", "{address: 10.0.0.1, labels: {app: web, version: v1}, serviceAccount: web}")
    + resource("WorkloadEntry", "two", "{address: 10.0.0.2, labels: {app: web, version: v2}}")
)


def east_west(hosts: str) -> Snapshot:
    server = f"{{port: {{number: 15443, name: t, protocol: TLS}}, hosts: [{hosts}], tls: {{mode: AUTO_PASSTHROUGH}}}}"
    return compiled(gateway(server) + EAST_WEST, GATEWAY)


def test_mesh_mtls_is_passed_on_by_its_server_name() -> None:
    snapshot = east_west('"*.local"')
    name = "outbound_.80_.v1_.web.default.svc.cluster.local"
    assert {chain.match.server_names for chain in listener(snapshot, "0.0.0.0_15443").chains} == {
        (f"outbound_.{port}_.{subset}_.web.default.svc.cluster.local",) for port in (80, 90) for subset in ("", "v1")
    }

    def chosen(name: str, *protocols: str) -> str:
        connection = ConnectionProperties(15443, name, "tls", protocols)
        found = select_chain(listener(snapshot, "0.0.0.0_15443"), connection)
        return "" if found is None or found.tcp is None else found.tcp.clusters[0][0]

    assert chosen(name, "istio-http/1.1") == name
    # Other TLS than the mesh's would reach a server that takes it for its own.
    assert chosen(name, "h2") == chosen(name) == chosen("web.default.svc.cluster.local", "istio") == ""
    passed = cluster(snapshot, name)
    assert (passed.tls, passed.http2, passed.port, passed.subset) == (None, False, 80, "v1")


def test_only_those_who_speak_mesh_mtls_are_passed_to() -> None:
    snapshot = east_west('"*.local"')
    assert [each.host for each in endpoints(snapshot, "outbound_.80_._.web.default.svc.cluster.local")] == ["10.0.0.1"]


def test_only_the_meshs_own_services_of_the_servers_hosts_are_passed_to() -> None:
    assert east_west("other.default.svc.cluster.local, far.com").listeners == ()
    assert len(listener(east_west('"*"'), "0.0.0.0_15443").chains) == 4


def test_tls_without_routes_has_no_chain() -> None:
    terminated = '{port: {number: 443, name: t, protocol: TLS}, hosts: ["*"], tls: {mode: SIMPLE, credentialName: x}}'
    passed = "{port: {number: 444, name: p, protocol: TLS}, hosts: [b.com], tls: {mode: PASSTHROUGH}}"
    rules = "tls: [{match: [{sniHosts: [a.com]}], route: [{destination: {host: web}}]}]"
    text = gateway(f"{terminated}, {passed}") + virtual_service("v", "a.com", rules)
    assert compiled(text, GATEWAY).listeners == ()


def test_every_name_is_a_chain_without_a_server_name() -> None:
    server = '{port: {number: 443, name: s, protocol: HTTPS}, hosts: ["*"], tls: {mode: SIMPLE, credentialName: x}}'
    snapshot = compiled(gateway(server), GATEWAY)
    (chain,) = listener(snapshot, "0.0.0.0_443").chains
    assert chain.match.server_names == ()


def test_authorization_stands_before_a_gateway() -> None:
    spec = "{action: DENY, selector: {matchLabels: {istio: ingressgateway}}, rules: [{}]}"
    text = gateway(HTTP) + resource("AuthorizationPolicy", "deny", spec, namespace="istio-system")
    (chain,) = listener(compiled(text, GATEWAY), "0.0.0.0_80").chains
    assert chain.http is not None
    assert len(chain.http.filters) == 1
    assert chain.http.use_remote_address


def test_a_gateway_with_its_own_proxies_is_served_by_no_other() -> None:
    spec = "{gatewayClassName: meshd, listeners: [{name: http, port: 80, protocol: HTTP}]}"
    text = document("Gateway", spec, name="inside", api="gateway.networking.k8s.io/v1")
    decided = text + 'status: {conditions: [{type: meshd.dev/OwnProxies, status: "True"}]}\n'
    own = (("gateway.networking.k8s.io/gateway-name", "inside"),)
    shared = (("istio", "ingressgateway"),)
    for configuration, labels, ports in ((text, shared, 1), (decided, shared, 0), (decided, own, 1)):
        scope = ProxyAttributes("gateway", "default", labels=labels)
        assert len(compiled(configuration, scope).listeners) == ports


def text(count: int) -> str:
    servers = ", ".join(
        f"{{port: {{number: 443, name: p{each}, protocol: HTTPS}}, hosts: [h{each}.example.com],"
        f" tls: {{mode: SIMPLE, credentialName: c{each}}}}}"
        for each in range(count)
    )
    head = resource("Gateway", "gw", f"{{selector: {{istio: ingressgateway}}, servers: [{servers}]}}")
    rules = [route_to(f"v{each}", f"h{each}.example.com", "s.example.com", gateway="gw") for each in range(count)]
    return "---".join([head, *rules])


def work(count: int) -> int:
    """How many Python functions are called to compile it."""
    mesh = Mesh.of(documents(text(count)))
    found = []
    counted = calls(lambda: found.append(compile_snapshot(mesh, GATEWAY)), builtin=False)
    assert len(found[0].route_tables) == count
    return counted


@pytest.mark.slow
def test_twice_as_much_takes_about_twice_as_long() -> None:
    small, large = work(40), work(160)
    assert large < small * 4 * 1.3


def tls_server(name: str, hosts: str) -> str:
    tls = f"tls: {{mode: SIMPLE, credentialName: {name}}}"
    return f"{{port: {{number: 443, name: {name}, protocol: HTTPS}}, hosts: [{hosts}], {tls}}}"


@pytest.mark.parametrize(
    ("first", "second", "certificates"),
    [
        ("a.test", "b.test", ["first", None]),
        ("a.test", "192.0.2.1", ["first", "second"]),
        ("a.test", "'2001:db8::1'", ["first", "second"]),
        ("a.test, 192.0.2.1", "'*.test'", ["first", "first"]),
        ("192.0.2.2", "a.test, 192.0.2.1", ["second", "first"]),
        ("a.test, 192.0.2.1", "'*'", ["first", "second"]),
    ],
)
def test_a_server_for_an_address_gets_the_clients_without_a_name(first, second, certificates):
    snapshot = compiled(gateway(f"{tls_server('first', first)}, {tls_server('second', second)}"), GATEWAY)
    port = listener(snapshot, "0.0.0.0_443")
    chains = [select_chain(port, ConnectionProperties(443, name, "tls")) for name in ("a.test", "")]
    assert [chain and chain.tls.certificate.removeprefix("kubernetes://") for chain in chains] == certificates
    assert len({chain.kind for chain in port.chains}) == len(port.chains)


def test_a_request_for_an_address_cannot_use_the_connection_of_another_server():
    snapshot = compiled(gateway(f"{tls_server('first', 'a.test')}, {tls_server('second', '192.0.2.1')}"), GATEWAY)
    port = listener(snapshot, "0.0.0.0_443")
    named, nameless = port.chains
    assert other_owner(port, named, "192.0.2.1") is nameless
    assert other_owner(port, nameless, "a.test") is named
    assert other_owner(port, nameless, "192.0.2.1") is None


@pytest.mark.parametrize(
    ("label", "namespace", "listeners"),
    [("gateway.istio.io/managed", "far", 1), ("gateway.istio.io/managed", "edge", 0), ("started-by-hand", "edge", 1)],
)
def test_a_managed_proxy_serves_only_gateways_of_its_namespace(label: str, namespace: str, listeners: int) -> None:
    labels = ((label, "x"), ("gateway.networking.k8s.io/gateway-name", "public"))
    proxy = ProxyAttributes("gateway", namespace, labels=labels)
    assert len(compiled(gateway(HTTP, selector="", namespace="far"), proxy).listeners) == listeners
