"""Watches directories with ``watchfiles._rust_notify``.

The public ``watchfiles.watch`` begins only inside its first blocking call. So it would miss a change between the first
reading of the files and that call.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Sequence
from typing import Final

from meshd.internals.switch import Internal


class Notifications:
    """Collects the changes below directories from now on. It needs an active ``INTERNAL``.

    Raises:
        OSError, RuntimeError: the system cannot watch them.
    """

    def __init__(self, directories: Sequence[str]) -> None:
        from watchfiles._rust_notify import RustNotify

        self._notify = RustNotify(
            list(directories),
            debug=False,
            force_polling=False,
            poll_delay_ms=0,
            recursive=True,
            ignore_permission_denied=True,
        )

    def wait(self, stop: threading.Event, *, debounce_ms: int, step_ms: int, timeout_ms: int) -> set[str]:
        """Block until paths have changed, and return them. The result is empty after ``stop`` or the timeout."""
        changes = self._notify.watch(debounce_ms, step_ms, timeout_ms, stop)
        return set() if isinstance(changes, str) else {path for _, path in changes}

    def close(self) -> None:
        """Stop watching."""
        self._notify.close()


def _probe() -> bool:
    stop = threading.Event()
    stop.set()
    with contextlib.closing(Notifications([])) as notifications:
        return not notifications.wait(stop, debounce_ms=0, step_ms=0, timeout_ms=1)


INTERNAL: Final = Internal("watcher", _probe)
