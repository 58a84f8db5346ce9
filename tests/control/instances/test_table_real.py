"""The table of ``tests/support/instances/table.py`` with real processes."""

import os
import re
import signal
import sys
from contextlib import ExitStack

import pytest

from tests.support.instances.table import PROCESS, REPLICAS, ROWS, expect_agreement, rollouts
from tests.support.system.http import get
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, finished, running, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(900)]

APPLICATION = """
import os, signal, socket, sys, time
signal.signal(signal.SIGUSR1, lambda *_: sys.exit(3))
parent, server = os.getppid(), socket.create_server(("127.0.0.1", int(sys.argv[1])), backlog=1000)
print("pid", os.getpid(), flush=True)
while os.getppid() == parent:
    time.sleep(0.2)
"""


def arguments(case):
    """An instance keeps its name only with the same port."""
    port = free_port()
    ports = ("--upstream", f":{port}", "--inbound", f"127.0.0.1:{free_port()}", "--outbound", "127.0.0.1:0")
    listened = 0 if case == "never-ready" else port
    return "run", "--service", case, *ports, *QUIET, "--", sys.executable, "-c", APPLICATION, str(listened)


def application_pid(program, start=1):
    return int(until(lambda: re.findall(r"^pid (\d+)$", program.text, re.MULTILINE)[start - 1 :])[0])


def start_again(program):
    program.wait()
    program.start()
    application_pid(program, 2)


def expect(control, cases):
    def run(command):
        """Messages for people surround the JSON."""
        return re.search(r"(?ms)^\[\]|^[\[{]$.*^[\]}]", control.run_meshd(*command.split())[1])[0]

    console = re.findall(r"INFO serving .*console=(\S+)", control.text)[-1].rstrip("/")
    expect_agreement(PROCESS, cases, run, console=lambda path: get(f"{console}{path}"))


def test_all_readers_agree(tmp_path):
    with running_control(tmp_path, config=rollouts()) as control, ExitStack() as stack:
        rebooted = stack.enter_context(running(tmp_path, *arguments("reboot")))
        application_pid(rebooted)
        expect(control, ["reboot"])
        control.kill()
        rebooted.kill()
        control.start()
        until(lambda: control.text.count("INFO serving") == 2)
        start_again(rebooted)

        programs = {}
        for case in ROWS.keys() - {"reboot"}:
            programs[case] = [stack.enter_context(running(tmp_path, *arguments(case))) for _ in range(REPLICAS[case])]
            application_pid(programs[case][-1])
        for case in programs.keys() - {"never-ready"}:
            until(lambda case=case: finished(tmp_path, "describe", case)[1].count("up for") == REPLICAS[case])
        os.kill(application_pid(*programs["crash"]), signal.SIGUSR1)
        os.kill(application_pid(*programs["oom-kill"]), signal.SIGKILL)
        for program in (*programs["eviction"], *programs["re-creation"]):
            program.stop()
        for program in (*programs["killed-sidecar"], *programs["two-killed"]):
            program.kill()
        for program in (*programs["crash"], *programs["re-creation"]):
            start_again(program)
        expect(control, ROWS)
