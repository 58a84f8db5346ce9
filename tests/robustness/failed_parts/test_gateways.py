"""``meshd check`` names each fault that the clients of a gateway see: real processes, and a TLS client as the judge.

The faults occur in turn, with one process, with workers and with Envoy, and with and without a control plane.
"""

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ed448

from meshd.units import DAYS
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import gateway, resource
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import fetch
from tests.support.system.machines import JoinedMachines, check, expect, expect_green, open_machines
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    ONLY_ADMIN,
    finished,
    needs_linux,
    replace_file,
    running_forked,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]

NOW = time.time()
CA = make_ca("Example Root", not_before=NOW - 300 * DAYS, not_after=NOW + 3000 * DAYS)
SECRET_HOST, FILE_HOST = "secret.example.com", "file.example.com"


def issue(host: str, begin: float = -30, end: float = 60, **more) -> tuple[str, str]:
    made = CA.issue(dns=(host,), not_before=NOW + begin * DAYS, not_after=NOW + end * DAYS, **more)
    return made.chain_pem, made.key_pem


CERTIFICATE_FAULTS = {
    "expired": (lambda host: issue(host, end=-1), "has expired", "renew it"),
    "not valid yet": (lambda host: issue(host, begin=2), "is not valid yet", "correct the clock"),
    "other name": (lambda _: issue("other.example.com"), "other.example.com, but not valid for", "with these names"),
    "other key": (lambda host: (issue(host)[0], issue(host)[1]), "private key", "the "),
}
"""How to make the certificate and the key, and the words of the cause and of the fix."""


class Site:
    """A gateway with a host from a Secret and a host from files. With a control plane, it runs on another machine."""

    def __init__(self, machines: JoinedMachines, data_plane: str, *, has_control: bool) -> None:
        self.machines, self.has_control, self.port = machines, has_control, free_port()
        self.store, self.files = machines.control / "store", machines.joined
        self.operator = machines.control if has_control else machines.joined
        envoy = ("--envoy", envoy_path()) if data_plane == "envoy" else ()
        self.flags = (*envoy, "--workers", "2" if data_plane == "workers" else "1", "--drain-timeout", "0", *ONLY_ADMIN)
        self.put_servers()
        self.put_secret(*issue(SECRET_HOST))
        self.put_files(*issue(FILE_HOST))
        if has_control:
            self.control = machines.start_control()
            account = ("--service-account", "edge", "--namespace", "istio-system")
            token = json.loads(finished(machines.control, "token", "create", *account, "-o", "json")[1])
            assert finished(machines.joined, "join", token["join"], token["token"])[0] == 0
        else:
            self.flags += ("--config", str(self.store))
        self._running = machines.stack.enter_context(ExitStack())
        self.start()

    def start(self) -> None:
        self.program = self._running.enter_context(running_forked(self.machines.joined, "gateway", *self.flags))
        self.admin = self.program.wait_for(r"INFO ready .*admin=(\S+)")[1]

    def restart(self) -> None:
        assert self.program.stop() == 0
        self.start()

    def put_servers(self, *more: str, secret_tls: str = "mode: SIMPLE") -> None:
        files = f"mode: SIMPLE, serverCertificate: {self.files}/site.crt, privateKey: {self.files}/site.key"
        servers = [
            f"{{port: {{number: {self.port}, name: {host[:4]}, protocol: HTTPS}}, bind: 127.0.0.1, hosts: [{host}], tls: {{{tls}}}}}"
            for host, tls in ((SECRET_HOST, f"{secret_tls}, credentialName: site"), (FILE_HOST, files))
        ]
        route = f"{{hosts: [{SECRET_HOST}, {FILE_HOST}], gateways: [gw], http: [{{directResponse: {{status: 200}}}}]}}"
        text = gateway(", ".join((*servers, *more)), namespace="istio-system")
        replace_file(
            self.store / "site.yaml", text + resource("VirtualService", "site", route, namespace="istio-system")
        )

    def put_secret(self, chain: str, key: str, name: str = "site") -> None:
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "istio-system"}}
        replace_file(
            self.store / "secret.yaml", json.dumps(secret | {"stringData": {"tls.crt": chain, "tls.key": key}})
        )

    def put_files(self, chain: str, key: str) -> None:
        replace_file(self.files / "site.key", key)
        replace_file(self.files / "site.crt", chain)

    def serves(self, host: str) -> bool:
        """Whether a client that verifies the certificate gets its response."""
        context = ssl.create_default_context(cadata=CA.pem)
        try:
            with closing(http.client.HTTPConnection(host)) as client:
                # `wrap_socket` leaks a connected socket that the peer has already reset.
                client.sock = context.wrap_socket(socket.socket(), server_hostname=host)
                client.sock.settimeout(5)
                client.sock.connect(("127.0.0.1", self.port))
                client.request("GET", "/")
                return client.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False

    def children(self) -> list[int]:
        """The workers, or the Envoy."""
        threads = Path(f"/proc/{self.program.process.pid}/task").glob("*/children")
        return [int(each) for thread in threads for each in thread.read_text().split()]

    def expect_fault(self, host: str, cause: str, fix: str) -> None:
        until(lambda: not self.serves(host), f"{host} still works: {cause}")
        expect(self.operator, "error", cause, fix)
        assert all(line["mend"] for line in check(self.operator))

    def expect_health(self) -> None:
        until(lambda: self.serves(SECRET_HOST) and self.serves(FILE_HOST), "the hosts do not work")
        expect_green(*{self.operator, self.machines.joined})


