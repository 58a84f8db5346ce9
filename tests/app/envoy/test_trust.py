"""A real proxy, with and without Envoy, lends neither its identity nor loopback to others."""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.builders.resources import gateway, resource, route_to
from tests.support.servers.envoy import envoy_path
from tests.support.system.namespaces import alone_with
from tests.support.system.programs import ONLY_ADMIN, PATIENCE, QUIET, Program, needs_linux, running
from tests.support.system.strangers import OTHER_USER_ID, Stranger

pytestmark = [pytest.mark.slow, needs_linux, pytest.mark.parametrize("envoy", [False, True], ids=["meshd", "envoy"])]

OWN, OTHER_MACHINE, LOOPBACK = "10.9.0.1", "10.9.0.2", "127.0.0.1"
OUTBOUND, BOUND_HTTP, BOUND_TCP = 15001, 9001, 9002
OWNER, STRANGER = Stranger("root", LOOPBACK, user=0), Stranger("another user", LOOPBACK)
GREETING = b"hello\n"


class Server(socketserver.ThreadingTCPServer):
    """Responds with the address of its client and the request. At port 3001, it greets first."""

    daemon_threads = True
    received = b""

    def finish_request(self, request, address) -> None:
        with suppress(ConnectionError):
            if self.server_address[1] == 3001:
                request.sendall(GREETING)
            data = request.recv(4096)
            self.received += data
            body = f"{address[0]} ".encode() + data
            request.sendall(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))


def service(name: str, protocol: str, target: int) -> str:
    port = f"{{number: 80, name: a, protocol: {protocol}, targetPort: {target}}}"
    spec = f"{{hosts: [{name}.test], ports: [{port}], resolution: STATIC, endpoints: [{{address: {LOOPBACK}}}]}}"
    return resource("ServiceEntry", name, spec)


SERVICES = service("web", "HTTP", 3000) + service("db", "TCP", 3001)


@contextmanager
def proxy(home: Path, config: str, *flags: str, envoy: bool) -> Iterator[tuple[Program, list[Server]]]:
    (home / "mesh.yaml").write_text(config)
    flags += ("--envoy", envoy_path(), "--workers", "1") if envoy else ()
    with alone_with(OWN, OTHER_MACHINE), ExitStack() as cleanup:
        servers = [Server((LOOPBACK, port), socketserver.BaseRequestHandler) for port in (3000, 3001)]
        for server in servers:
            cleanup.enter_context(server)
            threading.Thread(target=server.serve_forever, daemon=True).start()
            cleanup.callback(server.shutdown)
        with running(home, *flags, "--config", "mesh.yaml", "--drain-timeout", "1s") as program:
            program.wait_for("INFO ready")
            yield program, servers
            assert "Traceback" not in program.text


SIDECAR = (
    "sidecar",
    "--service",
    "shop",
    *QUIET,
    "--bind",
    f"web.test:80={BOUND_HTTP}",
    "--bind",
    f"db.test:80={BOUND_TCP}",
)


def calls(client: Stranger) -> list[bool]:
    """Through the outbound port, through a tunnel there, and through both bound ports."""
    return [
        client.get(OUTBOUND, "web.test", "http://web.test/")[0] == 200,
        client.get(OUTBOUND, "web.test", "/", tunnel="web.test:80")[0] == 200,
        client.get(BOUND_HTTP, "web.test", "/")[0] == 200,
        b"query" in client.send(BOUND_TCP, b"query"),
    ]


def test_only_trusted_users_call_through_a_sidecar(tmp_path: Path, envoy: bool) -> None:
    with proxy(tmp_path, SERVICES, *SIDECAR, envoy=envoy) as (program, servers):
        assert not any(calls(STRANGER))
        program.wait_for("may not call with this sidecar's identity: .*--outbound-user")
        assert not any(server.received for server in servers)
        assert all(calls(OWNER))
        with OWNER.connect(BOUND_TCP) as connection:
            connection.settimeout(PATIENCE)
            assert connection.recv(100) == GREETING, "a server that sends first must not stall"
        assert ("can read what db.test sends over TCP" in program.text) == envoy


