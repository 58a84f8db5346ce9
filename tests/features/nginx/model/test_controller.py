"""The settings in the ConfigMap of ingress-nginx, with requests through a gateway."""

from __future__ import annotations

import gzip

import brotlicffi
import pytest

from meshd.protocol.snapshot.listener import HttpOverrides
from meshd.testing import respond
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.mesh.nginx import SETTING, TLS, TRUST, certificate, config_map, ingress, mirror, seen, serve


@pytest.mark.slow
async def test_headers_sizes_and_compression(mesh) -> None:
    settings = {
        "add-headers": "ingress-nginx/response-headers",
        "proxy-set-headers": "ingress-nginx/request-headers",
        "hide-headers": "X-Powered-By",
        "hsts-max-age": "5",
        "hsts-preload": "true",
        "http-redirect-code": "301",
        "proxy-body-size": "1k",
        "enable-brotli": "true",
        "enable-underscores-in-headers": "true",
        "large-client-header-buffers": "4 16k",
    }
    gateway = await serve(
        mesh,
        config_map(settings),
        config_map({"X-Id": "$req_id"}, "response-headers"),
        config_map({"X-User": "", "X-Path": "$uri"}, "request-headers"),
        certificate("site", "a.test"),
        ingress(tls=TLS),
        ingress({"proxy-body-size": "2k"}, "/page", name="page", to="page"),
        page=respond(200, "a" * 100, {"content-type": "text/html", "x-powered-by": "php"}),
    )
    assert (await gateway.call("GET http://a.test/")).status == 301
    answer = await gateway.call("GET https://a.test/x", headers={"x-user": "a", "a_b": "c" * 9000}, trust=TRUST)
    got = seen(answer)
    assert (got.get("x-user"), got["x-path"], len(got["a_b"])) == (None, "/x", 9000)
    assert answer.headers["x-id"] == got["x-request-id"]
    assert answer.headers["strict-transport-security"] == "max-age=5; includeSubDomains; preload"
    assert (await gateway.call("POST https://a.test/", body=b"x" * 1025, trust=TRUST)).status == 413
    accepts = {"accept-encoding": "gzip, br"}
    answer = await gateway.call("POST https://a.test/page", body=b"x" * 1025, headers=accepts, trust=TRUST)
    assert (brotlicffi.decompress(answer.body), answer.headers.get("x-powered-by")) == (b"a" * 100, None)
    await mesh.apply(
        config_map({"allow-snippet-annotations": "true"}), ingress({"server-snippet": "gzip on;"}, to="page")
    )
    assert gzip.decompress((await gateway.call("GET http://a.test/", headers=accepts)).body) == b"a" * 100


@pytest.mark.slow
async def test_errors_without_a_default_backend_become_404(mesh) -> None:
    gateway = await serve(mesh, config_map({"custom-http-errors": "500"}), ingress(), web=respond(500, "trace"))
    (await gateway.call("GET http://a.test/")).expect(status=404, body="Not Found")


@pytest.mark.slow
async def test_the_default_backend(mesh) -> None:
    def page(request):
        return respond(int(request.headers.get("x-code", "404")), f"page {request.headers.get('x-original-uri')}")

    mesh.service("ingress-nginx-defaultbackend", page, namespace="ingress-nginx")
    gateway = await serve(
        mesh,
        config_map({"custom-http-errors": "403,500"}),
        ingress({}, "/broken", to="broken"),
        ingress({"denylist-source-range": "0.0.0.0/0"}, "/denied", name="x-denied"),
        ingress({"disable-proxy-intercept-errors": "true"}, "/own", name="x-own", to="broken"),
        ingress({"default-backend": "web"}, "/gone", name="x-gone", to="gone"),
        broken=respond(500, "trace"),
        web=mirror,
    )
    for url, expected in (
        ("a.test/broken?a", (500, "page /broken?a")),
        ("a.test/denied", (403, "page /denied")),
        ("a.test/own", (500, "trace")),
        ("a.test/unknown", (404, "page None")),
        ("unknown.test/", (404, "page None")),
        ("unknown.test/healthz", (200, "")),
    ):
        answer = await gateway.call(f"GET http://{url}")
        assert (answer.status, answer.text) == expected
    got = seen(await gateway.call("GET http://a.test/gone/x"))
    assert (got["path"], got["x-code"], got["x-service-name"]) == ("/gone/x", "503", "gone")


def test_the_settings_of_connections() -> None:
    settings = {
        "use-proxy-protocol": "true",
        "ssl-protocols": "TLSv1.3",
        "ssl-ciphers": "HIGH:!aNULL",
        "ssl-ecdh-curve": "X25519:prime256v1",
        "use-http2": "false",
        "keep-alive": "120",
        "client-body-timeout": "90",
        "large-client-header-buffers": "4 64k",
        "ssl-reject-handshake": "true",
    }
    listeners = compiled(SETTING + config_map(settings) + ingress(tls=TLS), GATEWAY).listeners
    assert [each.proxy_protocol for each in listeners] == [True, True]
    [chain] = next(each.chains for each in listeners if each.port == 443)
    tls = chain.tls
    assert (tls.minimum_version, tls.alpn) == ("TLSv1_3", ("http/1.1",))
    assert (tls.cipher_suites, tls.ecdh_curves) == (("HIGH:!aNULL",), ("X25519", "P-256"))
    assert (chain.http.limits, chain.http.body_timeout) == (HttpOverrides(max_head=256 * 1024, idle_timeout=120), 90)
