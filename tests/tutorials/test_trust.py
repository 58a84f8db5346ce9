"""The pages that install the mesh again. They remove the shared pods, so this file runs last."""

from __future__ import annotations

import re

import pytest

from tests.support.builders.pki import make_ca
from tests.tutorials.cluster import SYSTEM

pytestmark = [pytest.mark.corpus, pytest.mark.timeout(900)]


@pytest.fixture
def cluster(loaded):
    loaded.uninstall()
    return loaded


def test_plug_in_ca(cluster):
    """The page also expects the root in the chain."""
    ca = make_ca().intermediate()
    files = {"ca-cert": ca.pem, "ca-key": ca.key_pem, "root-cert": ca.root_pem, "cert-chain": ca.pem + ca.root_pem}
    for name, text in files.items():
        (cluster.directory / f"{name}.pem").write_text(text)
    cluster.run(f"{SYSTEM} create secret generic cacerts --from-file={','.join(f'{name}.pem' for name in files)}")
    cluster.install()
    cluster.put("PeerAuthentication", "bar/default", "mtls: {mode: STRICT}")
    cluster.deploy("bar/httpbin", "bar/curl")
    cluster.status("httpbin:8000/ip", 200, "bar")
    command = "kubectl -n bar exec deploy/curl -c istio-proxy -- openssl s_client -showcerts -connect httpbin.bar:8000"
    leaf, *chain = re.findall(r"(?s)-----BEGIN CERT.*?END CERTIFICATE-----\n", cluster.expect(command, "BEGIN CERT"))
    assert "OK" in cluster.run("openssl verify -CAfile cert-chain.pem", leaf)
    assert chain == [ca.pem]


def test_trust_domain_migration(cluster):
    cluster.install("--set meshConfig.trustDomain=old-td")
    spec = (
        "{selector: {matchLabels: {app: httpbin}}, rules: [{from: [{source: {principals: [old-td/ns/foo/sa/curl]}}]}]}"
    )
    cluster.put("AuthorizationPolicy", "httpbin", spec)
    cluster.deploy("httpbin", "curl", "foo/curl")

    def results(allowed):
        cluster.status("httpbin.default:8000/ip", allowed, "foo")
        cluster.status("httpbin.default:8000/ip", 403, "default")

    results(200)
    cluster.install("--set meshConfig.trustDomain=new-td")
    for namespace in ("default", "foo"):
        cluster.run(f"kubectl -n {namespace} delete pods --all --now; kubectl -n {namespace} rollout status deployment")
    results(403)
    cluster.install("--set meshConfig.trustDomain=new-td --set 'meshConfig.trustDomainAliases={old-td}'")
    results(200)
    cluster.run("kubectl delete authorizationpolicy httpbin")
    # A new gateway may have got its certificate from the old control plane.
    cluster.patch_gateway({"metadata": {"annotations": {"restarted": "true"}}})
    cluster.publish("httpbin")
