"""Run the commands of docs/install/backup.md and docs/install/uninstall.md.

``tests/interop/test_releases.py`` runs the upgrade and the rollback.

Each command runs as it stands in the page, with two changes. The directories /etc, /var, /usr and /root are below a
temporary directory, and the test starts and stops the units in place of systemd.
"""

from __future__ import annotations

import fnmatch
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import attrs
import pytest

from tests.journeys.pages import DOCS, run, start
from tests.journeys.test_quickstart import place  # noqa: F401 - a fixture
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl (Debian package curl)"),
]

ROOT = Path(__file__).parents[2]


def blocks(page: str, heading: str) -> list[str]:
    """The commands of one section of a page in docs/install, up to the next heading."""
    text = (DOCS / "install" / page).read_text(encoding="utf-8")
    section = re.split(rf"^##+ {re.escape(heading)}\n", text, flags=re.MULTILINE)[1]
    section = re.split(r"^##", section, maxsplit=1, flags=re.MULTILINE)[0]
    return re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)


@attrs.define
class Machine:
    """A server with units, as the page describes it."""

    root: Path
    environment: dict[str, str]
    commands: dict[str, str]
    """What each unit runs."""
    running: dict[str, subprocess.Popen[bytes]] = attrs.field(factory=dict)

    def follow(self, text: str) -> None:
        """Run each command of a block."""
        text = re.sub(r"(?<![\w.])/(?=(etc|var|usr|root)/)", f"{self.root}/", text)
        text = re.sub(r"(-C|cd) /(?= |$)", rf"\1 {self.root}", text, flags=re.MULTILINE)
        text = text.replace("XDG_STATE_HOME=/var/lib", f"XDG_STATE_HOME={self.root}/var/lib")
        text = text.replace("MESHD_RUNTIME_DIR=/run/meshd ", "")
        # A command is one line, or a line and the text for its standard input.
        for command in re.findall(r"^.*<<'END'\n(?:.*\n)*?END\n|^.+\n", text, re.MULTILINE):
            if command.startswith("sudo systemctl "):
                self.systemctl(*shlex.split(command)[2:])
            elif not command.startswith("make "):
                run(command, None, self.environment, self.root)

    def systemctl(self, action: str, *arguments: str) -> None:
        patterns = [each for each in arguments if not each.startswith("--")]
        for unit in [unit for pattern in patterns for unit in fnmatch.filter(self.commands, pattern)]:
            old = self.running.pop(unit, None) if action != "start" else None
            if action == "reload":
                self.start(unit, "--takeover")
            elif old is not None:
                old.send_signal(signal.SIGTERM)
            if old is not None:
                assert old.wait(timeout=PATIENCE) == 0, unit
            if action in {"start", "restart", "enable"}:
                self.start(unit)

    def start(self, unit: str, *flags: str) -> None:
        """Start a unit and wait until it reports that it is ready, as systemd does with Type=notify."""
        log = self.root / f"{unit}-{len(list(self.root.glob('*.log')))}.log"
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
            address = f"\0meshd-test-{os.getpid()}-{log.stem}"
            notify.bind(address)
            notify.settimeout(0.1)
            environment = self.environment | {"NOTIFY_SOCKET": address.replace("\0", "@")}
            self.running[unit] = start(" ".join([self.commands[unit], *flags]), environment, self.root, log)
            deadline = time.monotonic() + PATIENCE
            while "http.server" not in self.commands[unit]:
                assert time.monotonic() < deadline, f"{unit} does not become ready"
                try:
                    if b"READY=1" in notify.recv(4096):
                        return
                except TimeoutError:
                    # The first control plane did not notify systemd.
                    if "INFO serving" in log.read_text(errors="replace"):
                        return


@pytest.fixture
def machine(place: dict[str, str], tmp_path: Path) -> Iterator[Machine]:  # noqa: F811
    with server(place, tmp_path) as machine:
        yield machine


