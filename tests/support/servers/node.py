"""Real Kubernetes nodes (``node.sh``) with the image of a release, and the steps of the manual that run on them."""

from __future__ import annotations

import json
import os
import platform
import re
import shutil
import subprocess
import textwrap
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import ClassVar

import attrs
import pytest

from meshd import __version__
from tests.support.bugs import watch_logs
from tests.support.servers.envoy import envoy_path

SCRIPT = Path(__file__).with_name("node.sh")
PAGES = Path(__file__).parents[3] / "docs" / "kubernetes"
IMAGE = f"registry.example.com/meshd:{__version__}"
ARCHIVE = f"meshd-{__version__}-image-{'arm64' if platform.machine() == 'aarch64' else 'amd64'}.tar"
"""The file of a release that has the image for this machine."""
PROGRAMS = {
    "Debian": {"containerd": "containerd", "runc": "runc", "busybox": "busybox-static", "conntrack": "conntrack"}
    | {"/usr/lib/cni/bridge": "containernetworking-plugins", "iptables": "iptables", "ip": "iproute2", "curl": "curl"}
    | {"etcd": "etcd-server", "jq": "jq", "pgrep": "procps"},
    "conda-forge": {"kube-apiserver": "kubernetes-server", "kubelet": "kubernetes-node", "kubectl": "kubernetes-client"}
    | {"helm": "kubernetes-helm", "coredns": "coredns"},
}
"""The programs that the node needs, and their packages."""


def reason_against_namespaces() -> str:
    """Why this machine cannot give a node or an engine its own control groups and network; "" if it can."""
    if os.geteuid() != 0:
        return "needs root"
    if Path("/sys/fs/cgroup/cgroup.controllers").exists():
        # Only the host's root cgroup has no type. No other one may have both processes and controllers for children.
        owns_root = os.access("/sys/fs/cgroup", os.W_OK) and not Path("/sys/fs/cgroup/cgroup.type").exists()
        if not owns_root and not Path("/run/systemd/system").is_dir():
            return "needs systemd, or a container with --privileged --cgroupns=host"
    elif not os.access("/sys/fs/cgroup/memory/cgroup.procs", os.W_OK):
        return "needs writable control groups"
    return "" if Path("/proc/sys/net/bridge").is_dir() else "needs a module of the kernel: modprobe br_netfilter"


def reason_against_programs(programs: Mapping[str, str]) -> str:
    """The packages that are missing for these programs; "" if there are none."""
    path = f"{os.environ['PATH']}:/usr/sbin"
    missing = sorted({package for program, package in programs.items() if not shutil.which(program, path=path)})
    return f"needs the packages {', '.join(missing)}" if missing else ""


def reason_against(release: Path | None) -> str:
    """Why this machine cannot run the node; "" if it can."""
    if release is None or not (release / ARCHIVE).exists() or not any(release.glob("meshd-chart-*.tgz")):
        return "needs the image and the chart of a release: make test-node RELEASE=DIRECTORY"
    programs = {name: f"{package} ({source})" for source, each in PROGRAMS.items() for name, package in each.items()}
    return reason_against_namespaces() or reason_against_programs(programs)


RELEASE = Path(os.environ["MESHD_RELEASE"]) if os.environ.get("MESHD_RELEASE") else None
REASON = reason_against(RELEASE)


def blocks(page: str, heading: str, kind: str = "sh") -> list[str]:
    """The code blocks of one section of a page about Kubernetes, with those of its subsections."""
    text = (PAGES / f"{page}.md").read_text(encoding="utf-8")
    (section,) = re.findall(rf"^## {re.escape(heading)}\n(.*?)(?=^## |\Z)", text, re.MULTILINE | re.DOTALL)
    found = re.findall(rf"^( *)```{kind}[^\n]*\n(.*?)^\1```$", section, re.MULTILINE | re.DOTALL)
    return [textwrap.dedent(block) for _, block in found]


@attrs.frozen
class Node:
    """A running node. Commands run in ``directory``, which has the files of the release."""

    directory: Path
    number: int = 1
    script: ClassVar[Path] = SCRIPT
    patience: ClassVar[float] = 180.0

    def _script(self, *arguments, text=""):
        return subprocess.run(
            [self.script, *arguments],
            env=os.environ | {"BASE": str(self.directory), "NODE": str(self.number)},
            cwd=self.directory,
            input=text,
            capture_output=True,
            text=True,
            check=False,
        )

    def control(self, command):
        """``up``, ``reboot`` or ``down``."""
        done = self._script(command)
        assert done.returncode == 0, done.stdout + done.stderr

    def attempt(self, commands, text="", timeout=None):
        """Run shell commands on the node. Programs that they leave in the background end with them."""
        script = f"trap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n{commands}"
        seconds = str(timeout or self.patience)
        return self._script("run", "timeout", seconds, "bash", "-eo", "pipefail", "-c", script, text=text)

    def run(self, commands, text=""):
        """The output of commands that must succeed."""
        done = self.attempt(commands, text)
        assert done.returncode == 0, f"{commands}\n{done.stdout}{done.stderr}\n{self.state()}"
        return done.stdout

    def until(self, commands, pattern=""):
        """Repeat commands until they succeed with a matching output, as a reader does who was too early."""
        deadline = time.monotonic() + self.patience
        pause = 0.3
        while (done := self.attempt(commands)).returncode or not re.search(pattern, done.stdout):
            assert time.monotonic() < deadline, (
                f"{commands}\nno {pattern!r} in {done.stdout}{done.stderr}\n{self.state()}"
            )
            time.sleep(pause)
            # Each attempt starts several programs, which would keep a core busy during a long wait.
            pause = min(pause * 1.3, 2.0)
        return done.stdout

    def get(self, what):
        return json.loads(self.run(f"kubectl get {what} -o json"))

    def apply(self, text, namespace="shop"):
        self.run(f"kubectl apply --namespace {namespace} -f -", text)

    def state(self):
        """What a person would look at after a failure."""
        commands = (
            "kubectl get pods -A -o wide",
            "kubectl get events -A --field-selector type=Warning --sort-by=.lastTimestamp | tail -n 20",
            "kubectl -n meshd-system logs -l app=meshd-control --prefix --tail=30",
            "kubectl -n meshd-system logs -l app=meshd-gateway --prefix --tail=10",
            "kubectl -n meshd-system logs daemonset/meshd-node --tail=10",
        )
        return "\n".join(self.attempt(f"{command} 2>&1").stdout for command in commands)


@contextmanager
def started(directory: Path, number: int = 1) -> Iterator[Node]:
    """A node that has the image of the release, as if it had pulled it from the registry of the manual."""
    assert RELEASE is not None
    if number == 1:
        for file in RELEASE.iterdir():
            (directory / file.name).symlink_to(file.resolve())
        with suppress(pytest.skip.Exception):
            (directory / "envoy").symlink_to(envoy_path())
    node = Node(directory, number)
    try:
        node.control("up")
        node.run(f"ctr -n k8s.io images import {ARCHIVE}")
        node.run(f"ctr -n k8s.io images tag docker.io/library/meshd:{__version__} {IMAGE}")
        with watch_logs(directory / f"node{number}", "varlog/pods/*/*/*.log"):
            yield node
    finally:
        node.control("down")
        # The files of the containers need several hundred megabytes.
        shutil.rmtree(directory / f"node{number}" / "varlib", ignore_errors=True)
