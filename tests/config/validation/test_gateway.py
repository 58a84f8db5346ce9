"""Validation of Gateways."""

from __future__ import annotations

import pytest

from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document

HTTP = "port: {number: 80, name: http, protocol: HTTP}"
HTTPS = "port: {number: 443, name: https, protocol: HTTPS}"


def of(*servers: str) -> list[str]:
    inner = ", ".join(f"{{{server}}}" for server in servers)
    return problem_lines(document("Gateway", f"{{selector: {{istio: ingressgateway}}, servers: [{inner}]}}"))


@pytest.mark.parametrize(
    "server",
    [
        f"{HTTP}, hosts: ['*']",
        f"{HTTP}, hosts: [./a.b, '*/c.d', prod/e.f, '*.g.h'], bind: 127.0.0.1, name: x",
        f"{HTTP}, hosts: ['*'], tls: {{httpsRedirect: true}}",
        f"{HTTPS}, hosts: [a.b], tls: {{mode: SIMPLE, credentialName: c}}",
        f"{HTTPS}, hosts: [a.b], tls: {{mode: MUTUAL, serverCertificate: /c, privateKey: /k, caCertificates: /a}}",
        f"{HTTPS}, hosts: [a.b], tls: {{mode: PASSTHROUGH}}",
        f"{HTTPS}, hosts: [a.b], tls: {{mode: ISTIO_MUTUAL}}",
        "port: {number: 443, name: x, protocol: tls}, hosts: [a.b], tls: {mode: PASSTHROUGH}",
    ],
)
def test_good(server: str) -> None:
    assert of(server) == []


@pytest.mark.parametrize(
    ("servers", "message"),
    [
        ([f"{HTTP}, hosts: [a]"], '"a" is a short name'),
        ([f"{HTTP}, hosts: ['*a.b']"], 'partial wildcard "*a.b" not allowed'),
        ([f"{HTTP}, hosts: ['~/a.b']"], 'invalid namespace value "~"'),
        ([f"{HTTP}, hosts: [a/]"], "needs both a namespace and a host"),
        (["port: {number: 80, name: a}, hosts: ['*']"], "the protocol is missing"),
        (["port: {number: 80, name: a, protocol: UDP}, hosts: ['*']"], "warning MD0002 spec.servers[0].port.protocol"),
        (["port: {number: 80, name: a, protocol: TCP, targetPort: 1}, hosts: ['*']"], "a gateway has no targetPort"),
        (["port: {number: 80, name: a, protocol: TCP}, hosts: ['*'], tls: {}"], "TCP cannot have TLS settings"),
        ([f"{HTTP}, hosts: ['*'], bind: 'unix:///a'"], "a Unix socket has no port: write port number 0"),
        (
            [f"{HTTP}, hosts: ['*'], name: a", "port: {number: 81, name: b, protocol: HTTP}, hosts: [a.b], name: a"],
            "twice",
        ),
        ([f"{HTTPS}, hosts: ['*'], tls: {{httpsRedirect: true}}"], "should only be used with http servers"),
        ([f"{HTTPS}, hosts: ['*'], tls: {{cipherSuites: [x]}}"], 'proxies do not support the cipher suite "x"'),
        ([f"{HTTPS}, hosts: ['*'], tls: {{cipherSuites: [AES128-SHA, AES128-SHA]}}"], '"AES128-SHA" appears twice'),
        ([f"{HTTPS}, hosts: ['*'], tls: {{minProtocolVersion: TLSV1_0}}"], "accepts only TLSV1_2 and TLSV1_3"),
        ([f"{HTTPS}, hosts: ['*'], tls: {{maxProtocolVersion: TLSV1_1}}"], "it refuses all clients"),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{mode: ISTIO_MUTUAL, caCertificates: /a}}"],
            "cannot have associated CA bundle",
        ),
        ([f"{HTTPS}, hosts: ['*'], tls: {{mode: SIMPLE, credentialName: a, credentialNames: [b]}}"], "only one of"),
        ([f"{HTTPS}, hosts: ['*'], tls: {{mode: SIMPLE, tlsCertificates: [{{}}, {{}}, {{}}]}}"], "can support up to 2"),
        ([f"{HTTPS}, hosts: ['*'], tls: {{mode: SIMPLE, tlsCertificates: [{{}}]}}"], "requires a private key"),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{mode: SIMPLE, serverCertificate: /c, privateKey: /k, caCrl: /r}}"],
            "SIMPLE TLS",
        ),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{mode: SIMPLE, credentialName: a, privateKey: /k}}"],
            "warning MD0005 spec.servers[0].tls.privateKey",
        ),
        ([], "there are no servers"),
        ([f"{HTTP}, hosts: []"], "there are no hosts"),
        ([f"{HTTP}, hosts: ['a b.c']"], '"a b.c" is not a domain name'),
        ([f"{HTTP}, hosts: ['A_B/a.b']"], 'invalid namespace value "A_B"'),
        ([f"{HTTP}, hosts: ['*'], bind: somewhere"], "somewhere is not a valid IP address"),
        ([f"{HTTP}, hosts: ['*'], bind: 'unix://x'"], "is not an absolute socket path"),
        (["port: {number: 0, name: a, protocol: HTTP}, hosts: ['*']"], "0 is not a port"),
        (["port: {number: 80, name: a, protocol: HTP}, hosts: ['*']"], 'invalid protocol "HTP": one of HTTP'),
        (["port: {number: 80, name: '', protocol: HTTP}, hosts: ['*']"], "the port name is missing"),
        ([f"{HTTP}, hosts: [a]", f"{HTTP}, hosts: [b]"], 'servers[1].port.name: the port name "http" appears twice'),
        ([f"{HTTPS}, hosts: ['*']"], "HTTPS needs TLS settings"),
        (
            [f"{HTTP}, hosts: ['*'], tls: {{mode: SIMPLE, credentialName: c}}"],
            "HTTP cannot have TLS settings; write protocol HTTPS",
        ),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{mode: SIMPLE}}"],
            "or credentialName; or start the control plane or the standalone gateway with --acme",
        ),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{mode: MUTUAL, serverCertificate: /c, privateKey: /k}}"],
            "MUTUAL TLS requires a client CA bundle: set caCertificates",
        ),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{credentialName: c}}"],
            "warning spec.servers[0].tls.credentialName: PASSTHROUGH mode does not use certificates",
        ),
        ([f"{HTTPS}, hosts: ['*'], tls: {{mode: ISTIO_MUTUAL, credentialName: c}}"], "remove this field"),
        (
            [
                f"{HTTPS}, hosts: ['*'], tls: {{mode: PASSTHROUGH, minProtocolVersion: TLSV1_3, maxProtocolVersion: TLSV1_2}}"
            ],
            "the minimum version TLSV1_3 is above the maximum, TLSV1_2",
        ),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{mode: MUTUAL, credentialName: c, verifyCertificateHash: [x]}}"],
            "warning MD0005 spec.servers[0].tls.verifyCertificateHash[0]: it matches no certificate",
        ),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{mode: MUTUAL, credentialName: c, verifyCertificateSpki: ['{'0' * 64}']}}"],
            "warning MD0005 spec.servers[0].tls.verifyCertificateSpki[0]: it matches no certificate",
        ),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{mode: SIMPLE, credentialName: c, subjectAltNames: [a.example]}}"],
            "warning MD0005 spec.servers[0].tls.subjectAltNames: SIMPLE requests no client certificate",
        ),
        (
            [f"{HTTPS}, hosts: ['*'], tls: {{mode: OPTIONAL_MUTUAL, credentialName: c, subjectAltNames: [a]}}"],
            "warning MD0005 spec.servers[0].tls.subjectAltNames: this restricts the certificates",
        ),
        (
            [
                f"{HTTPS}, hosts: ['*'], tls: {{mode: MUTUAL, credentialName: c, subjectAltNames: [a], insecureSkipVerify: true}}"
            ],
            "the server accepts clients with any certificate, and ignores subjectAltNames",
        ),
    ],
)
def test_bad(servers: list[str], message: str) -> None:
    assert any(message in line for line in of(*servers)), of(*servers)


