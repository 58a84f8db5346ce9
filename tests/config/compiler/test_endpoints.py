"""The endpoints of clusters: subsets, identities, mutual TLS, and other networks."""

from __future__ import annotations

import pytest

from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.cluster import Endpoint
from tests.support.builders.compiled import compiled, endpoints
from tests.support.builders.configurations import (
    EAST,
    IN_EAST,
    IN_WEST,
    TWO_NETWORKS,
    WEB_SERVICE,
    WEST,
    mesh_networks,
    web_entry,
)
from tests.support.builders.resources import gateway, peer_authentication, resource

WEB = "outbound|80||web.default.svc.cluster.local"
ONWARD = "outbound_.80_._.web.default.svc.cluster.local"
NETWORK = "topology.istio.io/network"
GATEWAY = gateway(
    '{port: {number: 15443, name: tls, protocol: TLS}, hosts: ["*.local"], tls: {mode: AUTO_PASSTHROUGH}}',
    "east-west",
    "istio-system",
    selector="istio: eastwestgateway",
)


def at(network: str, **more: object) -> ProxyAttributes:
    return ProxyAttributes(labels=((NETWORK, network),), **more)  # type: ignore[arg-type]


def seen(text: str, scope: ProxyAttributes, name: str = WEB) -> list[tuple[str, int, int]]:
    return [(each.host, each.port, each.weight) for each in endpoints(compiled(text, scope), name)]


def test_another_network_is_entered_by_its_gateways() -> None:
    assert seen(TWO_NETWORKS, at("east")) == [("10.1.0.1", 80, 2), ("192.0.2.2", 15443, 1), ("192.0.2.3", 443, 1)]
    assert seen(TWO_NETWORKS, at("west")) == [("10.2.0.1", 80, 2), ("192.0.2.1", 15443, 2)]


def test_a_proxys_address_may_say_where_it_is() -> None:
    assert seen(TWO_NETWORKS, ProxyAttributes(address="10.2.7.7")) == seen(TWO_NETWORKS, at("west"))


def test_who_is_nowhere_uses_gateways() -> None:
    assert [host for host, _, _ in seen(TWO_NETWORKS, ProxyAttributes())] == ["192.0.2.1", "192.0.2.2", "192.0.2.3"]


def test_without_gateways_everybody_is_called_directly() -> None:
    text = WEB_SERVICE + IN_EAST + IN_WEST + mesh_networks(west={"endpoints": WEST["endpoints"]})
    assert seen(text, at("east")) == [("10.1.0.1", 80, 1), ("10.2.0.1", 80, 1)]


def test_plain_text_never_crosses() -> None:
    text = WEB_SERVICE + IN_EAST + web_entry("b", "10.2.0.1", "weight: 1") + mesh_networks(east=EAST, west=WEST)
    assert seen(text, at("east")) == [("10.1.0.1", 80, 2)]


def test_weights_are_kept() -> None:
    more = web_entry("c", "10.2.0.2", "serviceAccount: web, weight: 3")
    assert seen(TWO_NETWORKS + more, at("east")) == [
        ("10.1.0.1", 80, 2),
        ("192.0.2.2", 15443, 4),
        ("192.0.2.3", 443, 4),
    ]


@pytest.mark.parametrize(("account", "known"), [("web", "spiffe://cluster.local/ns/default/sa/web"), ("other", "")])
def test_a_gateway_leads_to_whom_it_is_said_to(account: str, known: str) -> None:
    text = TWO_NETWORKS + web_entry("c", "10.2.0.2", f"serviceAccount: {account}")
    found: list[Endpoint] = [each for each in endpoints(compiled(text, at("east")), WEB) if each.host == "192.0.2.2"]
    assert [(each.identity, each.mtls) for each in found] == [(known, True)]


def test_a_gateway_of_networks_sends_nobody_further() -> None:
    scope = ProxyAttributes(
        kind="gateway", namespace="istio-system", labels=(("istio", "eastwestgateway"), (NETWORK, "west"))
    )
    assert seen(TWO_NETWORKS + GATEWAY, scope, ONWARD) == [("10.2.0.1", 80, 2)]