def test_a_flag_names_another_user(tmp_path: Path, envoy: bool) -> None:
    with proxy(tmp_path, SERVICES, *SIDECAR, "--outbound-user", str(OTHER_USER_ID), envoy=envoy):
        assert all(calls(STRANGER))


def get(port: int, host: str, *headers: str) -> bytes:
    return OWNER.send(
        port, "\r\n".join(["GET / HTTP/1.1", f"Host: {host}", "Connection: close", *headers, "", ""]).encode()
    )


def test_a_bound_port_refuses_the_pages_of_other_sites(tmp_path: Path, envoy: bool) -> None:
    foreign = "Origin: https://evil.example"
    with proxy(tmp_path, SERVICES, *SIDECAR, envoy=envoy):
        for host in ("evil.example:9001", "EVIL.example.:9001", "127.0.0.1.evil.example:9001"):
            assert b"refuses the Host of another site" in get(BOUND_HTTP, host), host
        for origin in (foreign, "Origin: http://127.evil.example", "Origin: null"):
            assert b"refuses requests from the pages of other sites" in get(BOUND_HTTP, "127.0.0.1:9001", origin), (
                origin
            )
        for request in (
            *([host] for host in ("127.0.0.1:9001", "[::1]:9001", "localhost:9001", "web:9001", "web.test:9001")),
            ["localhost:9001", "Origin: http://127.0.0.1:3000"],
            ["127.0.0.1:9001", "Origin: http://shop.localhost:15080"],
            ["shop.example.com", foreign],
            ["127.0.0.1:9001", foreign, "X-Forwarded-For: 203.0.113.9"],
        ):
            assert get(BOUND_HTTP, *request).startswith(b"HTTP/1.1 200"), request


SERVERS = gateway(
    "{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}, {port: {number: 81, name: tcp, protocol: TCP}, hosts: ['*']}"
)
ROUTES = (
    resource(
        "VirtualService", "tcp", "{hosts: ['*'], gateways: [gw], tcp: [{route: [{destination: {host: web.test}}]}]}"
    )
    + route_to("public", "shop.test", "web.test", gateway="gw")
    + route_to("local", "shop.localhost", "web.test", gateway="gw")
)


def test_no_log_has_the_password_of_a_host(tmp_path: Path, envoy: bool) -> None:
    with proxy(tmp_path, SERVICES + SERVERS + ROUTES, "gateway", "--access-log", "-", envoy=envoy) as (program, _):
        OWNER.send(80, b"CONNECT ann:hush@shop.test:80 HTTP/1.1\r\nHost: ann:hush@shop.test:80\r\n\r\n")
        get(80, "ann:hush@hush@shop.test")
        get(80, "shop.test")
        program.wait_for(r'"\*\*\*@shop.test"')
        program.wait_for('"shop.test"')
        status, records = OWNER.get(15000, "localhost", "/requests")
        assert status == 200
        assert "hush" not in program.text + records.decode()


def test_a_gateway_lends_no_loopback(tmp_path: Path, envoy: bool) -> None:
    with proxy(tmp_path, SERVICES + SERVERS + ROUTES, "gateway", *ONLY_ADMIN, envoy=envoy):
        with socket.create_connection((OWN, 81), PATIENCE, (OTHER_MACHINE, 0)) as connection:
            connection.sendall(b"query")
            assert connection.recv(1000).endswith(f"\r\n{OWN} query".encode())
        assert b"\r\n127.0.0.1 GET" in get(80, "shop.test"), "an application expects its HTTP proxy there"
        for header in ("x-real-ip: 192.0.2.9", "X_Real_IP: 192.0.2.9", "forwarded: for=192.0.2.9"):
            assert b"LOCALHOST_CLIENTS" in get(80, "shop.localhost", header), header
            response = get(80, "shop.test", header)
            assert response.startswith(b"HTTP/1.1 200")
            assert b"192.0.2.9" not in response
        assert get(80, "shop.localhost", "x-real-ip: 127.0.0.1").startswith(b"HTTP/1.1 200")
