"""What an application sees of its callers, with real iptables rules in network namespaces, and with PostgreSQL."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.app.test_app_capture import CLIENT, SERVERS, Machines, machines
from tests.support.servers.envoy import envoy_path
from tests.support.system.namespaces import PATH
from tests.support.system.programs import until

__all__ = ["machines"]
pytestmark = pytest.mark.slow

CLIENT_IPV6, SERVERS_IPV6 = "fd77::1", "fd77::2"

SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: app, namespace: default}
spec:
  selector: {app: app}
  ports: [{name: tcp, port: 5432}, {name: tcp-a, port: 6001}, {name: tcp-b, port: 6002}, {name: http, port: 6003}]
"""
SIDECAR = """
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: app, namespace: default}
spec:
  workloadSelector: {labels: {app: app}}
  ingress:
  - {port: {number: 7100, name: tcp, protocol: TCP}, defaultEndpoint: "0.0.0.0:6001"}
  - {port: {number: 6002, name: tcp-b, protocol: TCP}, defaultEndpoint: "127.0.0.1:6002"}
"""
IPV6_SERVICES = "---".join(
    f"""
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: {name}, namespace: default}}
spec:
  hosts: [{name}.example.com]
  addresses: {addresses}
  resolution: STATIC
  ports: [{{name: http, protocol: HTTP, number: 80}}, {{name: tcp, protocol: TCP, number: {port}}}]
  endpoints: [{{address: "{SERVERS_IPV6}", ports: {{http: 6003, tcp: {target}}}}}]
"""
    for name, addresses, port, target in (
        ("own", ["fd96::1"], 81, 6001),
        ("other", [], 82, 1),
        ("virtual", [], 82, 6001),
    )
)
APPLICATION = """
import socket, sys, threading

def serve(listener):
    while True:
        sock, (peer, *_) = listener.accept()
        with sock:
            sock.recv(1000)
            body = f"{peer} to {sock.getsockname()[0]}".replace("::ffff:", "")
            sock.sendall(f"HTTP/1.1 200 OK\\r\\nconnection: close\\r\\ncontent-length: {len(body)}\\r\\n\\r\\n{body}".encode())

listeners = [socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in (6001, 6003, 6004)]
listeners += [socket.create_server(("127.0.0.1", port)) for port in (6002, 6005)]
listeners += [socket.create_server(("::1", port), family=socket.AF_INET6) for port in (6002, 6005)]
for each in listeners:
    threading.Thread(target=serve, args=(each,), daemon=True).start()
print("up", flush=True)
sys.stdin.read()
"""
CALL = """
import http.client
for port in {ports}:
    try:
        connection = http.client.HTTPConnection({host!r}, port, timeout=60)
        connection.request("GET", "/")
        response = connection.getresponse()
        print(response.read().decode() if response.status == 200 else "unreachable")
    except ConnectionError:
        print("unreachable")
"""


@pytest.fixture(params=["meshd", "workers", "envoy"])
def data_plane(request: pytest.FixtureRequest) -> tuple[str, ...]:
    if request.param == "envoy":
        return ("--envoy", envoy_path(), "--workers", "1")
    return ("--workers", "2") if request.param == "workers" else ()


def start_sidecar(machines: Machines, config: str, *flags: str) -> None:
    (machines.state / "app.yaml").write_text(config)
    machines.sidecar(machines.servers, "--service", "app", "--config", str(machines.state / "app.yaml"), *flags)


def call(machines: Machines, host: str, *ports: int) -> list[str]:
    return machines.client_says(CALL.format(host=host, ports=ports)).splitlines()


