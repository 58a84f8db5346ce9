"""``meshd wait`` and ``meshd check`` say what Envoy has accepted, and not what it was sent."""

from __future__ import annotations

import json
import os
import signal
import socket
import ssl
from contextlib import contextmanager, suppress
from functools import partial

import pytest
from cryptography.hazmat.primitives.asymmetric import ed448

from tests.app.envoy.modes import carriers
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import gateway, ingress_policy, ingress_routes, resource, static_service
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import fetch
from tests.support.system.ports import free_port
from tests.support.system.programs import ONLY_ADMIN, finished, needs_linux, running, running_control, until

pytestmark = [needs_linux, pytest.mark.slow, pytest.mark.timeout(300)]

TOO_LARGE = "".join(f"[a-{last}]{{1000}}" for last in "yz" * 20)


def site(status, *rules):
    return ingress_routes("*", *rules, f"{{directResponse: {{status: {status}}}}}")


class Mesh:
    def __init__(self, home, program):
        self.home, self.program = home, program
        self.address = program.wait_for(r"INFO ready .*_80=(\S+)")[1]
        self.meshd = partial(finished, home, forked=True)

    def apply(self, text, *flags):
        (self.home / "change.yaml").write_text(text)
        return self.meshd("apply", "-f", "change.yaml", "--wait", *flags)

    def status(self, path="/"):
        return fetch(f"http://{self.address}{path}").status

    def problems(self):
        return " ".join(self.meshd("check")[1].split())


@contextmanager
def mesh(home):
    flags = (
        "--port",
        "80=127.0.0.1:0",
        *ONLY_ADMIN,
        "--adapters",
        str(home),
        "--envoy",
        envoy_path(),
        "--workers",
        "1",
    )
    with running_control(home):
        (home / "change.yaml").write_text(site(200))
        assert finished(home, "apply", "-f", "change.yaml")[0] == 0
        with running(home, "gateway", *flags, forked=True) as program:
            yield Mesh(home, program)


def test_wait_fails_for_as_long_as_envoy_lacks_the_change(tmp_path):
    with mesh(tmp_path) as running_mesh:
        (envoy,) = carriers(running_mesh.program)
        os.kill(envoy, signal.SIGSTOP)
        try:
            # The proxy itself waits for 10 s.
            code, text = running_mesh.apply(site(201), "--timeout", "13")
        finally:
            os.kill(envoy, signal.SIGCONT)
        assert code == 1
        assert "STALE: Envoy has not accepted the configuration yet" in text
        assert running_mesh.meshd("wait")[0] == 0
        assert running_mesh.status() == 201


def test_a_rejected_route_fails_only_its_requests_and_its_change(tmp_path):
    rejected = f"{{match: [{{uri: {{regex: '/bad/{TOO_LARGE}'}}}}], directResponse: {{status: 200}}}}"
    with mesh(tmp_path) as running_mesh:
        for code, text in (running_mesh.apply(site(201, rejected)), running_mesh.meshd("wait")):
            assert code == 1
            assert "REFUSED: VirtualService default/door: not applied" in text
        assert (running_mesh.status("/bad/a"), running_mesh.status("/good")) == (503, 201)
        code, text = running_mesh.apply(ingress_policy("AccessList", "other", "action: DENY, entries: [192.0.2.1]"))
        assert (code, "warning:" in text, "VirtualService default/door" in text) == (0, True, True)
        assert running_mesh.apply(site(202))[0] == 0
        assert running_mesh.status("/bad/a") == 202


