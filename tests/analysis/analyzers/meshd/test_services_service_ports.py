"""Ports that are sniffed and whose server speaks first."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.services import server_first, workload_port_mismatches
from tests.analysis.analyzers.meshd.cases import codes, lines, service
from tests.config.validation.cases import text


@pytest.mark.parametrize("port", ["{name: shell, port: 22}", "{port: 5900}", "{name: my-ftp, port: 4000}"])
def test_ports_that_hang(port: str) -> None:
    [line] = lines(server_first, service("a", port))
    assert line.startswith("MD0058 4:")
    assert "the server sends first" in line
    assert "or set appProtocol: tcp" in line


def test_entries() -> None:
    spec = "{hosts: [a.example], ports: [{number: 22, name: ssh}], resolution: DNS}"
    [line] = lines(server_first, text("ServiceEntry", spec))
    assert 'name the port "tcp-ssh" or set protocol: TCP' in line


@pytest.mark.parametrize(
    "port",
    [
        "{name: tcp-shell, port: 22}",
        "{name: shell, port: 22, appProtocol: tcp}",
        "{name: mail, port: 25}",
        "{name: db, port: 3306}",
        "{name: mysql, port: 4000}",
        "{name: http, port: 22}",
        "{name: metrics, port: 9090}",
        "{name: dns, port: 22, protocol: UDP}",
    ],
)
def test_ports_that_do_not(port: str) -> None:
    assert codes(server_first, service("a", port)) == []


SELECTING = """
apiVersion: v1
kind: Service
metadata: {name: a}
spec: {selector: {app: a}, ports: [%s]}
"""
REGISTERED = """
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: echo-v1, annotations: {meshd.dev/app-port: "9101", meshd.dev/inbound-port: "15006"}}
spec: {address: 127.0.0.1, labels: {app: a}}
"""


def test_an_application_that_no_port_leads_to() -> None:
    [line] = lines(
        workload_port_mismatches, SELECTING % "{name: tcp, port: 9000}, {name: tcp-b, port: 9001}", REGISTERED
    )
    assert line.startswith("MD0093 5:")
    assert (
        "no requests to echo-v1: that application listens on port 9101, but the Service has the target port 9000 and 9001"
        in line
    )


@pytest.mark.parametrize("ports", ["{port: 80}", "{name: x, port: 80, targetPort: 9101}, {name: y, port: 81}"])
def test_one_that_some_port_leads_to(ports: str) -> None:
    assert codes(workload_port_mismatches, SELECTING % ports, REGISTERED) == []
