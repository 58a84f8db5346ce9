"""Upgrade a running mesh from the last release, and return to that release.

The test runs the commands for the single file in docs/install/upgrade.md. Between them, every combination occurs: old
proxies with the new control plane, new proxies with the old control plane, and the files of one release in the programs
of the other. Callers send requests all the time, and none may fail.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from itertools import cycle
from pathlib import Path
from threading import Event, Thread
from typing import Any

import pytest

from tests.support.builders.resources import document
from tests.support.system.machines import UnitMachine, unit_machine
from tests.support.system.pages import (
    environ,  # noqa: F401
    install_commands,
)
from tests.support.system.programs import PATIENCE, run_command, until
from tests.support.system.releases import LAST_COMMIT, released

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

MESH = """
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: istio-system}
spec: {mtls: {mode: STRICT}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: reviews}
spec:
  selector: {matchLabels: {app: reviews}}
  rules:
  - from: [{source: {principals: [cluster.local/ns/default/sa/ratings]}}]
    to: [{operation: {notPaths: [/secret]}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
  - headers: {response: {set: {route: reviews}}}
    route: [{destination: {host: reviews}}]
"""
QUOTA = document("Quota", "{selector: {matchLabels: {app: reviews}}, amount: 1000000, per: month}", name="all")


@contextmanager
def requests_all_the_time(machine: UnitMachine) -> Iterator[None]:
    """Ratings sends one request after the other to reviews, each with a connection of its own. None may fail.

    The mesh must allow the first path and refuse the second. It allows the first only with mutual TLS.
    """
    results: Counter[object] = Counter()
    ended = Event()

    def send() -> None:
        paths = cycle(("/", "/secret"))
        while not ended.wait(0.4):
            path = next(paths)
            connection = HTTPConnection("127.0.0.1", int(machine.environment["OUTBOUND"]), timeout=PATIENCE)
            try:
                connection.request("GET", f"http://reviews{path}")
                response = connection.getresponse()
                results[path, response.status, response.getheader("route")] += 1
            except OSError as error:
                results[repr(error)] += 1
            finally:
                connection.close()

    thread = Thread(target=send)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
    expected = {("/", 200, "reviews"), ("/secret", 403, "reviews")}
    assert results.keys() == expected, "\n".join([str(results), *logged(machine, r'HTTP/1.1" 5\d\d ')])


def logged(machine: UnitMachine, pattern: str) -> list[str]:
    """The matching log lines of all meshd processes, each with the name of its file."""
    return [
        f"{log.name}: {line}"
        for log in sorted(machine.root.glob("meshd-*.log"))
        for line in log.read_text(errors="replace").splitlines()
        if re.search(pattern, line)
    ]


def command(machine: UnitMachine, *arguments: str, program: str = "meshd.new") -> subprocess.CompletedProcess[str]:
    """Run a command of the new version, or of the installed one: ``bin/meshd``."""
    return run_command([str(machine.root / program), *arguments], env=machine.environment, cwd=machine.root)


def meshd(machine: UnitMachine, *arguments: str, program: str = "meshd.new") -> Any:
    """The output of a command as data, None if it fails."""
    result = command(machine, *arguments, "-o", "json", program=program)
    return json.loads(result.stdout) if result.returncode == 0 and result.stdout else None


def synced(machine: UnitMachine) -> None:
    def check() -> bool:
        return [row["status"] for row in meshd(machine, "proxy-status") or []] == ["SYNCED"] * 2

    until(check, "the proxies do not run the current configuration")


def has_no_problems(machine: UnitMachine) -> bool:
    """Whether ``meshd check`` finds at most the old release. The policy and the denied requests of this test cause warnings."""
    lines = [line for line in meshd(machine, "check") or () if line["check"] not in ("configuration", "requests")]
    lines = [line for line in lines if line["part"] in ("control plane", "proxies")]
    states = {line["state"] for line in lines if "on an old release" not in line["text"]}
    return states == {"ok"}


def assert_banned(machine: UnitMachine, token: dict[str, str]) -> None:
    """The new control plane refuses a sidecar whose join token and ban come from the old release."""
    [control] = re.findall(r"--listen (\S+)", machine.commands["meshd-control"])
    line = (
        f"{machine.root}/usr/local/bin/meshd sidecar --service late --upstream :1 --inbound 127.0.0.1:0"
        " --outbound 127.0.0.1:0 --admin off --health off --stats off"
        f" --state {machine.root}/late --control https://{control} --ca-hash {token['ca_hash']} --token {token['token']}"
    )
    log = machine.root / "late.log"
    with log.open("wb") as file:
        process = subprocess.Popen(line.split(), env=machine.environment, cwd=machine.root, stdout=file, stderr=file)
    try:
        until(lambda: "banned" in log.read_text() or process.poll() is not None, "no answer to the join token")
        assert "banned" in log.read_text()
    finally:
        process.terminate()
        process.wait()


def replace_root(machine: UnitMachine) -> None:
    """The new control plane signs with a new root certificate, and the old proxies trust it."""

    def rotate(step: str) -> bool:
        return command(machine, "ca", "rotate", step).returncode == 0

    until(lambda: rotate("prepare"), "the control plane does not create a root certificate")
    until(lambda: rotate("activate"), "the old proxies do not trust the new root certificate")


def test_upgrade_and_rollback(
    environ: dict[str, str],  # noqa: F811
    tmp_path: Path,
    pytestconfig: pytest.Config,
) -> None:
    old = released(LAST_COMMIT, pytestconfig.cache.mkdir("releases"))
    with unit_machine(environ, tmp_path, old, f"{MESH}---\n{QUOTA}") as machine:
        connection = HTTPConnection("127.0.0.1", int(machine.environment["OUTBOUND"]), timeout=PATIENCE)

        def routed() -> bool:
            connection.request("GET", "http://reviews/")
            response = connection.getresponse()
            response.read()
            return (response.status, response.getheader("route")) == (200, "reviews")

        until(routed, "the old mesh does not work")
        connection.close()
        token = meshd(machine, "token", "create", "--service-account", "banned", program="bin/meshd")
        banned = command(machine, "cert", "ban", "spiffe://cluster.local/ns/default/sa/banned", program="bin/meshd")
        # The exit code is 1, because the identity has no certificate yet.
        assert "sa/banned is banned" in banned.stderr, banned.stderr

        with requests_all_the_time(machine):
            upgrade_and_rollback(machine, token)


def upgrade_and_rollback(machine: UnitMachine, token: dict[str, str]) -> None:
    root = (machine.root / "var/lib/meshd/control/ca/root.pem").read_bytes()
    files, control, sidecars, check = install_commands("upgrade.md", "Upgrade the single file")
    for block in (files, control):
        machine.follow(block)
    assert (machine.root / "var/lib/meshd/control/ca/root.pem").read_bytes() == root
    synced(machine)
    until(lambda: has_no_problems(machine), "meshd check reports a problem of the old proxies")
    assert_banned(machine, token)
    replace_root(machine)
    assert meshd(machine, "quota")
    machine.follow(sidecars)
    machine.follow(check)
    synced(machine)

    files, control = install_commands("upgrade.md", "Return to the old single file")
    for block in (files, control):
        machine.follow(block)
    synced(machine)
    machine.follow(sidecars)
    synced(machine)
    assert not logged(machine, "unknown field")
