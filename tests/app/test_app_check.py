"""``meshd check`` names the cause and the solution, on the control plane's machine and on a joined one: real processes.

Each machine is a home directory.
"""

from __future__ import annotations

import json
import shutil
import signal
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import attrs
import pytest

from tests.support.builders.pki import DAY, key_to_pem, make_ca
from tests.support.system.ports import free_port
from tests.support.system.programs import Program, Waiting, answering, finished, running, running_forked

pytestmark = pytest.mark.slow

SERVERS = ("--admin", "127.0.0.1:0", "--health", "off", "--stats", "off")


def check(home: Path, *flags: str) -> list[dict[str, Any]]:
    """The lines that are not good."""
    code, text = finished(home, "check", "-o", "json", *flags)
    assert text.startswith("["), text
    lines = [line for line in json.loads(text) if line["state"] != "ok"]
    assert code == any(line["state"] == "error" for line in lines), text
    return lines


def expect(home: Path, state: str, cause: str, cure: str, *flags: str) -> None:
    def fits(line: dict[str, Any]) -> bool:
        return line["state"] == state and cause in "\n".join((line["text"], *line["details"])) and cure in str(line)

    waiting = Waiting()
    while not any(map(fits, found := check(home, *flags))):
        waiting.pause(found)


def expect_green(*homes: Path) -> None:
    waiting = Waiting()
    while found := [line for home in homes for line in check(home)]:
        waiting.pause(found)


@attrs.frozen
class Machines:
    """The machine of a control plane, and one that has joined as ``reviews``."""

    control: Path
    joined: Path
    port: int
    stack: ExitStack

    def start_control(self, *flags: str) -> Program:
        places = ("--store", "store", "--listen", f"127.0.0.1:{self.port}", "--console", "off")
        program = self.stack.enter_context(running(self.control, "control", *places, *flags))
        program.wait_for("INFO serving")
        return program

    def join(self) -> None:
        token = json.loads(finished(self.control, "token", "create", "--service-account", "reviews", "-o", "json")[1])
        code, text = finished(self.joined, "join", token["join"], token["token"])
        assert code == 0, text

    def start_sidecar(self, *flags: str, inbound: int = 0) -> Program:
        places = ("--inbound", f"127.0.0.1:{inbound}", "--outbound", "127.0.0.1:0", *SERVERS)
        program = self.stack.enter_context(running_forked(self.joined, "sidecar", *places, *flags))
        program.wait_for("INFO ready")
        return program

    def start(self, *flags: str) -> tuple[Program, Program]:
        """A control plane with these flags, and a sidecar on the other machine."""
        control = self.start_control(*flags)
        self.join()
        application = self.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        return control, self.start_sidecar("--upstream", f":{application.getsockname()[1]}")


@contextmanager
def open_machines(directory: Path) -> Iterator[Machines]:
    (directory / "control/store").mkdir(parents=True)
    (directory / "joined").mkdir()
    with ExitStack() as stack:
        yield Machines(directory / "control", directory / "joined", free_port(), stack)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    with open_machines(tmp_path) as made:
        yield made


def test_the_link_to_the_control_plane(machines: Machines) -> None:
    control, _ = machines.start()
    assert check(machines.joined) == []
    expect_green(machines.control)
    control.stop()
    (line,) = check(machines.joined)
    assert (line["state"], "firewall" in line["mend"], "`meshd control`" in str(line)) == ("error", True, False)
    expect(machines.control, "error", "no running control plane", "start one with `meshd control`")
    control = machines.start_control()
    expect_green(machines.joined, machines.control)
    control.stop()
    shutil.rmtree(machines.control / ".local/state/meshd/control")
    machines.start_control()
    expect(machines.joined, "error", "did not prove its identity", "if the mesh or its root is new")


def test_a_ban_and_a_removed_root(machines: Machines) -> None:
    _, sidecar = machines.start()
    assert finished(machines.control, "cert", "ban", "default/reviews")[0] == 0
    expect(machines.joined, "error", "is banned", "meshd cert unban")
    assert finished(machines.control, "cert", "unban", "default/reviews")[0] == 0
    expect_green(machines.joined)
    assert finished(machines.control, "ca", "rotate", "prepare")[0] == 0
    sidecar.wait_for("the trusted roots or the revocation lists have changed roots=2")
    sidecar.stop()
    expect(machines.joined, "warning", "no proxy of yours runs", "meshd sidecar")
    assert finished(machines.control, "ca", "rotate", "activate", "--force")[0] == 0
    waiting = Waiting()
    while finished(machines.control, "ca", "rotate", "forget", "--force")[0]:
        waiting.pause()
    expect(machines.joined, "error", "does not accept spiffe://", "meshd token create")
    machines.join()
    assert [line["state"] for line in check(machines.joined)] == ["warning"]


