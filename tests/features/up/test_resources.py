"""The default resources are strict, cause no finding, and yield to those of the user."""

import re

import attrs
import pytest

from meshd.config.compiler.view import targets_of
from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.documents.source import DEFAULT_RANK, SourceSet, read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader
from meshd.control.sources.sidecars import workloads
from meshd.features.up.resources import default_resources
from tests.support.findings import analyzed, gateway, sidecar

LOADER = Loader()
DEFAULTS = read_entries(LOADER, default_resources(["web", "api"], 15080), "meshd up", DEFAULT_RANK)
REGISTERED = [
    workloads.Workload(
        "default", name, name, attrs.evolve(sidecar(name, 80).registration, address="127.0.0.1", inbound_port=port)
    )
    for name, port in (("web", 1), ("api", 2))
]


def merged(text: str = ""):
    sets = (
        SourceSet("files", read_entries(LOADER, text, "mesh/own.yaml")),
        SourceSet("meshd up", DEFAULTS),
        SourceSet.of("registrations", workloads.documents(REGISTERED)),
    )
    return combine_sources(apply_source_set({}, each) for each in sets)


def test_no_finding_also_while_a_sidecar_is_missing():
    assert analyzed(DEFAULTS, [sidecar("web", 80), gateway()])[1] == ()


def test_no_finding_for_a_policy_of_the_user_with_another_name():
    text = (
        "{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: own, namespace: istio-system},"
    )
    own = read_entries(LOADER, f"{text} spec: {{mtls: {{mode: STRICT}}}}}}", "mesh/own.yaml")
    assert analyzed((*DEFAULTS, *own), [sidecar("web", 80), gateway()])[1] == ()


def test_mutual_tls_is_strict():
    (policy,) = (each for each in merged().documents if each.kind == "PeerAuthentication")
    assert (policy.namespace, policy.resource.mtls.mode.name) == ("istio-system", "STRICT")


def test_the_user_replaces_a_default_and_a_default_replaces_a_registration():
    result = merged("{apiVersion: v1, kind: Service, metadata: {name: api}, spec: {ports: [{name: grpc, port: 80}]}}")
    origins = {each.name: each.origin.file for each in result.documents if each.kind == "Service"}
    assert (origins, result.findings) == ({"api": "mesh/own.yaml", "web": "meshd up"}, ())


def test_a_sidecar_serves_only_its_own_service_although_all_have_the_same_port():
    scope = ProxyAttributes(namespace="default", labels=REGISTERED[0].labels, address="127.0.0.1", app_ports=(80,))
    targets = targets_of(Mesh.of(merged().documents), scope)
    assert [target.service.host for target in targets] == ["web.default.svc.cluster.local"]


@pytest.mark.parametrize(
    ("host", "service"),
    [
        ("web.localhost", "web"),
        ("WEB.localhost:15080", "web"),
        ("localhost:15080", "web"),
        ("127.0.0.1:15080", "web"),
        ("api.localhost:15080", "api"),
        # A web page can make these names resolve to this machine (DNS rebinding).
        ("web.localhost.example.com", None),
        ("localhost.example.com:15080", None),
        ("127.0.0.1.example.com", None),
        ("web-localhost", None),
        ("127a0b0c1", None),
        ("myweb.localhost", None),
        ("example.com", None),
    ],
)
def test_the_gateway_serves_only_the_names_of_the_services(host, service):
    routes = [each.resource.http[0] for each in merged().documents if each.kind == "VirtualService"]
    matching = [rule for rule in routes if re.fullmatch(rule.match[0].authority.regex, host)]
    assert [rule.route[0].destination.host for rule in matching] == ([service] if service else [])
