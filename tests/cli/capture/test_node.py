"""Which processes get rules from the node, and which rules. ``tests/kubernetes`` runs it on a real node."""

from __future__ import annotations

import json
import signal

import pytest

from meshd.cli.capture.command import pod_config
from meshd.cli.capture.kernel import Machine
from meshd.cli.capture.node import CaptureRequest, ProcessSchedule, find_request, install_once, parse_flags
from meshd.cli.capture.status import CAPTURED, FAILED, wait_captured
from meshd.errors import ConfigError, StartError

UID = "0c6d3f5e-1a2b-4c3d-8e9f-0123456789ab"
SIDECAR = b'python3\0meshd\0sidecar\0--node-capture=["-u","1337"]\0'


@pytest.mark.parametrize(
    "groups",
    [
        f"4:memory:/kubepods/burstable/pod{UID}/3f2a",
        f"0::/../../kubepods-burstable-pod{UID.replace('-', '_')}.slice/cri-containerd-3f2a.scope",
    ],
)
def test_a_sidecar_in_a_pod_asks_for_rules(groups):
    assert find_request(SIDECAR, groups.encode()) == CaptureRequest(UID, '["-u","1337"]')
    assert find_request(b"python3\0meshd\0sidecar\0", groups.encode()) is None


def test_a_process_outside_of_pods_gets_no_rules():
    assert find_request(SIDECAR, b"0::/user.slice/user-1000.slice/session-2.scope") is None


def test_new_processes_are_read_for_a_while_and_all_from_time_to_time():
    schedule = ProcessSchedule()
    assert schedule.due(["1", "7"], 100) == ["1", "7"]
    assert schedule.due(["1", "7", "8"], 104) == ["8"]
    assert schedule.due(["1", "8"], 105) == ["1", "8"]
    assert schedule.due(["1", "7", "8"], 108) == ["7"], "a number that is used again is a new process"


def test_the_flags_of_a_pod_become_its_rules():
    config = pod_config(["-u", "1234", "-i", "*", "-b", "*", "-d", "15021,22", "-o", "25", "--dns"])
    assert (config.uids, config.gids, config.all_inbound, config.all_dns) == (("1234",), ("1234",), True, True)
    assert (config.excluded_inbound_ports, config.excluded_outbound_ports) == ((15021, 22), (25,))


@pytest.mark.parametrize(
    "text",
    ["{", '{"-u": "1"}', "[1]", '["--help"]', '["-m", "TPROXY"]', '["-u"]', '["-c", "a\\n-A OUTPUT"]', '["-o", "x"]'],
)
def test_a_pod_can_ask_for_nothing_else(text):
    with pytest.raises(ConfigError):
        pod_config(parse_flags(text))


class Pod:
    """The programs of a network namespace."""

    def __init__(self, alias="", broken=""):
        self.alias, self.broken, self.rules = alias, broken, ""

    def run(self, command, given=""):
        if command[0] == self.broken:
            raise StartError("no such table")
        if "alias" in command:
            self.alias = command[-1]
        self.rules += given
        return json.dumps([{"ifalias": self.alias}]) if "-json" in command else ""

    def install(self):
        return install_once(lambda: pod_config([]), Machine(self.run, None, "linux", 0))


def test_a_pod_gets_its_rules_once():
    pod = Pod()
    assert pod.install()
    assert (pod.alias, "ISTIO_REDIRECT" in pod.rules) == (CAPTURED, True)
    rules = pod.rules
    assert not pod.install()
    assert pod.rules == rules


def test_a_pod_learns_why_it_has_no_rules_and_gets_them_later():
    pod = Pod(broken="iptables-restore")
    with pytest.raises(StartError):
        pod.install()
    assert pod.alias == f"{FAILED}no such table"
    pod.broken = ""
    assert pod.install()


def test_a_sidecar_waits_and_reports_each_reason_once(capsys):
    answers = iter([""] * 400 + [f"{FAILED}no such table"] * 3 + [CAPTURED])
    before = signal.getsignal(signal.SIGTERM)
    wait_captured(lambda: next(answers), lambda _seconds: None)
    waiting, failed = capsys.readouterr().err.splitlines()
    assert "DaemonSet meshd-node" in waiting
    assert failed.endswith("no such table")
    assert next(answers, None) is None
    assert signal.getsignal(signal.SIGTERM) == before
