"""Deployments and Pods."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.services import (
    check_application_user,
    check_mesh_networks,
    check_port_names,
    check_service_association,
    conflicting_protocols,
    missing_addresses,
)
from tests.support.builders.analyzers import (
    deployment,
    istio,
    join,
    mesh,
    namespace,
    pod,
    service,
    sorted_findings,
    summaries,
)

APP = deployment("d", "app: a, version: v1")


def test_one_port_with_two_protocols() -> None:
    source = join(
        APP,
        service("one", "{port: 80, protocol: TCP}", selector="app: a"),
        service("two", "{port: 80, protocol: UDP}", selector="version: v1"),
        service("three", "{port: 80, protocol: UDP}", selector="app: other"),
        service("four", "{port: 80, protocol: UDP}", selector="app: a", namespace="elsewhere"),
    )
    [finding] = sorted_findings(check_service_association, source)
    assert (finding.code, finding.resource, finding.origin.line) == ("IST0116", "Deployment default/d", 3)
    assert "default/one, default/two" in finding.message
    assert "three" not in finding.message


def test_one_target_port_from_two_ports() -> None:
    source = join(
        APP,
        service("one", "{port: 80, targetPort: 8080}", selector="app: a"),
        service("two", "{port: 81, targetPort: 8080}", selector="app: a"),
        service("three", "{port: 82}", selector="app: a"),
    )
    [finding] = sorted_findings(check_service_association, source)
    assert finding.code == "IST0137"
    assert "80, 81" in finding.message


def test_services_that_agree() -> None:
    port = "{port: 80, targetPort: 8080}"
    assert summaries(check_service_association, APP, *(service(each, port, selector="app: a") for each in "ab")) == []


def test_pods_outside_the_mesh_are_nobodys_business() -> None:
    services = [service(each, f"{{port: 80, protocol: {each.upper()}}}", selector="app: a") for each in ("tcp", "udp")]
    assert len(summaries(check_service_association, APP, *services)) == 1
    assert summaries(check_service_association, APP, namespace("default"), *services) == []
    assert (
        len(summaries(check_service_association, APP, namespace("default", "istio-injection: enabled"), *services)) == 1
    )
    out = deployment("d", "app: a, sidecar.istio.io/inject: 'false'")
    assert summaries(check_service_association, out, *services) == []
    into = deployment("d", "app: a", pod_metadata="annotations: {sidecar.istio.io/inject: 'true'}")
    assert len(summaries(check_service_association, into, namespace("default"), *services)) == 1


def test_a_waypoint_has_ports_of_its_own() -> None:
    waypoint = APP.replace("name: d,", "name: d, labels: {gateway.istio.io/managed: istio.io-mesh-controller},")
    services = [service(each, f"{{port: 80, protocol: {each.upper()}}}", selector="app: a") for each in ("tcp", "udp")]
    assert summaries(check_service_association, waypoint, *services) == []


AS_PROXY = "securityContext: {runAsUser: 1337}"


def test_the_proxys_user() -> None:
    containers = (
        f"containers: [{{name: a, image: a}}, {{name: b, image: b, {AS_PROXY}}}, {{name: c, image: c, {AS_PROXY}}}]"
    )
    source = join(pod("p", spec=AS_PROXY), pod("q", spec=containers), deployment("d", "a: b", spec=containers))
    found = sorted_findings(check_application_user, source)
    assert [(each.code, each.resource) for each in found] == [
        ("IST0144", "Pod default/p"),
        ("IST0144", "Pod default/q"),
        ("IST0144", "Deployment default/d"),
    ]
    assert found[1].message.startswith('the container "b" and the container "c" run as')


def test_who_may_be_the_proxys_user() -> None:
    proxy = f"containers: [{{name: istio-proxy, image: a, {AS_PROXY}}}]"
    other = "securityContext: {runAsUser: 1338}"
    istiod = pod("r", "istio: pilot", spec=AS_PROXY)
    alone = pod("s", "sidecar.istio.io/inject: 'false'", spec=AS_PROXY)
    assert summaries(check_application_user, pod("p", spec=proxy), pod("q", spec=other), istiod, alone) == []


NETWORKS = "networks:\n  one:\n    endpoints:\n    - fromRegistry: %s\n    - fromCidr: 10.0.0.0/8\n"
SECRET = """
apiVersion: v1
kind: Secret
metadata: {name: s, namespace: istio-system, labels: {istio/multiCluster: "true"}}
stringData: {far: kubeconfig}
"""


def test_clusters() -> None:
    unknown = mesh("rootNamespace: istio-system", NETWORKS % "far")
    assert summaries(check_mesh_networks, unknown) == ["IST0126 MeshNetworks istio-system/meshnetworks 11"]
    assert summaries(check_mesh_networks, unknown, SECRET) == []
    unlabelled = SECRET.replace('"true"', '"false"')
    assert len(summaries(check_mesh_networks, unknown, unlabelled)) == 1
    assert summaries(check_mesh_networks, mesh("rootNamespace: istio-system", NETWORKS % "Kubernetes")) == []
    assert summaries(check_mesh_networks, mesh("rootNamespace: istio-system")) == []


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize(
    ("port", "good"),
    [
        ("name: http", True),
        ("name: http-web", True),
        ("name: HTTP2-web", True),
        ("name: grpc-web-x", True),
        ("name: tcp", True),
        ("name: udp-dns", True),
        ("name: http_proxy", True),
        ("name: web", False),
        ("name: httpweb", False),
        ("targetPort: 1", False),
        ("name: web, appProtocol: http", True),
        ("name: http, appProtocol: mine", False),
        ("name: mesh, appProtocol: hbone", False),
        ("name: web, appProtocol: http-mine", True),
        ("name: web, appProtocol: grpc-web", True),
        ("name: web, appProtocol: kubernetes.io/h2c", True),
        ("name: web, appProtocol: kubernetes.io/other", False),
        ("name: web, protocol: UDP", True),
    ],
)
def test_names(port: str, good: bool) -> None:
    assert summaries(check_port_names, service("s", f"{{port: 8080, {port}}}")) == (
        [] if good else ["IST0118 Service default/s 4"]
    )


def test_ports_whose_number_says_enough() -> None:
    assert summaries(check_port_names, service("s", "{port: 3306, name: db}")) == []


def test_services_that_are_not_judged() -> None:
    for controller in ("gateway", "mesh", "eastwest"):
        labels = f"labels: {{gateway.istio.io/managed: istio.io-{controller}-controller}}"
        assert summaries(check_port_names, service("s", "{port: 1, name: x}", metadata=labels)) == []
    assert len(
        summaries(
            check_port_names, service("s", "{port: 1, name: x}", metadata="labels: {gateway.istio.io/managed: me}")
        )
    )
    assert summaries(check_port_names, service("s", "{port: 1, name: x}", metadata="labels: {istio: pilot}")) == []
    assert summaries(check_port_names, service("s", "{port: 1, name: x}", metadata="labels: {release: istio}")) == []


@pytest.mark.parametrize(
    ("name", "good"), [("http", True), ("tls-x", True), ("tcp", False), ("tcp-x", True), ("x", False)]
)
def test_aliases(name: str, good: bool) -> None:
    source = service("s", f"{{port: 80, name: {name}}}").replace(
        "spec: {", "spec: {type: ExternalName, externalName: a.example.com, "
    )
    assert summaries(check_port_names, source) == ([] if good else ["IST0150 Service default/s 4"])


def entry(name: str = "e", port: str = "TCP", *, others: str = "", where: str = "default", metadata: str = "") -> str:
    protocol = f", protocol: {port}" if port else ""
    spec = f"{{hosts: [a.example.com], ports: [{{number: 80, name: p{protocol}}}], resolution: DNS{others}}}"
    return istio("ServiceEntry", name, spec, namespace=where, metadata=metadata)


@pytest.mark.parametrize(
    ("port", "needed"), [("TCP", True), ("tcp", True), ("", True), ("HTTP", False), ("TLS", False), ("HTTPS", False)]
)
def test_addresses(port: str, needed: bool) -> None:
    assert summaries(missing_addresses, entry(port=port)) == (["IST0134 ServiceEntry default/e 4"] if needed else [])


def test_addresses_are_given_or_allocated() -> None:
    assert summaries(missing_addresses, entry(others=", addresses: [10.0.0.1]")) == []
    assert summaries(missing_addresses, entry() + "status: {addresses: [{value: 240.240.0.1}]}\n") == []
    assert len(summaries(missing_addresses, entry() + "status: {conditions: []}\n")) == 1
    for allocate in ("ISTIO_META_DNS_AUTO_ALLOCATE", "PILOT_ENABLE_IP_AUTOALLOCATE"):
        both = f"defaultConfig: {{proxyMetadata: {{ISTIO_META_DNS_CAPTURE: 'true', {allocate}: 'true'}}}}"
        assert summaries(missing_addresses, entry(), mesh(both)) == []
    one = "defaultConfig: {proxyMetadata: {ISTIO_META_DNS_CAPTURE: 'true'}}"
    assert len(summaries(missing_addresses, entry(), mesh(one))) == 1
    assert len(summaries(missing_addresses, entry(), mesh("defaultConfig: {}"))) == 1


@pytest.mark.parametrize(
    ("one", "two", "conflict"),
    [
        ("", "", True),
        (", exportTo: ['.']", "", True),
        (", exportTo: ['.']", ", exportTo: ['.']", False),
        (", exportTo: ['.', there]", ", exportTo: ['.']", True),
        (", exportTo: [x]", ", exportTo: [x, z]", True),
    ],
)
def test_protocols(one: str, two: str, conflict: bool) -> None:
    source = join(entry("one", "HTTP", others=one), entry("two", "tcp", others=two, where="there"))
    found = sorted_findings(conflicting_protocols, source)
    expected = ["ServiceEntry default/one", "ServiceEntry there/two"] if conflict else []
    assert [each.resource for each in found] == expected
    assert all(each.code == "IST0177" and "HTTP, TCP" in each.message for each in found)


def test_protocols_that_agree() -> None:
    assert summaries(conflicting_protocols, entry("one", "HTTP"), entry("two", "http")) == []
