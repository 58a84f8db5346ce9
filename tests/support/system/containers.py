"""Runs programs that manage control groups, such as Nomad and systemd, without changes to the machine. Needs root."""

from __future__ import annotations

import shlex
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.system.programs import until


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
