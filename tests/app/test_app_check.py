"""``meshd check`` names the cause and the solution, on the control plane's machine and on a joined one: real processes.

Each machine is a home directory.
"""

from __future__ import annotations

import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.builders.pki import DAY, key_to_pem, make_ca
from tests.support.system.http import application, fetch
from tests.support.system.machines import JoinedMachines, check, expect, expect_green, open_machines
from tests.support.system.ports import free_port
from tests.support.system.programs import Waiting, answering, finished, running_gateway, until

pytestmark = pytest.mark.slow


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[JoinedMachines]:
    with open_machines(tmp_path) as made:
        yield made


def test_the_link_to_the_control_plane(machines: JoinedMachines) -> None:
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


def test_a_ban_and_a_removed_root(machines: JoinedMachines) -> None:
    _, sidecar = machines.start()
    assert finished(machines.control, "cert", "ban", "default/reviews")[0] == 0
    expect(machines.joined, "error", "is banned", "meshd cert unban")
    assert finished(machines.control, "cert", "unban", "default/reviews")[0] == 0
    expect_green(machines.joined)
    assert finished(machines.control, "ca", "rotate", "prepare")[0] == 0
    sidecar.wait_for("the trusted roots or the revocation lists have changed roots=2")
    sidecar.stop()
    expect(machines.joined, "warning", "none of your proxies is running", "meshd sidecar")
    assert finished(machines.control, "ca", "rotate", "activate", "--force")[0] == 0
    until(lambda: finished(machines.control, "ca", "rotate", "forget", "--force")[0] == 0)
    expect(machines.joined, "error", "does not accept spiffe://", "meshd token create")
    machines.join()
    assert [line["state"] for line in check(machines.joined)] == ["warning"]


@pytest.mark.long
def test_an_application_that_fails_and_a_sidecar_that_crashes(machines: JoinedMachines) -> None:
    machines.start_control()
    machines.join()
    inbound = free_port()
    with application(status=500) as server:
        sidecar = machines.start_sidecar("--upstream", f":{server.server_port}", inbound=inbound)
        waiting = Waiting()
        while not check(machines.control) or not (found := check(machines.joined)):
            for _ in range(5):
                fetch(f"http://127.0.0.1:{inbound}/", host="reviews")
            waiting.pause()
        assert "the application of sidecar default/reviews" in str(found)
        expect(machines.control, "error", "of the last", "meshd tap --mesh")
    for home in (machines.joined, machines.control):
        expect(home, "error", "no application listens at", "the ")
    sidecar.signal(signal.SIGKILL)
    expect(machines.joined, "error", "have crashed", "start them again")
    expect(machines.control, "error", " silent", "start the proxy again")


def write_ca(directory: Path, root: Any, seconds: float) -> None:
    ca = make_ca("mesh", parent=root, not_before=time.time() - 90 * DAY, not_after=time.time() + seconds)
    directory.mkdir(exist_ok=True)
    for name, text in (("ca-key.pem", key_to_pem(ca.key)), ("ca-cert.pem", ca.pem), ("root-cert.pem", root.pem)):
        (directory / name).write_text(text)


def test_a_ca_that_expires(machines: JoinedMachines) -> None:
    root = make_ca(not_after=time.time() + 3650 * DAY)
    write_ca(machines.control / "ca", root, 2.1 * DAY)
    machines.start("--ca-dir", "ca")
    for home in (machines.control, machines.joined):
        expect(home, "warning", "signs for the mesh expires in 2.1 days", "replace the files of --ca-dir")
    write_ca(machines.control / "ca", root, 100 * DAY)
    expect_green(machines.control, machines.joined)


@pytest.mark.long
def test_a_ca_that_has_expired(machines: JoinedMachines) -> None:
    write_ca(machines.control / "ca", make_ca(not_after=time.time() + 3650 * DAY), 60)
    machines.start("--ca-dir", "ca")
    expect(machines.control, "error", "a CA certificate of the mesh has expired", "replace the files of --ca-dir")
    expect(machines.joined, "error", "a CA certificate of the mesh has expired", "the control plane's host")


def test_a_registry_and_a_store_that_cannot_be_read(machines: JoinedMachines) -> None:
    control = machines.start_control("--registry", f"consul://127.0.0.1:{free_port()}")
    machines.join()
    for home in (machines.control, machines.joined):
        expect(home, "error", "a registry or cluster cannot be read", "check that it is running")
    assert "meshd analyze" not in str(check(machines.control)), "it is not a problem of the configuration"
    control.stop()
    machines.start_control("--store", f"etcd://127.0.0.1:{free_port()}")
    for home in (machines.control, machines.joined):
        expect(home, "error", "the configuration store cannot be read", "--store")


def test_an_open_console(machines: JoinedMachines, monkeypatch: pytest.MonkeyPatch) -> None:
    # Outside containers, clients of other machines need a credential.
    for name in ("KUBERNETES_SERVICE_HOST", "POD_IP"):
        monkeypatch.setenv(name, "10.0.0.1")
    port = free_port()
    control, _ = machines.start("--console", f":{port}")
    control.wait_for("WARNING the console at .* is open to the network")
    for flags in ((), ("--control", f"http://127.0.0.1:{port}")):
        expect(machines.control, "warning", "open to the network", "--private-console", *flags)
    assert check(machines.joined) == [], "only operators learn this"


def test_a_gateway_with_files_needs_no_control_plane(tmp_path: Path) -> None:
    with running_gateway(tmp_path):
        assert [line for line in check(tmp_path) if line["state"] == "error"] == []
        (tmp_path / "ingress.yaml").write_text(answering(8080).replace("directResponse", "directRespons"))
        expect(tmp_path, "error", "directRespons", "meshd analyze")
