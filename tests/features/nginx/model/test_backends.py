"""The addresses to which the gateway connects for the backend of an Ingress."""

import pytest

from tests.support.builders.compiled import compiled
from tests.support.builders.resources import resource
from tests.support.mesh.nginx import GATEWAY, SETTING, ingress


def addresses(spec, more="", setting="{}"):
    text = SETTING.replace("{}", setting) + ingress() + "---\n" + resource("Service", "web", spec) + more
    groups = (each for each in compiled(text, GATEWAY).endpoints if "|nginx|" in each.cluster)
    return [(one.host, one.port) for each in groups for one in each.endpoints]


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize("name", ["b.test", "b.test.", "192.0.2.1", "db-0.db.default.svc.cluster.local"])
@pytest.mark.parametrize(
    ("ports", "dialled"),
    [
        ([{"port": 9080, "targetPort": 9002}], 9002),
        ([{"port": 80, "targetPort": 9080}], 9080),
        ([{"port": 9080, "targetPort": "http"}], 9080),
        ([], 9080),
    ],
)
def test_an_external_name_gets_its_target_port(name, ports, dialled):
    assert addresses({"type": "ExternalName", "externalName": name, "ports": ports}) == [(name, dialled)]


@pytest.mark.parametrize("name", ["localhost", "localhost.", "127.0.0.2", "0.0.0.0"])
def test_an_external_name_does_not_lead_to_the_gateway_itself(name):
    assert addresses({"type": "ExternalName", "externalName": name}) == []


def test_external_names_can_be_disabled():
    assert addresses({"type": "ExternalName", "externalName": "b.test"}, setting="{disableSvcExternalName: true}") == []


SLICE = """
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
endpoints: [{addresses: [192.0.2.1], nodeName: far}]
ports: %s
"""
ENDPOINTS = (
    "{apiVersion: v1, kind: Endpoints, metadata: {name: web}, subsets: [{addresses: [{ip: 192.0.2.1}], ports: %s}]}"
)


@pytest.mark.parametrize("listed", [SLICE, ENDPOINTS], ids=["slice", "endpoints"])
@pytest.mark.parametrize(
    ("name", "ports", "dialled"),
    [
        ("a", "[{name: a, port: 1}]", 1),
        ("", "[{name: b, port: 1}]", 1),
        ("a", "[{name: b, port: 1}]", 2),
        ("a", "[]", 2),
    ],
)
def test_the_ports_of_endpoints_need_not_have_the_right_name(listed, name, ports, dialled):
    spec = {"ports": [{"name": name, "port": 9080, "targetPort": 2}]}
    assert addresses(spec, listed % ports) == [("192.0.2.1", dialled)]


def test_pods_of_other_nodes_get_requests():
    spec = {"ports": [{"port": 9080}], "internalTrafficPolicy": "Local"}
    assert addresses(spec, SLICE % "[{port: 1}]") == [("192.0.2.1", 1)]