@contextmanager
def open_site(directory: Path, data_plane: str, source: str) -> Iterator[Site]:
    with open_machines(directory) as machines:
        site = Site(machines, data_plane, has_control=source == "control")
        site.expect_health()
        yield site
        assert "Traceback" not in site.program.text


def variants(*data_planes: str, in_ci: tuple[str, ...] = ()):
    cases = [(plane, source) for plane in data_planes for source in ("control", "files")]
    params = [pytest.param(*each, marks=() if each == in_ci else pytest.mark.long) for each in cases]
    return pytest.mark.parametrize(("data_plane", "source"), params)


@variants("process", "workers", "envoy")
def test_each_fault_of_a_secret(tmp_path: Path, data_plane: str, source: str) -> None:
    with open_site(tmp_path, data_plane, source) as site:
        for make, cause, fix in CERTIFICATE_FAULTS.values():
            site.put_secret(*make(SECRET_HOST))
            # Envoy keeps the previous certificate if it cannot load the new one.
            if data_plane == "envoy":
                site.restart()
            site.expect_fault(SECRET_HOST, cause, fix)
            assert site.serves(FILE_HOST)
        site.put_secret(*issue(SECRET_HOST), name="misspelt")
        site.expect_fault(SECRET_HOST, "Secret istio-system/site: the", "create it")
        site.put_secret(*issue(SECRET_HOST))
        site.expect_health()
        site.put_servers(secret_tls="mode: MUTUAL")
        site.expect_fault(SECRET_HOST, "cannot verify clients", "correct the cause")
        site.put_servers()
        site.expect_health()


@variants("process", "workers", "envoy")
def test_each_fault_of_certificate_files(tmp_path: Path, data_plane: str, source: str) -> None:
    with open_site(tmp_path, data_plane, source) as site:
        for make, cause, fix in CERTIFICATE_FAULTS.values():
            site.put_files(*make(FILE_HOST))
            site.restart()
            site.expect_fault(FILE_HOST, cause, fix)
        (site.files / "site.crt").unlink()
        site.restart()
        site.expect_fault(FILE_HOST, "site.crt cannot be read", "correct the cause")
        site.put_files(*issue(FILE_HOST))
        site.expect_health()


@variants("workers", in_ci=("workers", "files"))
@pytest.mark.usefixtures("expected_restarts")
def test_a_new_worker_lacks_the_last_valid_files(tmp_path: Path, data_plane: str, source: str) -> None:
    with open_site(tmp_path, data_plane, source) as site:
        replace_file(site.files / "site.key", issue(FILE_HOST)[1])
        expect(site.operator, "warning", "still serves the previous files", "before the proxy restarts")
        assert site.serves(FILE_HOST)
        for pid in site.children():
            os.kill(pid, signal.SIGKILL)
        site.expect_fault(FILE_HOST, "a worker cannot use it", "correct the cause")
        site.put_files(*issue(FILE_HOST))
        site.expect_health()


@variants("process", "workers", "envoy", in_ci=("process", "control"))
def test_a_taken_port_and_a_drained_gateway(tmp_path: Path, data_plane: str, source: str) -> None:
    with open_site(tmp_path, data_plane, source) as site:
        with socket.create_server(("127.0.0.1", 0)) as other:
            port = other.getsockname()[1]
            site.put_servers(f"{{port: {{number: {port}, name: http, protocol: HTTP}}, bind: 127.0.0.1, hosts: ['*']}}")
            expect(site.operator, "error", f"cannot listen on 127.0.0.1:{port}", "stop the process")
        site.put_servers()
        site.expect_health()
        assert fetch(f"http://{site.admin}/drain", "POST").status == 200
        site.expect_fault(SECRET_HOST, "drain", " log")
        site.restart()
        site.expect_health()


@variants("workers", "envoy")
@pytest.mark.usefixtures("expected_restarts")
def test_processes_that_hang(tmp_path: Path, data_plane: str, source: str) -> None:
    with open_site(tmp_path, data_plane, source) as site:
        for pid in (children := site.children()):
            os.kill(pid, signal.SIGSTOP)
        try:
            site.expect_fault(SECRET_HOST, "have a process that is not serving", "read the logs")
        finally:
            for pid in children:
                os.kill(pid, signal.SIGCONT)
        site.expect_health()


@variants("envoy")
@pytest.mark.usefixtures("expected_restarts")
def test_what_only_envoy_does_not_serve(tmp_path: Path, data_plane: str, source: str) -> None:
    with open_site(tmp_path, data_plane, source) as site:
        # An Envoy that has got the previous certificate would keep it.
        assert site.program.stop() == 0
        site.put_secret(*issue(SECRET_HOST, key=ed448.Ed448PrivateKey.generate()))
        if site.has_control:
            assert finished(site.operator, "reload", str(site.control.process.pid))[0] == 0
        site.start()
        site.expect_fault(SECRET_HOST, "Envoy has not loaded it", "read the proxy's log")
        site.put_secret(*issue(SECRET_HOST))
        site.expect_health()
        (envoy,) = site.children()
        bootstrap = next(each for each in Path(f"/proc/{envoy}/cmdline").read_text().split("\0") if "bootstrap" in each)
        with socket.socket(socket.AF_UNIX) as admin:
            admin.connect(json.loads(Path(bootstrap).read_text())["admin"]["address"]["pipe"]["path"])
            admin.sendall(b"POST /drain_listeners HTTP/1.1\r\nhost: envoy\r\ncontent-length: 0\r\n\r\n")
            assert b" 200 " in admin.recv(100)
        site.expect_fault(SECRET_HOST, f"Envoy does not listen at 127.0.0.1:{site.port}", "restart them")
        os.kill(envoy, signal.SIGKILL)
        site.expect_health()
