"""The Docker engines and Kubernetes nodes of the other tests, on a machine with cgroup v2 and systemd."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from meshd.capture.node.daemon import find_pod
from tests.support.servers.docker import Engine
from tests.support.servers.node import Node

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

LIMIT = "cat /sys/fs/cgroup/memory.max"
LEFT = "find /sys/fs/cgroup -name 'meshd-[0-9]*' -o -name 'kubepods*' -o -name docker; ip netns list"
UID = "01234567-89ab-cdef-0123-456789abcdef"
POD = f"""
apiVersion: v1
kind: Pod
metadata: {{name: shop, uid: {UID}}}
spec:
  containers:
  - {{name: shop, image: "busybox:local", command: [sh, -c, "{LIMIT}; exec sleep 77777"], resources: {{limits: {{memory: 64Mi}}}}}}
"""


@pytest.fixture(autouse=True)
def scripts(machine):
    machine.share(Node.script, Engine.script)
    assert machine.run("stat --file-system --format %T /sys/fs/cgroup") == "cgroup2fs\n"
    machine.run("modprobe br_netfilter")


def test_two_engines_run_side_by_side_and_leave_nothing(machine):
    first, second = (f"BASE=/srv/engines NODE={number} /share/docker.sh" for number in (1, 2))
    try:
        machine.run(f"{first} up; {second} up")
        machine.run(f"{second} run docker run --detach --name paused busybox:local sleep 9999")
        machine.run(f"{second} run docker pause paused; {second} reboot")
        for engine in (first, second):
            limits = "--memory 64m --cpus 1 --pids-limit 50"
            assert machine.run(f"{engine} run docker run --rm {limits} busybox:local {LIMIT}") == f"{64 << 20}\n"
        assert machine.run(LEFT).count(".scope/docker\n") == 2
    finally:
        machine.run(f"{second} down; {first} down")
    assert machine.run(LEFT) == ""


@pytest.mark.skipif(not shutil.which("kubelet"), reason="needs kubernetes-node (conda-forge)")
def test_a_kubelet_runs_a_pod_and_leaves_nothing(machine):
    machine.share(shutil.which("kubelet"), Path(__file__).with_name("kubelet.sh"))
    machine.run("cp /share/kubelet /usr/local/bin; mkdir -p /srv/node/pods; cat >/srv/node/pods/shop.yaml", POD)
    try:
        machine.run("BASE=/srv/node /share/kubelet.sh up")
        log = machine.run("until grep -s stdout /srv/node/node1/varlog/pods/*/shop/*.log; do sleep 10; done")
        assert log.endswith(f" {64 << 20}\n")
        assert find_pod(machine.until("cat /proc/$(pgrep --full '^sleep 77777')/cgroup").encode()) == UID
    finally:
        machine.run("BASE=/srv/node /share/kubelet.sh down")
    assert machine.run(LEFT) == ""
