"""Waits for the clients of a listening socket in the poller.

Most clients arrive alone. The poller then accepts the connection itself and starts its task, which saves a round of
Trio's loop. Everything else wakes the listener's task: a queue of clients, a limit, an error.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Callable

from trio.lowlevel import Abort, Task, current_task, reschedule, wait_task_rescheduled

from meshd.net.poller import Poller


class Arrivals:
    """Created by a listener, which calls ``wake`` before it closes its socket.

    Args:
        sock: The listening socket.
        poller: An edge-triggered one.
        accept_one: Tries to accept and serve one client, outside of any task.
    """

    def __init__(self, sock: socket.socket, poller: Poller, accept_one: Callable[[], None]) -> None:
        self._sock = sock
        self._poller = poller
        self._accept_one = accept_one
        # A failing accept(2) costs much more than poll(2), because it creates a socket first.
        self._queue = select.poll()
        self._queue.register(sock, select.POLLIN)
        self._task: Task | None = None

    async def wait(self) -> None:
        """Wait until a client is left in the queue, or until ``wake``."""
        self._poller.register(self._sock, self._on_event)
        self._task = current_task()
        await wait_task_rescheduled(self._stop)

    def wake(self) -> None:
        """End ``wait``."""
        task = self._task
        if task is not None:
            self._stop()
            reschedule(task)

    def abort(self, _error: Exception, /) -> None:
        """After a bug, the task accepts the waiting clients."""
        self.wake()

    def _stop(self, _: object = None) -> Abort:
        self._task = None
        self._poller.unregister(self._sock)
        return Abort.SUCCEEDED

    def _on_event(self, _flags: int, _error: OSError | None = None, /) -> bool:
        assert self._task is not None
        # The new task inherits the context variables of the listener.
        self._task.context.run(self._accept_one)
        if self._queue.poll(0):
            self.wake()
        return False
