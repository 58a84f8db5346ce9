"""BackendTLSPolicies from YAML to the handshake: to whom a gateway sends requests, and to whom it does not."""

from __future__ import annotations

import textwrap

import pytest
import trio

from meshd.app.proxy.sources.files import MeshSecrets
from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.certs.tls.servers import gateway_server
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.proxy.tls.handshakes import TlsKeys
from meshd.proxy.tls.provider import MeshTls
from tests.support.builders.documents import documents
from tests.support.builders.pki import make_crl
from tests.support.builders.tls import CA, OTHER_CA, IdentityHolder, issue
from tests.support.mesh.engine import EPOCH, RunningProxy

EDGE = ProxyAttributes(kind="gateway", namespace="istio-system", labels=(("istio", "ingressgateway"),))
TEXT = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec:
  gatewayClassName: istio
  listeners: [{name: http, port: 80, protocol: HTTP}]
  tls: {backend: {clientCertificateRef: {name: edge}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r, namespace: shop}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: pay, port: 443}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: pay, namespace: shop}
spec: {ports: [{port: 443, name: secure}, {port: 444, name: other}]}
---
apiVersion: v1
kind: Endpoints
metadata: {name: pay, namespace: shop}
subsets: [{addresses: [{ip: 10.0.0.9}], ports: [{port: 443, name: secure}, {port: 444, name: other}]}]
---
"""
POLICY = """
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: p, namespace: shop}
spec: {targetRefs: [{group: "", kind: Service, name: pay, sectionName: secure}], validation: {%s}}
"""
OURS, THEIRS = (f"caCertificateRefs: [{{group: '', kind: ConfigMap, name: {name}}}]" for name in ("ours", "theirs"))
WEB = issue(None, dns=["pay.example"], uris=["https://pay"])


def block(text: str) -> str:
    return textwrap.indent(text, "    ").strip()


def mesh(policy: str) -> Mesh:
    shown = issue(None, dns=["edge"])
    maps = "".join(
        f"---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, namespace: shop}}\n"
        f"data:\n  ca.crt: |\n    {block(roots)}\n"
        for name, roots in (("ours", CA.root_pem), ("theirs", OTHER_CA.root_pem), ("lists", CA.root_pem))
    )
    maps += f"  ca.crl: |\n    {block(make_crl(CA, WEB, next_update=EPOCH + 600))}\n"
    secret = (
        "---\napiVersion: v1\nkind: Secret\nmetadata: {name: edge, namespace: shop}\n"
        f"stringData:\n  tls.crt: |\n    {block(shown.chain_pem)}\n  tls.key: |\n    {block(shown.key_pem)}\n"
    )
    return Mesh.of(documents(TEXT + POLICY % policy + maps + secret))


@pytest.mark.parametrize(
    ("validation", "status"),
    [
        (f"hostname: pay.example, {OURS}", 200),
        (f"hostname: other.example, {OURS}", 503),
        (f"hostname: pay.example, {THEIRS}", 503),
        (f"hostname: pay.example, {THEIRS[:-1]}, {OURS.partition('[')[2]}", 200),
        ("hostname: pay.example, caCertificateRefs: [{group: '', kind: ConfigMap, name: gone}]", 503),
        ("hostname: pay.example, caCertificateRefs: [{group: '', kind: Pod, name: ours}]", 503),
        ("hostname: pay.example, wellKnownCACertificates: System", 503),
        (f"hostname: pay.example, {OURS[:-1]}, {{group: '', kind: ConfigMap, name: lists}}]", 503),
        (f"hostname: sni.example, {OURS}, subjectAltNames: [{{type: Hostname, hostname: pay.example}}]", 200),
        (f"hostname: sni.example, {OURS}, subjectAltNames: [{{type: URI, uri: 'https://pay'}}]", 200),
        (f"hostname: pay.example, {OURS}, subjectAltNames: [{{type: URI, uri: 'https://other'}}]", 503),
    ],
)
async def test_only_who_shows_the_right_certificate_gets_requests(
    nursery: trio.Nursery, autojump_clock: object, validation: str, status: int
) -> None:
    """And it is shown the gateway's."""
    documents_, keys = mesh(validation), IdentityHolder(None)
    contexts = TlsContexts(keys, wall_clock=lambda: EPOCH + trio.current_time())
    snapshot = compile_snapshot(documents_, EDGE)
    tls = MeshTls(lambda: TlsKeys(contexts, keys, MeshSecrets(EDGE, documents_), read_file=str))
    harness = await RunningProxy.start(nursery, snapshot, tls=tls)
    backend = await harness.upstream(
        "10.0.0.9:443",
        context=lambda: gateway_server(
            contexts,
            Credential(WEB.chain_pem, WEB.key_pem),
            client_roots_pem=CA.root_pem,
            require_client_certificate=True,
        ),
    )
    assert (await harness.get()).status == status
    assert len(backend.requests) == (1 if status == 200 else 0)
