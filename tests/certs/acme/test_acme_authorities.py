"""A real gateway with pebble and with step-ca's server in Caddy, in a network namespace without other machines."""

from __future__ import annotations

import http.client
import json
import re
import shutil
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path

import pytest

from tests.support.fakes.acme import HOST
from tests.support.servers.acme import AUTHORITY, home, pebble, server
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import PATIENCE, QUIET, Program, running, until

pytestmark = pytest.mark.slow

__all__ = ["home"]

RELAY = 14001
Start = Callable[[Path], AbstractContextManager[str]]
"""Runs an authority, and gives the path of its directory."""


CADDYFILE = f"""{{
    admin off
    auto_https disable_redirects
    skip_install_trust
}}
https://localhost:{AUTHORITY} {{
    tls server.pem server.pem
    acme_server
}}
"""


@contextmanager
def step_ca(home: Path) -> Iterator[str]:
    shutil.rmtree(home / ".local/share/caddy", ignore_errors=True)
    (home / "Caddyfile").write_text(CADDYFILE)
    with server(home, "caddy", "run"):
        yield "/acme/local/directory"


@contextmanager
def relay(home: Path) -> Iterator[Counter[str]]:
    """Forwards all requests to the authority, and loses the first response of each step. Counts the requests."""
    steps: Counter[str] = Counter()
    trusting = ssl.create_default_context(cafile=home / "roots.pem")

    class Page(Handler):
        protocol_version = "HTTP/1.1"

        def forward(self) -> None:
            body = self.read_body()
            connection = http.client.HTTPSConnection("localhost", AUTHORITY, context=trusting, timeout=PATIENCE)
            with closing(connection):
                connection.request(self.command, self.path, body, dict(self.headers))
                response = connection.getresponse()
                data = response.read()
            step = "finalize" if "finalize" in self.path else self.path.removeprefix("/acme/local").split("/")[1]
            # A request with a refused nonce is not carried out.
            steps[step] += b"badNonce" not in data
            if steps[step] == 1:
                self.close_connection = True
                return
            names = ("replay-nonce", "location", "retry-after", "content-type")
            self.reply(response.status, data, [each for each in response.getheaders() if each[0].lower() in names])

        do_GET = do_HEAD = do_POST = forward

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(home / "server.pem")
    with ThreadedServer(Page, port=RELAY, tls=context):
        yield steps


def port_server(port: int) -> ThreadedServer:
    """An HTTP server that responds with its port and the path."""

    class Page(Handler):
        def do_GET(self) -> None:
            self.reply(200, f"{port} {self.path}".encode())

    return ThreadedServer(Page, port=port)


def gateway(
    home: Path, directory: str, *, https: int = 443, site: tuple[str, ...] = ("--config", "site.yaml")
) -> AbstractContextManager[Program]:
    ports = ("--port", "80=127.0.0.1:80", "--port", f"443=127.0.0.1:{https}")
    acme = ("--acme", "you@example.com", "--acme-directory", directory, "--acme-ca-file", "roots.pem")
    return running(home, "gateway", *site, "--state", "state", *ports, *QUIET, *acme)


@pytest.mark.parametrize("start", [pebble, step_ca])
def test_a_closed_port(home: Path, start: Start) -> None:
    with start(home) as path, gateway(home, f"https://localhost:{AUTHORITY}{path}", https=8443) as program:
        program.wait_for("INFO received a certificate")
        assert re.search(r"no new certificate.*(Failed to connect|could not connect)", program.text)


@pytest.mark.parametrize("https", [8443, pytest.param(443, marks=pytest.mark.long)], ids=["http-01", "tls-alpn-01"])
def test_envoy_answers_the_challenge(home: Path, https: int) -> None:
    site = ("--config", "site.yaml", "--envoy", envoy_path(), "--workers", "1")
    with pebble(home) as path, gateway(home, f"https://localhost:{AUTHORITY}{path}", https=https, site=site) as program:
        program.wait_for("INFO received a certificate")
        program.stop()


def test_a_published_site_needs_no_file(home: Path) -> None:
    def fetch(connection: http.client.HTTPConnection, path: str, host: str = HOST) -> tuple[int, bytes]:
        with closing(connection):
            connection.request("GET", path, headers={"host": host})
            response = connection.getresponse()
            return response.status, response.read()

    def secure() -> http.client.HTTPConnection:
        context = ssl.create_default_context(cafile=home / ".local/share/caddy/pki/authorities/local/root.crt")
        connection = http.client.HTTPConnection("127.0.0.1", 443, timeout=PATIENCE)
        connection.sock = context.wrap_socket(socket.create_connection(("127.0.0.1", 443)), server_hostname=HOST)
        return connection

    site = ("--publish", f"{HOST}=:3000", "--publish", f"{HOST}/api=:4000", "--publish", "http://localhost=:4000")
    with (
        port_server(3000),
        port_server(4000),
        step_ca(home) as path,
        gateway(home, f"https://localhost:{AUTHORITY}{path}", site=site) as program,
    ):
        program.wait_for("INFO received a certificate")
        until(lambda: "INFO configuration applied" in program.text.partition("received a certificate")[2], "no change")
        assert fetch(secure(), "/apiary") == (200, b"3000 /apiary")
        assert fetch(secure(), "/api/orders") == (200, b"4000 /api/orders")
        assert fetch(http.client.HTTPConnection("127.0.0.1"), "/")[0] == 308
        assert fetch(http.client.HTTPConnection("127.0.0.1"), "/", "localhost") == (200, b"4000 /")
        assert fetch(http.client.HTTPConnection("127.0.0.1"), "/", "other.example.com")[0] == 404


@pytest.mark.long
@pytest.mark.parametrize("start", [pebble, step_ca])
def test_a_lost_response_at_every_step(home: Path, start: Start) -> None:
    with start(home) as path, relay(home) as steps, gateway(home, f"https://localhost:{RELAY}{path}") as program:
        program.wait_for("INFO received a certificate")
        assert "no new certificate" not in program.text
        assert (len(steps), steps["finalize"]) == (10, 1), steps


@pytest.mark.long
@pytest.mark.parametrize("start", [pebble, step_ca])
def test_a_renewal_after_the_authority_lost_its_data(home: Path, start: Start) -> None:
    for _ in range(2):
        with start(home) as path, gateway(home, f"https://localhost:{AUTHORITY}{path}") as program:
            program.wait_for("INFO received a certificate")
            assert "created an account" in program.text
        (file,) = home.glob("state/**/*.host.*.json")
        record = json.loads(file.read_text())
        record["certificate"]["renew_at"] = 0
        file.write_text(json.dumps(record))
