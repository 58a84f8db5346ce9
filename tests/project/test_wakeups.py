"""``tests/support/wakeups.py`` notices a function that breaks the promise of ``wakes_tasks=False``."""

from __future__ import annotations

import socket
from functools import partial

import pytest
import trio
import trio.testing

from meshd.net.address import Address
from meshd.net.poller import EdgePoller
from meshd.net.tcp import SocketConnection, receive_while
from tests.support.system.programs import needs_linux
from tests.support.wakeups import BROKEN_PROMISES, IS_CHECKED


@pytest.mark.skipif(not IS_CHECKED, reason="the poller is compiled")
@pytest.mark.parametrize("wakes_tasks", [False, True])
@pytest.mark.parametrize("effect", ["none", "task", "deadline"])
@needs_linux
async def test_a_broken_promise_is_noticed(effect, wakes_tasks):
    poller, event, received = EdgePoller(), trio.Event(), []

    def consume(data):
        received.append(data)
        if effect == "task":
            event.set()
        elif effect == "deadline":
            poller.timers.after(1000, event.set)
        return True

    ours, theirs = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    with ours, theirs:
        async with trio.open_nursery() as nursery:
            await nursery.start(poller.run)
            connection = SocketConnection(ours, poller, Address("127.0.0.1", 1), Address("127.0.0.1", 2))
            nursery.start_soon(event.wait)
            nursery.start_soon(partial(receive_while, connection, consume, wakes_tasks=wakes_tasks))
            await trio.testing.wait_all_tasks_blocked()
            theirs.send(b"x")
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert received == [b"x"]
    assert bool(BROKEN_PROMISES) is (effect != "none" and not wakes_tasks)
    BROKEN_PROMISES.clear()
