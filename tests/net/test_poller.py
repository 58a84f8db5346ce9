"""The poller wakes its connections in every way in which it can end Trio's wait."""

from __future__ import annotations

import socket
import threading

import trio
import trio.testing

from meshd.net.poller import READABLE, EdgePoller


async def wait_for_data(edge_poller: EdgePoller) -> None:
    """The data comes from a thread, so only the poller can end the wait of Trio."""
    ours, theirs = socket.socketpair()
    woken = trio.Event()
    with ours, theirs:
        edge_poller.register(ours, lambda flags: woken.set() if flags & READABLE else None)
        await trio.testing.wait_all_tasks_blocked()
        threading.Timer(0.01, theirs.send, [b"x"]).start()
        await woken.wait()
        edge_poller.unregister(ours)


async def test_this_version_of_trio_needs_no_task(nursery):
    edge_poller = EdgePoller()
    await nursery.start(edge_poller.run)
    await wait_for_data(edge_poller)
    assert trio.lowlevel.current_statistics().io_statistics.tasks_waiting_read == 1, "only Trio's own wake-up socket"


async def test_a_task_takes_over_after_an_error(nursery, caplog):
    edge_poller = EdgePoller()
    await nursery.start(edge_poller.run)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        edge_poller.register(ours, lambda _flags: 1 / 0)
        await trio.testing.wait_all_tasks_blocked()
        edge_poller.unregister(ours)
    assert "ZeroDivisionError" in caplog.text
    await wait_for_data(edge_poller)
    await trio.testing.wait_all_tasks_blocked()
    assert trio.lowlevel.current_statistics().io_statistics.tasks_waiting_read == 2
