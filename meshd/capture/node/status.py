"""How a node tells a pod that its connections are redirected, and how the pod waits for this.

The node writes the result into the alias of the pod's loopback interface. Only a process with ``NET_ADMIN`` can change
the alias, and every process of the pod can read it. It ends with the network namespace, as the rules do, so a pod waits
again after a restart of the node.
"""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from meshd.errors import StartError

FLAG: Final = "--node-capture"
"""The node installs rules for each meshd process of a pod that has this flag."""
CAPTURED: Final = "meshd: captured"
FAILED: Final = "meshd: failed: "
"""The reason follows."""
ALIAS: Final = Path("/sys/class/net/lo/ifalias")
POLL_INTERVAL: Final = 0.02
WARNING_DELAY: Final = 5.0
"""Seconds after which a wait is unusual."""
WAITING_MESSAGE: Final = (
    "the node has not redirected the connections of this pod yet, so the application does not start: check that the "
    "DaemonSet meshd-node has a running pod on this node"
)


def read_alias() -> str:
    """Return the alias of the loopback interface.

    Raises:
        StartError: it cannot be read.
    """
    try:
        return ALIAS.read_text(encoding="utf-8", errors="replace").strip()
    except OSError as error:
        raise StartError(f"{FLAG} works only in a pod on Linux: {ALIAS}: {error.strerror}") from error


def wait_captured(read: Callable[[], str] = read_alias, sleep: Callable[[float], None] = time.sleep) -> None:  # noqa: TID251 - Trio does not run yet
    """Block until the node has installed the rules. Standard error gets the reason of a long wait.

    Raises:
        StartError: as ``read_alias``.
    """
    # The first process of a container ignores a signal for which it has no handler. The code is not 0, because
    # Kubernetes would take that as the success of an init container.
    handler = signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    waited, reported = 0.0, ""
    while (status := read()) != CAPTURED:
        problem = WAITING_MESSAGE if waited >= WARNING_DELAY else ""
        if status.startswith(FAILED):
            problem = f"the node cannot redirect the connections of this pod: {status.removeprefix(FAILED)}"
        if problem != reported:
            print(f"meshd: {problem}", file=sys.stderr, flush=True)
            reported = problem
        interval = POLL_INTERVAL if waited < WARNING_DELAY else 10 * POLL_INTERVAL
        sleep(interval)
        waited += interval
    signal.signal(signal.SIGTERM, handler)
