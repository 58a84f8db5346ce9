"""The policies that Envoy asks its supervisor about, while either of them fails or changes."""

from __future__ import annotations

import os
import re
import signal
import socket
import socketserver
import threading
from contextlib import ExitStack, closing

import pytest

from tests.app.envoy.modes import ADMIN, LOGIN, MIXER, Application, begin, carriers, paths, policy, proxy
from tests.support.builders.resources import app_policy, resource, static_service
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Load, ThreadedServer, fetch
from tests.support.system.programs import (
    FREE_PORTS,
    QUIET,
    finished,
    needs_linux,
    outbound_address,
    replace_file,
    running,
    running_control,
    until,
)

pytestmark = [needs_linux, pytest.mark.slow, pytest.mark.timeout(300)]

PASSWORD = policy("Password", "login", paths("/account/*"), f'users: ["{ADMIN}"]')
WITH_ENVOY = ("--workers", "1", "--envoy")


def test_only_covered_requests_depend_on_the_supervisor(tmp_path):
    local_limit = policy("RateLimit", "all", "limits: [{requests: 1000, per: second}]")
    with proxy(tmp_path, "gateway", PASSWORD + local_limit) as gateway, closing(gateway.connect()) as connection:
        stream = begin(connection, "/account/stream", LOGIN)
        assert stream.read1() == b"data: first\n\n"
        gateway.program.signal(signal.SIGSTOP)
        try:
            assert gateway.request("/open").status == 200
            assert gateway.request("/account/a", LOGIN).status == 503
            Application.may_continue.release()
            assert stream.read() == b"data: last\n\n"
        finally:
            gateway.program.signal(signal.SIGCONT)
        assert gateway.request("/account/a", LOGIN).status == 200


@pytest.mark.usefixtures("expected_restarts")
def test_counts_survive_a_change_and_a_new_envoy(tmp_path):
    quota = policy("Quota", "plans", 'amount: 2, per: month, by: ["request.headers[x-api-key]"]')
    with proxy(tmp_path, "gateway", quota) as gateway:
        assert gateway.request("/").status == 200
        gateway.configure(quota + PASSWORD)
        until(lambda: gateway.request("/account/a", {"x-api-key": "other"}).status == 401)
        assert gateway.request("/").status == 200
        (first,) = carriers(gateway.program)
        os.kill(first, signal.SIGKILL)
        until(lambda: gateway.request("/account/a").status == 401, ignoring=OSError)
        assert gateway.request("/").status == 429


def test_clients_that_leave_do_not_disturb_the_others(tmp_path):
    waiting = "import trio\n\nasync def adapter(request):\n    await trio.sleep(float(request.query['wait']))\n"
    adapter = policy("Adapter", "waiting", "file: waiting.py, timeout: 60s")
    with proxy(tmp_path, "gateway", adapter, files={"waiting.py": waiting}) as gateway, ExitStack() as stack:
        patient = stack.enter_context(closing(gateway.connect()))
        patient.request("GET", "/?wait=3")
        for _ in range(30):
            with ExitStack() as leaving:
                for _ in range(30):
                    leaving.enter_context(closing(gateway.connect())).request("GET", "/?wait=60")
                assert gateway.request("/?wait=0").status == 200
        assert patient.getresponse().status == 200


@pytest.mark.parametrize("threaded", ["false", "true"])
def test_a_filter_that_reads_a_body_fails_closed_and_is_reported(tmp_path, threaded):
    reading = (
        "from meshd.policy import Answer\n\nasync def adapter(request):\n"
        "    body = await request.body(10)\n    return Answer(413 if body is None else 202)\n"
    )
    adapter = policy("Adapter", "reading", f"file: reading.py, timeout: 10s, threaded: {threaded}")
    with proxy(tmp_path, "gateway", adapter, files={"reading.py": reading}) as gateway:
        assert [gateway.request("/", body=body).status for body in (None, bytes(11), b"short")] == [202, 413, 500]
        assert gateway.request("/", {"upgrade": "websocket", "connection": "upgrade"}, body=bytes(11)).status == 413
        gateway.program.wait_for("WARNING Envoy sends no bodies to Python filters.*Adapter istio-system/reading")


@pytest.mark.long
def test_no_covered_request_fails_while_200_services_change(tmp_path):
    def sites(port):
        routes = (
            resource(
                "VirtualService",
                f"s{number}",
                f"{{hosts: [s{number}.example], gateways: [door], http: [{{route: [{{destination: {{host: s{number}.example}}}}]}}]}}",
            )
            for number in range(200)
        )
        return "".join(routes) + "".join(static_service(f"s{n}.example", target=port) for n in range(200))

    with (
        proxy(tmp_path, "gateway", PASSWORD + sites(1000)) as gateway,
        Load(gateway.address, "/account/a", threads=3, pause=0, **LOGIN) as load,
    ):
        for number in range(1, 9):
            other = policy("Password", "other", paths(f"/other{number}"), f'users: ["{ADMIN}"]')
            gateway.configure(PASSWORD + other + sites(1000 + number))
            until(lambda number=number: gateway.request(f"/other{number}").status == 401)
        load.wait_for(20)
    assert load.failed == []


