"""With ``--secret-rbac``, the Roles in a real API server decide which proxies get private keys."""

from __future__ import annotations

import socket
import ssl
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.support.builders.pki import make_ca
from tests.support.servers.kubernetes import chart_account, gateway_api_object, needs_kubernetes
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, finished, running, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs_kubernetes]

RBAC = "/apis/rbac.authorization.k8s.io/v1"
ISTIO = "networking.istio.io/v1"
HOST = "vault.example.com"


def grant(cluster, account):
    subjects = [{"kind": "ServiceAccount", "namespace": "default", "name": account}]
    role = {"kind": "Role", "name": "list-secrets"}
    cluster.create(f"{RBAC}/namespaces/default/rolebindings", f"{account}-secrets", roleRef=role, subjects=subjects)


def configure(cluster, ca, port):
    """Gateways that need a client certificate, and a DestinationRule for the one at ``port``."""

    def put(kind, plural, **spec):
        cluster.create(f"/apis/{ISTIO}/namespaces/default/{plural}", "vault", apiVersion=ISTIO, kind=kind, spec=spec)

    cluster.define_kinds("gateway.networking.k8s.io", "networking.istio.io")
    identity = ca.issue(dns=[HOST])
    data = {"tls.crt": identity.chain_pem, "tls.key": identity.key_pem, "ca.crt": ca.pem}
    cluster.create("/api/v1/namespaces/default/secrets", "vault", stringData=data)
    tls = {"mode": "MUTUAL", "credentialName": "vault"}
    https = {"name": "https", "protocol": "HTTPS"}
    put(
        "Gateway",
        "gateways",
        selector={"serves": "vault"},
        servers=[{"port": https | {"number": 8443}, "hosts": [HOST], "tls": tls}],
    )
    put(
        "VirtualService",
        "virtualservices",
        hosts=[HOST],
        gateways=["vault"],
        http=[{"directResponse": {"status": 200}}],
    )
    ports = [{"number": 80, "name": "http", "protocol": "HTTP", "targetPort": port}]
    put(
        "ServiceEntry",
        "serviceentries",
        hosts=[HOST],
        ports=ports,
        resolution="STATIC",
        endpoints=[{"address": "127.0.0.1"}],
    )
    selector, policy = {"matchLabels": {"app": "curl"}}, {"tls": tls | {"sni": HOST}}
    put("DestinationRule", "destinationrules", host=HOST, workloadSelector=selector, trafficPolicy=policy)
    listener = https | {"port": 8443, "tls": {"certificateRefs": [{"name": "vault"}]}}
    cluster.apply(gateway_api_object("Gateway", "web", gatewayClassName="meshd", listeners=[listener]))
    rules = [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["list"]}]
    cluster.create(f"{RBAC}/namespaces/default/roles", "list-secrets", rules=rules)


def has_key(ca, port):
    context = ssl.create_default_context(cadata=ca.pem)
    try:
        with socket.create_connection(("127.0.0.1", port), 60) as raw, context.wrap_socket(raw, server_hostname=HOST):
            return True
    except OSError:
        return False


def status_through(port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", f"http://{HOST}/")
        return connection.getresponse().status


@pytest.mark.undisturbed(reason="it changes its cluster until the end")
def test_a_key_needs_a_role(cluster, tmp_path):
    ca, ports = make_ca(), {name: free_port() for name in ("edge", "web-meshd", "other", "curl")}
    configure(cluster, ca, ports["edge"])
    flags = ("--store", f"kubernetes://{chart_account(cluster)}", "--secret-rbac", "--secret-reader", "default/edge")
    with running_control(tmp_path, *flags, "--proxy-image", "meshd:test") as control, ExitStack() as stack:

        def start(account, *arguments):
            identity = ("--namespace", "default", "--service-account", account)
            return stack.enter_context(running(tmp_path, *arguments, *identity, *QUIET, forked=True))

        for name in ("edge", "web-meshd", "other"):
            label = "gateway.networking.k8s.io/gateway-name=web" if name == "web-meshd" else "serves=vault"
            start(name, "gateway", "--label", label, "--port", f"8443=127.0.0.1:{ports[name]}").wait_for("INFO ready")
        start("curl", "sidecar", "--service", "curl", "--outbound", f"127.0.0.1:{ports['curl']}").wait_for("INFO ready")
        until(lambda: has_key(ca, ports["edge"]))
        until(lambda: has_key(ca, ports["web-meshd"]))
        for name in ("curl", "other"):
            control.wait_for(f"--role=list-secrets --serviceaccount=default:{name}")
        assert status_through(ports["curl"]) == 503
        grant(cluster, "curl")
        until(lambda: status_through(ports["curl"]) == 200)
        assert not has_key(ca, ports["other"])
        _, output = finished(tmp_path, "check")
        assert "--serviceaccount=default:other" in output
        assert "--serviceaccount=default:curl" not in output
        assert "Secret default/vault" in output
        assert "tls.crt" not in output
