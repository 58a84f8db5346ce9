"""The pages on logins with the real programs: oauth2-proxy, an OpenID provider, Chromium and the MCP SDK."""

from __future__ import annotations

import importlib.util
import json
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPSConnection
from pathlib import Path

import pytest
import trustme
import yaml

from tests.support.builders.resources import resource
from tests.support.disturbances.processes import disturb
from tests.support.servers.envoy import envoy_path
from tests.support.servers.openid import USERS, openid_provider
from tests.support.servers.web import listens
from tests.support.system.browser import chromium
from tests.support.system.http import Handler, Response, ThreadedServer, fetch
from tests.support.system.pages import GATEWAY_FILE, example, read_page
from tests.support.system.paths import ROOT
from tests.support.system.ports import free_port
from tests.support.system.programs import NO_SERVERS, PATIENCE, ServerProcess, run_command, running, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PAGE, TOKENS_PAGE = "security/login-page.md", "security/user-tokens.md"
SHOP, GRAFANA = "https://shop.example.com", "https://grafana.example.com"
EMAIL = "x-auth-request-email"
OWN_PATHS = ("/ping", "/ready", "/robots.txt", "/oauth2/ping", "/oauth2/ready", "/oauth2/sign_in", "/oauth2/auth")
OWN_PATHS += ("/oauth2/static/css/bulma.min.css", "/oauth2/userinfo", "/robots%2etxt", "//robots.txt", "/a/../ping")
"""The paths that oauth2-proxy may answer without a login."""

needs_oauth2_proxy = pytest.mark.skipif(shutil.which("oauth2-proxy") is None, reason="needs oauth2-proxy (conda-forge)")
needs_mcp = pytest.mark.skipif(importlib.util.find_spec("mcp") is None, reason="needs the library mcp")
data_planes = pytest.mark.parametrize(
    "envoy", [False, pytest.param(True, marks=pytest.mark.long)], ids=["own", "envoy"]
)


class Shop(Handler):
    def do_GET(self):
        text = f"shop: {self.command} {self.path} {self.headers[EMAIL]} {self.read_body().decode()}"
        self.reply(200, text.strip().encode(), [("content-type", "text/plain")])

    do_POST = do_GET


@contextmanager
def gateway(home, config, port, *, envoy):
    (home / "site.yaml").write_text(config)
    flags = ("--envoy", envoy_path(), "--workers", "1") if envoy else ()
    with running(
        home, "gateway", "--config=site.yaml", f"--port={port}", "--drain-timeout=0", *NO_SERVERS, *flags, forked=True
    ) as program:
        try:
            program.wait_for("INFO ready")
            yield program
        finally:
            program.stop()


class Site:
    """The steps 1 and 2 of the page, and a browser that finds both sites at the port of the gateway."""

    def __init__(self, stack, home):
        self._stack, self._home, self._port, self._login_port = stack, home, free_port(), free_port()
        self.provider = stack.enter_context(openid_provider(home / "provider"))
        self.provider.register("shop", "SECRET", [f"{each}/oauth2/callback" for each in (SHOP, GRAFANA)])
        self._app_port = stack.enter_context(ThreadedServer(Shop)).server_port
        authority, self._tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        authority.configure_trust(self._tls)
        self._certificate = authority.issue_cert("*.example.com", "127.0.0.1")
        rules = f"MAP *.example.com 127.0.0.1:{self._port}, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        self._browser = stack.enter_context(chromium(f"--host-resolver-rules={rules}", "--no-proxy-server"))

    def start_oauth2_proxy(self, edit=str):
        secret, command, _ = re.findall(r"```sh example\n(.*?)```", read_page(PAGE), re.DOTALL)
        assert run_command(secret, shell=True, cwd=self._home).returncode == 0
        command = command.replace("https://login.example.com", self.provider.issuer).replace(
            "4180", str(self._login_port)
        )
        script = edit(command.strip()).replace("\noauth2-proxy", "\nexec oauth2-proxy")
        server = ServerProcess(["sh", "-c", script], self._home / "oauth2-proxy.log", lambda: listens(self._login_port))
        return self._stack.enter_context(server)

    def start_gateway(self, resources, *, envoy):
        key, certificate = self._certificate.private_key_pem, self._certificate.cert_chain_pems[0]
        data = json.dumps({"tls.key": key.bytes().decode(), "tls.crt": certificate.bytes().decode()})
        config = "".join(
            f"apiVersion: v1\nkind: Secret\nmetadata: {{name: site, namespace: {each}}}\nstringData: {data}\n---\n"
            for each in ("default", "istio-system")
        )
        spec = f"{{hosts: [shop.default.svc.cluster.local], ports: [{{number: 80, name: http, targetPort: {self._app_port}}}]"
        config += resources.replace("4180", str(self._login_port))
        config += resource("ServiceEntry", "shop", spec + ", resolution: STATIC, endpoints: [{address: 127.0.0.1}]}")
        return self._stack.enter_context(gateway(self._home, config, f"443=127.0.0.1:{self._port}", envoy=envoy))

    def open(self, url, user):
        """A page of a new browser profile, after the login of a user."""
        page = self._browser.new_context(ignore_https_errors=True).new_page()
        page.set_default_timeout(PATIENCE * 1000)
        page.goto(url)
        self.provider.log_in(page, user)
        return page

    def request(self, target, host="shop.example.com", **headers):
        """The response without a browser, and without following a redirect."""
        connection = HTTPSConnection("127.0.0.1", self._port, timeout=PATIENCE, context=self._tls)
        with closing(connection):
            connection.request("GET", target, headers={"host": host, **headers})
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read().decode())


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(stack, tmp_path)


