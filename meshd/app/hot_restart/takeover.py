"""The new process's part of a hot restart: finds the running process, takes its sockets, and tells it to drain."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import attrs
import trio

from meshd import __version__
from meshd.app.hot_restart.protocol import (
    PROTOCOL,
    READY,
    RENAMED,
    TAKE,
    Greeting,
    HandedOverResources,
    ProcessIdentity,
    connect_running_processes,
)
from meshd.errors import ConnectionLost, StartError
from meshd.net.handover import Channel, Message, TransferableResources, receive_sockets
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

MESSAGE_TIMEOUT = 10 * SECONDS
"""Seconds for each message of the old process."""


@attrs.frozen(eq=False)
class Takeover:
    """The running process. The owner of this object closes its channel."""

    greeting: Greeting
    channel: Channel

    async def take(self, resources: TransferableResources) -> None:
        """Add the sockets and files of the old process to ours. It continues to serve.

        Raises:
            StartError: the old process did not send them.
        """
        try:
            with trio.fail_after(MESSAGE_TIMEOUT):
                await self.channel.send(TAKE)
                sockets = await receive_sockets(self.channel)
                resources.receive(sockets)
                message = await self.channel.receive() or Message(b"")
                handed_over = HandedOverResources.read(message.data)
                resources.receive((), dict(zip(handed_over.locks, message.descriptors, strict=True)))
        except (ConnectionLost, trio.TooSlowError, ValueError) as error:
            raise StartError(
                f"--takeover: process {self.greeting.pid} did not hand over its sockets: {error}"
            ) from error
        resources.addresses = handed_over.addresses
        logger.info("taking over", extra={"from": self.greeting.pid, "sockets": len(sockets)})

    async def finish(self, identity: ProcessIdentity) -> None:
        """Tell the old process that we serve as ``identity``, so that it drains.

        It never fails, because the old process may have ended already.
        """
        try:
            with trio.move_on_after(MESSAGE_TIMEOUT):
                renamed = self.greeting.who != identity
                await self.channel.send(RENAMED if renamed else READY)
                await self.channel.receive()
        except ConnectionLost as error:
            logger.info("the old process has already exited", extra={"reason": str(error)})
        else:
            logger.info("took over", extra={"from": self.greeting.pid})


async def find(directory: Path, identity: ProcessIdentity) -> Takeover | None:
    """The running process with the name ``identity``; None when there is none.

    Raises:
        StartError: there are several, or it cannot hand over to this one.
    """
    takeovers: list[Takeover] = []
    for sock in connect_running_processes(directory):
        channel = Channel(sock)
        greeting = await read_greeting(channel)
        if greeting is not None and greeting.who == identity and not greeting.replaced:
            takeovers.append(Takeover(greeting, channel))
        else:
            channel.close()
    problem = _takeover_problem(takeovers, identity)
    if problem:
        for takeover in takeovers:
            takeover.channel.close()
        raise StartError(f"--takeover: {problem}")
    return takeovers[0] if takeovers else None


async def read_greeting(channel: Channel) -> Greeting | None:
    """Read the greeting of a process; None when it does not come in time."""
    try:
        with trio.move_on_after(MESSAGE_TIMEOUT):
            message = await channel.receive()
            return None if message is None else Greeting.read(message.data)
    except ConnectionLost:
        pass
    return None


async def read_greetings(directory: Path, on_hanging: Callable[[int], None], seconds: float) -> list[Greeting]:
    """The greetings of this user's running programs. ``on_hanging`` gets each process that sends none in time."""
    greetings = []
    # Several proxies may share a process.
    hanging: set[int] = set()

    async def greet(channel: Channel) -> None:
        with closing(channel), trio.move_on_after(seconds) as scope:
            if (greeting := await read_greeting(channel)) is not None:
                greetings.append(greeting)
        if scope.cancelled_caught:
            hanging.add(pid_by_channel[channel])

    # A process that hangs must not delay the others.
    pid_by_channel = {
        channel: channel.peer_process or 0 for channel in map(Channel, connect_running_processes(directory))
    }
    async with trio.open_nursery() as nursery:
        for channel in pid_by_channel:
            nursery.start_soon(greet, channel)
    for pid in sorted(hanging):
        on_hanging(pid)
    return greetings


def _takeover_problem(takeovers: list[Takeover], identity: ProcessIdentity) -> str:
    if not takeovers:
        return ""
    if len(takeovers) > 1:
        pids = ", ".join(str(takeover.greeting.pid) for takeover in takeovers)
        return f"several processes run as {identity} ({pids}): stop all but one, or give each one its own name"
    greeting = takeovers[0].greeting
    if greeting.protocol != PROTOCOL:
        return (
            f"process {greeting.pid} is meshd {greeting.release}, which cannot hand over to {__version__}:"
            " stop it, then start this one"
        )
    if greeting.successor:
        return f"another process is already taking over from {greeting.pid}: wait until it has finished, or stop it"
    return ""