@pytest.mark.parametrize(
    ("labels", "port", "expected"),
    [("", "15443", ("192.0.2.9", 15443)), (", networking.istio.io/gatewayPort: '443'", "443", ("192.0.2.9", 443))],
)
def test_a_service_can_be_a_networks_gateway(labels: str, port: str, expected: tuple[str, int]) -> None:
    service = f"""
---
apiVersion: v1
kind: Service
metadata: {{name: ew, namespace: istio-system, labels: {{{NETWORK}: west{labels}}}}}
spec: {{ports: [{{port: {port}, name: tls}}]}}
status: {{loadBalancer: {{ingress: [{{ip: 192.0.2.9}}]}}}}
"""
    text = WEB_SERVICE + IN_EAST + IN_WEST + mesh_networks(west={"endpoints": WEST["endpoints"]}) + service
    assert [each[:2] for each in seen(text, at("east"))] == [("10.1.0.1", 80), expected]


def test_a_service_can_be_named_as_a_gateway() -> None:
    named = {"registryServiceName": "ew.istio-system.svc.cluster.local", "port": 15443}
    service = resource(
        "Service", "ew", "{ports: [{port: 15443, name: tls}], externalIPs: [192.0.2.8]}", namespace="istio-system"
    )
    text = WEB_SERVICE + IN_WEST + mesh_networks(west={**WEST, "gateways": [named]}) + service
    assert [each[:2] for each in seen(text, at("east"))] == [("192.0.2.8", 15443)]


OF_THE_GATEWAY_API = f"""
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{name: ew, namespace: istio-system, labels: {{{NETWORK}: west}}}}
spec:
  gatewayClassName: istio
  addresses: [{{type: IPAddress, value: 192.0.2.7}}]
  listeners: [{{name: tls, port: 15443, protocol: TLS, tls: {{mode: Passthrough}}}}]
"""


def test_a_gateway_of_the_gateway_api_can_lead_into_a_network() -> None:
    text = WEB_SERVICE + IN_EAST + IN_WEST + mesh_networks(west={"endpoints": WEST["endpoints"]}) + OF_THE_GATEWAY_API
    assert [each[:2] for each in seen(text, at("east"))] == [("10.1.0.1", 80), ("192.0.2.7", 15443)]
    labels = (("gateway.networking.k8s.io/gateway-name", "ew"), (NETWORK, "west"))
    assert seen(text, ProxyAttributes(kind="gateway", namespace="istio-system", labels=labels), ONWARD)[-1] == (
        "10.2.0.1",
        80,
        1,
    )


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("selector", "ways"),
    [
        ("{}", [("192.0.2.5", 31443), ("192.0.2.6", 31443)]),
        ('{\\"edge\\": \\"yes\\"}', [("192.0.2.6", 31443)]),
        ("no JSON", [("10.2.0.1", 80)]),
    ],
)
def test_a_gateway_can_be_reached_at_ports_of_nodes(selector: str, ways: list[tuple[str, int]]) -> None:
    service = f"""
---
apiVersion: v1
kind: Service
metadata:
  name: ew
  namespace: istio-system
  labels: {{{NETWORK}: west}}
  annotations: {{traffic.istio.io/nodeSelector: "{selector}"}}
spec: {{type: NodePort, ports: [{{port: 15443, name: tls, nodePort: 31443}}]}}
---
apiVersion: v1
kind: Node
metadata: {{name: a}}
status: {{addresses: [{{type: InternalIP, address: 10.2.0.250}}, {{type: ExternalIP, address: 192.0.2.5}}]}}
---
apiVersion: v1
kind: Node
metadata: {{name: b, labels: {{edge: "yes"}}}}
status: {{addresses: [{{type: Hostname, address: b}}, {{type: InternalIP, address: 192.0.2.6}}]}}
"""
    text = WEB_SERVICE + IN_EAST + IN_WEST + mesh_networks(west={"endpoints": WEST["endpoints"]}) + service
    assert [each[:2] for each in seen(text, at("east"))][1:] == ways
    balanced = text.replace("type: NodePort", "externalIPs: [192.0.2.9], type: LoadBalancer")
    assert [each[:2] for each in seen(balanced, at("east"))][1:] == [("192.0.2.9", 15443)]


FAILOVER = resource("DestinationRule", "web", "{host: web, trafficPolicy: {outlierDetection: {}}}")


