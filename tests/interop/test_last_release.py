"""This release and the last one continue with the state that the other has left, in real processes."""

from __future__ import annotations

import json
import secrets
import sys
from contextlib import ExitStack

import pytest

from tests.support.builders.resources import joined, resource
from tests.support.system.http import Load, application, text_or_status
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    QUIET,
    ServerProcess,
    control_arguments,
    environment,
    output_of,
    until,
)
from tests.support.system.releases import LAST_COMMIT, released

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

NEW = (sys.executable, "-m", "meshd")
# On a busy machine, latency says nothing about a version.
ROLLOUT = "{stable: v1, steps: [50], stepDuration: 1s, maxLatencyFactor: 1000}"


class Machine:
    """``program`` is the command line of either release."""

    def __init__(self, home, stack):
        self.home, self.stack = home, stack
        self.api, self.proxy = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"

    def _start(self, command, ready_text):
        log = self.home / f"{secrets.token_hex(4)}.log"
        server = ServerProcess(command, log, lambda: ready_text in log.read_text(), env=environment(self.home))
        return self.stack.enter_context(server)

    def start_control(self, program, config=""):
        return self._start([*program, *control_arguments(self.home, config), "--listen", self.api], "INFO serving")

    def start_instance(self, program, service, version, status=200):
        server = self.stack.enter_context(application(text=version, status=status))
        flags = ("--service", service, "--version", version, "--upstream", f":{server.server_port}")
        return self._start([*program, "sidecar", *flags, *FREE_PORTS, *QUIET], "INFO ready")

    def start_caller(self, program):
        flags = ("--service", "caller", "--outbound", self.proxy, "--state", str(self.home / "caller"))
        return self._start([*program, "sidecar", *FREE_PORTS, *flags, *QUIET], "INFO ready")

    def call(self, service):
        return text_or_status(f"http://{service}/", proxy=self.proxy)

    def wait_phases(self, program, **phases):
        """Return the status of the Rollouts by their names."""

        def matching_rows():
            command = [*program, "rollout", "status", "-o", "json"]
            output = output_of(command, env=environment(self.home), cwd=self.home)
            rows = {row["name"]: row for row in json.loads(output)}
            return {name: row["phase"] for name, row in rows.items()} == phases and rows

        return until(matching_rows, f"the phases are not {phases}")


@pytest.fixture
def machine(tmp_path):
    with ExitStack() as stack:
        yield Machine(tmp_path, stack)
    for log in tmp_path.glob("*.log"):
        assert "Traceback" not in log.read_text()


@pytest.fixture
def old(pytestconfig):
    return "sh", "-c", released(LAST_COMMIT, pytestconfig.cache.mkdir("releases")), "meshd"


def stop(server):
    server.process.terminate()
    assert server.process.wait(PATIENCE) == 0


def assert_verdicts(machine, program):
    rows = machine.wait_phases(program, good="promoted", bad="failed")
    assert (rows["good"]["cause"], rows["bad"]["cause"]) == ("passed", "errors")
    until(lambda: all((machine.call("good"), machine.call("bad")) == ("v2", "v1") for _ in range(30)))


def test_an_upgrade_finishes_open_releases_and_a_rollback_keeps_the_verdicts(machine, old):
    statuses = {"good": 200, "bad": 500}
    control = machine.start_control(old, joined(*(resource("Rollout", service, ROLLOUT) for service in statuses)))
    for service, status in statuses.items():
        machine.start_instance(old, service, "v1")
        machine.start_instance(old, service, "v2", status)
    machine.start_caller(old)
    # Without requests, there is no verdict.
    before = machine.wait_phases(old, good="progressing", bad="progressing")

    stop(control)
    control = machine.start_control(NEW)
    after = machine.wait_phases(NEW, good="progressing", bad="progressing")
    for service in statuses:
        assert after[service]["since"] == before[service]["since"]
    with Load(machine.proxy, "http://good/") as good_calls, Load(machine.proxy, "http://bad/", pause=0.1):
        assert_verdicts(machine, NEW)
        stop(control)
        machine.start_control(old)
        assert_verdicts(machine, old)
    assert not good_calls.failed


def test_an_old_sidecar_starts_with_the_configuration_that_a_new_one_has_saved(machine, old):
    control = machine.start_control(NEW)
    machine.start_instance(NEW, "shop", "v1")
    caller = machine.start_caller(NEW)
    until(lambda: machine.call("shop") == "v1")
    stop(caller)
    stop(control)

    caller = machine.start_caller(old)
    assert "started with the stored configuration" in caller.log.read_text()
    assert machine.call("shop") == "v1"
