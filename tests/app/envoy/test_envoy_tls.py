"""A gateway's servers by TLS: certificates of Secrets and of files, clients with and without, and each its own hosts."""

from __future__ import annotations

import base64
import http.client
import re
import signal
import ssl
from contextlib import closing
from pathlib import Path

import pytest

from meshd.certs.spiffe.svid import Identity
from tests.support.builders.pki import TestCa, make_ca
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import until_connected
from tests.support.system.programs import PATIENCE, Program, needs_linux, running

pytestmark = [pytest.mark.slow, needs_linux]

CONFIG = """
apiVersion: v1
kind: Secret
metadata: {{name: open, namespace: istio-system}}
type: kubernetes.io/tls
data: {{tls.crt: {certificate}, tls.key: {key}}}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {{name: door, namespace: istio-system}}
spec:
  selector: {{istio: ingressgateway}}
  servers:
  - port: {{number: 443, name: open, protocol: HTTPS}}
    hosts: [open.example]
    tls: {{mode: SIMPLE, credentialName: open}}
  - port: {{number: 443, name: closed, protocol: HTTPS}}
    hosts: [closed.example]
    tls: {{mode: MUTUAL, serverCertificate: {folder}/c.pem, privateKey: {folder}/k.pem, caCertificates: {folder}/ca.pem}}
  - port: {{number: 443, name: lost, protocol: HTTPS}}
    hosts: [lost.example]
    tls: {{mode: SIMPLE, credentialName: lost}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: all, namespace: istio-system}}
spec:
  hosts: ["*"]
  gateways: [door]
  http: [{{directResponse: {{status: 200, body: {{string: hello}}}}}}]
"""


@pytest.fixture(params=["meshd", "envoy"])
def carrier(request: pytest.FixtureRequest) -> tuple[str, ...]:
    return () if request.param == "meshd" else ("--envoy", envoy_path(), "--workers", "1")


def write(folder: Path, ca: TestCa) -> Identity:
    """The configuration, with new certificates."""
    shown, own = ca.issue(dns=("open.example",)), ca.issue(dns=("closed.example",))
    (folder / "c.pem").write_text(own.chain_pem)
    (folder / "k.pem").write_text(own.key_pem)
    (folder / "ca.pem").write_text(ca.pem)
    data = {"certificate": shown.chain_pem, "key": shown.key_pem}
    encoded = {name: base64.b64encode(each.encode()).decode() for name, each in data.items()}
    (folder / "ingress.yaml").write_text(CONFIG.format(folder=folder, **encoded))
    return shown


def ask(program: Program, ca: TestCa, name: str, host: str = "", client: Identity | None = None) -> tuple[int, int]:
    """Status, and the certificate's serial number."""
    where = program.wait_for(r"0\.0\.0\.0_443=127\.0\.0\.1:(\d+)")[1]
    context = ssl.create_default_context(cadata=ca.pem)
    if client is not None:
        folder = Path(program.output).parent
        (folder / "client.pem").write_text(client.chain_pem + client.key_pem)
        context.load_cert_chain(folder / "client.pem")
    with closing(http.client.HTTPConnection("127.0.0.1", int(where), timeout=PATIENCE)) as connection:
        connection.connect()
        connection.sock = secured = context.wrap_socket(connection.sock, server_hostname=name)
        connection.request("GET", "/", headers={"host": host or name})
        certificate = secured.getpeercert()
        assert certificate is not None
        return connection.getresponse().status, int(str(certificate["serialNumber"]), 16)


def test_each_server_has_its_own(tmp_path: Path, carrier: tuple[str, ...]) -> None:
    ca = make_ca()
    first = write(tmp_path, ca)
    flags = ("--port", "443=127.0.0.1:0", "--admin", "off", "--health", "off", "--stats", "off")
    with running(tmp_path, "gateway", "--config", str(tmp_path / "ingress.yaml"), *flags, *carrier) as program:
        program.wait_for("INFO ready")
        program.wait_for("WARNING .*the secret kubernetes://lost is missing")
        assert ask(program, ca, "open.example") == (200, int(first.serial, 16))
        assert ask(program, ca, "open.example", "closed.example")[0] == 421, "its clients show certificates"
        assert ask(program, ca, "closed.example", client=ca.issue(dns=("client",)))[0] == 200
        with pytest.raises((ssl.SSLError, OSError, http.client.HTTPException)):
            ask(program, ca, "closed.example")
        with pytest.raises((ssl.SSLError, OSError)):
            ask(program, ca, "nobody.example")
        second = write(tmp_path, ca)
        program.signal(signal.SIGHUP)
        until_connected(lambda: ask(program, ca, "open.example") == (200, int(second.serial, 16)))
        renewed, client = ca.issue(dns=("closed.example",)), ca.issue(dns=("client",))
        (tmp_path / "c.pem").write_text(renewed.chain_pem)
        (tmp_path / "k.pem").write_text(renewed.key_pem)
        until_connected(lambda: ask(program, ca, "closed.example", client=client) == (200, int(renewed.serial, 16)))
        assert program.stop() == 0
    # Who was not let in is told of, by either in its own way.
    assert re.search(r'" 0 NR .* nobody[.]example |reason=no_filter_chain', program.text), program.text
