"""Programs that know nothing of the mesh, in network namespaces: captured, named, routed, and never let past.

Two machines on one cable: the client's (10.77.0.1) with a sidecar, and the
servers' (10.77.0.2), whose name server is the only one there is.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from tests.support.builders.resources import app_service, resource
from tests.support.servers.envoy import envoy_path
from tests.support.system.namespaces import PATH, Namespace, connect, make, reason_against, unmake
from tests.support.system.paths import ROOT
from tests.support.system.programs import run_command, until

pytestmark = pytest.mark.slow

CLIENT, SERVERS = "10.77.0.1", "10.77.0.2"
OUTSIDE = "10.77.0.9"
PROXY = 1337

MESH = "".join(
    resource("Service", name, {"ports": [{"name": protocol, "port": port}]})
    + f"apiVersion: v1\nkind: Endpoints\nmetadata: {{name: {name}}}\n"
    + f"subsets: [{{addresses: [{{ip: {SERVERS}}}], ports: [{{name: {protocol}, port: {target}}}]}}]"
    for name, protocol, port, target in (
        ("reviews", "http", 9080, 9081),
        ("one", "tcp", 5432, 7001),
        ("two", "tcp", 5432, 7002),
    )
)

SERVER = """
import http.server, os, socketserver, sys, threading
sys.path.insert(0, {root!r})
from meshd.net.dns.message import answer, read_question

