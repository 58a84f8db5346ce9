"""Which processes get rules from the node, and which rules. ``tests/kubernetes`` runs it on a real node."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import attrs
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from meshd.capture.iptables import MAX_POD_VALUES, plan
from meshd.capture.kernel import Machine
from meshd.capture.node.daemon import CaptureRequest, find_request, install_once, parse_flags
from meshd.capture.node.status import CAPTURED, FAILED, wait_captured
from meshd.cli.capture.command import pod_config
from meshd.errors import ConfigError, StartError
from tests.support.system.namespaces import PATH, reason_against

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


def test_the_flags_of_a_pod_become_its_rules():
    config = pod_config(["-u", "1234", "-i", "*", "-b", "*", "-d", "15021,22", "-o", "25", "--dns"])
    assert (config.uids, config.gids, config.all_inbound, config.all_dns) == (("1234",), ("1234",), True, True)
    assert (config.excluded_inbound_ports, config.excluded_outbound_ports) == ((15021, 22), (25,))


@pytest.mark.parametrize(
    "text",
    ["{", '{"-u": "1"}', "[1]", '["--help"]', '["-m", "NONE"]', '["-u"]', '["-c", "a\\n-A OUTPUT"]', '["-o", "x"]'],
)
def test_a_pod_can_ask_for_nothing_else(text):
    with pytest.raises(ConfigError):
        pod_config(parse_flags(text))


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["-o", "1" * 5000], "is not a port"),
        (["-u", "nobody"], "is not a numeric user"),
        (["-u", "1" * 5000], "is not a numeric user"),
        (["-x", "fe80::1%example.com/64"], "is not an address range"),
        (["-c", "e" * 16], "is not the name of a network interface"),
        (["-o", ",".join(["1"] * MAX_POD_VALUES)], "are too many"),
        (["-i", ",".join(["10.0.0.0/8"] * 101), "-k", ",".join(["eth0"] * 101)], "are too many"),
    ],
)
def test_the_values_of_a_pod_have_limits(flags, message):
    with pytest.raises(ConfigError, match=message) as raised:
        pod_config(flags)
    assert len(str(raised.value)) < 200


FLAGS = st.sampled_from(["-u", "-g", "-b", "-d", "-i", "-x", "-q", "-o", "-c", "-k"])
ITEMS = st.one_of(
    st.sampled_from(
        ["*", "80", "0", "eth0", "10.0.0.0/8", "10.0.0.1/255.0.0.0", "fd00::/8", "::1%a/9", "\ud800", "-j"]
    ),
    st.integers().map(str),
    st.text("0123456789abf.:/%+-*# \n\0\u0663", max_size=12),
    st.text(max_size=5),
    st.builds(str.__mul__, st.sampled_from(["1", "0", "a", "1,", "::/", "1."]), st.sampled_from([20, 5000])),
)
WORDS = st.lists(st.tuples(FLAGS, st.lists(ITEMS, max_size=2).map(",".join)) | st.just(("--dns",)), max_size=3)
JSON = st.recursive(st.none() | st.floats() | FLAGS | ITEMS, lambda inner: st.lists(inner, max_size=3), max_leaves=5)
ARGUMENTS = st.one_of(
    WORDS.map(lambda groups: json.dumps([word for group in groups for word in group]).encode()),
    JSON.map(lambda value: json.dumps(value).encode()),
    st.binary(max_size=30),
)


@pytest.mark.slow
@settings(max_examples=3000)
@given(ARGUMENTS, st.binary(max_size=20))
@example(b"[" * 100_000, b"")
@example(b"[" + b"1" * 5000 + b"]", b"")
@example(SIDECAR.partition(b"=")[2], f"/pod{'f' * 8}{UID[8:]}".encode())
def test_any_command_line_gives_plain_rules_or_a_reason(argument, own_group):
    request = find_request(b"meshd\0--node-capture=" + argument, f"0::/pod{UID}/".encode() + own_group)
    assert request.pod == UID
    pod = Pod()
    try:
        install_once(lambda: pod_config(parse_flags(request.flags)), Machine(pod.run, None, "linux", 0))
    except ConfigError:
        assert re.fullmatch(f"{FAILED}[ -~]{{1,240}}", pod.alias)
        assert not pod.rules
    else:
        rules = plan(attrs.evolve(pod_config(parse_flags(request.flags)), ipv6=True))
        for family in (rules.ipv4, rules.ipv6):
            assert len(family.rules) < 6 * MAX_POD_VALUES
            assert all(re.fullmatch(r"[-\w .:/,!+]{1,200}", str(rule), re.ASCII) for rule in family.rules)


SERVE = """
import os, sys
from meshd.capture.node import daemon as node
from meshd.cli.capture.command import pod_config
node.find_pod = lambda _groups: "pod"
print(node.serve_process(pod_config, frozenset(), "pod", sys.argv[1]), os.getuid(), flush=True)
os.system("grep CapPrm /proc/self/status; iptables-save")
"""


@pytest.mark.slow
@pytest.mark.parametrize("users", [(), ("--user",)], ids=["users of the host", "own users"])
def test_the_kernel_takes_the_rules_from_a_process_with_few_rights(users):
    if reason := reason_against():
        pytest.skip(reason)
    command = ["unshare", "--net", *users, "sh", "-c", "echo; read line", '--node-capture=["-u","1337"]']
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as pod:
        pod.stdout.readline()
        for name in ("uid_map", "gid_map") if users else ():
            Path(f"/proc/{pod.pid}/{name}").write_text("0 1000000 65536")
        serve = [sys.executable, "-c", SERVE, str(pod.pid)]
        output = subprocess.check_output(serve, text=True, env={**os.environ, "PATH": PATH})
    assert output.startswith("installed 0\nCapPrm:\t0000000000003000\n")
    assert "--uid-owner 1337 -j RETURN" in output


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