def test_the_application_is_called_at_its_own_address(machines: Machines, data_plane: tuple[str, ...]) -> None:
    if not Path("/proc/net/if_inet6").exists():
        pytest.skip("this kernel has no IPv6")
    for end, address in ((machines.client, CLIENT_IPV6), (machines.servers, SERVERS_IPV6)):
        end.run("ip", "addr", "add", f"{address}/64", "dev", "mesh0", "nodad")
    machines.start(machines.servers, sys.executable, "-c", APPLICATION, until="up")
    machines.servers.meshd("capture", "install", "--ipv6")
    start_sidecar(machines, SERVICE, "--captured", *data_plane)

    for host, source in ((SERVERS, "127.0.0.6"), (SERVERS_IPV6, "::6")):
        # Declared as TCP, declared as HTTP, and not declared.
        assert call(machines, host, 6001, 6003, 6004) == [f"{source} to {host}"] * 3
        # A declared and an undeclared port that listen only on loopback.
        assert call(machines, host, 6002, 6005) == ["unreachable"] * 2


@pytest.mark.parametrize("workers", ["1", "2"])
def test_with_tproxy_the_application_sees_its_callers(machines: Machines, workers: str) -> None:
    if not Path("/proc/net/if_inet6").exists():
        pytest.skip("this kernel has no IPv6")
    machines.servers.run("ip", "addr", "add", f"{SERVERS_IPV6}/64", "dev", "mesh0", "nodad")
    machines.start(machines.servers, sys.executable, "-c", APPLICATION, until="up")
    machines.servers.meshd("capture", "install", "--ipv6", "-m", "TPROXY")
    start_sidecar(machines, SERVICE, "--captured", "--workers", workers)

    # The first two differ only in the byte that the rules restore.
    for caller in ("198.51.100.7", "10.51.100.7", "10.0.0.6", "2001:db8::7", CLIENT_IPV6):
        host = SERVERS_IPV6 if ":" in caller else SERVERS
        machines.client.run("ip", "addr", "add", caller, "dev", "mesh0", "nodad")
        machines.client.run("ip", "route", "replace", host, "dev", "mesh0", "src", caller)
        machines.servers.run("ip", "route", "add", caller, "dev", "mesh0")
        expected = [f"{caller} to {host}"] * 3 + ["unreachable"] * 2
        assert call(machines, host, 6001, 6003, 6004, 6002, 6005) == expected


def test_a_running_sidecar_follows_the_interception_mode(machines: Machines) -> None:
    machines.start(machines.servers, sys.executable, "-c", APPLICATION, until="up")
    start_sidecar(machines, f"{SERVICE}---{SIDECAR}", "--captured")

    for mode, seen in (("TPROXY", CLIENT), ("REDIRECT", "127.0.0.6"), ("TPROXY", CLIENT)):
        machines.servers.meshd("capture", "install", "--no-ipv6", "-m", mode)
        until(lambda seen=seen: call(machines, SERVERS, 7100) == [f"{seen} to {SERVERS}"])
        assert call(machines, SERVERS, 6002) == ["127.0.0.1 to 127.0.0.1"]

    machines.servers.meshd("capture", "remove")
    assert "254.0.0.0" not in machines.servers.run("ip", "route", "show", "table", "local")
    assert "ISTIO" not in machines.servers.run("iptables-save")


def test_a_default_endpoint_reaches_loopback(machines: Machines, data_plane: tuple[str, ...]) -> None:
    machines.start(machines.servers, sys.executable, "-c", APPLICATION, until="up")
    machines.servers.meshd("capture", "install", "--no-ipv6")
    start_sidecar(machines, f"{SERVICE}---{SIDECAR}", "--captured", *data_plane)

    expected = ["127.0.0.1 to 127.0.0.1", f"127.0.0.6 to {SERVERS}", "unreachable"]
    assert call(machines, SERVERS, 6002, 7100, 6005) == expected


def test_upstream_source(machines: Machines, data_plane: tuple[str, ...]) -> None:
    machines.start(machines.servers, sys.executable, "-c", APPLICATION, until="up")
    start_sidecar(machines, SERVICE, "--upstream", ":6002", "--upstream-source", "127.0.0.6", *data_plane)

    assert call(machines, SERVERS, 15006) == ["127.0.0.6 to 127.0.0.1"]


