"""The single settings of converted gateways, and the messages about omitted ones."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from meshd.features.mixer.migration.converter import Text
from meshd.features.mixer.migration.operator.values import convert_to_values


def convert(*specs, beside_istio=False):
    """The values, and the messages."""
    texts = [Text(f"{index}.yaml", f"kind: IstioOperator\nspec: {spec}\n") for index, spec in enumerate(specs)]
    conversion = convert_to_values(texts, beside_istio=beside_istio)
    return conversion.documents[0], conversion.notes


def ingress(*gateways):
    return "{components: {ingressGateways: [" + ", ".join(gateways) + "]}}"


def helm_values(fields):
    return "{values: {gateways: {istio-ingressgateway: {" + fields + "}}}}"


def messages(*specs, beside_istio=False):
    """The message for each field in ``spec``, by the last part of its path."""
    notes = convert(*specs, beside_istio=beside_istio)[1]
    return {note.resource.rpartition(".")[2]: str(note) for note in notes if note.resource != "spec"}


def test_empty_fields_are_not_named_and_a_list_is_named_once_with_its_file():
    found = messages("{a: null, b: {}, c: [], d: [1, 2], components: {pilot: ''}}", "{profile: default}")
    assert set(found) == {"d", "pilot"}
    assert found["d"].startswith("0.yaml:2")
    assert not messages("{a: null}") | messages(helm_values("name: ''"))


@pytest.mark.parametrize(
    ("gateway", "helm", "field", "reason"),
    [
        ("{k8s: {service: {clusterIP: 10.0.0.1}}}", "", "clusterIP", "still uses it"),
        ("{enabled: true}", "loadBalancerIP: 10.0.0.1", "loadBalancerIP", "still uses it"),
        ("{k8s: {service: {ports: [{port: 80, nodePort: 30080}]}}}", "", "nodePort", "still uses it"),
        ("{k8s: {serviceAnnotations: {a: b}}}", "", "serviceAnnotations", "both gateways"),
    ],
)
def test_an_address_is_reported_only_beside_istio(gateway, helm, field, reason):
    specs = ingress(gateway), helm_values(helm)
    assert reason in messages(*specs, beside_istio=True)[field]
    assert not messages(*specs)


@pytest.mark.parametrize(
    ("gateway", "helm", "field", "reason"),
    [
        ("{k8s: {overlays: [kind: Service]}}", "", "overlays", "instead of LoadBalancer"),
        ("{enabled: true}", "name: web", "name", "under `components`"),
        ("{enabled: false}", "", "ingressGateways[0]", "is disabled"),
        ("{enabled: false}", "type: NodePort", "istio-ingressgateway", "no gateway uses"),
        ("{label: {topology.istio.io/network: a}}", "", "ingressGateways[0]", "east-west"),
    ],
)
def test_an_omitted_part_of_a_gateway_has_its_reason(gateway, helm, field, reason):
    assert reason in messages(ingress(gateway), helm_values(helm))[field]


def test_a_patched_service_keeps_its_source_ranges_and_the_message_has_the_remedy():
    spec = ingress("{k8s: {service: {loadBalancerSourceRanges: [10.0.0.0/8]}, overlays: [kind: Service]}}")
    assert convert(spec)[0]["gateway"]["serviceSpec"] == {"loadBalancerSourceRanges": ["10.0.0.0/8"]}
    assert "change it back, or remove" in messages(spec)["overlays"]


def test_a_patch_does_not_change_the_type_of_a_private_service():
    assert "instead of" not in str(messages(ingress("{k8s: {service: {type: ClusterIP}, overlays: [kind: Service]}}")))


def test_helm_values_enable_and_place_a_gateway():
    values, _ = convert(
        ingress("{enabled: false, k8s: {nodeSelector: {a: b}}}"), helm_values("enabled: true, nodeSelector: {c: d}")
    )
    assert values["gateway"]["nodeSelector"] == {"a": "b", "c": "d"}
    assert values["gateway"]["podLabels"]["istio"] == "ingressgateway"


def test_a_headless_service_keeps_its_tcp_ports_beside_istio():
    service = "{clusterIP: None, ports: [{port: 443, protocol: UDP}, {port: 80, protocol: TCP}]}"
    gateway = convert(ingress(f"{{k8s: {{service: {service}}}}}"), beside_istio=True)[0]["gateway"]
    assert (gateway["serviceSpec"], gateway["ports"]) == ({"clusterIP": "None"}, [{"port": 80}])


def test_a_port_needs_its_number():
    with pytest.raises(ConfigError, match="`port` is missing"):
        convert(ingress("{k8s: {service: {ports: [name: http]}}}"))


def test_the_default_node_selector_applies_to_gateways():
    assert convert("{values: {global: {defaultNodeSelector: {a: b}}}}")[0]["gateway"]["nodeSelector"] == {"a": "b"}


@pytest.mark.parametrize("enabled", ["true", "false"])
def test_a_helm_value_is_reported_only_if_it_would_disable_the_gateway(enabled):
    found = messages(ingress("{enabled: true}"), helm_values(f"enabled: {enabled}"))
    assert ("enabled" in found) == (enabled == "false")