@pytest.mark.parametrize("has_worked", [True, False])
def test_a_rejected_secret_affects_only_its_host_and_is_reported_until_it_is_repaired(tmp_path, has_worked):
    authority, port = make_ca(), free_port()

    def secret(name, key=None):
        issued = authority.issue(dns=(f"{name}.example",), key=key)
        data = {"tls.crt": issued.chain_pem, "tls.key": issued.key_pem}
        metadata = {"name": name, "namespace": "istio-system"}
        return json.dumps({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data}) + "\n---\n"

    def servers(other_host):
        def server(name):
            hosts = f"hosts: [{name}.example, {other_host}.{name}.example], bind: 127.0.0.1"
            return f"{{port: {{number: {port}, name: {name}, protocol: HTTPS}}, {hosts}, tls: {{mode: SIMPLE, credentialName: {name}}}}}"

        return gateway(f"{server('a')}, {server('b')}", namespace="istio-system")

    def serves(name):
        context = ssl.create_default_context(cadata=authority.pem)
        with suppress(OSError), socket.create_connection(("127.0.0.1", port), 30) as plain:
            context.wrap_socket(plain, server_hostname=f"{name}.example").close()
            return True
        return False

    report = "Secret istio-system/a: its connections fail, or use its earlier content, because Envoy rejects it"
    with mesh(tmp_path) as running_mesh:
        if has_worked:
            assert running_mesh.apply(secret("a") + secret("b") + servers("one"))[0] == 0
        code, text = running_mesh.apply(secret("a", ed448.Ed448PrivateKey.generate()) + secret("b") + servers("two"))
        assert (code, report in text, "listener" in text) == (1, True, False), text
        code, text = running_mesh.apply(servers("three"))
        assert code == 0, text
        assert (serves("a"), serves("b")) == (has_worked, True)
        assert "Envoy rejects it" in running_mesh.problems()
        assert running_mesh.apply(secret("a"))[0] == 0
        assert (serves("a"), serves("b")) == (True, True)
        assert "Envoy rejects" not in running_mesh.problems()


def test_a_filter_that_reads_a_body_is_reported_until_it_is_repaired(tmp_path):
    def adapter(name):
        return ingress_policy("Adapter", name, f"file: {name}.py, timeout: 10s")

    harmless = "def adapter(request):\n    pass\n"
    for name in "ac":
        (tmp_path / f"{name}.py").write_text(harmless)
    (tmp_path / "b.py").write_text("async def adapter(request):\n    await request.body()\n")
    with mesh(tmp_path) as running_mesh:
        assert running_mesh.apply(adapter("a") + adapter("b"))[0] == 0
        assert fetch(f"http://{running_mesh.address}/", "POST", "order").status == 500
        until(lambda: "Adapter istio-system/b" in running_mesh.problems())
        assert running_mesh.apply(adapter("c") + site(201))[0] == 0
        problems = running_mesh.problems()
        assert ("Adapter istio-system/b" in problems, "Adapter istio-system/a" in problems) == (True, False)
        (tmp_path / "b.py").write_text(harmless)
        until(lambda: "no bodies" not in running_mesh.problems())


def test_a_part_without_a_resource_fails_only_the_change_that_has_brought_it(tmp_path):
    with mesh(tmp_path) as running_mesh, socket.create_server(("127.0.0.1", 0)) as other_program:
        port = other_program.getsockname()[1]
        server = f"{{port: {{number: {port}, name: a, protocol: HTTP}}, hosts: ['*'], bind: 127.0.0.1}}"
        code, text = running_mesh.apply(gateway(server))
        assert (code, f"REFUSED: listener 127.0.0.1_{port}" in text) == (1, True), text
        code, text = running_mesh.apply(site(201))
        assert (code, "warning:" in text) == (0, True), text


def test_invalid_roots_for_a_server_are_reported(tmp_path):
    roots = tmp_path / "ca.pem"
    roots.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    tls = f"{{host: back.example, trafficPolicy: {{tls: {{mode: SIMPLE, caCertificates: {roots}}}}}}}"
    route = "{match: [{uri: {prefix: /back}}], route: [{destination: {host: back.example}}]}"
    with mesh(tmp_path) as running_mesh:
        code, text = running_mesh.apply(
            static_service("back.example") + resource("DestinationRule", "back", tls) + site(201, route)
        )
        assert (code, "ca.pem" in text) == (1, True), text
        assert "it is not valid" in running_mesh.problems()
        roots.write_text(make_ca().pem)
        until(lambda: "it is not valid" not in running_mesh.problems())