def test_without_a_selector() -> None:
    lines = problem_lines(document("Gateway", f"{{servers: [{{{HTTP}, hosts: ['*']}}]}}"))
    assert lines == [
        "warning MD0005 spec: without a selector it applies to every workload; add selector: {istio: ingressgateway}"
    ]


def test_a_gateways_name_has_no_dots() -> None:
    found = problem_lines(
        document("Gateway", f"{{selector: {{a: b}}, servers: [{{{HTTP}, hosts: ['*']}}]}}", name="a.b")
    )
    assert found == ['error metadata.name: "a.b" is not a valid name for a gateway: no dots, at most 63 characters']


def test_curves() -> None:
    def found(curves: str, mode: str = "SIMPLE, credentialName: c") -> list[str]:
        return of(f"{HTTPS}, hosts: [a.b], tls: {{mode: {mode}, ecdhCurves: [{curves}]}}")

    assert found("P-256, X25519") == []
    [unknown] = found("P-256, secp256")
    assert unknown.startswith('warning spec.servers[0].tls.ecdhCurves[1]: proxies do not support the curve "secp256"')
    [unused] = found("P-256", "ISTIO_MUTUAL")
    assert unused.startswith("warning MD0005 spec.servers[0].tls.ecdhCurves: it has no effect with ISTIO_MUTUAL")


def test_alpn_protocols() -> None:
    def found(protocols: str, mode: str = "SIMPLE, credentialName: c") -> list[str]:
        return of(f"{HTTPS}, hosts: [a.b], tls: {{mode: {mode}, alpnProtocols: [{protocols}]}}")

    assert found("http/1.1, h2") == []
    for name in ("''", "x" * 256, "é", "'h2,http/1.1'"):
        [invalid] = found(name)
        assert invalid.startswith("error spec.servers[0].tls.alpnProtocols[0]: a protocol name has 1 to 255")
    [mistyped] = found("http1.1")
    assert "does not speak http1.1, so no browser or curl can connect" in mistyped
    [further] = found("h2, h3")
    assert "alpnProtocols[1]: an HTTPS server does not speak h3, so a client that selects it fails" in further
    [unused] = found("h2", "ISTIO_MUTUAL")
    assert unused.startswith("warning MD0005 spec.servers[0].tls.alpnProtocols: it has no effect with ISTIO_MUTUAL")
