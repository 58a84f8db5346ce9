"""Socket activation and status notification for systemd, and a program that runs as a systemd service.

This module implements the few necessary lines of sd_listen_fds(3) and sd_notify(3) without their library.

Proxies can also replace each other. They use ``app/hot_restart/program.py`` for this.
"""

from __future__ import annotations

import errno
import logging
import os
import socket
import time
from collections.abc import MutableMapping

import attrs
import trio

from meshd.app.process.runtime import ProcessDependencies, Program
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.net.handover import BoundSocket, TransferableResources
from meshd.net.owners import run_job

logger = logging.getLogger(__name__)

LISTEN_FDS_START = 3
"""The first passed file descriptor (SD_LISTEN_FDS_START)."""
DEFAULT_SOCKET_NAMES = frozenset({"", "unknown", "stored", "connection"})
"""Default names that systemd assigns."""

RETRY_DELAY = 0.1
"""Seconds between two attempts to send a report."""
SOCKET_FULL_ERRORS = frozenset({errno.EAGAIN, errno.ENOBUFS})
"""The socket accepts no more reports at the moment. While a machine starts, many services report to systemd."""


def take_activated_sockets(
    resources: TransferableResources, environ: MutableMapping[str, str], *, first: int = LISTEN_FDS_START
) -> None:
    """Take the passed sockets, and remove the variables about them, because they are only for this process.

    ``resources.assigned`` gets the purposes that their units define (``FileDescriptorName=``).

    Raises:
        StartError: one of them is not a listening socket.
    """
    pid, count, names = (environ.pop(name, "") for name in ("LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"))
    if pid != str(os.getpid()) or not count.isdecimal():
        return
    sockets: list[BoundSocket] = []
    addresses: dict[str, Address] = {}
    for index, name in zip(range(int(count)), [*names.split(":"), *[""] * int(count)], strict=False):
        bound = _adopt_socket(first + index)
        sockets.append(bound)
        if name not in DEFAULT_SOCKET_NAMES and not name.endswith(".socket"):
            addresses[name] = bound.address
    logger.info("given sockets", extra={"addresses": ",".join(str(bound.address) for bound in sockets)})
    resources.receive(sockets)
    resources.assigned = addresses


def _adopt_socket(descriptor: int) -> BoundSocket:
    try:
        sock = socket.socket(fileno=descriptor)
    except OSError as error:
        raise StartError(f"LISTEN_FDS: descriptor {descriptor} is not a socket: {error.strerror}") from error
    sock.set_inheritable(False)
    problem = _socket_problem(sock)
    if problem:
        sock.close()
        raise StartError(f"LISTEN_FDS: {problem}")
    host, port = sock.getsockname()[:2]
    is_dual_stack = host == "::" and not sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
    return BoundSocket(Address("" if is_dual_stack else host, port), sock, lasting=True)


def _socket_problem(sock: socket.socket) -> str:
    if sock.family not in (socket.AF_INET, socket.AF_INET6):
        return "only IP sockets are supported: set ListenStream= to a port or an IP address"
    if sock.type == socket.SOCK_STREAM and not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        return "systemd passed a connection instead of a listening socket: the socket unit needs Accept=no"
    return ""


def log_unclaimed(resources: TransferableResources, *, is_gateway: bool = False) -> None:
    """Log sockets without a listener, when all listeners exist, because nothing accepts their connections.

    A new gateway starts before anything is published. This is no mistake in its socket unit, so it is no warning.
    """
    unclaimed = resources.unclaimed
    names = {address: f" ({name})" for name, address in resources.assigned.items()}
    ports = sorted({each.address.port for each in resources.sockets if each not in unclaimed})
    hints = [f"ListenStream= with the port of a listener ({', '.join(map(str, ports))})"] if ports else []
    hints += [f"FileDescriptorName={name}" for name in sorted(resources.named)]
    is_unconfigured = is_gateway and set(ports) <= {address.port for address in resources.named.values()}
    for bound in unclaimed:
        if is_unconfigured and bound.address not in names:
            logger.info("connections to systemd's socket %s wait until a Gateway has this port", bound.address)
            continue
        logger.warning(
            "systemd's socket %s%s matches no listener, so nothing accepts its connections; set in its unit %s",
            bound.address,
            names.get(bound.address, ""),
            " or ".join(hints) or "its purpose with FileDescriptorName=",
        )


