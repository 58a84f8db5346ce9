"""What one namespace writes leaves the configuration for the traffic of other namespaces unchanged."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

import meshd.config
from meshd.config.model.proxy import ProxyAttributes
from meshd.envoy.resources import LISTENERS
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND, VIRTUAL_OUTBOUND
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.documents import accepted_documents, problem_lines
from tests.support.builders.gateway_api import route, secret
from tests.support.builders.resources import resource
from tests.support.servers.envoy import translated

API = "gateway.networking.k8s.io/v1"
PORTS = "[{port: 80, name: http}, {port: 443, name: tls}, {port: 5432, name: tcp}]"
SERVICES = "".join(
    resource("Service", name, f"{{clusterIP: 10.0.0.{number}, ports: {PORTS}}}", namespace=namespace)
    for number, (namespace, name) in enumerate([("shop", "db"), ("lab", "double")], 1)
)
ROUTE_PORTS = {"HTTPRoute": 80, "GRPCRoute": 80, "TLSRoute": 443, "TCPRoute": 5432}
OF_SERVICE = 'group: "", kind: Service, name: db, namespace: shop'
OF_ENTRY = "group: networking.istio.io, kind: ServiceEntry, name: db"
WILDCARD_RULE = resource(
    "VirtualService",
    "all",
    "{hosts: ['*.cluster.local'], http: [{timeout: 3s, route: [{destination: {host: db}}]}]}",
    namespace="shop",
)
ONLY_SHOP = resource("Sidecar", "default", "{egress: [{hosts: ['*/db.shop.svc.cluster.local']}]}", namespace="shop")


def mesh_route(kind: str, parent: str, namespace: str = "lab") -> str:
    backend = f"{{name: double, namespace: lab, port: {ROUTE_PORTS[kind]}}}"
    return route(namespace=namespace, parent=parent, kind=kind, to=backend)


def entry(host: str) -> str:
    spec = f"{{hosts: ['{host}'], ports: [{{number: 9, name: tcp, protocol: TCP}}]}}"
    return resource("ServiceEntry", "db", spec, namespace="lab")


def sidecar(text: str, namespace: str) -> Snapshot:
    return compiled(SERVICES + text, ProxyAttributes(namespace=namespace))


@pytest.mark.parametrize("kind", ROUTE_PORTS)
@pytest.mark.parametrize(
    ("others", "parent"),
    [
        ("", OF_SERVICE),
        (WILDCARD_RULE, OF_SERVICE),
        (ONLY_SHOP, OF_SERVICE),
        (entry("db.shop.svc.cluster.local"), OF_ENTRY),
    ],
    ids=["service", "wildcard rule", "sidecar", "entry"],
)
def test_a_route_for_a_foreign_service_changes_only_its_own_callers(kind: str, others: str, parent: str) -> None:
    text = others + mesh_route(kind, parent)
    assert sidecar(text, "shop") == sidecar(others, "shop")
    assert sidecar(text, "web") == sidecar(others, "web")
    if parent == OF_SERVICE:
        assert sidecar(text, "lab") != sidecar(others, "lab")


@pytest.mark.parametrize("kind", ROUTE_PORTS)
def test_a_route_for_a_wildcard_does_not_take_the_services_of_others(kind: str) -> None:
    def calls_to_db(text: str) -> list[object]:
        snapshot = sidecar(WILDCARD_RULE + entry("*.shop.svc.cluster.local") + text, "web")
        hosts = (host for table in snapshot.route_tables for host in table.virtual_hosts)
        found = [each for each in (*hosts, *snapshot.listeners) if re.search(r"db\.shop|10\.0\.0\.1", each.name)]
        assert len(found) > 2
        return found

    assert calls_to_db(mesh_route(kind, OF_ENTRY)) == calls_to_db("")


@pytest.mark.parametrize("kind", ROUTE_PORTS)
def test_a_route_for_its_own_service_changes_all_callers(kind: str) -> None:
    assert sidecar(mesh_route(kind, OF_SERVICE, "shop"), "web") != sidecar("", "web")


def site(namespace: str, backend: str, *, has_certificate: bool = True) -> str:
    """A Gateway on the shared gateway, with a route to a backend, and TLS to the service of its namespace."""
    tls = ", tls: {backend: {clientCertificateRef: {name: cert}}}" * has_certificate
    listener = f"{{name: http, port: 80, protocol: HTTP, hostname: {namespace}.test}}"
    text = resource(
        "Gateway", "edge", f"{{gatewayClassName: istio, listeners: [{listener}]{tls}}}", api=API, namespace=namespace
    )
    target = f"{{group: '', kind: Service, name: {'db' if namespace == 'shop' else 'double'}}}"
    policy = f"{{targetRefs: [{target}], validation: {{hostname: a.test, wellKnownCACertificates: System}}}}"
    text += resource("BackendTLSPolicy", "tls", policy, api=API, namespace=namespace)
    return text + route(namespace=namespace, to=f"{{{backend}, port: 80}}") + secret(namespace)


def client_certificates(text: str) -> dict[str, str]:
    clusters = compiled(SERVICES + text, GATEWAY).clusters
    return {each.name.rpartition("|")[2].partition(".")[0]: each.tls.credential for each in clusters if each.tls}


@pytest.mark.parametrize("has_certificate", [True, False])
def test_a_gateway_chooses_the_client_certificate_only_for_its_own_backends(has_certificate: bool) -> None:
    shop, own = (
        site("shop", "name: db", has_certificate=has_certificate),
        "kubernetes-gateway://shop/cert" * has_certificate,
    )
    assert client_certificates(shop + site("lab", "name: double")) == {
        "db": own,
        "double": "kubernetes-gateway://lab/cert",
    }
    by_name = "group: networking.istio.io, kind: Hostname, name: db.shop.svc.cluster.local"
    assert client_certificates(shop + site("lab", by_name)) == {"db": own}


def annotation_names() -> list[str]:
    """All annotations and labels that the compiler's source names, and those that Istio uses internally."""
    sources = (path.read_text() for path in Path(meshd.config.__file__).parent.rglob("*.py"))
    names = {name for source in sources for name in re.findall(r'"([a-z0-9.]+\.(?:io|dev)/[A-Za-z][\w-]{2,})"', source)}
    return sorted(names | {"internal.istio.io/backend-certificate", "internal.istio.io/parent-gateway-namespace"})


