"""Why a connection was refused, in words for people: plain text, TLS, server name, ALPN and client certificates."""

from __future__ import annotations

import logging
import ssl

import pytest
import trio

from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import IdentityError, TlsFault
from meshd.net.tls.connection import _convert_ssl_error
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.names import HTTP1_OFFER
from meshd.proxy.downstream.reasons import handshake_reason, no_chain_reason
from tests.support.builders.compiled import compiled
from tests.support.builders.resources import app_service, gateway, resource
from tests.support.builders.tls import web_secret
from tests.support.mesh import proxies

REQUEST = b"GET / HTTP/1.1\r\n"
SSL_REQUEST = bytes.fromhex("0000000804d2162f")
STRICT = resource("PeerAuthentication", "default", "{mtls: {mode: STRICT}}", namespace="istio-system")
SERVICE = app_service("web", "{name: http, port: 80, targetPort: 8080}")
OWN_TLS = resource("PeerAuthentication", "default", "{mtls: {mode: DISABLE}}") + resource(
    "Sidecar",
    "web",
    "{workloadSelector: {labels: {app: web}}, ingress: [{port: {number: 8443, name: https, protocol: HTTPS},"
    " defaultEndpoint: '127.0.0.1:8080', tls: {mode: SIMPLE, serverCertificate: /web.pem, privateKey: /web.key}}]}",
)
GATEWAY = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: shop, namespace: default}
spec:
  selector: {app: web}
  servers:
  - port: {number: 443, name: https, protocol: HTTPS}
    tls: {mode: SIMPLE, credentialName: shop}
    hosts: [shop.example]
  - port: {number: 9443, name: tls, protocol: TLS}
    tls: {mode: PASSTHROUGH}
    hosts: ["*"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: db, namespace: default}
spec:
  hosts: [db.example]
  gateways: [shop]
  tls:
  - match: [{port: 9443, sniHosts: [db.example]}]
    route: [{destination: {host: web}}]