@attrs.define(eq=False)
class Notifier:
    """Reports the state of this process to systemd or a similar supervisor. Its functions never fail and never wait.

    If the supervisor's socket is full, ``keep_alive`` sends the reports later, in their order. Without READY=1, systemd
    would end the service after its start timeout.
    """

    address: str = ""
    """A Unix datagram socket; "" without a supervisor."""
    watchdog_timeout: float = 0.0
    """Seconds without a report after which systemd treats this process as hanging (``WatchdogSec=``); 0: never."""
    _was_ready: bool = attrs.field(default=False, init=False)
    _unsent: list[str] = attrs.field(factory=list, init=False)
    _full: trio.Event = attrs.field(factory=trio.Event, init=False)

    @classmethod
    def of(cls, environ: MutableMapping[str, str]) -> Notifier:
        """The supervisor from the environment variables.

        They are removed, because child processes do not need them.
        """
        address, pid, watchdog_timeout = (
            environ.pop(name, "") for name in ("NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC")
        )
        is_for_this_process = watchdog_timeout.isdecimal() and pid in {"", str(os.getpid())}
        return cls(address, int(watchdog_timeout) / 1e6 if is_for_this_process else 0.0)

    async def keep_alive(self) -> None:
        """Report regularly that the event loop runs (sd_watchdog_enabled(3): after half of the time).

        Also send the reports that the socket did not accept. Runs until cancelled.
        """
        async with trio.open_nursery() as reports_nursery:
            reports_nursery.start_soon(run_job, self._send_later)
            while self.address and self.watchdog_timeout:
                # An old one is worthless, so it is not sent later.
                self._send("WATCHDOG=1")
                await trio.sleep(self.watchdog_timeout / 2)

    async def _send_later(self) -> None:
        try:
            while self.address:
                await self._full.wait()
                self._send_unsent()
                if self._unsent:
                    await trio.sleep(RETRY_DELAY)
                else:
                    self._full = trio.Event()
        finally:
            self._send_unsent()

    def _send_unsent(self) -> None:
        while self._unsent and self._send(self._unsent[0]):
            del self._unsent[0]

    def ready(self) -> None:
        """Report that the process serves, for the first time or again."""
        self._was_ready = True
        self._report("READY=1")

    def following(self) -> None:
        """Report that this process is now the main process of the service.

        The process that systemd has started will end.
        """
        self._report(f"MAINPID={os.getpid()}")

    def reloading(self) -> None:
        """Report that the process reads its configuration again. ``ready`` follows."""
        # systemd compares this time with its own (Type=notify-reload).
        now = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
        self._report(f"RELOADING=1\nMONOTONIC_USEC={now}")

    def reload(self, program: Program) -> None:
        """Let a program read its configuration again. A program that is still starting is not reported as ready."""
        if self._was_ready:
            self.reloading()
        program.reload()
        if self._was_ready:
            self.ready()

    def stopping(self) -> None:
        """Report that the process is draining."""
        self._report("STOPPING=1")

    def _report(self, text: str) -> None:
        if self.address:
            self._unsent.append(text)
            self._send_unsent()
            if self._unsent:
                self._full.set()

    def _send(self, text: str) -> bool:
        """Send a report. Return False if the socket is full."""
        # "@" stands for the zero byte of an abstract name.
        address = "\0" + self.address[1:] if self.address.startswith("@") else self.address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
                sock.settimeout(0)
                sock.sendto(text.encode(), address)
        except OSError as error:
            return error.errno not in SOCKET_FULL_ERRORS
        return True


@attrs.define(eq=False)
class Service:
    """A ``Program`` around another one. ``environ``: the environment variables of systemd."""

    program: Program
    environ: MutableMapping[str, str] = attrs.field(factory=lambda: os.environ)
    _notifier: Notifier = attrs.field(init=False)

    @_notifier.default
    def _make_notifier(self) -> Notifier:
        return Notifier.of(self.environ)

    async def run(self, deps: ProcessDependencies) -> None:
        take_activated_sockets(deps.resources, self.environ)

        def on_ready() -> None:
            log_unclaimed(deps.resources)
            self._notifier.ready()
            deps.on_ready()

        # The process ends with the program, also after a crash.
        async with trio.open_nursery() as program_nursery:
            program_nursery.start_soon(run_job, self._notifier.keep_alive)
            await self.program.run(attrs.evolve(deps, on_ready=on_ready))
            program_nursery.cancel_scope.cancel()

    async def drain(self) -> None:
        self._notifier.stopping()
        await self.program.drain()

    def reload(self) -> None:
        self._notifier.reload(self.program)
