"""Several networks: who is called directly, and who by a gateway of its network."""

from __future__ import annotations

import json

import pytest

from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.cluster import Endpoint
from tests.config.compiler.rendering import compiled, endpoints

WEB = "outbound|80||web.default.svc.cluster.local"
ONWARD = "outbound_.80_._.web.default.svc.cluster.local"
NETWORK = "topology.istio.io/network"
EAST = {"gateways": [{"address": "192.0.2.1", "port": 15443}]}
WEST = {
    "endpoints": [{"fromCidr": "10.2.0.0/16"}],
    "gateways": [{"address": "192.0.2.2", "port": 15443}, {"address": "192.0.2.3", "port": 443}],
}
GATEWAY = """
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: east-west, namespace: istio-system}
spec:
  selector: {istio: eastwestgateway}
  servers:
  - {port: {number: 15443, name: tls, protocol: TLS}, hosts: ["*.local"], tls: {mode: AUTO_PASSTHROUGH}}
"""


def settings(**networks: object) -> str:
    said = json.dumps(json.dumps({"networks": networks}))
    return f"\n---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}}, data: {{meshNetworks: {said}}}}}"


def entry(name: str, address: str, more: str = "serviceAccount: web", labels: str = "") -> str:
    return (
        f"\n---\n{{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {{name: {name}}}, "
        f"spec: {{address: {address}, labels: {{app: web{labels}}}, {more}}}}}"
    )


SERVICE = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, name: http}]}}"
HERE = entry("a", "10.1.0.1", "serviceAccount: web, network: east")
THERE = entry("b", "10.2.0.1")
BOTH = SERVICE + HERE + THERE + settings(east=EAST, west=WEST)


def at(network: str, **more: object) -> ProxyAttributes:
    return ProxyAttributes(labels=((NETWORK, network),), **more)  # type: ignore[arg-type]


def seen(text: str, scope: ProxyAttributes, name: str = WEB) -> list[tuple[str, int, int]]:
    return [(each.host, each.port, each.weight) for each in endpoints(compiled(text, scope), name)]


def test_another_network_is_entered_by_its_gateways() -> None:
    assert seen(BOTH, at("east")) == [("10.1.0.1", 80, 2), ("192.0.2.2", 15443, 1), ("192.0.2.3", 443, 1)]
    assert seen(BOTH, at("west")) == [("10.2.0.1", 80, 2), ("192.0.2.1", 15443, 2)]


def test_a_proxys_address_may_say_where_it_is() -> None:
    assert seen(BOTH, ProxyAttributes(address="10.2.7.7")) == seen(BOTH, at("west"))


def test_who_is_nowhere_uses_gateways() -> None:
    assert [host for host, _, _ in seen(BOTH, ProxyAttributes())] == ["192.0.2.1", "192.0.2.2", "192.0.2.3"]


def test_without_gateways_everybody_is_called_directly() -> None:
    text = SERVICE + HERE + THERE + settings(west={"endpoints": WEST["endpoints"]})
    assert seen(text, at("east")) == [("10.1.0.1", 80, 1), ("10.2.0.1", 80, 1)]


def test_plain_text_never_crosses() -> None:
    text = SERVICE + HERE + entry("b", "10.2.0.1", "weight: 1") + settings(east=EAST, west=WEST)
    assert seen(text, at("east")) == [("10.1.0.1", 80, 2)]


def test_weights_are_kept() -> None:
    more = entry("c", "10.2.0.2", "serviceAccount: web, weight: 3")
    assert seen(BOTH + more, at("east")) == [("10.1.0.1", 80, 2), ("192.0.2.2", 15443, 4), ("192.0.2.3", 443, 4)]


@pytest.mark.parametrize(("account", "known"), [("web", "spiffe://cluster.local/ns/default/sa/web"), ("other", "")])
def test_a_gateway_leads_to_whom_it_is_said_to(account: str, known: str) -> None:
    text = BOTH + entry("c", "10.2.0.2", f"serviceAccount: {account}")
    found: list[Endpoint] = [each for each in endpoints(compiled(text, at("east")), WEB) if each.host == "192.0.2.2"]
    assert [(each.identity, each.mtls) for each in found] == [(known, True)]


def test_a_gateway_of_networks_sends_nobody_further() -> None:
    scope = ProxyAttributes(
        kind="gateway", namespace="istio-system", labels=(("istio", "eastwestgateway"), (NETWORK, "west"))
    )
    assert seen(BOTH + GATEWAY, scope, ONWARD) == [("10.2.0.1", 80, 2)]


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
    text = SERVICE + HERE + THERE + settings(west={"endpoints": WEST["endpoints"]}) + service
    assert [each[:2] for each in seen(text, at("east"))] == [("10.1.0.1", 80), expected]


def test_a_service_can_be_named_as_a_gateway() -> None:
    named = {"registryServiceName": "ew.istio-system.svc.cluster.local", "port": 15443}
    service = """
---
apiVersion: v1
kind: Service
metadata: {name: ew, namespace: istio-system}
spec: {ports: [{port: 15443, name: tls}], externalIPs: [192.0.2.8]}
"""
    text = SERVICE + THERE + settings(west={**WEST, "gateways": [named]}) + service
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
    text = SERVICE + HERE + THERE + settings(west={"endpoints": WEST["endpoints"]}) + OF_THE_GATEWAY_API
    assert [each[:2] for each in seen(text, at("east"))] == [("10.1.0.1", 80), ("192.0.2.7", 15443)]
    labels = (("gateway.networking.k8s.io/gateway-name", "ew"), (NETWORK, "west"))
    assert seen(text, ProxyAttributes(kind="gateway", namespace="istio-system", labels=labels), ONWARD)[-1] == (
        "10.2.0.1",
        80,
        1,
    )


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
    text = SERVICE + HERE + THERE + settings(west={"endpoints": WEST["endpoints"]}) + service
    assert [each[:2] for each in seen(text, at("east"))][1:] == ways
    balanced = text.replace("type: NodePort", "externalIPs: [192.0.2.9], type: LoadBalancer")
    assert [each[:2] for each in seen(balanced, at("east"))][1:] == [("192.0.2.9", 15443)]


FAILOVER = """
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec: {host: web, trafficPolicy: {outlierDetection: {}}}
"""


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
    there = [entry(f"b{at}", f"10.2.0.{at}", f"serviceAccount: web, locality: moon/{'abbb'[at]}") for at in range(4)]
    text = SERVICE + "".join(there) + settings(east=EAST, west=WEST) + rule
    labels = ((NETWORK, "east"), *((("istio-locality", here.replace("/", ".")),) if here else ()))
    found = endpoints(compiled(text, ProxyAttributes(labels=labels)), WEB)
    assert [each.host for each in found] == ["192.0.2.2", "192.0.2.3"]
    assert (found[0].locality, found[0].priority, 2 * found[0].weight) == expected


def test_workloads_of_a_headless_service_are_called_by_their_own_addresses() -> None:
    headless = BOTH.replace("spec: {selector: {app: web}", "spec: {clusterIP: None, selector: {app: web}")
    assert seen(headless, at("east")) == [("10.1.0.1", 80, 2)]
    alone = headless.replace(HERE, "")
    assert [host for host, _, _ in seen(alone, at("east"))] == ["192.0.2.2", "192.0.2.3"]