class Pages(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = f"{{self.headers['host']}} {{'by the mesh' if self.headers['x-request-id'] else 'past the mesh'}}".encode()
        self.send_response(200); self.send_header("content-length", str(len(body))); self.end_headers(); self.wfile.write(body)
    def log_message(self, *arguments): pass

class First(socketserver.BaseRequestHandler):
    def handle(self):
        self.request.sendall(f"{{self.server.server_address[1]}} called from {{self.client_address[0]}}".encode())

class Names(socketserver.BaseRequestHandler):
    def handle(self):
        message, sock = self.request
        sock.sendto(answer(read_question(message), ("{outside}",) if read_question(message).kind == 1 else (), ttl=1), self.client_address)

class Threads(socketserver.ThreadingMixIn, socketserver.TCPServer):
    daemon_threads = True
    allow_reuse_address = True

# Its own asks a name server who it is, and there is none yet.
http.server.HTTPServer.server_bind = socketserver.TCPServer.server_bind
servers = [http.server.ThreadingHTTPServer(("{servers}", 9081), Pages), http.server.ThreadingHTTPServer(("127.0.0.1", 8080), Pages)]
servers += [socketserver.ThreadingUDPServer(("{servers}", 53), Names)]
servers += [Threads((host, port), First) for host, port in (("{servers}", 7001), ("{servers}", 7002), ("{servers}", 9999), ("127.0.0.1", 9091))]
for each in servers:
    threading.Thread(target=each.serve_forever, daemon=True).start()
print("up", flush=True)
sys.stdin.read()
"""

GET = "import urllib.request; print(urllib.request.urlopen({url!r}, timeout=60).read().decode())"
HEAR = """
import socket
with socket.create_connection(({host!r}, {port}), timeout=60) as sock:
    print(sock.recv(100).decode() or "nothing")
"""


@attrs.define
class Machines:
    """Both, with what runs on them."""

    client: Namespace
    servers: Namespace
    state: Path
    running: list[subprocess.Popen[str]] = attrs.field(factory=list)

    def start(self, where: Namespace, *words: str, until: str) -> subprocess.Popen[str]:
        """Run a program until it says something."""
        process = subprocess.Popen(
            where.command(*words),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env={**os.environ, "PATH": PATH, "PYTHONPATH": str(ROOT), "PYTHONDONTWRITEBYTECODE": "1"},
        )
        self.running.append(process)
        assert process.stdout is not None
        message = []
        for line in process.stdout:
            message.append(line)
            if until in line:
                return process
        raise AssertionError(f"it ended and said: {''.join(message)}")

    def sidecar(self, where: Namespace, *arguments: str, user: int = PROXY) -> subprocess.Popen[str]:
        """One that runs as this user, ready."""
        home = self.state / f"{where.name}-{user}"
        home.mkdir(exist_ok=True)
        os.chown(home, user, user)
        command = [sys.executable, "-m", "meshd", "sidecar", "--state", str(home), "--admin", "off", "--health", "off"]
        command += ["--stats", "127.0.0.1:15090", "--access-log", "off", *arguments]
        return self.start(where, *as_user(user), *command, until="INFO ready ")

    def client_says(self, code: str) -> str:
        """What a program on the client's machine prints."""
        return self.client.run(sys.executable, "-c", textwrap.dedent(code)).strip()

    def client_fails(self, code: str) -> str:
        """How one fails."""
        done = run_command(self.client.command(sys.executable, "-c", textwrap.dedent(code)), timeout=60)
        assert done.returncode != 0, done.stdout
        return done.stderr.strip().splitlines()[-1]


def as_user(user: int) -> list[str]:
    return ["setpriv", "--reuid", str(user), "--regid", str(user), "--clear-groups"] if user else []


def may_run_as_the_proxy() -> bool:
    command = [*as_user(PROXY), sys.executable, "-c", "import meshd"]
    return run_command(command, cwd=ROOT, env={**os.environ, "PYTHONPATH": str(ROOT)}).returncode == 0


@pytest.fixture
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    reason = reason_against() or ("" if shutil.which("setpriv", path=PATH) else "setpriv is not installed")
    if not reason and not may_run_as_the_proxy():
        reason = "another user may not read this checkout"
    if reason:
        pytest.skip(reason)
    state = Path("/tmp") / f"meshd-capture-{os.getpid()}"  # others than root must reach it
    state.mkdir(mode=0o755, exist_ok=True)
    made = Machines(make(), make(), state)
    files = Path("/etc/netns") / made.client.name
    try:
        files.mkdir(parents=True)
        (files / "resolv.conf").write_text(f"nameserver {SERVERS}\nsearch default.svc.cluster.local\n")
        connect(made.client, CLIENT, made.servers, SERVERS)
        (state / "mesh.yaml").write_text(MESH)
        code = SERVER.format(root=str(ROOT), servers=SERVERS, outside=OUTSIDE)
        made.start(made.servers, sys.executable, "-c", code, until="up")
        yield made
    finally:
        for process in made.running:
            process.kill()
            process.communicate()
        for each in (made.client, made.servers):
            subprocess.run(
                each.command(sys.executable, "-m", "meshd", "capture", "remove"), capture_output=True, check=False
            )
            unmake(each)
        shutil.rmtree(files, ignore_errors=True)
        shutil.rmtree(state, ignore_errors=True)


@pytest.fixture(params=["meshd", "envoy"])
def carrier(request: pytest.FixtureRequest) -> tuple[str, ...]:
    """Flags that say who carries the traffic."""
    return () if request.param == "meshd" else ("--envoy", envoy_path(), "--workers", "1")


@pytest.mark.sample(1)
def test_a_client_that_knows_nothing_of_the_mesh(machines: Machines, carrier: tuple[str, ...]) -> None:
    machines.client.meshd("capture", "install", "--dns", "--no-ipv6")
    sidecar = machines.sidecar(
        machines.client, "--config", str(machines.state / "mesh.yaml"), "--dns", "127.0.0.1:15053", *carrier
    )

    assert machines.client_says(GET.format(url="http://reviews:9080/")) == "reviews:9080 by the mesh"
    full = "reviews.default.svc.cluster.local"
    assert machines.client_says(GET.format(url=f"http://{full}:9080/")) == f"{full}:9080 by the mesh"
    # Two services at one port, told apart by the address that their name has.
    assert machines.client_says(HEAR.format(host="one", port=5432)) == f"7001 called from {CLIENT}"
    assert machines.client_says(HEAR.format(host="two.default", port=5432)) == f"7002 called from {CLIENT}"
    # What is none of the mesh's: a name others know, and a server that speaks first.
    assert machines.client_says("import socket; print(socket.gethostbyname('example.test'))") == OUTSIDE
    assert machines.client_says(HEAR.format(host=SERVERS, port=9999)) == f"9999 called from {CLIENT}"

    sidecar.send_signal(signal.SIGKILL)
    sidecar.wait()
    assert "refused" in machines.client_fails(HEAR.format(host=SERVERS, port=9999))

    machines.client.meshd("capture", "remove")
    assert machines.client_says(HEAR.format(host=SERVERS, port=9999)) == f"9999 called from {CLIENT}"


def test_a_proxy_that_captures_itself_stops_at_once(machines: Machines) -> None:
    machines.client.meshd("capture", "install", "--no-ipv6")
    machines.sidecar(machines.client, "--config", str(machines.state / "mesh.yaml"), user=0)

    message = machines.client_says(f"""
        import socket
        try:
            with socket.create_connection(("{SERVERS}", 9999), timeout=60) as sock:
                print(sock.recv(100).decode() or "closed")
        except ConnectionError:
            print("cut")
    """)
    assert message in {"closed", "cut"}
    page = machines.client_says(GET.format(url="http://127.0.0.1:15090/stats/prometheus"))
    assert 'meshd_downstream_connections_refused_total{listener="virtualOutbound",reason="loop"} 1' in page


def test_what_comes_in_is_captured_too(machines: Machines, carrier: tuple[str, ...]) -> None:
    machines.servers.meshd("capture", "install", "--no-ipv6")
    # Without a mesh, only an explicit address opens the port for other machines.
    machines.sidecar(machines.servers, "--upstream", ":8080", "--inbound", ":15006", *carrier)

    message = machines.client_says(GET.format(url=f"http://{SERVERS}:8080/"))
    assert message == f"{SERVERS}:8080 by the mesh"
    # A port that is not the application's: handed on to where the client was going.
    assert machines.client_says(HEAR.format(host=SERVERS, port=9999)) == "9999 called from 127.0.0.6"
    # What listens on loopback alone, and the proxy's own ports, stay out of reach.
    for port in (9091, 15001):
        code = f"""
        import socket
        sock = socket.create_connection(("{SERVERS}", {port}), timeout=60)
        assert sock.recv(100), "closed"
        """
        assert machines.client_fails(code)


def test_the_addresses_are_of_this_machine_alone() -> None:
    """The cable's addresses must not be ones that this machine uses, or the tests would reach it."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock, pytest.raises(OSError):
        sock.bind((CLIENT, 0))


needs_ipv6 = pytest.mark.skipif(not Path("/proc/net/if_inet6").exists(), reason="this kernel has no IPv6")
CLIENT_IPV6, SERVERS_IPV6 = "fd77::1", "fd77::2"

SERVICE = app_service(
    "app", "{name: tcp, port: 5432}, {name: tcp-a, port: 6001}, {name: tcp-b, port: 6002}, {name: http, port: 6003}"
)
PERMISSIVE = "\n---\n" + resource("PeerAuthentication", "default", "{mtls: {mode: PERMISSIVE}}")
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


@needs_ipv6
@pytest.mark.sample(1)
def test_the_application_is_called_at_its_own_address(machines: Machines, data_plane: tuple[str, ...]) -> None:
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
@needs_ipv6
@pytest.mark.sample(1)
def test_with_tproxy_the_application_sees_its_callers(machines: Machines, workers: str) -> None:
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
    start_sidecar(machines, SERVICE + SIDECAR, "--captured")

    for mode, seen in (("TPROXY", CLIENT), ("REDIRECT", "127.0.0.6"), ("TPROXY", CLIENT)):
        machines.servers.meshd("capture", "install", "--no-ipv6", "-m", mode)
        until(lambda seen=seen: call(machines, SERVERS, 7100) == [f"{seen} to {SERVERS}"])
        assert call(machines, SERVERS, 6002) == [f"{SERVERS} to 127.0.0.1"]

    machines.servers.meshd("capture", "remove")
    assert "254.0.0.0" not in machines.servers.run("ip", "route", "show", "table", "local")
    assert "ISTIO" not in machines.servers.run("iptables-save")


@pytest.mark.sample(1)
def test_a_default_endpoint_reaches_loopback(machines: Machines, data_plane: tuple[str, ...]) -> None:
    machines.start(machines.servers, sys.executable, "-c", APPLICATION, until="up")
    machines.servers.meshd("capture", "install", "--no-ipv6")
    start_sidecar(machines, SERVICE + SIDECAR, "--captured", *data_plane)

    expected = [f"{SERVERS} to 127.0.0.1", f"127.0.0.6 to {SERVERS}", "unreachable"]
    assert call(machines, SERVERS, 6002, 7100, 6005) == expected


@pytest.mark.parametrize("source", ["", "127.0.0.1"])
@pytest.mark.sample(1)
def test_upstream_source(machines: Machines, data_plane: tuple[str, ...], source: str) -> None:
    machines.start(machines.servers, sys.executable, "-c", APPLICATION, until="up")
    start_sidecar(machines, SERVICE + PERMISSIVE, "--upstream", ":6002", "--upstream-source", source, *data_plane)

    assert call(machines, SERVERS, 15006) == [f"{source or SERVERS} to 127.0.0.1"]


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
    done = run_command(command, timeout=60)
    return (done.stdout + done.stderr).strip()


@pytest.mark.parametrize("captured", [True, False])
def test_postgresql_asks_callers_for_the_password(machines: Machines, captured: bool) -> None:
    start_postgresql(machines)
    machines.servers.meshd("capture", "install", "--no-ipv6")
    flags = ("--captured",) if captured else ("--upstream", ":5432")
    start_sidecar(machines, SERVICE + PERMISSIVE, *flags)

    # A connection to the sidecar's own port goes to the first port of the application.
    for port in (5432, 15006):
        assert "no password supplied" in log_in(machines, port)
        assert log_in(machines, port, "secret") == ("127.0.0.6" if captured else SERVERS)
    # After SIGKILL, PostgreSQL would leave its shared memory behind.
    server = machines.running[1]
    server.terminate()
    server.wait()


@needs_ipv6
@pytest.mark.sample(1)
def test_a_client_with_only_ipv6(machines: Machines, data_plane: tuple[str, ...]) -> None:
    call_with_only_ipv6(machines, data_plane, "--captured")


@needs_ipv6
@pytest.mark.long
def test_a_machine_with_only_ipv6(machines: Machines) -> None:
    call_with_only_ipv6(machines, (), "--upstream", ":8080", "--outbound", ":15001")


def call_with_only_ipv6(machines: Machines, data_plane: tuple[str, ...], *mode: str) -> None:
    client = machines.client
    for end, address in ((client, CLIENT_IPV6), (machines.servers, SERVERS_IPV6)):
        end.run("ip", "addr", "add", f"{address}/64", "dev", "mesh0", "nodad")
    client.run("ip", "-4", "addr", "flush", "dev", "mesh0")
    client.run("ip", "-6", "route", "add", "default", "via", SERVERS_IPV6)
    Path(f"/etc/netns/{client.name}/resolv.conf").write_text(f"nameserver {SERVERS_IPV6}\n")
    machines.start(machines.servers, sys.executable, "-c", APPLICATION, until="up")
    (machines.state / "app.yaml").write_text(IPV6_SERVICES)
    client.meshd("capture", "install", "--dns")
    flags = (*mode, "--advertise", CLIENT_IPV6, "--dns", "127.0.0.1:15053", *data_plane)
    machines.sidecar(client, "--config", str(machines.state / "app.yaml"), *flags)

    answer = f"{CLIENT_IPV6} to {SERVERS_IPV6}"
    # Only the sidecar knows these addresses and ports: HTTP and TCP of a service, by address and by name.
    for host in ("fd96::1", "own.example.com"):
        assert call(machines, host, 80, 81) == [answer] * 2
    assert call(machines, "virtual.example.com", 80) == [answer]
    if "--envoy" not in data_plane:
        assert call(machines, "virtual.example.com", 82) == [answer]
    assert call(machines, SERVERS_IPV6, 6004) == [answer]