def istio_resources():
    server = (
        "{port: {number: 443, name: https, protocol: HTTPS}, hosts: ['*'], tls: {mode: SIMPLE, credentialName: site}}"
    )
    return (
        example(PAGE, "extensionProviders")
        + resource("Gateway", "public", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")
        + resource(
            "VirtualService",
            "shop",
            "{hosts: ['*'], gateways: [public], http: [{route: [{destination: {host: shop}}]}]}",
        )
    )


def gateway_api_resources():
    listener = "{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}}"
    spec = f"{{gatewayClassName: istio, listeners: [{listener}]}}"
    entry, _, _ = example(PAGE, "extensionProviders").partition("---")
    return f"{entry}---\n{example(PAGE, 'ExternalAuth')}" + resource(
        "Gateway", "public", spec, api="gateway.networking.k8s.io/v1"
    )


def cookies_of(page):
    return "; ".join(f"{each['name']}={each['value']}" for each in page.context.cookies(SHOP))


@needs_oauth2_proxy
@data_planes
@pytest.mark.parametrize("resources", [istio_resources, pytest.param(gateway_api_resources, marks=pytest.mark.long)])
def test_login_with_oauth2_proxy(site, last_part, resources, envoy):
    oauth2_proxy = site.start_oauth2_proxy()
    program = site.start_gateway(resources(), envoy=envoy)
    page = site.open(f"{SHOP}/orders?sort=date&page=2", "staff")
    assert page.inner_text("body") == f"shop: GET /orders?sort=date&page=2 {USERS['staff']}"
    post = f"fetch('/cart', {{method: 'POST', body: 'book', headers: {{'{EMAIL}': 'root'}}}}).then(each => each.text())"
    assert page.evaluate(post) == f"shop: POST /cart {USERS['staff']} book"
    assert site.request("/", accept="application/json").status == 401
    assert [each for each in OWN_PATHS if site.request(each, **{EMAIL: "root"}).text.startswith("shop:")] == []
    cookie = cookies_of(page)
    assert site.request("/ping", cookie=cookie).text == f"shop: GET /ping {USERS['staff']}"
    assert "403" in site.open(SHOP, "guest").inner_text("body")
    disturb(
        last_part,
        [program],
        lambda: site.request("/", cookie=cookie).status == 200,
        lambda: site.request("/").status == 302,
    )
    oauth2_proxy.kill()
    assert site.request("/", cookie=cookie).status == 403
    oauth2_proxy.start()
    until(lambda: site.request("/", cookie=cookie).status == 200)
    page.goto(f"{SHOP}/oauth2/sign_out")
    assert page.url.startswith(site.provider.url)
    assert site.request("/", cookie=cookies_of(page)).status == 302


@needs_oauth2_proxy
@pytest.mark.long
def test_several_sites_and_a_refreshed_cookie(site, last_part):
    site.start_oauth2_proxy(lambda command: re.sub(r"--redirect-url \S+", "--cookie-refresh 1s", command))
    program = site.start_gateway(istio_resources(), envoy=False)
    assert site.open(f"{GRAFANA}/a", "sales").url == f"{GRAFANA}/a"
    page = site.open(SHOP, "staff")
    cookie = cookies_of(page)
    until(lambda: page.reload().ok and cookies_of(page) != cookie)
    assert page.inner_text("body") == f"shop: GET / {USERS['staff']}"
    disturb(last_part, [program], lambda: site.request("/", cookie=cookies_of(page)).status == 200)


@needs_oauth2_proxy
@pytest.mark.long
def test_only_one_site(site, last_part):
    [hosts] = re.findall(r"`to: \[\{operation: \{(hosts: .*?\])\}\}\]`", read_page(PAGE))
    resources = istio_resources().replace("rules: [{}]", f"rules: [{{to: [{{operation: {{{hosts}}}}}]}}]")
    site.start_oauth2_proxy(lambda command: command.replace(SHOP, GRAFANA))
    program = site.start_gateway(resources.replace("{paths:", f"{{{hosts}, paths:"), envoy=False)
    assert site.open(GRAFANA, "staff").inner_text("body") == f"shop: GET / {USERS['staff']}"
    for host in ("grafana.example.com:443", "GRAFANA.example.com", "grafana.example.com."):
        assert (site.request("/", host).status, site.request("/robots.txt", host).status) == (302, 403)
    disturb(last_part, [program], lambda: site.request("/robots.txt").status == 200)


@pytest.mark.undisturbed(reason="no mesh runs")
def test_kubernetes_has_the_flags_of_the_page():
    deployment, _ = yaml.safe_load_all((ROOT / "examples/security/oauth2-proxy.yaml").read_text())
    [container] = deployment["spec"]["template"]["spec"]["containers"]
    command = re.search(r"^oauth2-proxy (--.*?)```", read_page(PAGE), re.DOTALL | re.MULTILINE)[1]
    flags = shlex.split(command.replace("\\\n", "").replace("127.0.0.1", "0.0.0.0").replace("=", " "))
    assert [part for each in container["args"] for part in each.split("=")] == flags


@needs_mcp
@pytest.mark.long
@data_planes
def test_an_mcp_client_logs_in(tmp_path, last_part, envoy):
    port, server_port = free_port(), free_port()
    url, programs = f"http://127.0.0.1:{port}", [sys.executable, str(Path(__file__).with_name("mcp_programs.py"))]
    with ExitStack() as stack:
        provider = stack.enter_context(openid_provider(tmp_path / "provider", [f"{url}/mcp"]))
        stack.enter_context(
            ServerProcess([*programs, "server", str(server_port)], tmp_path / "log", lambda: listens(server_port))
        )
        routes, _, _ = (ROOT / GATEWAY_FILE).read_text().replace("8099", str(server_port)).rpartition("  http:")
        config = (
            f"{example(TOKENS_PAGE, 'www-authenticate')}---\n{routes}  http:\n{example(TOKENS_PAGE, 'directResponse')}"
        )
        config += "  - route: [{destination: {host: hello.example}}]\n"
        config = config.replace("https://tools.example.com", url).replace("https://login.example.com", provider.issuer)
        # Envoy has no OpenID discovery.
        config = (
            config.replace("    audiences:", f"    jwksUri: {provider.issuer}/jwks\n    audiences:")
            if envoy
            else config
        )
        program = stack.enter_context(gateway(tmp_path, config, f"80=127.0.0.1:{port}", envoy=envoy))
        client = stack.enter_context(
            subprocess.Popen([*programs, "client", f"{url}/mcp"], stdout=subprocess.PIPE, text=True)
        )
        stack.callback(client.kill)
        page = stack.enter_context(chromium("--no-proxy-server")).new_page()
        page.set_default_timeout(PATIENCE * 1000)
        page.goto(client.stdout.readline())
        provider.log_in(page, "staff")
        assert client.stdout.readline() == "3\n"
        metadata = f"{url}/.well-known/oauth-protected-resource/mcp"
        assert fetch(f"{url}/mcp", authorization="Bearer a.b.c").status == 401

        def is_challenged():
            response = fetch(f"{url}/mcp")
            return (response.status, response.headers["www-authenticate"]) == (
                401,
                f'Bearer resource_metadata="{metadata}"',
            )

        assert is_challenged()
        disturb(last_part, [program], is_challenged, lambda: fetch(metadata).status == 200)
