"""Moves this process into the network of a pod or container, and drops the rights that it does not need there. Linux only."""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
from functools import cache
from pathlib import Path
from typing import Final

# Source: linux/sched.h, linux/nsfs.h, linux/prctl.h and linux/capability.h.
CLONE_NEWUSER: Final = 0x10000000
CLONE_NEWNET: Final = 0x40000000
NS_GET_USERNS: Final = 0xB701
PR_SET_KEEPCAPS: Final = 8
PR_SET_NO_NEW_PRIVS: Final = 38
CAPABILITY_VERSION: Final = 0x20080522
CAP_NET_ADMIN, CAP_NET_RAW, CAP_SYS_ADMIN = 12, 13, 21


def enter_network(network: int) -> None:
    """Enter the network namespace of a file descriptor.

    Raises:
        OSError: the kernel refuses.
    """
    # Python 3.11 has no os.setns.
    _call_libc("setns", network, CLONE_NEWNET)


def enter_pod(network: int) -> None:
    """Enter a network namespace for good, with only the capabilities for its rules. The process must have one thread.

    Raises:
        OSError: the kernel refuses.
    """
    enter_network(network)
    # With `hostUsers: false`, a user namespace of the pod owns the network. The kernel accepts a rule with a user ID
    # only from a process in that namespace, and the ID then has the meaning that it has in the pod.
    owner = fcntl.ioctl(network, NS_GET_USERNS)
    try:
        if os.fstat(owner).st_ino != Path("/proc/self/ns/user").stat().st_ino:
            _call_libc("setns", owner, CLONE_NEWUSER)
            with contextlib.suppress(PermissionError):  # A user namespace can forbid this.
                os.setgroups([])
            os.setresgid(0, 0, 0)  # type: ignore[attr-defined, unused-ignore]
            os.setresuid(0, 0, 0)  # type: ignore[attr-defined, unused-ignore]
    finally:
        os.close(owner)
    # Otherwise each program that root starts would get the capabilities again.
    _call_libc("prctl", PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    header, sets = (ctypes.c_uint32 * 2)(CAPABILITY_VERSION, 0), (ctypes.c_uint32 * 6)()
    _call_libc("capget", header, sets)
    capabilities = sets[1] & (1 << CAP_NET_ADMIN | 1 << CAP_NET_RAW)
    _call_libc("capset", header, (ctypes.c_uint32 * 6)(capabilities, capabilities))


def become_user(user: int) -> None:
    """Change from root to a user and its group, and keep only the right to enter networks. No child program gets it.

    Raises:
        OSError: the kernel refuses.
    """
    for option in (PR_SET_NO_NEW_PRIVS, PR_SET_KEEPCAPS):
        _call_libc("prctl", option, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    os.setgroups([])
    os.setgid(user)
    os.setuid(user)
    capabilities = 1 << CAP_SYS_ADMIN
    _call_libc(
        "capset", (ctypes.c_uint32 * 2)(CAPABILITY_VERSION, 0), (ctypes.c_uint32 * 6)(capabilities, capabilities)
    )


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _call_libc(function: str, *arguments: object) -> None:
    if getattr(_libc(), function)(*arguments):
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")