@contextmanager
def server(
    place: dict[str, str],  # noqa: F811
    tmp_path: Path,
    installed: str = "",
    store: str = "",
) -> Iterator[Machine]:
    """A machine with a control plane and two sidecars.

    ``installed`` is the text of its program ``meshd``; the default is the version that is tested. ``store`` is the first
    configuration.
    """
    for name in ("etc/meshd/store", "var/lib/meshd", "usr/local/bin", "root", "etc/systemd/system", "etc/sysusers.d"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "var/lib/meshd").chmod(0o700)  # As StateDirectoryMode= does.
    (tmp_path / "bin" / "sudo").write_text('#!/bin/sh\n[ "$1" = -H ] && shift 3\nexec "$@"\n')
    (tmp_path / "bin" / "sudo").chmod(0o755)
    program = tmp_path / "usr/local/bin/meshd"
    for each in (program, tmp_path / "meshd.new"):
        shutil.copy(tmp_path / "bin/meshd", each)
    if installed:
        program.write_text(installed)
        (tmp_path / "bin/meshd").write_text(f'#!/bin/sh\nexec {program} "$@"\n')
    for unit in (ROOT / "examples/systemd").glob("meshd-*"):
        shutil.copy(unit, tmp_path / "etc/systemd/system")
    (tmp_path / "etc/meshd/store/mesh.yaml").write_text(store)
    control, outbound, bound, application = free_port(), free_port(), free_port(), free_port()
    quiet = "--admin 127.0.0.1:0 --health 127.0.0.1:0 --stats 127.0.0.1:0"
    machine = Machine(
        tmp_path,
        place | {"XDG_STATE_HOME": str(tmp_path / "var/lib"), "OUTBOUND": str(outbound), "BOUND": str(bound)},
        {
            "meshd-control": f"{program} control --store {tmp_path}/etc/meshd/store --listen 127.0.0.1:{control}"
            " --console 127.0.0.1:0",
            "meshd-sidecar@reviews": f"{program} sidecar --service reviews --upstream :{application}"
            f" --inbound 127.0.0.1:0 --outbound 127.0.0.1:0 {quiet}",
            "meshd-sidecar@ratings": f"{program} sidecar --service ratings --outbound 127.0.0.1:{outbound}"
            f" --bind reviews:80=127.0.0.1:{bound} {quiet}",
            "application": f"{sys.executable} -m http.server --bind 127.0.0.1 {application}",
        },
    )
    try:
        for unit in machine.commands:
            machine.systemctl("start", unit)
        yield machine
    finally:
        for process in machine.running.values():
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        for log in sorted(tmp_path.glob("*.log")):
            print(f"{log}:\n{log.read_text(errors='replace')}")  # noqa: T201 - pytest shows it when the test fails


def request(machine: Machine) -> None:
    """Ratings sends a request to reviews."""
    run(
        "curl --silent --fail --output /dev/null --proxy http://127.0.0.1:$OUTBOUND http://reviews/\n",
        None,
        machine.environment,
        machine.root,
    )


@pytest.mark.timeout(300)
def test_backup_restore_and_removal(machine: Machine) -> None:
    control = machine.root / "var/lib/meshd/control"
    request(machine)
    root = (control / "ca/root.pem").read_bytes()
    (machine.root / "etc/meshd/store/kept.yaml").write_text(
        "{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: kept}, spec: {host: reviews}}\n"
    )

    backup, _in_kubernetes = blocks("backup.md", "Make a backup")
    machine.follow(backup)
    archive = machine.root / "root/meshd-backup.tar.gz"
    assert archive.stat().st_mode & 0o777 == 0o600

    machine.systemctl("stop", "meshd-control")
    shutil.rmtree(control)
    (machine.root / "etc/meshd/store/kept.yaml").unlink()
    restore, _in_kubernetes = blocks("backup.md", "Restore the control plane")
    machine.follow(restore)
    assert (control / "ca/root.pem").read_bytes() == root
    run("meshd get dr kept\n", None, machine.environment, machine.root)
    request(machine)

    [service] = blocks("uninstall.md", "Remove one service")
    machine.follow(service)
    # As `systemctl enable` and `systemctl edit` leave them.
    units = machine.root / "etc/systemd/system"
    (units / "meshd-sidecar@.service.d").mkdir()
    (units / "multi-user.target.wants").mkdir()
    (units / "multi-user.target.wants/meshd-control.service").symlink_to(units / "meshd-control.service")
    stop, files = blocks("uninstall.md", "Delete the programs and files")
    machine.follow(stop)
    assert machine.running.keys() == {"application"}
    machine.follow(files)
    left = [
        path
        for path in machine.root.rglob("*meshd*")
        if path.relative_to(machine.root).parts[0] in {"etc", "var", "usr"}
    ]
    assert left == []
