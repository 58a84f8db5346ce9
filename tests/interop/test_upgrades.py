"""``upgrade_configs`` in meshd's gateway and in Envoy, and a forward proxy behind a sidecar."""

from __future__ import annotations

import http.client
import subprocess
from contextlib import ExitStack, closing

import pytest

from tests.interop.gateway_pair import Case, gateway_pair, resource
from tests.support.builders.envoy import ROUTER, manager, route_patch
from tests.support.builders.envoy_filters import security
from tests.support.fakes.raw_http import END_HEADERS, HEADERS, PREFACE, SETTINGS, frame, head
from tests.support.servers.web import find, listening
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    QUIET,
    finished,
    needs_linux,
    outbound_address,
    running,
    until,
)

pytestmark = [
    pytest.mark.slow,
    needs_linux,
]


class Switching(Handler):
    """Accepts every upgrade, and then returns one line."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        if "upgrade" not in self.headers:
            self.reply(426, b"")
            return
        self.close_connection = True
        self.wfile.write(
            f"HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: {self.headers['upgrade']}\r\n\r\n".encode()
        )
        self.wfile.write(self.rfile.readline())

    do_POST = do_GET


def upgrades(*protocols, **more):
    return {"upgrade_configs": [{"upgrade_type": each, **more} for each in protocols]}


CASES = {
    "plain": [],
    "manager": [manager(upgrades("SPDY/3.1", "websocket"))],
    "route": [route_patch("admin", {"route": upgrades("spdy/3.1")})],
    "not admin": [
        manager(upgrades("spdy/3.1")),
        route_patch("admin", {"route": upgrades("spdy/3.1", "websocket", enabled=False)}),
    ],
    "off": [manager(upgrades("websocket", enabled=False))],
    "http": [manager(upgrades("h2c", "h2")), route_patch("rest", {"route": upgrades("h2c", "h2")})],
    "filters": [manager(upgrades("spdy/3.1", filters=[ROUTER]))],
}
SECRET = {"action": "DENY", "rules": [{"to": [{"operation": {"paths": ["/secret"]}}]}]}


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    cases = {name: Case(patches, servers=("switching",)) for name, patches in CASES.items()}
    policy = resource("AuthorizationPolicy", "secret", SECRET, "security")
    with (
        ThreadedServer(Switching) as server,
        gateway_pair(tmp_path_factory.mktemp("pair"), cases, policy, {"switching": server.server_port}) as found,
    ):
        yield found


def status(pair, port, path, protocol):
    with pair.connect(port) as connection, connection.makefile("rb") as reader:
        fields = f"host: site.test\r\nconnection: upgrade\r\nupgrade: {protocol}\r\ncontent-length: 0"
        connection.sendall(f"POST {path} HTTP/1.1\r\n{fields}\r\n\r\n".encode())
        first, *_ = iter(reader.readline, b"\r\n")
        if b" 101 " in first:
            connection.sendall(b"inside\n")
            assert reader.readline() == b"inside\n"
        return int(first.split()[1])


@pytest.mark.parametrize(
    ("case", "path", "protocol", "of_meshd", "of_envoy"),
    [
        ("plain", "/", "SPDY/3.1", 426, 403),
        ("manager", "/", "SPDY/3.1", 101, 101),
        ("manager", "/", "websocket", 101, 101),
        ("manager", "/", "other", 426, 403),
        ("manager", "/secret", "SPDY/3.1", 403, 403),
        ("route", "/admin", "SPDY/3.1", 101, 101),
        ("route", "/", "SPDY/3.1", 426, 403),
        ("not admin", "/", "SPDY/3.1", 101, 101),
        ("not admin", "/admin", "SPDY/3.1", 403, 403),
        ("not admin", "/admin", "websocket", 403, 403),
        ("off", "/", "websocket", 403, 403),
        ("http", "/", "h2c", 426, 426),
        ("http", "/", "h2", 426, 403),
        ("filters", "/", "SPDY/3.1", 426, 101),
        ("filters", "/secret", "SPDY/3.1", 403, 403),
    ],
)
def test_upgrades(pair, case, path, protocol, of_meshd, of_envoy):
    assert [status(pair, port, path, protocol) for port in pair.ports[case]] == [of_meshd, of_envoy]


@pytest.mark.parametrize(("case", "protocol", "opens"), [("manager", "spdy/3.1", True), ("http", "h2c", False)])
def test_upgrades_over_http2(pair, case, protocol, opens):
    fields = [(":method", "CONNECT"), (":protocol", protocol), (":scheme", "http"), (":authority", "site.test")]
    for port in pair.ports[case]:
        with pair.connect(port) as connection, connection.makefile("rb") as reader:
            connection.sendall(PREFACE + frame(SETTINGS, 0, 0) + head(1, [*fields, (":path", "/")], end=False))
            while (header := reader.read(9))[3] != HEADERS:
                reader.read(int.from_bytes(header[:3], "big"))
            assert header[4] & END_HEADERS
            # This byte is the status 200 in the static table.
            assert (b"\x88" in reader.read(int.from_bytes(header[:3], "big"))[:4]) == opens


class Site(Handler):
    def do_GET(self) -> None:
        self.reply(200, f"{self.headers['host']}{self.path}".encode())


def test_tinyproxy_behind_a_sidecar(tmp_path):
    port, bound, store = free_port(), f"127.0.0.1:{free_port()}", tmp_path / "store"
    store.mkdir()
    flags = ("--listen", "127.0.0.1:0", "--console", "127.0.0.1:0", "--state", str(tmp_path / "state"))
    with ExitStack() as stack:
        site = f"127.0.0.1:{stack.enter_context(ThreadedServer(Site)).server_port}"
        (tmp_path / "tinyproxy.conf").write_text(f"Port {port}\nListen 127.0.0.1\nTimeout 10\n")
        stack.enter_context(listening([find("tinyproxy"), "-d", "-c", str(tmp_path / "tinyproxy.conf")], port))
        control = running(tmp_path, "control", "--store", str(store), *flags, forked=True)
        stack.enter_context(control).wait_for("INFO serving")
        _, client = (
            stack.enter_context(running(tmp_path, "sidecar", *FREE_PORTS, *QUIET, "--service", *own, forked=True))
            for own in (("proxy", "--upstream", f":{port}"), ("client", "--bind", f"proxy:{port}={bound}"))
        )

        def fetch(*options):
            command = [find("curl"), "-sS", "--noproxy", "", "--proxy", bound, *options, f"http://{site}/a"]
            done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=PATIENCE)
            return done.stdout + done.stderr

        until(lambda: fetch() == f"{site}/a")
        assert fetch("--proxytunnel") == f"{site}/a"
        # The connection in a tunnel to the outbound port is treated like a captured one.
        with closing(http.client.HTTPConnection(outbound_address(client), timeout=PATIENCE)) as captured:
            captured.set_tunnel("proxy", port)
            captured.request("GET", f"http://{site}/b")
            assert captured.getresponse().read() == f"{site}/b".encode()
        (tmp_path / "policy.yaml").write_text(security("AuthorizationPolicy", SECRET))
        assert finished(tmp_path, "apply", "--force", "-f", "policy.yaml")[0] == 0
        until(lambda: "403" in fetch("--proxytunnel"))