def start_postgresql(machines: Machines) -> None:
    """A server with the ``pg_hba.conf`` of the Docker image: it trusts localhost, and others need the password."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
    if programs is None or shutil.which("psql", path=PATH) is None:
        pytest.skip("PostgreSQL is not installed")
    data, password = machines.state / "data", machines.state / "password"
    password.write_text("secret")
    data.mkdir()
    shutil.chown(data, "nobody")
    become = ("setpriv", "--reuid", "nobody", "--regid", "nogroup", "--clear-groups")
    options = ("--no-sync", "--auth=trust", "--username=postgres", f"--pwfile={password}")
    machines.servers.run(*become, str(programs / "initdb"), *options, str(data))
    with (data / "pg_hba.conf").open("a") as rules:
        rules.write("host all all all scram-sha-256\n")
    server = (str(programs / "postgres"), "-D", str(data), "-h", "*", "-k", "")
    machines.start(machines.servers, *become, *server, until="ready to accept connections")


def log_in(machines: Machines, port: int, password: str = "") -> str:
    target = f"host={SERVERS} port={port} user=postgres sslmode=disable password='{password}'"
    command = machines.client.command("psql", "-XwAt", target, "-c", "select inet_client_addr()")
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    return (done.stdout + done.stderr).strip()


@pytest.mark.parametrize("captured", [True, False])
def test_postgresql_asks_callers_for_the_password(machines: Machines, captured: bool) -> None:
    start_postgresql(machines)
    machines.servers.meshd("capture", "install", "--no-ipv6")
    flags = ("--captured",) if captured else ("--upstream", ":5432", "--upstream-source", "127.0.0.6")
    start_sidecar(machines, SERVICE, *flags)

    # A connection to the sidecar's own port goes to the first port of the application.
    for port in (5432, 15006):
        assert "no password supplied" in log_in(machines, port)
        assert log_in(machines, port, "secret") == "127.0.0.6"
    # After SIGKILL, PostgreSQL would leave its shared memory behind.
    server = machines.running[1]
    server.terminate()
    server.wait()


def test_a_client_with_only_ipv6(machines: Machines, data_plane: tuple[str, ...]) -> None:
    if not Path("/proc/net/if_inet6").exists():
        pytest.skip("this kernel has no IPv6")
    client = machines.client
    for end, address in ((client, CLIENT_IPV6), (machines.servers, SERVERS_IPV6)):
        end.run("ip", "addr", "add", f"{address}/64", "dev", "mesh0", "nodad")
    client.run("ip", "-4", "addr", "flush", "dev", "mesh0")
    client.run("ip", "-6", "route", "add", "default", "via", SERVERS_IPV6)
    Path(f"/etc/netns/{client.name}/resolv.conf").write_text(f"nameserver {SERVERS_IPV6}\n")
    machines.start(machines.servers, sys.executable, "-c", APPLICATION, until="up")
    (machines.state / "app.yaml").write_text(IPV6_SERVICES)
    client.meshd("capture", "install", "--dns")
    flags = ("--captured", "--advertise", CLIENT_IPV6, "--dns", "127.0.0.1:15053", *data_plane)
    machines.sidecar(client, "--config", str(machines.state / "app.yaml"), *flags)

    answer = f"{CLIENT_IPV6} to {SERVERS_IPV6}"
    # Only the sidecar knows these addresses and ports: HTTP and TCP of a service, by address and by name.
    for host in ("fd96::1", "own.example.com"):
        assert call(machines, host, 80, 81) == [answer] * 2
    assert call(machines, "virtual.example.com", 80) == [answer]
    if "--envoy" not in data_plane:
        assert call(machines, "virtual.example.com", 82) == [answer]
    assert call(machines, SERVERS_IPV6, 6004) == [answer]