@pytest.mark.slow
@pytest.mark.parametrize("value", ["kubernetes-gateway://shop/cert", "shop", "edge", "true"])
def test_no_annotation_of_a_gateway_changes_the_sites_of_others(value: str) -> None:
    def shared_gateway(annotations: dict[str, str]) -> tuple[object, ...]:
        server = {"port": {"number": 81, "name": "http", "protocol": "HTTP"}, "hosts": ["lab.test"]}
        metadata = {"name": "a", "namespace": "lab", "annotations": annotations}
        spec = {"selector": {"istio": "ingressgateway"}, "servers": [server]}
        written = {"apiVersion": "networking.istio.io/v1", "kind": "Gateway", "metadata": metadata, "spec": spec}
        text = f"{SERVICES}{site('shop', 'name: db', has_certificate=False)}\n---\n{json.dumps(written)}"
        snapshot = compiled(text, GATEWAY)
        listeners = [each for each in snapshot.listeners if each.port == 80]
        return listeners, snapshot.clusters, snapshot.secrets

    names = [name for name in annotation_names() if name != "meshd.dev/https-redirect-code"]
    expected = shared_gateway({})
    assert [name for name in names if shared_gateway({name: value}) != expected] == []


NOT_ON_DOCUMENTS = {"meshd.dev/proxy", "meshd.dev/values-hash", "meshd.dev/http"}
"""The chart and the injection write the first two on the objects of a cluster. The last is an ``appProtocol``."""


