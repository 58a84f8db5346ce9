"""The memory and the processors that this process may use, with the limits of its cgroup."""

from __future__ import annotations

import gc
import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

STATM = Path("/proc/self/statm")
MEMORY_FILES = ("memory.max", "memory.limit_in_bytes")
"""The limit in cgroup version 2 and version 1."""
MEMORY_SHARE = 0.9
"""The share of the cgroup's limit that a process may use. At the full limit the kernel kills it."""
UNLIMITED = 1 << 50
"""cgroup version 1 writes "no limit" as a number greater than the memory of any machine."""
CPU_FILES = ("cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")
"""The microseconds of processor time in each period, and the period: one file in version 2, and two in version 1."""
AUTO = 0
"""For ``--workers``: use ProxyConfig's ``concurrency``, or else the number of processors."""


def resident_bytes() -> int:
    """Resident bytes; 0 if the system does not report them."""
    try:
        pages = int(STATM.read_bytes().split()[1])
    except (OSError, IndexError, ValueError):
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE")


def release_memory() -> None:
    """Return free memory to the system. The C library would keep it, and the process would always look large."""
    # Loaded only when needed, because it takes a megabyte.
    import ctypes

    gc.collect()
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)


def _read(file: Path) -> str:
    try:
        return file.read_text(encoding="utf-8", errors="surrogateescape").strip()
    except OSError:
        return ""


def _cgroups(controller: str, root: Path) -> Iterator[Path]:
    """The directories of this process's cgroup and of its parents, in version 2 and version 1. All their limits apply.

    A container usually sees its own cgroup at the mount point. A unit of systemd sees that of the machine there.
    """
    paths: dict[str, str] = {}
    for line in _read(root / "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        paths |= dict.fromkeys(controllers.split(","), path)
    for hierarchy in ("", controller):
        names = Path(paths.get(hierarchy, "/")).parts[1:]
        # With "..", the cgroup is outside of this process's view.
        for depth in range(1 if ".." in names else len(names) + 1):
            yield root.joinpath("sys/fs/cgroup", hierarchy, *names[:depth])


def default_limit(root: Path = Path("/")) -> int:
    """Nine tenths of the cgroup's limit, 0 without a limit."""
    texts = (_read(each / name) for each in _cgroups("memory", root) for name in MEMORY_FILES)
    limit = min((int(text) for text in texts if text.isdecimal()), default=UNLIMITED)
    return int(limit * MEMORY_SHARE) if limit < UNLIMITED else 0


def processors(root: Path = Path("/")) -> int:
    """The processors that this process may use, limited by the time quota of its cgroup; at least one."""
    # Not every system has this function, and the type checker knows only one system at a time.
    affinity = getattr(os, "sched_getaffinity", None)
    allowed = len(affinity(0)) if affinity is not None else os.cpu_count() or 1
    for cgroup in _cgroups("cpu", root):
        # There may be no such cgroup. Without a quota, version 2 writes "max", and version 1 writes -1.
        with suppress(ValueError, ZeroDivisionError):
            quota, period = map(int, " ".join(_read(cgroup / name) for name in CPU_FILES).split())
            if quota > 0:
                allowed = min(allowed, math.ceil(quota / period))
    return max(1, allowed)


def workers_for(concurrency: int, max_workers: int) -> int:
    """The number of workers for a configuration.

    More workers than processors would need memory without any benefit.
    """
    return min(concurrency or max_workers, max_workers)


def worker_count_mismatch(concurrency: int, running: int, max_workers: int) -> str:
    """A message when a configuration needs another number of workers than the running one; "" otherwise.

    Args:
        concurrency: The value in the configuration, 0 without one.
        running: The number of running workers.
        max_workers: The maximum number. ``AUTO`` when the number was given at the start.
    """
    if max_workers == AUTO:
        if running > 1 or concurrency <= 1:
            return ""
        return f"ProxyConfig's concurrency of {concurrency} has no effect: this proxy runs as one process; start it with --workers auto"
    wanted = workers_for(concurrency, max_workers)
    if wanted == running:
        return ""
    return (
        f"ProxyConfig's concurrency now needs {wanted} workers, but {running} run: restart the proxy to change this"
        " (--takeover restarts it without an interruption)"
    )
