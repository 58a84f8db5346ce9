"""Network namespaces and containers, in which programs run without changes to the machine. They need root."""

from __future__ import annotations

import ctypes
import os
import shlex
import shutil
import subprocess
import sys
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import attrs
import pytest

from tests.support.system.programs import run_command, until

NEW_NETWORK = 0x40000000
"""``CLONE_NEWNET`` of ``sched.h``."""
PATH = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"


def reason_against(*, rules: bool = True) -> str:
    """Why no namespace (with rules for its connections) can be made here, "" when one can."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "network namespaces need Linux and root"
    for program in ("ip", *(("iptables-save", "iptables-restore") if rules else ())):
        if shutil.which(program, path=PATH) is None:
            return f"{program} is not installed"
    tried = subprocess.run(
        ["unshare", "--net", *(("iptables-save", "-t", "nat") if rules else ("true",))],
        capture_output=True,
        check=False,
        env={**os.environ, "PATH": PATH},
    )
    return "" if tried.returncode == 0 else "this kernel does not let us have such network namespaces"


@attrs.frozen
class Namespace:
    """One that is up, with a loopback interface."""

    name: str

    def command(self, *words: str) -> list[str]:
        """A command line that runs in it."""
        return ["ip", "netns", "exec", self.name, *words]

    def run(self, *words: str) -> str:
        """Run a program in it to its end; both its outputs."""
        return _run(self.command(*words))

    def meshd(self, *arguments: str) -> str:
        """Run a short command of ours in it."""
        return self.run(sys.executable, "-m", "meshd", *arguments)


def _run(command: Sequence[str]) -> str:
    done = run_command(command, timeout=60, env={**os.environ, "PATH": PATH})
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr or done.stdout}"
    return done.stdout + done.stderr


def make() -> Namespace:
    """A new one."""
    made = Namespace(f"meshd-{uuid.uuid4().hex[:8]}")
    _run(["ip", "netns", "add", made.name])
    made.run("ip", "link", "set", "lo", "up")
    return made


def unmake(made: Namespace) -> None:
    """Away with it, and with what was put up inside."""
    subprocess.run(
        ["ip", "netns", "del", made.name], check=False, capture_output=True, env={**os.environ, "PATH": PATH}
    )


def connect(one: Namespace, address: str, other: Namespace, other_address: str) -> None:
    """A cable between the two; each has the other as its way to everywhere."""
    _run(
        ["ip", "link", "add", "mesh0", "netns", one.name, "type", "veth", "peer", "name", "mesh0", "netns", other.name]
    )
    for end, mine, far in ((one, address, other_address), (other, other_address, address)):
        end.run("ip", "addr", "add", f"{mine}/24", "dev", "mesh0")
        end.run("ip", "link", "set", "mesh0", "up")
        end.run("ip", "route", "add", "default", "via", far)


@contextmanager
def alone_with(*addresses: str) -> Iterator[None]:
    """This thread, and every program it starts, on a machine of its own whose loopback interface has these addresses.

    For tests of what refuses loopback addresses, such as Kubernetes' endpoints. Nothing else can be reached from it.
    """
    reason = reason_against(rules=False)
    if reason:
        pytest.skip(reason)
    kernel = ctypes.CDLL(None, use_errno=True)
    before = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        if kernel.unshare(NEW_NETWORK):
            raise OSError(ctypes.get_errno(), "unshare")
        _run(["ip", "link", "set", "lo", "up"])
        for address in addresses:
            _run(["ip", "addr", "add", f"{address}/{128 if ':' in address else 32}", "dev", "lo"])
        yield
    finally:
        kernel.setns(before, NEW_NETWORK)
        os.close(before)


@pytest.fixture
def namespace() -> Iterator[Namespace]:
    """One; skips the test where there can be none."""
    reason = reason_against()
    if reason:
        pytest.skip(reason)
    made = make()
    try:
        yield made
    finally:
        unmake(made)


def _groups_of_this_process() -> Iterator[tuple[Path, Path]]:
    """The mount point of each hierarchy, and the directory of this process in it."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, mount, kind, options, *_ = line.split()
        for controllers, group in groups.items():
            version_1 = kind == "cgroup" and set(controllers.split(",")) <= set(options.split(","))
            if version_1 or (kind == "cgroup2" and not controllers):
                yield Path(mount), Path(mount + group)


@contextmanager
def container() -> Iterator[list[str]]:
    """The first words of a command that runs as process 1, with its own mounts, host name and control groups.

    The groups are below those of this process, so its limits still apply. All processes end with process 1.
    """
    name = f"meshd-{uuid.uuid4().hex[:8]}"
    groups = {mount: parent / name for mount, parent in _groups_of_this_process()}
    enter = "".join(f"echo $$ >{shlex.quote(str(group))}/cgroup.procs\n" for group in groups.values())
    mounts = "".join(f"mount --bind {shlex.quote(str(group))} {mount}\n" for mount, group in groups.items())
    namespaces = "--mount --propagation private --pid --fork --kill-child --mount-proc --uts --ipc --cgroup"
    inside = shlex.quote(f'{mounts}exec "$@"')
    try:
        for group in groups.values():
            group.mkdir()
            if (group / "cgroup.clone_children").exists() and (group / "cpuset.cpus").exists():
                # In version 1, a new group has no processors and no memory.
                for file in ("cpuset.cpus", "cpuset.mems"):
                    (group / file).write_text((group.parent / file).read_text())
        yield ["sh", "-euc", f'{enter}exec unshare {namespaces} sh -euc {inside} sh "$@"', "sh"]
    finally:
        until(lambda: all([_remove(group) for group in groups.values()]))  # noqa: C419 - try all of them


def _remove(group: Path) -> bool:
    """Whether the group is removed. This is possible only after its last process has ended."""
    with suppress(OSError):
        for procs in sorted(group.rglob("cgroup.procs"), key=lambda each: -len(each.parts)):
            procs.parent.rmdir()
    return not group.exists()
