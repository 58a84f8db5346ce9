"""The console of a control plane that runs."""

from __future__ import annotations

import re
import ssl
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
import trustme

from meshd.control import discovery
from tests.control.console.pages import advance, log_in, settle
from tests.support.builders.sites import Store
from tests.support.system.browser import Open
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import PATIENCE, finished, running, running_control, until

pytestmark = pytest.mark.slow

BROKEN = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http: [{route: [{destination: {host: nobody}}]}]
"""
WEB = """
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{name: http, port: 80}]}
"""


def test_from_the_first_proxy_that_is_missing_to_an_operators_look(tmp_path: Path, look: Open) -> None:
    store, state = tmp_path / "store", ("--state", str(tmp_path / "state"))
    store.mkdir()
    (store / "reviews.yaml").write_text(BROKEN)
    sites = Store()
    sites.publish("web", "http://shop.test")
    (store / "sites.yaml").write_text(sites.text())
    (store / "web.yaml").write_text(WEB)
    flags = ("--store", str(store), *state, "--listen", "127.0.0.1:0", "--console", "127.0.0.1:0")
    with running(tmp_path, "control", *flags, "--private-console") as control:
        url = control.wait_for(r"the web console is available at=(http://\S+)/")[1]
        code, credential = finished(tmp_path, "operator", "add", "anna", "--role", "editor", *state, "-o", "json")
        assert code == 0
        page = look(at=url)
        page.get_by_text("This console is only available to operators.").wait_for()
        page.get_by_label("Operator credential").fill(credential.partition('"credential": "')[2].partition('"')[0])
        page.get_by_role("button", name="Log in").click()
        page.get_by_text("No services yet").wait_for()
        page.locator(".verdict li", has_text="the configuration has 1 error").wait_for()
        page.get_by_role("link", name="Sites").click()
        site = page.get_by_role("row", name="http://shop.test/ Error: no gateway is connected")
        site.filter(has_text="web:80").filter(has_text="none (HTTP)").wait_for()
        page.get_by_role("link", name="Findings").click()
        page.locator(".finding", has_text="VirtualService default/reviews").first.wait_for()
        page.get_by_role("link", name="Explain").click()
        page.get_by_label("URL").fill("http://reviews/")
        page.get_by_role("button", name="Explain").click()
        page.locator(".way").wait_for()
        page.get_by_role("link", name="Requests").click()
        page.get_by_text("No requests in the last minute.").wait_for()
        page.get_by_role("link", name="Preview").click()
        page.get_by_label("New or changed resources").fill(WEB.replace("80", "81"))
        page.get_by_role("button", name="Preview").click()
        page.get_by_text("Result from").wait_for()
        advance(page, 5)
        outdated = page.locator(".partial", has_text="configuration has changed")
        assert outdated.count() == 0
        (store / "reviews.yaml").write_text(BROKEN.replace("nobody", "web"))
        deadline = time.monotonic() + PATIENCE
        while not outdated.count():
            assert time.monotonic() < deadline
            advance(page, 5)


def test_the_printed_link_proves_the_user(tmp_path: Path, look: Open) -> None:
    with running_control(tmp_path) as control:
        page = look(at=control.wait_for(r"console=(http://\S+)")[1])
        # As with the port forwarding of a development container, the console cannot tell who asks.
        page.set_extra_http_headers({"x-forwarded-for": "192.0.2.1"})
        page.reload()
        page.get_by_label("Operator credential").wait_for()
        descriptor = until(lambda: discovery.find(tmp_path / "run"))
        page.goto(discovery.console_link(descriptor.console, descriptor.secret))
        page.get_by_text("No services yet").wait_for()
        assert "owner" not in page.url
        page.reload()
        page.get_by_text("No services yet").wait_for()


def test_behind_a_tls_proxy(tmp_path: Path, look: Open) -> None:
    store, state = tmp_path / "store", ("--state", str(tmp_path / "state"))
    store.mkdir()
    (store / "web.yaml").write_text(WEB)
    flags = ("--store", str(store), *state, "--listen", "127.0.0.1:0", "--console", "127.0.0.1:0")
    with running(tmp_path, "control", *flags, "--private-console") as control:
        console = control.wait_for(r"the web console is available at=http://(\S+)/")[1]
        _, added = finished(tmp_path, "operator", "add", "anna", "--role", "editor", *state, "-o", "json")
        with TlsProxy(console) as proxy:
            # The control plane does not know this name. Chromium resolves it to loopback on its own.
            page = look("preview", at=f"https://console.localhost:{proxy.server_port}/mesh")
            log_in(page, "meshdop1.anna.wrong")
            page.get_by_text("does not accept this credential").wait_for()
            assert page.get_by_text("not encrypted").count() == 0
            log_in(page, added.partition('"credential": "')[2].partition('"')[0])
            page.get_by_label("New or changed resources").fill("kind: Service\nmetadata:\n  name: [web\nspec: {}\n")
            page.get_by_role("button", name="Preview").click()
            assert re.search(r"change\.yaml:[34]:\d+ .*expected", page.locator(".finding.bad").inner_text())
            page.get_by_role("link", name="Requests").click()
            page.get_by_text("No requests in the last minute.").wait_for()
            settle(page)
            control.kill()
            advance(page, 2)
            page.locator(".old .banner", has_text="The control plane is not responding.").wait_for()


class TlsProxy(ThreadedServer):
    """Serves the console below ``/mesh/``, and keeps the Host header."""

    def __init__(self, console: str) -> None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        trustme.CA().issue_cert("console.localhost").configure_cert(tls)
        super().__init__(Forwarder, tls=tls)
        self.console = console


class Forwarder(Handler):
    server: TlsProxy

    def do_GET(self) -> None:
        if not self.path.startswith("/mesh/"):
            self.reply(404, b"")
            return
        body = self.rfile.read(int(self.headers["content-length"] or 0))
        with closing(HTTPConnection(self.server.console)) as upstream:
            try:
                upstream.request(self.command, self.path.removeprefix("/mesh"), body or None, dict(self.headers))
                response = upstream.getresponse()
            except ConnectionError:
                self.reply(502, b"Bad Gateway")
                return
            headers = [(name, value) for name, value in response.getheaders() if name != "content-length"]
            self.reply(response.status, response.read(), headers)

    do_HEAD = do_POST = do_GET
