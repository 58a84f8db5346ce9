"""Upgrade a running mesh from each earlier release, and return to that release.

The test runs the commands for the single file in docs/install/upgrade.md. Between them, every combination occurs: old
proxies with the new control plane, new proxies with the old control plane, and the files of one release in the programs
of the other. Callers send requests all the time, and none may fail.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from itertools import cycle
from pathlib import Path
from threading import Event, Thread
from typing import Any

import attrs
import pytest

from tests.support.builders.resources import document
from tests.support.system.machines import UnitMachine, unit_machine
from tests.support.system.pages import (
    environ,  # noqa: F401
    install_commands,
)
from tests.support.system.programs import PATIENCE, run_command, until
from tests.support.system.releases import released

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


@attrs.frozen
class Release:
    """An earlier release, and settings that its proxies do not support."""

    commit: str
    left_out: tuple[str, str] | None
    """A setting that its proxies can do without, and the name of the feature in ``meshd proxy-status``; None: they support all."""
    held_back: tuple[str, str] | None
    """A setting that protects the service."""
    bans_and_quotas: bool
    """Whether this release supports them, and several root certificates."""


RELEASES = (
    Release(
        "c9ffc4a",
        (
            document(
                "DestinationRule",
                "{host: reviews, trafficPolicy: {loadBalancer: {consistentHash: {httpHeaderName: user}}}}",
                name="later",
            ),
            "consistent hashing",
        ),
        (
            document(
                "RateLimit",
                "{selector: {matchLabels: {app: reviews}}, limits: [{requests: 1000, per: second}]}",
                name="later",
            ),
            "rate limits",
        ),
        bans_and_quotas=False,
    ),
    Release(
        "1ad51230",
        (
            document(
                "HeaderPolicy",
                "{selector: {matchLabels: {app: reviews}}, rules: [{errorPage: {html: Sorry}}]}",
                name="later",
            ),
            "error pages",
        ),
        (
            document(
                "RequestAuthentication",
                "{selector: {matchLabels: {app: reviews}}, "
                "jwtRules: [{issuer: a, jwks: '{\"keys\": []}', presence: REQUIRED}]}",
                name="later",
            ),
            "required user tokens",
        ),
        bans_and_quotas=True,
    ),
    Release("3e94db04", None, None, bans_and_quotas=True),
    Release("7f30aa0e", None, None, bans_and_quotas=True),
    # 93d002fe does not start with cryptography 51. The next commit differs only in that line.
    Release("d5b2b0cd", None, None, bans_and_quotas=True),
    Release("1cb6eff8e", None, None, bans_and_quotas=True),
    Release("156a8cc04", None, None, bans_and_quotas=True),
    Release("a4ffd6485", None, None, bans_and_quotas=True),
    Release("0f1f5837c", None, None, bans_and_quotas=True),
    Release("3a17b2807", None, None, bans_and_quotas=True),
    Release("10d0978b0", None, None, bans_and_quotas=True),
    Release("7263e8592", None, None, bans_and_quotas=True),
)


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


def wait_status(machine: UnitMachine, description: str, condition: Callable[[dict[str, Any]], bool]) -> None:
    """Wait until both sidecars run the current configuration, or until another condition is true for reviews."""

    def check() -> bool:
        rows = meshd(machine, "proxy-status") or []
        return len(rows) == 2 and any(row["name"].startswith("reviews") and condition(row) for row in rows)

    until(check, description)


def synced(machine: UnitMachine) -> None:
    def check() -> bool:
        return [row["status"] for row in meshd(machine, "proxy-status") or []] == ["SYNCED"] * 2

    until(check, "the proxies do not run the current configuration")


def is_green(machine: UnitMachine) -> bool:
    """Whether ``meshd check`` finds no problem. The policy and the denied requests of this test cause warnings."""
    lines = [line for line in meshd(machine, "check") or () if line["check"] not in ("configuration", "requests")]
    return {line["state"] for line in lines if line["part"] in ("control plane", "proxies")} == {"ok"}


def new_settings(machine: UnitMachine, release: Release) -> None:
    """The old proxies run without one new setting, and keep their configuration because of the other."""
    if release.left_out is None or release.held_back is None:
        return
    file = machine.root / "etc/meshd/store/later.yaml"
    text, name = release.left_out
    file.write_text(text)
    wait_status(machine, f"{name}: not reported", lambda row: row["left_out"] == [name] or name in row["left_out"])
    text, name = release.held_back
    file.write_text(text)
    wait_status(machine, f"{name}: not held back", lambda row: name in row["held_back"] and row["status"] == "STALE")
    file.unlink()
    synced(machine)


def join(machine: UnitMachine, token: dict[str, str], expected: str) -> None:
    """Start a sidecar on another machine with a join token of the old release."""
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
        until(lambda: expected in log.read_text() or process.poll() is not None, "no answer to the join token")
        assert expected in log.read_text()
    finally:
        process.terminate()
        process.wait()


def replace_root(machine: UnitMachine) -> None:
    """The new control plane signs with a new root certificate, and the old proxies trust it."""

    def rotate(step: str) -> bool:
        return command(machine, "ca", "rotate", step).returncode == 0

    until(lambda: rotate("prepare"), "the control plane does not create a root certificate")
    until(lambda: rotate("activate"), "the old proxies do not trust the new root certificate")


@pytest.mark.parametrize(
    "release",
    [RELEASES[0], *(pytest.param(each, marks=pytest.mark.long) for each in RELEASES[1:-1]), RELEASES[-1]],
    ids=lambda release: release.commit,
)
def test_upgrade_and_rollback(
    release: Release,
    environ: dict[str, str],  # noqa: F811
    tmp_path: Path,
    pytestconfig: pytest.Config,
) -> None:
    old = released(release.commit, pytestconfig.cache.mkdir("releases"))
    configuration = MESH + ("---\n" + QUOTA if release.bans_and_quotas else "")
    with unit_machine(environ, tmp_path, old, configuration) as machine:
        connection = HTTPConnection("127.0.0.1", int(machine.environment["OUTBOUND"]), timeout=PATIENCE)

        def routed() -> bool:
            connection.request("GET", "http://reviews/")
            response = connection.getresponse()
            response.read()
            return (response.status, response.getheader("route")) == (200, "reviews")

        until(routed, "the old mesh does not work")
        connection.close()
        account = "late" if not release.bans_and_quotas else "banned"
        token = meshd(machine, "token", "create", "--service-account", account, program="bin/meshd")
        if release.bans_and_quotas:
            banned = command(machine, "cert", "ban", "spiffe://cluster.local/ns/default/sa/banned", program="bin/meshd")
            # With the format 3, the exit code is 1 if the identity has no certificate yet.
            assert banned.returncode == 0 or "sa/banned is banned" in banned.stderr, banned.stderr

        with requests_all_the_time(machine):
            upgrade_and_rollback(machine, release, token)


def upgrade_and_rollback(machine: UnitMachine, release: Release, token: dict[str, str]) -> None:
    root = (machine.root / "var/lib/meshd/control/ca/root.pem").read_bytes()
    files, control, sidecars, check = install_commands("upgrade.md", "Upgrade the single file")
    for block in (files, control):
        machine.follow(block)
    assert (machine.root / "var/lib/meshd/control/ca/root.pem").read_bytes() == root
    synced(machine)
    if release is RELEASES[-1]:
        until(lambda: is_green(machine), "meshd check reports a problem of the old proxies")
    new_settings(machine, release)
    if release.bans_and_quotas:
        join(machine, token, "banned")
        replace_root(machine)
        assert meshd(machine, "quota")
    else:
        join(machine, token, "certificate obtained")
    machine.follow(sidecars)
    machine.follow(check)
    synced(machine)

    files, control = install_commands("upgrade.md", "Return to the old single file")
    for block in (files, control):
        machine.follow(block)
    synced(machine)
    machine.follow(sidecars)
    synced(machine)
    # Lost registrations fail a request only if the caller registers again well before the service.
    if release is RELEASES[0]:
        assert len(logged(machine, "keeps its configuration while the others register")) == 2
    else:
        assert not logged(machine, "unknown field")