class Failing(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_error(500)

    def log_message(self, *_: object, **__: object) -> None:
        """Nothing is logged."""


@pytest.mark.long
def test_an_application_that_fails_and_a_sidecar_that_crashes(machines: Machines) -> None:
    machines.start_control()
    machines.join()
    inbound = free_port()
    with ThreadingHTTPServer(("127.0.0.1", 0), Failing) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        sidecar = machines.start_sidecar("--upstream", f":{server.server_port}", inbound=inbound)
        waiting = Waiting()
        while not check(machines.control) or not (found := check(machines.joined)):
            for _ in range(5):
                connection = HTTPConnection("127.0.0.1", inbound)
                connection.request("GET", "/", headers={"host": "reviews"})
                connection.getresponse().read()
                connection.close()
            waiting.pause()
        assert "the application of sidecar default/reviews" in str(found)
        expect(machines.control, "error", "requests to 1 service fail", "meshd tap --mesh")
        server.shutdown()
    for home in (machines.joined, machines.control):
        expect(home, "error", "no application listens at", "the ")
    sidecar.signal(signal.SIGKILL)
    expect(machines.joined, "error", "have crashed", "start them again")
    expect(machines.control, "error", "are silent", "start them again")


def write_ca(directory: Path, root: Any, seconds: float) -> None:
    ca = make_ca("mesh", parent=root, not_after=time.time() + seconds)
    directory.mkdir(exist_ok=True)
    for name, text in (("ca-key.pem", key_to_pem(ca.key)), ("ca-cert.pem", ca.pem), ("root-cert.pem", root.pem)):
        (directory / name).write_text(text)


def test_a_ca_that_expires(machines: Machines) -> None:
    root = make_ca(not_after=time.time() + 3650 * DAY)
    write_ca(machines.control / "ca", root, 2.1 * DAY)
    machines.start("--ca-dir", "ca")
    for home in (machines.control, machines.joined):
        expect(home, "warning", "signs for the mesh expires in 2 days", "replace the files of --ca-dir")
    write_ca(machines.control / "ca", root, 100 * DAY)
    expect_green(machines.control, machines.joined)


@pytest.mark.long
def test_a_ca_that_has_expired(machines: Machines) -> None:
    write_ca(machines.control / "ca", make_ca(not_after=time.time() + 3650 * DAY), 60)
    machines.start("--ca-dir", "ca")
    expect(machines.control, "error", "a CA certificate of the mesh has expired", "replace the files of --ca-dir")
    expect(machines.joined, "error", "a CA certificate of the mesh has expired", "machine of the control plane")


def test_a_registry_and_a_store_that_cannot_be_read(machines: Machines) -> None:
    control = machines.start_control("--registry", f"consul://127.0.0.1:{free_port()}")
    machines.join()
    for home in (machines.control, machines.joined):
        expect(home, "error", "a registry or cluster cannot be read", "check that it runs")
    assert "meshd analyze" not in str(check(machines.control)), "it is not a problem of the configuration"
    control.stop()
    machines.start_control("--store", f"etcd://127.0.0.1:{free_port()}")
    for home in (machines.control, machines.joined):
        expect(home, "error", "the configuration store cannot be read", "--store")


def test_an_open_console(machines: Machines) -> None:
    port = free_port()
    control, _ = machines.start("--console", f":{port}")
    control.wait_for("WARNING the console at .* is open to the network")
    for flags in ((), ("--control", f"http://127.0.0.1:{port}")):
        expect(machines.control, "warning", "open to the network", "--private-console", *flags)
    assert check(machines.joined) == [], "only operators learn this"


def test_a_gateway_with_files_needs_no_control_plane(tmp_path: Path) -> None:
    config, text = tmp_path / "gateway.yaml", answering(80)
    config.write_text(text)
    with running_forked(tmp_path, "gateway", "--config", str(config), "--port", "80=127.0.0.1:0", *SERVERS) as gateway:
        gateway.wait_for("INFO ready")
        assert [line for line in check(tmp_path) if line["state"] == "error"] == []
        config.write_text(text.replace("directResponse", "directRespons"))
        expect(tmp_path, "error", "directRespons", "meshd analyze")
