"""Real gateways with each data plane: the WebSocket of a client that a change denies."""

from __future__ import annotations

import socket
from contextlib import contextmanager, suppress

import pytest

from tests.support.builders.resources import ingress_policy, ingress_routes, static_service
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Handler, ThreadedServer, fetch
from tests.support.system.programs import PATIENCE, needs_linux, replace_file, running_gateway, until

pytestmark = [pytest.mark.slow, needs_linux]

UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n"


class Echo(Handler):
    def do_GET(self):
        if "upgrade" not in self.headers:
            self.reply(200)
            return
        self.close_connection = True
        with suppress(OSError):
            self.connection.sendall(b"HTTP/1.1 101 Switching Protocols\r\n%b\r\n" % UPGRADE)
            while data := self.connection.recv(1):
                self.connection.sendall(data)


@pytest.fixture
def site():
    with ThreadedServer(Echo) as server:
        routes = ingress_routes("*", "{route: [{destination: {host: chat.test}}]}").replace(
            "number: 80", "number: 8080"
        )
        yield routes + static_service("chat.test", number=server.server_port)


def block(source):
    return ingress_policy("AccessList", "keys", "by: 'request.headers[x-key]'", source)


@contextmanager
def websocket(address, key):
    with socket.create_connection(tuple(address.split(":")), PATIENCE) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nhost: a\r\nx-key: %b\r\n%b\r\n" % (key, UPGRADE))
        assert connection.recv(4096).startswith(b"HTTP/1.1 101")
        yield connection


def echoes(connection):
    with suppress(ConnectionError):
        connection.sendall(b"a")
        return connection.recv(1) == b"a"
    return False


def test_workers_end_only_the_denied_websockets(tmp_path, site):
    (tmp_path / "keys.txt").write_text("eve\n")
    flags = ("--workers", "2", "--drain-timeout", "0.1", "--lists", str(tmp_path))
    with (
        running_gateway(tmp_path, *flags, config=site + block("file: keys.txt")) as (_, address, _),
        websocket(address, b"ann") as ann,
        websocket(address, b"bob") as bob,
        websocket(address, b"cal") as cal,
    ):
        replace_file(tmp_path / "keys.txt", "eve\nbob\n")
        until(lambda: not echoes(bob))
        assert echoes(cal)
        replace_file(tmp_path / "ingress.yaml", site + block("entries: [cal]"))
        until(lambda: not echoes(cal))
        assert echoes(ann)


def test_envoy_keeps_a_denied_websocket_and_the_proxy_reports_it(tmp_path, site):
    flags = ("--envoy", envoy_path(), "--workers", "1", "--drain-timeout", "0.1")
    with running_gateway(tmp_path, *flags, config=site) as (gateway, address, _), websocket(address, b"bob") as bob:
        replace_file(tmp_path / "ingress.yaml", site + block("entries: [bob]"))
        gateway.wait_for("Envoy ends the running streams")
        until(lambda: fetch(f"http://{address}/", **{"x-key": "bob"}).status == 403)
        assert echoes(bob)
