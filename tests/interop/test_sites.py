"""Sites at localhost, the reach of a password, and login pages at real gateways: with several workers, and with Envoy."""

from __future__ import annotations

import shlex
from contextlib import contextmanager

import pytest

from tests.support.builders.resources import http_gateway, ingress_policy, mesh_config, resource, static_service
from tests.support.builders.sites import Store
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.namespaces import alone_with
from tests.support.system.pages import needs_curl
from tests.support.system.programs import ONLY_ADMIN, run_command, running

pytestmark = [needs_curl, pytest.mark.slow, pytest.mark.parametrize("envoy", [False, True])]

OTHER_MACHINE = "--interface 192.0.2.2"
SERVICES = "".join(static_service(f"{name}.default.svc.cluster.local", target=3000) for name in ("app", "api"))


class Application(Handler):
    def do_GET(self):
        self.reply(418 if self.path.startswith("/login") else 200, self.headers.get("authorization", "none").encode())


def curl(arguments):
    command = ["curl", "-s", "-m", "30", "--noproxy", "*", "-w", " %{http_code}", *shlex.split(arguments)]
    return run_command(command).stdout.strip()


@contextmanager
def gateway(home, config, *, envoy):
    (home / "sites.yaml").write_text(config + SERVICES)
    flags = ("--envoy", envoy_path(), "--workers", "1") if envoy else ("--workers", "2")
    with (
        alone_with("192.0.2.2"),
        ThreadedServer(Application, port=3000),
        running(home, "gateway", "--config", "sites.yaml", *ONLY_ADMIN, *flags) as program,
    ):
        program.wait_for("INFO ready")
        yield


def test_local_sites_and_passwords(tmp_path, envoy):
    store = Store(has_acme=False, has_starter=True)
    del store.resources["Service", "app"]
    store.publish("app", "http://shop.test", "/admin")
    store.publish("app", "http://other.test/x", strip_prefix=True)
    store.publish("api", "http://shop.test/api", host_header="api.localhost")
    store.publish("api", "http://api.localhost:80")
    store.publish("api", "http://localhost/api")
    server = "{port: {number: 443, name: tls, protocol: TLS}, hosts: ['*'], tls: {mode: PASSTHROUGH}}"
    rule = "{match: [{sniHosts: [db.localhost]}], route: [{destination: {host: api}}]}"
    config = store.text() + resource("Gateway", "tls", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")
    config += resource("VirtualService", "tls", f"{{hosts: [db.localhost], gateways: [tls], tls: [{rule}]}}")
    with gateway(
        tmp_path, config + mesh_config("defaultConfig: {gatewayTopology: {numTrustedProxies: 1}}"), envoy=envoy
    ):
        for host, url in (("API.localhost.:1", "127.0.0.1"), ("localhost", "127.0.0.1:8000/api")):
            for options in ("", "--http2-prior-knowledge", "-H x-forwarded-for:127.0.0.1"):
                refusal = curl(f"{OTHER_MACHINE} {options} -H host:{host} {url}")
                assert refusal.endswith("LOCALHOST_CLIENTS 403"), (host, options)
        assert curl("-H host:api.localhost 127.0.0.1") == "none 200"
        assert curl("-H host:api.localhost -H x-forwarded-for:192.0.2.9 127.0.0.1").endswith(" 403")
        assert curl(f"{OTHER_MACHINE} -H host:shop.test 127.0.0.1/api") == "none 200"
        # The application has no TLS, so only a forwarded handshake gets a response.
        handshake = "--stderr - -S --resolve db.localhost:443:127.0.0.1 https://db.localhost"
        assert "version" in curl(handshake)
        assert "version" not in curl(f"{OTHER_MACHINE} {handshake}")

        for url in ("-H host:shop.test 127.0.0.1", "-H host:other.test 127.0.0.1/x", "127.0.0.1:8000"):
            assert [curl(f"{url}{path}")[-3:] for path in ("/admin", "//ADMIN/a", "/a")] == ["401", "401", "200"], url
            for path in ("/admin", "/api"):
                assert curl(f"-u admin:secret {url}{path}") == "none 200", (url, path)
            assert curl(f"-u ann:a {url}/api") == "Basic YW5uOmE= 200"
            assert curl(f"--oauth2-bearer a {url}/api") == "Bearer a 200"
        assert curl("-H host:localhost 127.0.0.1:8000/api/admin") == "none 200"
        assert curl("-u admin:a -H host:api.localhost 127.0.0.1") == "Basic YWRtaW46YQ== 200"


def test_an_unknown_proxy_in_front_does_not_open_a_local_site(tmp_path, envoy):
    store = Store()
    store.publish("api", "http://api.localhost:80")
    store.publish("api", "http://shop.test")
    with gateway(tmp_path, store.text(), envoy=envoy):
        for client in ("192.0.2.9", "127.0.0.1,192.0.2.9", "192.0.2.9,::1"):
            assert curl(f"-H host:api.localhost -H x-forwarded-for:{client} 127.0.0.1").endswith(
                "LOCALHOST_CLIENTS 403"
            )
            assert curl(f"-H host:shop.test -H x-forwarded-for:{client} 127.0.0.1") == "none 200"
        for header in ("", "-H x-forwarded-for:::1,127.0.0.1"):
            assert curl(f"-H host:api.localhost {header} 127.0.0.1") == "none 200"


def test_the_redirect_to_https_precedes_a_login_page(tmp_path, envoy):
    provider = "{service: api.default.svc.cluster.local, port: 80, pathPrefix: /login}"
    config = mesh_config(f"extensionProviders: [{{name: a, envoyExtAuthzHttp: {provider}}}]")
    checked = "[{to: [{operation: {paths: [/a]}}]}, {to: [{operation: {paths: [/old]}}]}]"
    config += ingress_policy("AuthorizationPolicy", "a", f"action: CUSTOM, provider: {{name: a}}, rules: {checked}")
    config += ingress_policy("AuthorizationPolicy", "b", "rules: [{from: [{source: {requestPrincipals: ['*']}}]}]")
    config += http_gateway("a", "a.test").replace('"]}', '"], tls: {httpsRedirect: true}}') + http_gateway("b", port=81)
    rules = "{match: [{uri: {prefix: /old}}], redirect: {scheme: https}}, {route: [{destination: {host: app}}]}"
    config += resource("VirtualService", "a", f"{{hosts: [a.test], gateways: [a, b], http: [{rules}]}}")
    with gateway(tmp_path, config, envoy=envoy):
        request = "-o /dev/null -H host:a.test -w '%{http_code} %{redirect_url}' 127.0.0.1"
        assert curl(f"{request}/a?b") == "301 https://a.test/a?b"
        assert curl(f"{request}/A") == "301 https://a.test/A"
        assert curl(f"{request}:81/old").startswith("301 https://a.test")
        assert curl(f"{request}:81/a") == "418"
