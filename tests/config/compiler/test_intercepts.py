"""What each proxy gets of an intercept."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.discovery.tunnels import MeshTunnels, TunnelRoute
from meshd.config.model.intercepts import InterceptLease, lease_documents
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Origin
from meshd.control.intercepts.sites import site_urls
from meshd.protocol.messages.intercepts import InterceptName
from tests.support.builders.documents import documents

LEASE = InterceptLease("staging", "api", 0, "ann", "a" * 24, "api", "100::1", 15006)
LABELS = (("app", "api"), ("meshd.dev/intercept", "true"))
API = ProxyAttributes(namespace="staging", service_account="api", labels=LABELS, app_ports=(8080, 9090))
LAPTOP = ProxyAttributes(
    namespace="staging",
    service_account="api",
    name=str(InterceptName("api", "ann", LEASE.digest)),
    labels=LABELS,
    address=LEASE.host,
    app_ports=(80,),
    tunnel=True,
    intercept=True,
)
SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: api, namespace: staging}
spec: {selector: {app: api}, ports: [{name: http, port: 80, targetPort: 8080}, {name: grpc, port: 9090}]}
"""
FOR_ALL_WORKLOADS = """
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: staging}
spec: {mtls: {mode: DISABLE}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: nothing, namespace: staging}
spec: {}
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: buffer, namespace: staging}
spec:
  configPatches:
  - applyTo: HTTP_FILTER
    match: {context: SIDECAR_INBOUND}
    patch:
      operation: INSERT_FIRST
      value:
        name: envoy.filters.http.buffer
        typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.buffer.v3.Buffer, max_request_bytes: 9}
"""
SITES = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge, namespace: staging}
spec:
  selector: {istio: ingressgateway}
  servers:
  - {port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}
  - {port: {number: 443, name: https, protocol: HTTPS}, hosts: ["*.example.com"], tls: {mode: SIMPLE, credentialName: a}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop, namespace: staging}
spec:
  hosts: [shop.example.com, "*.wild.example.com", plain.test]
  gateways: [edge]
  http:
  - {match: [{uri: {prefix: /v1/}}], route: [{destination: {host: api}}]}
  - {route: [{destination: {host: web.production.svc.cluster.local}}]}
"""


def mesh_with(lease: InterceptLease, text: str = SERVICE) -> Mesh:
    tunnels = MeshTunnels(route=TunnelRoute((("10.0.0.1", 15009),))).to_document("istio-system")
    return Mesh.of((*documents(text), tunnels, *lease_documents((lease,))))


@pytest.mark.parametrize(("port", "diverted"), [(0, ("inbound|8080||", "inbound|9090||")), (80, ("inbound|8080||",))])
def test_a_port_of_the_service_selects_that_of_the_application(port, diverted):
    snapshot = compile_snapshot(mesh_with(attrs.evolve(LEASE, service_port=port)), API)
    assert [each.diverted for each in snapshot.process.intercepts] == [diverted]


def test_another_namespace_knows_the_mark_but_diverts_nothing():
    (intercept,) = compile_snapshot(mesh_with(LEASE), attrs.evolve(API, namespace="production")).process.intercepts
    assert (intercept.digest, intercept.diverted) == (LEASE.digest, ())


def test_an_envoy_keeps_its_configuration():
    scope = attrs.evolve(API, envoy=True)
    assert compile_snapshot(mesh_with(LEASE), scope) == compile_snapshot(Mesh.of(documents(SERVICE)), scope)


def test_a_laptop_accepts_only_http_with_mutual_tls_and_repeats_no_filter():
    snapshot = compile_snapshot(Mesh.of(documents(f"{SERVICE}---{FOR_ALL_WORKLOADS}")), LAPTOP)
    (inbound,) = (each for each in snapshot.listeners if each.name == "virtualInbound")
    (chain,) = inbound.every_chain
    assert (chain.tls.of_the_mesh, chain.http.filters) == (True, ())
    assert [each.callers for each in snapshot.process.intercepts] == [("ns/staging/sa/api",)]


def test_a_resource_of_the_store_is_no_lease():
    (written,) = lease_documents((LEASE,))
    assert Mesh.of((attrs.evolve(written, origin=Origin("lease.yaml")),)).intercepts == ()


def test_links_prefer_https_and_have_the_real_port():
    urls = site_urls(Mesh.of(documents(SITES)), "api.staging.svc.cluster.local", {443: 8443})
    assert urls == ("https://shop.example.com:8443/v1/", "http://plain.test/v1/")
