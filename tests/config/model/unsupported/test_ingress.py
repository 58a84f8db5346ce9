"""Which annotations of ingress controllers could refuse a request."""

from __future__ import annotations

import re
from types import SimpleNamespace

import pytest

from meshd.config.model.unsupported.ingress import RefusalScope, annotation_scopes, protected_path, uses_patterns
from tests.support.features import needs_features

NGINX = "nginx.ingress.kubernetes.io"


@needs_features("nginx")
@pytest.mark.parametrize(
    ("name", "value", "reach"),
    [
        (f"{NGINX}/auth-url", "http://login", RefusalScope.PATHS),
        (f"{NGINX}/denylist-source-range", "0.0.0.0/0", RefusalScope.PATHS),
        (f"{NGINX}/allowlist-source-range", "10.0.0.0/0x", RefusalScope.PATHS),
        (f"{NGINX}/enable-owasp-core-rules", "true", RefusalScope.PATHS),
        (f"{NGINX}/something-new", "1", RefusalScope.PATHS),
        (f"{NGINX}/configuration-snippet", 'add_header a "b"; # c\ndeny all;', RefusalScope.PATHS),
        (f"{NGINX}/configuration-snippet", "deny all;", RefusalScope.PATHS),
        (f"{NGINX}/configuration-snippet", "expires { }", RefusalScope.PATHS),
        (f"{NGINX}/auth/cors-a", "a", RefusalScope.PATHS),
        (f"{NGINX}/configuration-snippet", "# deny all;\netag on;;", RefusalScope.NOTHING),
        (f"{NGINX}/server-snippet", "location /admin { return 403; }", RefusalScope.HOSTS),
        (f"{NGINX}/auth-tls-secret", "default/ca", RefusalScope.HOSTS),
        ("ingress.kubernetes.io/auth-type", "basic", RefusalScope.PATHS),
        ("nginx.org/basic-auth-secret", "users", RefusalScope.PATHS),
        ("traefik.ingress.kubernetes.io/router.middlewares", "default-login@kubernetescrd", RefusalScope.PATHS),
        ("haproxy.org/allow-list", "192.0.2.0/24", RefusalScope.PATHS),
        ("haproxy-ingress.github.io/config-backend", "http-request deny", RefusalScope.PATHS),
        ("konghq.com/plugins", "key-auth", RefusalScope.PATHS),
        ("alb.ingress.kubernetes.io/inbound-cidrs", "192.0.2.0/24", RefusalScope.PATHS),
        ("alb.ingress.kubernetes.io/scheme", "internal", RefusalScope.PATHS),
        ("ingress.pomerium.io/allowed_domains", "[a.test]", RefusalScope.PATHS),
        ("kubernetes.io/ingress.allow-http", "false", RefusalScope.PLAINTEXT),
        (f"{NGINX}/whitelist-source-range", "0.0.0.0/0, ::/0", RefusalScope.NOTHING),
        (f"{NGINX}/enable-modsecurity", "false", RefusalScope.NOTHING),
        (f"{NGINX}/auth-signin", "http://login", RefusalScope.NOTHING),
        (f"{NGINX}/cors-allow-methods", "GET", RefusalScope.NOTHING),
        (f"{NGINX}/limit-whitelist", "192.0.2.0/24", RefusalScope.NOTHING),
        (f"{NGINX}/proxy-body-size", "1m", RefusalScope.NOTHING),
        (f"{NGINX}/configuration-snippet", 'more_set_headers "a: b; deny {c}";\n', RefusalScope.NOTHING),
        ("alb.ingress.kubernetes.io/scheme", "internet-facing", RefusalScope.NOTHING),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "websecure", RefusalScope.NOTHING),
        ("kubernetes.io/ingress.allow-http", "true", RefusalScope.NOTHING),
        (f"{NGINX}/configuration-snippet", "proxy_set_header a b;", RefusalScope.NOTHING),
        ("kubernetes.io/ingress.class", "istio", None),
        ("cert-manager.io/cluster-issuer", "ca", None),
        ("external-dns.alpha.kubernetes.io/hostname", "a.test", None),
    ],
)
def test_reach(name: str, value: str, reach: RefusalScope | None) -> None:
    assert dict(annotation_scopes({name: value})).get(name) is reach


def test_client_certificates_without_verification_refuse_nothing() -> None:
    annotations = {f"{NGINX}/auth-tls-secret": "default/ca", f"{NGINX}/auth-tls-verify-client": "off"}
    assert {reach for _, reach in annotation_scopes(annotations)} == {RefusalScope.NOTHING}
    assert dict(annotation_scopes({**annotations, f"{NGINX}/auth-url": "a"}))[f"{NGINX}/auth-url"] is RefusalScope.PATHS


@pytest.mark.parametrize(("path", "protected"), [("^/admin(?!x)", "/admin"), ("/admin(?!x)|/b", "/admin /b /c")])
def test_a_pattern_that_re2_lacks_protects_all_paths_that_it_could_match(path: str, protected: str) -> None:
    pattern = protected_path(path, "ImplementationSpecific", patterns=False).regex
    assert [each for each in ("/admin", "/b", "/c") if re.fullmatch(pattern, each)] == protected.split()


@pytest.mark.parametrize(("path", "prefix"), [("/a+", "/a+"), ("", "/")])
def test_a_prefix_is_no_pattern(path: str, prefix: str) -> None:
    assert protected_path(path, "Prefix", patterns=False).prefix == prefix
    kinds = ("Prefix", "ImplementationSpecific")
    assert [protected_path("/a", kind, patterns=False).segments for kind in kinds] == [True, False]


@pytest.mark.parametrize("name", ["use-regex", "rewrite-target", "path-regex", "other"])
def test_the_annotations_that_turn_paths_into_patterns(name):
    assert uses_patterns(SimpleNamespace(annotations={f"nginx.org/{name}": "true"})) == (name != "other")


def test_an_exact_path_is_no_pattern():
    assert protected_path("/a+b", "Exact", patterns=False).exact == "/a+b"


def test_a_client_certificate_without_verification_protects_nothing():
    name = "nginx.ingress.kubernetes.io/auth-tls-verify-client"
    off, unverified, on = (list(annotation_scopes({name: each})) for each in ("off", "optional_no_ca", "on"))
    assert off == unverified != on