@pytest.mark.parametrize(
    ("rule", "here", "expected"),
    [
        ("", "", ("moon", 0, 8)),
        (FAILOVER, "earth", ("moon", 0, 8)),
        # Those of its own zone lead there first, whoever else is behind the gateway.
        (FAILOVER, "moon/a", ("moon/a", 0, 2)),
    ],
)
def test_a_gateway_to_several_places_is_one_endpoint(rule: str, here: str, expected: tuple[str, int, int]) -> None:
    there = [
        web_entry(f"b{at}", f"10.2.0.{at}", f"serviceAccount: web, locality: moon/{'abbb'[at]}") for at in range(4)
    ]
    text = WEB_SERVICE + "".join(there) + mesh_networks(east=EAST, west=WEST) + rule
    labels = ((NETWORK, "east"), *((("istio-locality", here.replace("/", ".")),) if here else ()))
    found = endpoints(compiled(text, ProxyAttributes(labels=labels)), WEB)
    assert [each.host for each in found] == ["192.0.2.2", "192.0.2.3"]
    assert (found[0].locality, found[0].priority, 2 * found[0].weight) == expected


def test_workloads_of_a_headless_service_are_called_by_their_own_addresses() -> None:
    headless = TWO_NETWORKS.replace("spec: {selector: {app: web}", "spec: {clusterIP: None, selector: {app: web}")
    assert seen(headless, at("east")) == [("10.1.0.1", 80, 2)]
    alone = headless.replace(IN_EAST, "")
    assert [host for host, _, _ in seen(alone, at("east"))] == ["192.0.2.2", "192.0.2.3"]


MESH = (
    resource("Service", "web", "{selector: {app: web}, ports: [{port: 80, name: http}]}")
    + resource("WorkloadEntry", "one", "{address: 10.0.0.1, serviceAccount: sa1, labels: {app: web, version: v1}}")
    + resource("WorkloadEntry", "two", "{address: 10.0.0.2, serviceAccount: sa2, labels: {app: web, version: v2}}")
    + resource(
        "DestinationRule",
        "web",
        "{host: web, subsets: [{name: v1, labels: {version: v1}}, {name: all}, {name: none, labels: {version: v9}}]}",
    )
)


def web(text: str = MESH, subset: str = "") -> tuple[Endpoint, ...]:
    return endpoints(compiled(text), f"outbound|80|{subset}|web.default.svc.cluster.local")


def test_subsets_by_labels() -> None:
    assert [each.host for each in web()] == ["10.0.0.1", "10.0.0.2"]
    assert [each.host for each in web(subset="v1")] == ["10.0.0.1"]
    assert [each.host for each in web(subset="all")] == ["10.0.0.1", "10.0.0.2"]
    assert web(subset="none") == ()


def test_identities() -> None:
    assert [each.identity for each in web()] == [
        "spiffe://cluster.local/ns/default/sa/sa1",
        "spiffe://cluster.local/ns/default/sa/sa2",
    ]
    assert web()[0].peer.workload == "one"
    assert web()[0].peer.principal == web()[0].identity


def test_a_workload_whose_port_takes_no_mtls_is_spoken_to_in_plaintext() -> None:
    assert [each.mtls for each in web()] == [True, True]
    disabled = "{mtls: {mode: DISABLE}}"
    assert [each.mtls for each in web(MESH + peer_authentication(disabled))] == [False, False]
    assert [each.mtls for each in web(MESH + peer_authentication(disabled, "istio-system"))] == [False, False]
    assert [each.mtls for each in web(MESH + peer_authentication(disabled, "other"))] == [True, True]
    one = "{selector: {matchLabels: {version: v1}}, portLevelMtls: {'80': {mode: DISABLE}}}"
    assert [each.mtls for each in web(MESH + peer_authentication(one))] == [False, True]
    other = "{selector: {matchLabels: {version: v1}}, portLevelMtls: {'81': {mode: DISABLE}}}"
    assert [each.mtls for each in web(MESH + peer_authentication(other))] == [True, True]


def test_a_bare_address_is_nobody_in_particular() -> None:
    spec = "{hosts: [a.com], ports: [{number: 80, name: http}], resolution: STATIC, endpoints: [{address: 192.0.2.1}]}"
    text = resource("ServiceEntry", "ext", spec)
    assert endpoints(compiled(text), "outbound|80||a.com") == (Endpoint("192.0.2.1", 80),)
