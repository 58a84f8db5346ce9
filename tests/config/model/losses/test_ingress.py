"""Which annotations of ingress controllers could refuse a request."""

from __future__ import annotations

import pytest

from meshd.config.model.losses.ingress import Reach, reaches

NGINX = "nginx.ingress.kubernetes.io"


@pytest.mark.parametrize(
    ("name", "value", "reach"),
    [
        (f"{NGINX}/auth-url", "http://login", Reach.PATHS),
        (f"{NGINX}/denylist-source-range", "0.0.0.0/0", Reach.PATHS),
        (f"{NGINX}/allowlist-source-range", "10.0.0.0/0x", Reach.PATHS),
        (f"{NGINX}/enable-owasp-core-rules", "true", Reach.PATHS),
        (f"{NGINX}/something-new", "1", Reach.PATHS),
        (f"{NGINX}/configuration-snippet", 'add_header a "b"; # c\ndeny all;', Reach.PATHS),
        (f"{NGINX}/server-snippet", "location /admin { return 403; }", Reach.HOSTS),
        (f"{NGINX}/auth-tls-secret", "default/ca", Reach.HOSTS),
        ("ingress.kubernetes.io/auth-type", "basic", Reach.PATHS),
        ("nginx.org/basic-auth-secret", "users", Reach.PATHS),
        ("traefik.ingress.kubernetes.io/router.middlewares", "default-login@kubernetescrd", Reach.PATHS),
        ("haproxy.org/allow-list", "192.0.2.0/24", Reach.PATHS),
        ("haproxy-ingress.github.io/config-backend", "http-request deny", Reach.PATHS),
        ("konghq.com/plugins", "key-auth", Reach.PATHS),
        ("alb.ingress.kubernetes.io/inbound-cidrs", "192.0.2.0/24", Reach.PATHS),
        ("alb.ingress.kubernetes.io/scheme", "internal", Reach.PATHS),
        ("ingress.pomerium.io/allowed_domains", "[a.test]", Reach.PATHS),
        ("kubernetes.io/ingress.allow-http", "false", Reach.PLAINTEXT),
        (f"{NGINX}/whitelist-source-range", "0.0.0.0/0, ::/0", Reach.NOTHING),
        (f"{NGINX}/enable-modsecurity", "false", Reach.NOTHING),
        (f"{NGINX}/auth-signin", "http://login", Reach.NOTHING),
        (f"{NGINX}/cors-allow-methods", "GET", Reach.NOTHING),
        (f"{NGINX}/limit-whitelist", "192.0.2.0/24", Reach.NOTHING),
        (f"{NGINX}/proxy-body-size", "1m", Reach.NOTHING),
        (f"{NGINX}/configuration-snippet", 'more_set_headers "a: b; deny {c}";\n', Reach.NOTHING),
        ("alb.ingress.kubernetes.io/scheme", "internet-facing", Reach.NOTHING),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "websecure", Reach.NOTHING),
        ("kubernetes.io/ingress.class", "istio", None),
        ("cert-manager.io/cluster-issuer", "ca", None),
        ("external-dns.alpha.kubernetes.io/hostname", "a.test", None),
    ],
)
def test_reach(name: str, value: str, reach: Reach | None) -> None:
    assert dict(reaches({name: value})).get(name) is reach


def test_client_certificates_without_verification_refuse_nothing() -> None:
    annotations = {f"{NGINX}/auth-tls-secret": "default/ca", f"{NGINX}/auth-tls-verify-client": "off"}
    assert {reach for _, reach in reaches(annotations)} == {Reach.NOTHING}
