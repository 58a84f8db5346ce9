"""Certificates that no gateway uses."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.certificates import unused_credentials
from tests.support.builders.analyzers import assert_needs_all, codes, lines
from tests.support.builders.resources import document, kubernetes_gateway, resource


def secret(name: str, *, namespace: str = "edge", key: str = "tls.crt") -> str:
    return (
        f"apiVersion: v1\nkind: Secret\nmetadata: {{name: {name}, namespace: {namespace}}}\n"
        f"type: kubernetes.io/tls\nstringData: {{{key}: x, tls.key: x}}\n"
    )


GATEWAY = document(
    "Gateway",
    "{selector: {a: b}, servers: [{port: {number: 443, name: https, protocol: HTTPS}, hosts: ['*'], "
    "tls: {mode: SIMPLE, credentialName: used}}]}",
    name="gw",
)
INGRESS = resource("Ingress", "i", "{tls: [{secretName: other}]}", namespace="edge")
LISTENER = kubernetes_gateway(
    "g", "{name: a, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: other}]}}", namespace="edge"
)
SET = LISTENER.replace("kind: Gateway", "kind: ListenerSet").replace("gatewayClassName: istio", "parentRef: {name: g}")
SHOWN = LISTENER.replace("name: other", "name: used").replace(
    "gatewayClassName: istio", "gatewayClassName: istio, tls: {backend: {clientCertificateRef: {name: other}}}"
)
POD = resource("Pod", "p", "{volumes: [{name: v, secret: {secretName: other}}]}", namespace="edge")


def test_a_certificate_that_nobody_names() -> None:
    [line] = lines(unused_credentials, GATEWAY, secret("used"), secret("other"))
    assert line.startswith("MD0045 14:18 no Gateway uses this certificate as its credentialName")


@pytest.mark.parametrize(
    "documents",
    [
        (GATEWAY, secret("used"), secret("used-cacert")),
        (GATEWAY, secret("used"), secret("other", namespace="apps")),
        (GATEWAY, secret("used"), secret("other", key="password")),
        (GATEWAY, secret("other")),
        (secret("used"), secret("other")),
        (GATEWAY, secret("used"), secret("other"), INGRESS),
        (GATEWAY, secret("used"), secret("other"), LISTENER),
        (GATEWAY, secret("used"), secret("other"), SET),
        (GATEWAY, secret("used"), secret("other"), SHOWN),
        (GATEWAY, secret("used"), secret("other"), POD),
        (
            GATEWAY,
            secret("used"),
            secret("other"),
            document("DestinationRule", "{host: a, trafficPolicy: {tls: {mode: SIMPLE, credentialName: other}}}"),
        ),
    ],
)
def test_certificates_that_may_be_used(documents: tuple[str, ...]) -> None:
    assert codes(unused_credentials, *documents) == []


def test_unused_credentials_with_an_unreadable_document() -> None:
    assert_needs_all("Gateway", unused_credentials, GATEWAY, secret("used"), secret("other"))
