"""A real sidecar, with and without Envoy, refuses plaintext from other machines and forged headers."""

from __future__ import annotations

import hashlib
import os
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.builders.disguises import DISGUISES, HEADERS, OTHER_PROTOCOLS, disguised
from tests.support.builders.resources import resource
from tests.support.servers.envoy import envoy_path
from tests.support.system.namespaces import PATH, alone_with, reason_against
from tests.support.system.programs import PATIENCE, QUIET, Program, needs_linux, replace_file, running, until

pytestmark = [pytest.mark.slow, needs_linux, pytest.mark.parametrize("envoy", [False, True], ids=["meshd", "envoy"])]

OWN, OTHER, OWN6, OTHER6 = "10.9.0.1", "10.9.0.2", "fd09::1", "fd09::2"
REQUEST = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
RESPONSE = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
PERMISSIVE = resource("PeerAuthentication", "default", "{mtls: {mode: PERMISSIVE}}")
NOTHING = resource("PeerAuthentication", "default", "{}")


class Application(socketserver.ThreadingTCPServer):
    """Records all bytes, and responds to each piece that ends a head, or that is the first one."""

    daemon_threads = True
    received = b""

    def finish_request(self, request, _address) -> None:
        pieces = []
        with suppress(ConnectionError):
            while piece := request.recv(1 << 20):
                pieces.append(piece)
                if len(pieces) < 20:
                    self.received += piece
                if piece.endswith(b"\r\n\r\n"):
                    request.sendall(RESPONSE)
            request.sendall(hashlib.sha256(b"".join(pieces)).digest())


@contextmanager
def sidecar(home: Path, *, envoy: bool, captured: bool = False) -> Iterator[tuple[Program, Application]]:
    address = ("0.0.0.0" if captured else "127.0.0.1", 8080)
    with alone_with(OWN, OTHER, OWN6, OTHER6), Application(address, socketserver.BaseRequestHandler) as app:
        threading.Thread(target=app.serve_forever, daemon=True).start()
        (home / "mesh.yaml").write_text(NOTHING)
        flags = [
            "--service",
            "web",
            *(("--captured",) if captured else ("--upstream", ":8080")),
            "--config",
            str(home / "mesh.yaml"),
            "--drain-timeout",
            "1s",
        ]
        flags += ["--envoy", envoy_path(), "--workers", "1"] if envoy else []
        try:
            with running(home, "sidecar", *flags, *QUIET) as program:
                program.wait_for("INFO ready")
                yield program, app
                assert program.stop() == 0
                assert "Traceback" not in program.text
        finally:
            app.shutdown()


def connect(source: str = OWN) -> socket.socket:
    return socket.create_connection((OWN6 if ":" in source else OWN, 15006), PATIENCE, (source, 0))


def is_served(connection: socket.socket, data: bytes = REQUEST) -> bool:
    with suppress(ConnectionError):
        connection.sendall(data)
        return connection.recv(1000).startswith(b"HTTP/1.1 200")
    return False


def gets_in(source: str) -> list[bool]:
    """With HTTP, and with another protocol."""
    with connect(source) as http, connect(source) as tcp:
        return [is_served(http), is_served(tcp, b"\0\r\n\r\n")]


def exchange(app: Application, pieces) -> bytes:
    """All that the client gets until the end."""
    response = b""
    with connect() as connection, suppress(OSError):
        app.received = b""
        connection.sendall(pieces[0])
        # Envoy drops the data of a client that closes during the detection.
        until(lambda: app.received)
        connection.sendall(b"".join(pieces[1:]))
        connection.shutdown(socket.SHUT_WR)
        while piece := connection.recv(1000):
            response += piece
    return response


def test_other_machines_need_a_peer_authentication(tmp_path: Path, envoy: bool) -> None:
    with sidecar(tmp_path, envoy=envoy) as (program, _):
        program.wait_for("INFO port 8080 accepts plaintext only from its own machine.* PERMISSIVE")
        for source in (OWN, OWN6, "127.0.0.1"):
            assert gets_in(source) == [True, True], source
        for source in (OTHER, OTHER6):
            assert gets_in(source) == [False, False], source
        program.wait_for(f"connection refused .*peer={OTHER}.* PERMISSIVE")
        replace_file(tmp_path / "mesh.yaml", PERMISSIVE)
        until(lambda: gets_in(OTHER) == [True, True])
        with connect(OTHER) as http, connect(OTHER) as tcp:
            assert is_served(http)
            assert is_served(tcp, b"\0\r\n\r\n")
            replace_file(tmp_path / "mesh.yaml", NOTHING)
            until(lambda: not is_served(http))
            if envoy:
                program.wait_for("Envoy ends the running streams and TCP connections of denied clients only after")
            else:
                until(lambda: not is_served(tcp))


def test_a_captured_port_without_a_service_gets_no_forged_header(tmp_path: Path, envoy: bool) -> None:
    def send(data: bytes) -> bool:
        with socket.create_connection((OWN, 8080), PATIENCE, (OTHER, 0)) as connection:
            return is_served(connection, data)

    if reason := reason_against():
        pytest.skip(reason)
    with sidecar(tmp_path, envoy=envoy, captured=True) as (_, app):
        rule = f"-t nat -A OUTPUT -s {OTHER} -p tcp --dport 8080 -j REDIRECT --to-ports 15006"
        subprocess.run(["iptables", *rule.split()], check=True, env={"PATH": PATH})
        assert send(b"\0\r\n\r\n")
        assert send(b"GET / HTTP/1.0\r\nHost: a\r\n\r\n")
        for header in HEADERS:
            send(b"".join(disguised("HTTP/1.0", header)))
            assert b"forged" not in app.received, header


def test_no_disguise_carries_a_forged_header(tmp_path: Path, envoy: bool) -> None:
    with sidecar(tmp_path, envoy=envoy) as (program, app):
        cases = [(name, HEADERS[0]) for name in DISGUISES]
        cases += [(name, header) for name in ("usual", "HTTP/1.0") for header in HEADERS]
        for name, header in cases:
            with connect() as connection, suppress(ConnectionError, TimeoutError):
                connection.sendall(b"".join(disguised(name, header)))
                connection.settimeout(2)
                connection.recv(1000)
            assert b"forged" not in app.received, (name, header)
        program.wait_for("connection refused .* declare the port as http or tcp")
        large = (b"*1\r\n", *(os.urandom(1 << 20) for _ in range(8)))
        for pieces in (OTHER_PROTOCOLS["Redis"], OTHER_PROTOCOLS["PostgreSQL"], large):
            assert exchange(app, pieces).endswith(hashlib.sha256(b"".join(pieces)).digest())
