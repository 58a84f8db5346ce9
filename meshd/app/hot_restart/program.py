"""A program that takes over the sockets of a running process, and later hands them over to a new one.

The program waits for a successor, sends it the sockets, and drains when the successor serves.

::

    sockets of systemd, or of the running process (--takeover)
    └ the program starts with them, and accepts nothing yet
      └ it is ready: accept; tell the old process to drain; tell systemd
        └ a successor is ready: accept nothing new, let active requests finish, end

The old process serves until the second step is complete. If this step fails, the old process simply continues.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Callable, MutableMapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import attrs
import trio

from meshd import __version__
from meshd.app.hot_restart.protocol import (
    GOING,
    PROTOCOL,
    READY,
    RENAMED,
    SOCKET_DIRECTORY,
    TAKE,
    Greeting,
    HandedOverResources,
    ProcessIdentity,
    create_handover_socket,
)
from meshd.app.process.runtime import ProcessDependencies, Program
from meshd.app.process.systemd import Notifier, log_unclaimed, take_activated_sockets
from meshd.app.settings import ProxySettings
from meshd.control import discovery
from meshd.errors import ConfigError, ConnectionLost, StartError
from meshd.net.handover import Channel, TransferableResources, send_sockets
from meshd.net.owners import Contained, Owner, run_job, run_owned
from meshd.units import SECONDS

if TYPE_CHECKING:
    from meshd.app.hot_restart.takeover import Takeover


logger = logging.getLogger(__name__)

REQUEST_TIMEOUT = 10 * SECONDS
"""Seconds for a client to send its request."""


class Handover:
    """The sockets and files of this process for its successor. Created by ``RestartableProgram``, which runs it.

    Attributes:
        taken: A successor serves, and this process accepts nothing new.
        renamed: The successor has another name in the mesh.
    """

    def __init__(
        self,
        identity: ProcessIdentity,
        resources: TransferableResources,
        node: Callable[[], str] = lambda: "",
        owner_secret: str = "",
    ) -> None:
        self._owner_secret = owner_secret
        self.taken = trio.Event()
        self.renamed = False
        self._node = node
        self._identity = identity
        self._resources = resources
        self._has_successor = False

    async def run(self, directory: Path) -> None:
        """Accept successors until cancelled, or until one has taken over.

        If the socket cannot be created, this is logged, and nothing else changes.
        """
        try:
            path, sock = create_handover_socket(directory)
        except (OSError, ConfigError) as error:
            logger.info("hot restart (--takeover) is not available for this process", extra={"reason": str(error)})
            return
        try:
            # An error affects only one client.
            async with trio.open_nursery() as clients_nursery:
                with trio.socket.from_stdlib_socket(sock) as listener:
                    while True:
                        client, _ = await listener.accept()
                        clients_nursery.start_soon(
                            run_owned,
                            Contained(Owner.CONNECTION, "hot restart"),
                            self._receive,
                            Channel(socket.socket(fileno=client.detach())),
                        )
        finally:
            path.unlink(missing_ok=True)

    async def _receive(self, channel: Channel) -> None:
        try:
            if channel.peer_user != os.geteuid():
                logger.warning("another user has requested this process's sockets", extra={"user": channel.peer_user})
                return
            request = None
            with trio.move_on_after(REQUEST_TIMEOUT):
                admin = str(self._resources.named.get("admin", ""))
                pid, node = os.getpid(), self._node()
                greeting = Greeting(self._identity, PROTOCOL, __version__, pid, self._has_successor, admin, node)
                greeting = attrs.evolve(greeting, replaced=self.taken.is_set(), owner_secret=self._owner_secret)
                await channel.send(greeting.write())
                request = await channel.receive()
            if request is not None and request.data == TAKE and not self._has_successor:
                await self._hand_over(channel)
        except ConnectionLost as error:
            logger.debug("a client has disconnected", extra={"reason": str(error)})
        finally:
            channel.close()

    async def _hand_over(self, channel: Channel) -> None:
        self._has_successor = True
        logger.info("a new process is taking over")
        response = None
        with suppress(ConnectionLost):
            locks = dict(self._resources.locks)
            await send_sockets(channel, self._resources.pass_on())
            await channel.send(HandedOverResources(self._resources.named, tuple(locks)).write(), list(locks.values()))
            response = await channel.receive()
        if response is None or response.data not in (READY, RENAMED):
            self._has_successor = False
            logger.warning("the new process failed to start; this one keeps running")
            return
        self._resources.release()
        self.renamed = response.data == RENAMED
        self.taken.set()
        await channel.send(GOING)


class DrainableProgram(Program, Protocol):
    """A program that can end while another one serves in its place."""

    async def hand_over(self, *, renamed: bool = False) -> None:
        """Another process now serves with our name, or with a new name (``renamed``).

        Let active requests finish. The program limits the time itself.
        """
        ...


def handover_socket_directory(environ: MutableMapping[str, str]) -> Path:
    """The directory with the sockets of this user's processes."""
    return discovery.runtime_directory(environ) / SOCKET_DIRECTORY


