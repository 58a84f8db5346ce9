"""Checks in every test with real sockets the promise behind ``wakes_tasks=False``.

If the poller believes that an event gave Trio no work, it continues to sleep. A task that was woken nevertheless, or
a new deadline, would then wait for the next unrelated event. Most tests have such events and would not notice.
"""

from __future__ import annotations

import functools
import sys

from trio._core._run import GLOBAL_RUN_CONTEXT

from meshd.net import poller, tcp

IS_CHECKED = poller.__file__.endswith(".py")
"""Compiled methods cannot be replaced."""
BROKEN_PROMISES: list[str] = []
"""The poller catches exceptions, so ``conftest.py`` reads this list after each test."""


def _work_of_trio():
    runner = getattr(GLOBAL_RUN_CONTEXT, "runner", None)
    return runner and (len(runner.runq), len(runner.deadlines._heap))


def _checked(method):
    @functools.wraps(method)
    def call(self, *arguments):
        before = _work_of_trio()
        is_handled = method(self, *arguments)
        if is_handled and _work_of_trio() != before:
            BROKEN_PROMISES.append(f"{self!r} has woken a task or set a deadline in spite of wakes_tasks=False")
        return is_handled

    return call


# The poller of other systems does not rely on the promise.
if IS_CHECKED and sys.platform == "linux":
    tcp.SocketConnection._wake = _checked(tcp.SocketConnection._wake)
    # This includes the delayed sends.
    poller.EdgePoller._dispatch = _checked(poller.EdgePoller._dispatch)
