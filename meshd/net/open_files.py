"""The limit of open files of this process, and the number of connections that fit below it.

Shells, systemd and Docker set a soft limit of 1024, because ``select`` fails with higher descriptors. Programs that do
not use ``select`` are expected to raise it, and to give the original limit to the programs of the user.
"""

from __future__ import annotations

import contextlib
import resource
import sys
from typing import Final

UNLIMITED: Final = sys.maxsize
MACOS_OPEN_MAX: Final = 10_240
"""macOS reports no hard limit. Its kernel has another one (``kern.maxfilesperproc``), by default at least this."""
MAX_RESERVED_FILES: Final = 512
"""For listeners, pipes, logs, the state directory and the control plane. A low limit reserves an eighth."""
HINT: Final = "raise it with LimitNOFILE (systemd), --ulimit nofile (Docker) or /etc/security/limits.conf"
EXHAUSTED_HINT: Final = f"the proxy has reached its limit of open files; {HINT}"

_ORIGINAL_LIMIT: Final = resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def current_limit() -> int:
    """The number of files that this process may have open."""
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return UNLIMITED if soft == resource.RLIM_INFINITY else soft


def highest_limit() -> int:
    """The limit after ``raise_limit``."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    return max(current_limit(), MACOS_OPEN_MAX) if hard == resource.RLIM_INFINITY else hard


def raise_limit() -> None:
    """Raise the limit as far as the system allows. Child processes inherit it."""
    _set_soft_limit(highest_limit())


def restore_limit() -> None:
    """For ``preexec_fn``: set the limit with which this process was started."""
    _set_soft_limit(_ORIGINAL_LIMIT)


def _set_soft_limit(soft: int) -> None:
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


def max_sockets(max_open_files: int) -> int:
    """The part of a limit that connections may use."""
    return max_open_files - min(MAX_RESERVED_FILES, max_open_files // 8)