@attrs.define(eq=False)
class RestartableProgram:
    """A ``Program`` around another one.

    Args:
        program: The program to run.
        who: The name under which a successor finds it.
        takeover: Whether to replace the running process with the same name.
        former: Another name of the process to replace. It is used if no process has the name ``who``.
        environ: The environment variables of systemd.
        report_ready: Tells the command that waits for this takeover (``detach.py``). There must then be a process to replace.
        node: Returns the name of the proxy in `meshd proxy-status`, see ``node_name``.
    """

    program: DrainableProgram
    who: ProcessIdentity
    takeover: bool = False
    former: ProcessIdentity | None = None
    environ: MutableMapping[str, str] = attrs.field(factory=lambda: os.environ)
    node: Callable[[], str] = lambda: ""
    report_ready: Callable[[], None] | None = None
    _notifier: Notifier = attrs.field(init=False)
    _handed_over: bool = attrs.field(default=False, init=False)

    @_notifier.default
    def _make_notifier(self) -> Notifier:
        return Notifier.of(self.environ)

    async def run(self, deps: ProcessDependencies) -> None:
        """It also ends when a successor has taken over and no request is active any more."""
        resources = deps.resources
        take_activated_sockets(resources, self.environ)
        directory = handover_socket_directory(self.environ)
        takeover = await self._begin_takeover(directory, deps) if self.takeover else None
        ready = trio.Event()
        handover = Handover(self.who, resources, self.node, deps.port_access.owner_secret)
        try:
            # The process ends with the program, also after a crash.
            async with trio.open_nursery() as program_nursery:

                async def run() -> None:
                    await self.program.run(attrs.evolve(deps, on_ready=ready.set))
                    program_nursery.cancel_scope.cancel()

                async def follow() -> None:
                    await ready.wait()
                    if resources.opening is not None:
                        resources.opening.set()
                    if takeover is not None:
                        self._notifier.following()
                        await takeover.finish(self.who)
                        resources.succeed()
                        program_nursery.start_soon(run_job, handover.run, directory)
                    resources.forget()
                    log_unclaimed(resources, is_gateway=self.who.kind == "gateway")
                    self._notifier.ready()
                    if self.report_ready is not None:
                        self.report_ready()
                    deps.on_ready()

                program_nursery.start_soon(run_job, self._notifier.keep_alive)
                program_nursery.start_soon(run)
                program_nursery.start_soon(follow)
                if takeover is None:
                    program_nursery.start_soon(run_job, handover.run, directory)
                await handover.taken.wait()
                self._handed_over = True
                await self.program.hand_over(renamed=handover.renamed)
                program_nursery.cancel_scope.cancel()
        finally:
            if takeover is not None:
                takeover.channel.close()

    async def _begin_takeover(self, directory: Path, deps: ProcessDependencies) -> Takeover | None:
        # Loaded only by processes that replace another one.
        from meshd.app.hot_restart.takeover import find

        takeover = await find(directory, self.who)
        if takeover is None and self.former is not None:
            takeover = await find(directory, self.former)
        if takeover is None and self.report_ready is not None:
            raise StartError(
                f"no process runs as {self.who}: a new service, namespace, version or upstream needs a restart, not a reload"
            )
        if takeover is None:
            logger.info("there is no process to take over from: starting normally", extra={"as": str(self.who)})
            return None
        deps.resources.opening = trio.Event()
        deps.resources.has_predecessor = True
        try:
            await takeover.take(deps.resources)
        except BaseException:
            takeover.channel.close()
            raise
        return takeover

    async def drain(self) -> None:
        self._notifier.stopping()
        await (self.program.hand_over() if self._handed_over else self.program.drain())

    def reload(self) -> None:
        self._notifier.reload(self.program)


def detach_if_asked(settings: ProxySettings) -> Callable[[], None] | None:
    """With ``--detach``, continue in a child process. Returns ``report_ready`` for its program."""
    if not settings.detach:
        return None
    from meshd.app.hot_restart.detach import detach

    return detach()
