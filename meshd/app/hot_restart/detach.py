"""``--detach``: the proxy continues in a child process, and the command ends when it serves or has failed.

So `systemctl reload` fails if the takeover fails.
"""

from __future__ import annotations

import os
import select
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from meshd.errors import StartError

READY_TIMEOUT: Final = 60.0
"""Seconds. systemd ends a reload after 90 s (``TimeoutStartSec=``), and would leave the child running."""


def detach() -> Callable[[], None]:
    """Fork before the event loop starts. Only the child returns, with the function that reports that it serves.

    Raises:
        StartError: in the parent, if the child is not ready in time. It is then killed.
    """
    reader, writer = os.pipe()
    sys.stdout.flush()
    child = os.fork()
    if not child:
        os.close(reader)

        def report_ready() -> None:
            # Somebody may have ended the parent.
            with suppress(OSError):
                os.write(writer, b"1")
            os.close(writer)

        return report_ready
    os.close(writer)
    if not select.select([reader], [], [], READY_TIMEOUT)[0]:
        # After SIGTERM, it would unregister the name that the old process still uses.
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        raise StartError(f"--detach: the new process was not ready within {READY_TIMEOUT:g} s; its log has the reason")
    if os.read(reader, 1):
        sys.exit(0)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    sys.exit(code if code > 0 else 1)
