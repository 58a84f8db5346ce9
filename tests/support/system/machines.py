"""Machines on which tests run meshd: each has a home directory, and some have a network namespace."""

from __future__ import annotations

import fnmatch
import json
import os
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.certs.x509.crypto import make_key_and_request
from tests.support.servers.etcd import Etcd
from tests.support.system.http import status_and_text
from tests.support.system.namespaces import PATH, Namespace, connect, make, reason_against, unmake
from tests.support.system.pages import install_programs, run, split_commands, start, stop
from tests.support.system.paths import ROOT
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    ONLY_ADMIN,
    PATIENCE,
    Program,
    Waiting,
    environment,
    finished,
    run_command,
    running,
    running_forked,
)


def check(home: Path, *flags: str) -> list[dict[str, Any]]:
    """The lines that are not good."""
    code, text = finished(home, "check", "-o", "json", *flags)
    assert text.startswith("["), text
    lines = [line for line in json.JSONDecoder().raw_decode(text)[0] if line["state"] != "ok"]
    states = {line["state"] for line in lines}
    assert code == (1 if "error" in states else 4 if "unknown" in states else 0), text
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
class JoinedMachines:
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
        places = ("--inbound", f"127.0.0.1:{inbound}", "--outbound", "127.0.0.1:0", *ONLY_ADMIN)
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
def open_machines(directory: Path) -> Iterator[JoinedMachines]:
    (directory / "control/store").mkdir(parents=True)
    (directory / "joined").mkdir()
    with ExitStack() as stack:
        yield JoinedMachines(directory / "control", directory / "joined", free_port(), stack)


STATE = ".local/state/meshd/control"


class ReplicaMachine:
    """A machine's home with a control plane."""

    def __init__(self, home: Path, server: Etcd, key: Path) -> None:
        home.mkdir()
        self.home, self.port = home, free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        store = f"etcd://127.0.0.1:{server.port}/shop"
        at = ("--listen", f"127.0.0.1:{self.port}", "--console", "off")
        self.command = ("control", "--store", store, "--state-key", str(key), *at)

    def start(self, stack: ExitStack) -> Program:
        program = stack.enter_context(running(self.home, *self.command))
        program.wait_for("INFO serving")
        return program

    def token(self, account: str) -> tuple[str, str]:
        """A token, and the pin of the root."""
        code, text = finished(self.home, "token", "create", "--service-account", account, "-o", "json")
        assert code == 0, text
        made = json.loads(text)
        return made["token"], made["ca_hash"]

    def ask(self, token: str) -> tuple[int, str]:
        """Ask for a certificate, as a proxy does that has a token."""
        body, tls = {"csr": make_key_and_request().csr_pem}, ssl._create_unverified_context()
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        return status_and_text(f"{self.url}/v1/certificates", "POST", body, tls=tls, **headers)


@attrs.define
class UnitMachine:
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
        for command in split_commands(text):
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
                with suppress(TimeoutError):
                    if b"READY=1" in notify.recv(4096):
                        return


@contextmanager
def unit_machine(
    environ: dict[str, str],
    tmp_path: Path,
    installed: str = "",
    store: str = "",
) -> Iterator[UnitMachine]:
    """A machine with a control plane and two sidecars.

    ``installed`` is the text of its program ``meshd``; the default is the version that is tested. ``store`` is the first
    configuration.
    """
    for name in ("etc/meshd/store", "var/lib/meshd", "usr/local/bin", "root", "etc/systemd/system"):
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
    machine = UnitMachine(
        tmp_path,
        environ | {"XDG_STATE_HOME": str(tmp_path / "var/lib"), "OUTBOUND": str(outbound), "BOUND": str(bound)},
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


MACHINE_STEP = re.compile(
    r"^(?:Save this as \*\*(?P<file>[^*]+)\*\* on the (?P<place>first|second) machine[^\n]*\n\n)?"
    r"```(?:sh (?P<machine>first|second) machine(?P<background> background)?|text|yaml(?: part)?|python)\n(?P<text>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)


class NetworkMachine:
    """A machine with a home directory of its own; ``meshd`` and ``python`` are those of this test."""

    def __init__(self, namespace: Namespace, home: Path) -> None:
        self.namespace, self.home = namespace, home
        programs = install_programs(home, f'#!/bin/sh\nexec {sys.executable} -m meshd "$@"\n')
        self.environment = environment(home) | {"PATH": f"{programs}:{PATH}", "PYTHONPATH": str(ROOT)}
        self._running: list[subprocess.Popen[bytes]] = []

    def start(self, command: str) -> None:
        log = self.home / f"log-{len(self._running)}"
        self._running.append(start(self._here(command), self.environment, self.home, log))

    def run(self, command: str, expected: str | None = None) -> None:
        run(self._here(command), expected, self.environment, self.home)

    def output(self, command: str) -> str:
        return run_command(self.namespace.command("sh", "-c", command), env=self.environment, cwd=self.home).stdout

    def has_ended(self, index: int) -> bool:
        """Whether a command of ``start`` has ended. The first one has the index 0."""
        return self._running[index].poll() is not None

    def end_programs(self) -> None:
        stop([each for each in self._running if each.poll() is None])

    def stop(self) -> None:
        self.end_programs()
        for log in sorted(self.home.glob("log-*")):
            print(f"{log}:\n{log.read_text(errors='replace')}")  # noqa: T201 - pytest shows it when the test fails

    def _here(self, command: str) -> str:
        return shlex.join(self.namespace.command("sh", "-c", command))


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[tuple[NetworkMachine, NetworkMachine]]:
    """Two, with a cable between them."""
    if reason := reason_against(rules=False) or ("" if shutil.which("curl") else "needs curl"):
        pytest.skip(reason)
    one, other = make(), make()
    try:
        connect(one, "10.77.0.1", other, "10.77.0.2")
        first, second = NetworkMachine(one, tmp_path / "first"), NetworkMachine(other, tmp_path / "second")
        try:
            yield first, second
        finally:
            first.stop()
            second.stop()
    finally:
        unmake(one)
        unmake(other)
