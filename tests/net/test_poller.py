"""The poller wakes its connections with each clock, and Trio gets its own events while the poller waits."""

from __future__ import annotations

import os
import signal
import socket
import threading

import pytest
import trio

from meshd.internals import clock
from meshd.internals.clock import PollingClock
from meshd.net.poller import READABLE, EdgePoller
from tests.support.system.programs import needs_linux

pytestmark = needs_linux


@pytest.fixture(params=["polling", "no /proc", "Trio's"])
def run(request, monkeypatch):
    """Runs a function beside a poller."""
    if request.param == "no /proc":
        monkeypatch.setattr(clock, "_DESCRIPTORS", "/missing")

    async def main(function):
        async with trio.open_nursery() as nursery:
            poller = EdgePoller()
            await nursery.start(poller.run)
            waits_in_clock = getattr(trio.lowlevel.current_clock(), "wait", None) is not None
            assert waits_in_clock is (request.param == "polling")
            await function(poller)
            nursery.cancel_scope.cancel()
        # Trio waits by itself again.
        await trio.sleep(0.001)

    return lambda function: trio.run(main, function, clock=None if request.param == "Trio's" else PollingClock())


async def wait_for_data(poller: EdgePoller, *, is_busy: bool = False) -> None:
    """The data comes from a thread, so only the poller can end the wait."""
    ours, theirs = socket.socketpair()
    woken = trio.Event()
    with ours, theirs:
        poller.register(ours, lambda flags: bool(woken.set() if flags & READABLE else None))
        threading.Timer(0.01, theirs.send, [b"x"]).start()
        while is_busy and not woken.is_set():
            await trio.lowlevel.checkpoint()
        await woken.wait()
        poller.unregister(ours)


@pytest.mark.parametrize("is_busy", [False, True])
def test_data_wakes_a_task(run, is_busy):
    run(lambda poller: wait_for_data(poller, is_busy=is_busy))


def test_deadlines_threads_signals_and_sockets_of_trio_end_the_wait(run):
    async def wait_for_each(_poller):
        await trio.sleep(0.005)
        await trio.to_thread.run_sync(threading.Event().wait, 0.005)
        ours, theirs = socket.socketpair()
        with ours, theirs:
            threading.Timer(0.005, theirs.send, [b"x"]).start()
            await trio.lowlevel.wait_readable(ours)
        if threading.current_thread() is threading.main_thread():
            with trio.open_signal_receiver(signal.SIGUSR2) as signals:
                threading.Timer(0.005, os.kill, [os.getpid(), signal.SIGUSR2]).start()
                assert await anext(signals) == signal.SIGUSR2

    run(wait_for_each)


def test_endless_events_that_need_no_task_do_not_delay_a_deadline(run):
    async def sleep(poller):
        ours, theirs = socket.socketpair()
        with ours, theirs:
            poller.register(ours, lambda _flags: bool(theirs.send(b"x") and ours.recv(1)))
            theirs.send(b"x")
            await trio.sleep(0.01)
            poller.unregister(ours)

    run(sleep)


@pytest.mark.usefixtures("expected_bugs")
def test_an_error_in_one_event_is_logged_and_stops_nothing(run, caplog):
    async def fail(poller):
        ours, theirs = socket.socketpair()
        with ours, theirs:
            poller.register(ours, lambda _flags: 1 / 0)
            theirs.send(b"x")
            await wait_for_data(poller)
            poller.unregister(ours)

    run(fail)
    assert "ZeroDivisionError" in caplog.text
