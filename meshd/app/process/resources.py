"""The memory and the processors that this process may use, with the limits of its cgroup."""

from __future__ import annotations

import gc
import math
import os
from pathlib import Path

STATM = Path("/proc/self/statm")
CGROUP_LIMITS = (Path("/sys/fs/cgroup/memory.max"), Path("/sys/fs/cgroup/memory/memory.limit_in_bytes"))
"""Files of cgroup version 2 and version 1."""
MEMORY_SHARE = 0.9
"""The share of the cgroup's limit that a process may use. At the full limit the kernel kills it."""
UNLIMITED = 1 << 50
"""cgroup version 1 writes "no limit" as a number greater than the memory of any machine."""
CPU_MAX = Path("/sys/fs/cgroup/cpu.max")
"""A file of cgroup version 2.

It has the microseconds of processor time in each period, or ``max``, and the period.
"""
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


def default_limit(files: tuple[Path, ...] = CGROUP_LIMITS) -> int:
    """Nine tenths of the cgroup's limit, 0 without a limit."""
    for file in files:
        try:
            text = file.read_text(encoding="ascii").strip()
        except (OSError, ValueError):
            continue
        if text.isdigit() and int(text) < UNLIMITED:
            return int(int(text) * MEMORY_SHARE)
    return 0


def processors(quota: Path = CPU_MAX) -> int:
    """The processors that this process may use, limited by the time quota of its cgroup; at least one."""
    # Not every system has this function, and the type checker knows only one system at a time.
    affinity = getattr(os, "sched_getaffinity", None)
    allowed = len(affinity(0)) if affinity is not None else os.cpu_count() or 1
    try:
        limit, period = quota.read_text(encoding="ascii").split()
        allowed = min(allowed, math.ceil(int(limit) / int(period)))
    except (OSError, ValueError, ZeroDivisionError):
        # There is no such cgroup, or it has no quota.
        pass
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
        return f"ProxyConfig's concurrency of {concurrency} has no effect: it needs the flag --workers auto, but this proxy is one process"
    wanted = workers_for(concurrency, max_workers)
    if wanted == running:
        return ""
    return (
        f"ProxyConfig's concurrency now needs {wanted} workers, but {running} run: restart the proxy to change this"
        " (--takeover restarts it without an interruption)"
    )