class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(self.rfile.readline())


def echoes(address, source="127.0.0.1"):
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=30, source_address=(source, 0)) as client:
        client.sendall(b"hello\n")
        try:
            return client.recv(100) == b"hello\n"
        except ConnectionResetError:
            return False


def test_a_list_in_a_file_decides_about_tcp_connections(tmp_path):
    (tmp_path / "blocked.txt").write_text("127.0.0.2\n")
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        servers = "[{port: {number: 9000, name: tcp, protocol: TCP}, hosts: ['*']}]"
        (tmp_path / "config.yaml").write_text(
            static_service("db.example", number=9000, protocol="TCP", target=server.server_address[1])
            + resource("Gateway", "db", f"{{selector: {{istio: ingressgateway}}, servers: {servers}}}")
            + resource(
                "VirtualService",
                "db",
                "{hosts: ['*'], gateways: [db], tcp: [{route: [{destination: {host: db.example}}]}]}",
            )
            + policy("AccessList", "blocked", "action: DENY, file: blocked.txt")
        )
        flags = ("--config", str(tmp_path / "config.yaml"), "--port", "9000=127.0.0.1:0", "--lists", str(tmp_path))
        with running(tmp_path, "gateway", *flags, *QUIET, *WITH_ENVOY, envoy_path(), forked=True) as gateway:
            address = gateway.wait_for(r"INFO ready .*_9000=(\S+)")[1]
            assert (echoes(address), echoes(address, "127.0.0.2")) == (True, False)
            replace_file(tmp_path / "blocked.txt", "127.0.0.1\n")
            until(lambda: not echoes(address))
            assert echoes(address, "127.0.0.2")
            gateway.wait_for("A server that sends first, such as MySQL, stalls")
        server.shutdown()


CALLER_FILTER = "def adapter(request):\n    request.headers['x-caller'] = request.caller\n"
NOT_V2 = re.sub('match: request.path.startsWith\\("/mixer/denied.*', 'match: source.labels["version"] == "v2"', MIXER)


def test_sidecars_of_a_mesh_with_and_without_envoy(tmp_path):
    """One quota counts at both. The filters get the caller's identity and labels, also in later requests of a connection."""
    (tmp_path / "caller.py").write_text(CALLER_FILTER)
    config = (
        app_policy("Quota", "shop", 'amount: 20, per: month, by: ["request.headers[x-api-key]"]')
        + app_policy("Adapter", "shop", "file: caller.py, timeout: 10s")
        + NOT_V2
    )
    sidecar = (
        "sidecar",
        *FREE_PORTS,
        "--admin",
        "off",
        "--health",
        "off",
        "--stats",
        "off",
        "--adapters",
        str(tmp_path),
    )
    with ThreadedServer(Application) as app, running_control(tmp_path, config=config), ExitStack() as mesh:
        shop = (*sidecar, "--service", "shop", "--upstream", f":{app.server_port}", "--protocol", "http")
        programs = [
            mesh.enter_context(running(tmp_path, *flags, forked=True))
            for flags in (
                (*shop, *WITH_ENVOY, envoy_path()),
                shop,
                (*sidecar, "--service", "web", "--label", "version=v1"),
                (*sidecar, "--service", "web", "--label", "version=v2"),
            )
        ]
        for program in programs:
            program.wait_for("INFO ready")
        until(lambda: finished(tmp_path, "status")[1].count("SYNCED") >= 4)

        def call(caller, key):
            headers = {"host": "shop", "x-api-key": key}
            return fetch(f"http://{outbound_address(caller)}/{key}", **headers)

        until(lambda: call(programs[2], "first").status == 200 and all("/first" in each.text for each in programs[:2]))
        responses = [call(programs[2], "customer") for _ in range(26)]
        assert [response.status for response in responses].count(200) == 20
        assert {response.status for response in responses} == {200, 429}
        for response in (response for response in responses if response.status == 200):
            assert '["x-caller", "cluster.local/ns/default/sa/web"]' in response.text
            assert "x-meshd-peer" not in response.text
        assert {call(programs[3], "other").status for _ in range(10)} == {403}
        until(lambda: all(re.search(r'/customer HTTP/\S+" 200', each.text) for each in programs[:2]))
        until(lambda: all(re.search(r'/other HTTP/\S+" 403 - mixer_denied', each.text) for each in programs[:2]))
