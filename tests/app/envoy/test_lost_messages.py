"""Envoy drops the data of a client that closes during the detection of its protocol, and the proxy says so."""

import socket

import pytest

from tests.app.envoy.modes import Application
from tests.support.builders.resources import app_service, workload_entry
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import ThreadedServer, fetch
from tests.support.system.ports import free_port
from tests.support.system.programs import FREE_PORTS, QUIET, needs_linux, running, until

pytestmark = [needs_linux, pytest.mark.slow]


def test_only_an_undeclared_port_without_requests_is_reported(tmp_path):
    ports = {"sink": free_port(), "web": free_port(), "declared": free_port()}
    with ThreadedServer(Application) as app:
        config = "".join(
            app_service(name, f"{{name: {'tcp' if name == 'declared' else 'main'}, port: {app.server_port}}}")
            + workload_entry(name, "127.0.0.1", f"app: {name}")
            for name in ports
        )
        (tmp_path / "config.yaml").write_text(config)
        flags = [f"--bind={name}:{app.server_port}=127.0.0.1:{port}" for name, port in ports.items()]
        flags += ["--config", str(tmp_path / "config.yaml"), "--envoy", envoy_path(), "--workers", "1"]
        with running(tmp_path, "sidecar", "--service", "client", *flags, *FREE_PORTS, *QUIET, forked=True) as sidecar:
            sidecar.wait_for("INFO ready")
            assert fetch(f"http://127.0.0.1:{ports['web']}/").status == 200

            def send_and_close():
                for port in reversed(ports.values()):
                    with socket.create_connection(("127.0.0.1", port)) as client:
                        client.sendall(b"shop.orders 1 0\n")
                return "Envoy dropped what it had sent" in sidecar.text

            until(send_and_close)
            assert "a client of sink.default.svc.cluster.local" in sidecar.text
            assert sidecar.text.count("Envoy dropped") == 1
