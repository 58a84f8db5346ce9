"""The capture of a running container, in a network namespace."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys

import pytest

PATH = f"{os.environ['PATH']}:/usr/sbin"
HAS_PROGRAMS = all(shutil.which(each, path=PATH) for each in ("unshare", "ip", "iptables"))
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(os.geteuid() != 0 or not HAS_PROGRAMS, reason="needs root and iptables"),
]

SCRIPT = """
import socket, subprocess
from contextlib import suppress
from meshd.features.docker.capture.kernel import Iptables, Kernel
from meshd.features.docker.capture.containers import EXCLUDED_OUTBOUND, Container, ContainerWorkload
from meshd.features.docker.capture.udp_log import MAX_REPORTED_PORTS, UdpLog

subprocess.run('''ip link set lo up; ip link add eth0 type veth peer name other; ip addr add 10.9.0.2/24 dev eth0
    echo 1 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6; echo 1 >/proc/sys/net/ipv6/conf/other/disable_ipv6
    ip link add eth1 type veth peer name second; ip addr add fd00::2/64 dev eth1 nodad; ip link set eth1 up
    ip link set eth0 up; ip link set other up; iptables -t nat -A OUTPUT -d 127.0.0.11 -p udp -j DNAT --to 127.0.0.1''', shell=True, check=True)
sidecar = socket.create_server(("127.0.0.1", 15001))
sidecar.settimeout(60)
clients = {port: socket.socket() for port in (1, 2)}

def call(port):
    clients[port].setblocking(False)
    clients[port].connect_ex(("10.9.0.3", port))

class SlowKernel(Kernel):
    def _forget_connections(self):
        call(2)
        super()._forget_connections()

# The neighbour does not respond, as while the agent holds the container.
subprocess.run("ip neigh add 10.9.0.3 lladdr 02:00:00:00:00:03 dev eth0", shell=True, check=True)
call(1)
kernel = SlowKernel()
workload = ContainerWorkload(namespace="a", service="b", service_account="b")
kernel.capture(Container(id="id", name="name", networks={"a": ("10.9.0.2",)}), workload, Iptables(kernel))
SO_ORIGINAL_DST = 80
print(sorted(sidecar.accept()[0].getsockopt(socket.SOL_IP, SO_ORIGINAL_DST, 16)[3] for _ in clients))

log = UdpLog(kernel)
log.install(Iptables(kernel), has_ipv6=False)
# These packets overflow the buffer.
for port in [53, *range(161, 2000)]:
    with socket.socket(type=socket.SOCK_DGRAM) as sender, suppress(PermissionError):
        sender.sendto(b"x", ("10.9.0.3", port))
log.read()
expected = ",".join(f"{161 + each}/udp" for each in range(MAX_REPORTED_PORTS))
assert log.hint == f"add {expected} to its label {EXCLUDED_OUTBOUND}", log.hint
"""


def test_calls_before_and_during_the_capture_reach_the_sidecar_and_dropped_udp_has_its_port():
    command = ["unshare", "--net", sys.executable, "-c", SCRIPT]
    done = subprocess.run(command, env=os.environ | {"PATH": PATH}, capture_output=True, text=True, check=False)
    assert (done.stdout, done.returncode) == ("[1, 2]\n", 0), done.stderr
