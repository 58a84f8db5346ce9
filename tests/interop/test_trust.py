"""Real gateways with each data plane: revoked clients and clients' addresses."""

from __future__ import annotations

import http.client
import json
import ssl
from contextlib import closing

import pytest

from tests.support.builders.pki import load_identity, make_ca, make_crl
from tests.support.servers.envoy import envoy_path
from tests.support.system.programs import PATIENCE, answering, needs_linux, replace_file, running_gateway, until

pytestmark = [pytest.mark.slow, needs_linux]


@pytest.fixture(params=["workers", "envoy"])
def data_plane(request):
    return ("--workers", "2") if request.param == "workers" else ("--envoy", envoy_path(), "--workers", "1")


def status(connection, headers=None):
    try:
        connection.request("GET", "/", headers=headers or {})
        response = connection.getresponse()
        response.read()
    except (OSError, http.client.HTTPException):
        connection.close()
        return 0
    return response.status


@pytest.mark.parametrize("source", ["Secret", pytest.param("file", marks=pytest.mark.long)])
def test_a_revoked_client_loses_its_connection(tmp_path, data_plane, source):
    ca = make_ca()
    server, ann, bob = (ca.issue(dns=[name]) for name in ("site", "ann", "bob"))

    def config(roots):
        data = {"tls.crt": server.chain_pem, "tls.key": server.key_pem, "ca.crt": roots}
        tls = {"credentialName": "site"}
        if source == "file":
            for name, text in data.items():
                (tmp_path / name).write_text(text)
            paths = (str(tmp_path / name) for name in data)
            tls, data = dict(zip(("serverCertificate", "privateKey", "caCertificates"), paths, strict=True)), {}
        gateway = answering(8080).replace("HTTP}", "HTTPS}\n    tls: " + json.dumps({"mode": "MUTUAL", **tls}))
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "site", "namespace": "istio-system"}}
        return f"{gateway}---\n{json.dumps(secret | {'stringData': data})}"

    def client(identity):
        context = load_identity(ssl.create_default_context(cadata=ca.pem), identity)
        context.check_hostname = False
        return closing(http.client.HTTPSConnection(address, context=context, timeout=PATIENCE))

    with (
        running_gateway(tmp_path, *data_plane, "--drain-timeout", "0.1", config=config(ca.pem)) as (_, address, _),
        client(ann) as of_ann,
        client(bob) as of_bob,
        client(bob) as idle,
    ):
        assert (status(of_ann), status(of_bob), status(idle)) == (200, 200, 200)
        replace_file(tmp_path / "ingress.yaml", config(ca.pem + make_crl(ca, bob)))
        until(lambda: status(of_bob) == 0)
        assert (status(of_ann), status(of_ann)) == (200, 200)
        replace_file(tmp_path / "ingress.yaml", config("" if source == "Secret" else make_ca("other").pem))
        until(lambda: status(of_ann) == 0)
        if "--envoy" in data_plane:
            # Envoy cannot close an idle connection.
            assert status(idle) == 421
        replace_file(tmp_path / "ingress.yaml", config(ca.pem))
        until(lambda: status(of_ann) == 200)


BLOCK = """---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: block, namespace: istio-system}
spec: {action: DENY, rules: [{from: [{source: {remoteIpBlocks: [192.0.2.1, "2001:db8::1"]}}]}]}
"""
FORWARDED = {
    "192.0.2.1, 10.0.0.1": 403,
    "192.0.2.1:50123,10.0.0.1:443": 403,
    "10.0.0.2, \xff, 192.0.2.1:1 , 10.0.0.1": 403,
    "[2001:db8::1]:50123, 10.0.0.1": 403,
    "[2001:db8::1], 10.0.0.1": 403,
    "2001:db8::1, 10.0.0.1": 403,
    "2001:db8::1:50123, 10.0.0.1": 403,
    "2001:db8::1:80, 10.0.0.1": 200,
    "192.0.2.1:1, 192.0.2.2:1, 192.0.2.1:1": 200,
    "192.0.2.1:1": 200,
}


def test_an_address_with_a_port_counts_as_the_address(tmp_path, data_plane):
    flags = (*data_plane, "--proxy-config", "gatewayTopology: {numTrustedProxies: 2}")
    with (
        running_gateway(tmp_path, *flags, config=answering(8080) + BLOCK) as (_, address, _),
        closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection,
    ):
        assert status(connection) == 200
        assert {value: status(connection, {"x-forwarded-for": value}) for value in FORWARDED} == FORWARDED