"""


def listener(text: str, kind: str = "sidecar", name: str = "virtualInbound") -> Listener:
    scope = ProxyAttributes(kind, "default", labels=(("app", "web"),), address="10.0.0.1", app_ports=(8080,))  # type: ignore[arg-type]
    found = compiled(text, scope)
    return next(each for each in found.listeners if each.name == name)


@pytest.mark.parametrize(
    ("text", "properties", "parts"),
    [
        (
            STRICT + SERVICE,
            ConnectionProperties(8080),
            (
                "sent plaintext",
                "STRICT for port 8080, set by PeerAuthentication istio-system/default:",
                "through a sidecar",
            ),
        ),
        (
            SERVICE,
            ConnectionProperties(8080, "web", "tls", ("h2",)),
            ("its own TLS",),
        ),
        (OWN_TLS + SERVICE, ConnectionProperties(8443), ("port 8443 accepts only TLS: use https://",)),
        (GATEWAY, ConnectionProperties(443), ("sent plaintext", "port 443 accepts only TLS: use https://")),
        (
            GATEWAY,
            ConnectionProperties(443, "other.example", "tls"),
            ("'other.example'", "have only the hosts shop.example", "add the host to the Gateway"),
        ),
        (GATEWAY, ConnectionProperties(443, "", "tls"), ("without a server name (SNI)", "add the IP address")),
        (GATEWAY, ConnectionProperties(9443, "", "tls"), ("for an IP address", "connect with one of these names")),
        (GATEWAY, ConnectionProperties(9443, "x.example", "tls"), ("'x.example'", "only the hosts db.example")),
    ],
)
def test_no_filter_chain(text: str, properties: ConnectionProperties, parts: tuple[str, ...]) -> None:
    found = listener(text, "gateway", f"0.0.0.0_{properties.destination_port}") if text is GATEWAY else listener(text)
    assert select_chain(found, properties) is None, "the test is about refused connections"
    reason = no_chain_reason(found, properties, REQUEST)
    assert [part for part in parts if part not in reason.text] == [], reason
    assert reason.is_strict_mtls == any("STRICT" in part for part in parts)
    assert len(reason.text) < 300


MESH = FilterChain("c", tls=DownstreamTls(), strict="PeerAuthentication default/web")
MUTUAL = FilterChain("c", tls=DownstreamTls("kubernetes://shop", "kubernetes://shop-cacert"))


def openssl_error(reason):
    error = ssl.SSLError()
    error.reason = reason
    return _convert_ssl_error(error, "the TLS handshake")


def verify_error(code):
    error = ssl.SSLCertVerificationError()
    error.verify_code, error.verify_message = code, "a text of OpenSSL"
    return _convert_ssl_error(error, "the TLS handshake")


NO_CERTIFICATE = openssl_error("PEER_DID_NOT_RETURN_A_CERTIFICATE")


@pytest.mark.parametrize(
    ("error", "chain", "parts"),
    [
        (NO_CERTIFICATE, MESH, ("without a certificate", "STRICT", "PeerAuthentication default/web")),
        (NO_CERTIFICATE, MUTUAL, ("sent no certificate", "tls.mode MUTUAL", "configure")),
        (openssl_error("HTTP_REQUEST"), MESH, ("sent plaintext", "STRICT")),
        (openssl_error("HTTP_REQUEST"), MUTUAL, ("sent plaintext", "use https://")),
        (openssl_error("UNSUPPORTED_PROTOCOL"), MUTUAL, ("minProtocolVersion",)),
        (openssl_error("NO_SHARED_CIPHER"), MUTUAL, ("cipher suites",)),
        (openssl_error("TLSV1_ALERT_UNKNOWN_CA"), MUTUAL, ("the client's log",)),
        (verify_error(9), MUTUAL, ("clocks",)),
        (verify_error(10), MUTUAL, ("the client's", "renew")),
        (verify_error(20), MUTUAL, ("the Secret shop",)),
        (verify_error(20), MESH, ("join the client to this mesh",)),
        (
            IdentityError("the peer is b").with_tls_fault(TlsFault.TRUST_DOMAIN),
            MESH,
            ("the client is", "trustDomainAliases"),
        ),
        (openssl_error("SOMETHING_NEW"), MESH, ("something new",)),
    ],
)
def test_failed_handshakes(error, chain, parts):
    reason = handshake_reason(str(error), error.tls_fault, chain, 8080)
    assert [part for part in parts if part not in reason.text] == [], reason
    assert reason.is_strict_mtls == any("STRICT" in part for part in parts)


def test_a_permissive_port_is_not_called_strict() -> None:
    """`meshd cert show` offers the mesh's ALPN, and has no certificate."""
    chain = select_chain(listener(SERVICE), ConnectionProperties(8080, "", "tls", HTTP1_OFFER))
    assert chain is not None
    reason = handshake_reason(str(NO_CERTIFICATE), NO_CERTIFICATE.tls_fault, chain, 8080)
    assert "requires a mesh certificate" in reason.text
    assert "STRICT" not in reason.text
    assert not reason.is_strict_mtls


@pytest.mark.parametrize("host", ["shop.example", "*"])
@pytest.mark.parametrize(
    ("data", "advice"),
    [
        (REQUEST, "use https://"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "use https://"),
        (SSL_REQUEST, "sslnegotiation=direct"),
        (b"*1\r\n$4\r\nPING\r\n", "let it begin with TLS"),
        (b"", "waits for a greeting"),
    ],
)
async def test_the_advice_fits_the_first_bytes(nursery, autojump_clock, caplog, host, data, advice):
    """A port with names refuses the client before a handshake, and a port for all names in it."""
    caplog.set_level(logging.DEBUG)
    tls = "tls: {mode: SIMPLE, credentialName: shop}"
    text = gateway(f"{{port: {{number: 443, name: https, protocol: HTTPS}}, hosts: ['{host}'], {tls}}}")
    proxy = await proxies.start_proxy(nursery, text, proxies.GATEWAY, {"kubernetes://shop": web_secret("shop.example")})
    connection = await proxy.running.network.network.machine(proxies.CLIENT).connect(proxy.address(443))
    await connection.send(data)
    await trio.sleep(60)
    logged = str([vars(record) for record in caplog.records])
    assert advice in logged
    assert ("https://" in logged) == ("https://" in advice)
