"""Run the steps of docs/install/join-machines.md and the first ones of docs/install/systemd.md, then break the network.

Each machine is a network namespace whose /etc/meshd is below its home directory. The test starts the command of each
unit in examples/systemd in place of systemd; test_debian_systemd.py runs the units under the real one.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.cli.join.units import plan_sidecar
from meshd.net.address import Address
from tests.journeys.pages import DOCS, run, start
from tests.support.system.namespaces import PATH, Namespace, connect, make, reason_against, unmake
from tests.support.system.programs import PATIENCE, environment, until

BLOCK = re.compile(
    r"^(?:Save this as \*\*(?P<file>[^*]+)\*\* on the (?P<place>first|second) machine[^\n]*\n\n)?"
    r"```(?:sh (?P<machine>first|second) machine(?P<background> background)?|text|yaml(?: part)?|python)\n(?P<text>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)
CALL = "curl --silent --max-time 10 --proxy http://127.0.0.1:15001 http://reviews/"
GREETING = "Greetings, spiffe://cluster.local/ns/default/sa/shop!"
CALL_BACK = "curl --silent --max-time 100 --proxy http://127.0.0.1:15001 http://shop/"
HELLO = "Hello, spiffe://cluster.local/ns/default/sa/reviews!"
ROOT = DOCS.parent
REASON = reason_against(rules=False)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(bool(REASON) or shutil.which("curl") is None, reason=REASON or "needs curl"),
]


class Machine:
    """A machine with a home directory of its own; ``meshd`` and ``python`` are those of this test."""

    def __init__(self, namespace: Namespace, home: Path) -> None:
        self.namespace, self.home = namespace, home
        programs = home / "bin"
        programs.mkdir(parents=True)
        for name, command in (
            ("meshd", f"{sys.executable} -m meshd"),
            ("python", sys.executable),
            ("python3", sys.executable),
        ):
            (programs / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
            (programs / name).chmod(0o755)
        (home / "examples").symlink_to(ROOT / "examples")
        self.environment = environment(home) | {"PATH": f"{programs}:{PATH}", "PYTHONPATH": str(ROOT)}
        self._running: list[subprocess.Popen[bytes]] = []

    def start(self, command: str) -> None:
        log = self.home / f"log-{len(self._running)}"
        self._running.append(start(self._here(command), self.environment, self.home, log))

    def run(self, command: str, expected: str | None = None) -> None:
        run(self._here(command), expected, self.environment, self.home)

    def stop(self) -> None:
        for process in self._running:
            os.killpg(process.pid, signal.SIGINT)
        for process in self._running:
            process.wait(timeout=PATIENCE)
        for log in sorted(self.home.glob("log-*")):
            print(f"{log}:\n{log.read_text(errors='replace')}")  # noqa: T201 - pytest shows it when the test fails

    def _here(self, command: str) -> str:
        return shlex.join(self.namespace.command("sh", "-c", command))


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[tuple[Machine, Machine]]:
    """Two, with a cable between them."""
    one, other = make(), make()
    try:
        connect(one, "10.77.0.1", other, "10.77.0.2")
        first, second = Machine(one, tmp_path / "first"), Machine(other, tmp_path / "second")
        try:
            yield first, second
        finally:
            first.stop()
            second.stop()
    finally:
        unmake(one)
        unmake(other)


def follow(machine: Machine, commands: str) -> None:
    """Run the commands of a block. What ``meshd token create`` prints is then in the files ``token`` and ``told``."""
    (machine.home / "etc/meshd/store").mkdir(parents=True, exist_ok=True)
    for command in commands.replace("sudo ", "").replace("/etc/", "etc/").splitlines():
        if command.startswith("systemctl enable --now "):
            start_unit(machine, command.split()[-1])
        elif command.startswith("meshd join") and "--upstream" in command:
            # These machines have no systemd. test_debian_systemd.py runs the whole line.
            join, _, upstream = command.partition(" --upstream ")
            machine.run(join)
            unit = plan_sidecar("default", "reviews", Address.parse(upstream), {}, lambda _port: False)
            (machine.home / f"etc/meshd/sidecar-{unit.instance}.env").write_text(unit.settings)
            start_unit(machine, unit.name)
        else:
            machine.run(f"{command} > token 2> told" if "token create" in command else command)


def start_unit(machine: Machine, unit: str) -> None:
    name, at, instance = unit.partition("@")
    text = (ROOT / f"examples/systemd/{name}{at}.service").read_text().replace("%i", instance).replace("/etc/", "etc/")
    [command] = re.findall(r"^ExecStart=/usr/local/bin/(.*)", text, re.MULTILINE)
    variables = re.findall(r"^Environment=(MESHD_SIDECAR_.*)", text, re.MULTILINE)
    for file in re.findall(r"^EnvironmentFile=(etc/.*)", text, re.MULTILINE):
        variables += (machine.home / file).read_text().splitlines()
    machine.start(f"exec env {shlex.join(variables)} {command}")
    if unit == "meshd-control":
        machine.run("test -e run/control.json")


def play(first: Machine, second: Machine) -> None:
    """Run the steps of the page, with the command that the first machine prints for the second one."""
    (first.home / "etc/meshd/store").mkdir(parents=True)
    shutil.copy(ROOT / "examples/quickstart/strict.yaml", first.home / "etc/meshd/store")
    first.start("exec python examples/quickstart/hello.py 8080")
    second.start("exec python examples/quickstart/hello.py 8080 Greetings")
    text = (DOCS / "install/join-machines.md").read_text(encoding="utf-8").replace("10.0.0.", "10.77.0.")
    steps = list(BLOCK.finditer(text))
    assert [step["machine"] for step in steps] == ["first", "second", "first"]
    begin, join, call = (step["text"] for step in steps)
    follow(first, begin)
    follow(second, with_token(first, join))
    follow(first, call)
    first.run(CALL, GREETING)


def with_token(first: Machine, commands: str) -> str:
    printed = re.search(r"(sudo )?meshd join .*", (first.home / "told").read_text())
    assert printed is not None
    line = re.sub(r"sha256:\w{64}", "sha256:HASH", printed[0])
    assert f"{line}\n" in commands, "the page has what is printed"
    return commands.replace(line, printed[0].replace("TOKEN", (first.home / "token").read_text().strip()))


def registered(first: Machine) -> set[str]:
    said = subprocess.run(
        first.namespace.command("meshd", "proxy-status", "-o", "json"),
        env=first.environment,
        capture_output=True,
        check=True,
    )
    return {row["name"].partition(".")[0] for row in json.loads(said.stdout) if not row.get("silent_since")}


def answers(machine: Machine, many: int) -> list[str]:
    command = machine.namespace.command("sh", "-c", f"for i in $(seq {many}); do {CALL}; done")
    said = subprocess.run(command, env=machine.environment, capture_output=True, text=True, check=False)
    return said.stdout.splitlines()


@pytest.mark.timeout(300)
def test_the_page_works(machines: tuple[Machine, Machine]) -> None:
    first, second = machines
    play(first, second)
    # The other direction: a service beside the control plane has registered from loopback.
    second.run(CALL_BACK, HELLO)


@pytest.mark.timeout(300)
def test_one_machine_with_systemd(machines: tuple[Machine, Machine]) -> None:
    machine, _ = machines
    machine.start("exec python examples/quickstart/hello.py 8080")
    text = (DOCS / "install/systemd.md").read_text(encoding="utf-8")
    [commands] = re.findall(r"^```sh\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    follow(machine, commands)
    machine.run(CALL, HELLO)


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.skipif(bool(reason_against()), reason=reason_against())
def test_the_mesh_survives_its_network(machines: tuple[Machine, Machine]) -> None:
    first, second = machines
    play(first, second)
    assert registered(first) == {"shop", "reviews"}

    # One packet in ten is lost, each way.
    lossy = ("-m", "statistic", "--mode", "random", "--probability", "0.1", "-j", "DROP")
    for machine in machines:
        machine.namespace.run("iptables", "-A", "INPUT", "-i", "mesh0", *lossy)
    assert answers(first, 40) == [GREETING] * 40

    # The cable is out: the second machine leaves by its lease, and is back as soon as it is heard.
    second.namespace.run("iptables", "-I", "INPUT", "-i", "mesh0", "-j", "DROP")
    deadline = time.monotonic() + PATIENCE
    while registered(first) != {"shop"}:
        assert time.monotonic() < deadline
        time.sleep(0.5)
    assert answers(first, 1) != [GREETING]
    second.namespace.run("iptables", "-F", "INPUT")
    first.namespace.run("iptables", "-F", "INPUT")
    until(lambda: answers(first, 1) == [GREETING])


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_machine_gets_a_new_address(machines: tuple[Machine, Machine]) -> None:
    first, second = machines
    play(first, second)
    second.run(CALL_BACK, HELLO)

    second.namespace.run("ip", "addr", "del", "10.77.0.2/24", "dev", "mesh0")
    second.namespace.run("ip", "addr", "add", "10.77.0.3/24", "dev", "mesh0")
    first.run("meshd proxy-status -o json | grep 10.77.0.3:")
    first.run(CALL, GREETING)
    # The sidecar's open connection to `shop` has the old address. The first request must not wait for it forever.
    assert second.namespace.run(*CALL_BACK.split()).startswith("Hello")