@pytest.mark.slow
def test_a_document_cannot_set_what_only_registrations_may_say() -> None:
    """A new mark of a source fails here until it is in ``INTERNAL_MARKS``, or the manual describes it."""
    package = Path(meshd.config.__file__).parent.parent
    sources = (*package.glob("config/model/**/*.py"), *package.glob("control/sources/**/*.py"))
    marks = {name for path in sources for name in re.findall(r'= "(meshd\.dev/[a-z-]+)"', path.read_text())}
    manual = "".join(path.read_text() for path in package.parent.glob("docs/**/*.md"))
    internal = marks - set(re.findall(r"meshd\.dev/[a-z-]+", manual)) - NOT_ON_DOCUMENTS
    assert len(internal) > 5
    written = dict.fromkeys((*internal, "team"), "1")
    metadata = {"name": "a", "labels": written, "annotations": written}
    entry = {"apiVersion": "networking.istio.io/v1", "kind": "WorkloadEntry", "spec": {"address": "10.0.0.1"}}
    [document] = accepted_documents(json.dumps(entry | {"metadata": metadata}))
    assert (dict(document.labels), dict(document.annotations)) == ({"team": "1"}, {"team": "1"})


def test_a_gateway_cannot_claim_the_namespace_of_other_proxies() -> None:
    proxies = resource("Service", "edge", "{selector: {app: edge}, ports: [{port: 80, name: http}]}", namespace="shop")
    proxy = ProxyAttributes(kind="gateway", namespace="shop", labels=(("app", "edge"),))
    written = """
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: a
  namespace: %s
  annotations:
    internal.istio.io/gateway-service: edge.shop.svc.cluster.local
    internal.istio.io/parent-gateway-namespace: shop
spec: {servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: [a.test]}]}
"""
    assert compiled(proxies + written % "shop", proxy).listeners
    assert not compiled(proxies + written % "lab", proxy).listeners


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        ("DestinationRule", "{host: double, trafficPolicy: {tls: {mode: MUTUAL, credentialName: 'NAME'}}}"),
        *(
            ("Gateway", f"{{servers: [{{port: {{number: 443, name: a, protocol: HTTPS}}, hosts: [a.test], tls: {{mode: SIMPLE, {field}}}}}]}}")
            for field in ("credentialName: 'NAME'", "credentialNames: [a, 'NAME']")
        ),
    ],
)  # fmt: skip
def test_no_resource_can_name_the_key_of_another_namespace(kind: str, spec: str) -> None:
    def errors(owner: str) -> list[str]:
        text = resource(kind, "a", spec.replace("NAME", f"kubernetes-gateway://{owner}/cert"), namespace="lab")
        return [line for line in problem_lines(text) if line.startswith("error")]

    [error] = errors("shop")
    assert "is in another namespace" in error
    assert not errors("lab")


@pytest.mark.parametrize("addresses", [[], ["127.0.0.1"]])
def test_a_service_with_a_port_of_envoy_does_not_displace_its_listeners(addresses: list[str]) -> None:
    bound = {VIRTUAL_INBOUND: ("", 16006), VIRTUAL_OUTBOUND: ("127.0.0.1", 16001)}
    ports = [{"number": number, "name": f"tcp-{number}", "protocol": "TCP"} for number in (16006, 16001, 16002)]
    spec = {"hosts": ["a.test"], "addresses": addresses, "ports": ports, "resolution": "DNS"}
    snapshot = sidecar(resource("ServiceEntry", "a", spec, namespace="lab"), "shop")
    listeners = json.loads(translated(snapshot, "/run", addresses=bound).others[LISTENERS].body)["resources"]
    sockets = [listener["address"]["socket_address"] for listener in listeners]
    places = [(each["address"].replace("::", "0.0.0.0"), each["port_value"]) for each in sockets]
    assert len(set(places)) == len(places)
    assert bound.keys() <= {listener["name"] for listener in listeners}
    assert 16002 in {port for _, port in places}
