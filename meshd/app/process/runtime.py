"""Runs a program as a long-running process: signals, event loop, timers, shutdown, and the listeners of its own servers.

A bug outside of all other owners (``net/owners.py``), such as one during the start, ends the process. The program runs
until the first SIGTERM or SIGINT. Then it drains, and is cancelled afterwards. A second signal ends the process at
once. SIGHUP makes the program read its configuration again, and SIGUSR1 makes it open its log files again
(``signals.py``).
"""

from __future__ import annotations

import errno
import gc
import logging
import os
import random
import socket
import time
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Protocol

import attrs
import trio

from meshd.app.process import logs
from meshd.app.process.output import flush_log, unblock_output
from meshd.app.process.reload import ReloadCheck, serve_reloads, variable_digests
from meshd.app.process.signals import (
    Effect,
    RedirectedStreams,
    effect_of,
    handle_faults_and_timers,
    handled_signals,
    name_of,
)
from meshd.app.settings import ListenAddress, Logging
from meshd.disk.deadlines import DISKS, WRITE_TIMEOUT
from meshd.errors import MeshdError, StartError, describe_os_error
from meshd.internals.bytecode import BYTECODE
from meshd.internals.clock import make_clock
from meshd.net import clock_jumps, linux, open_files
from meshd.net.abc import Listener, Network, Resolver, Work
from meshd.net.access import PortAccess
from meshd.net.address import Address, is_loopback, is_wildcard_host
from meshd.net.dns.resolver import SystemResolver
from meshd.net.forward_proxy import ForwardProxy
from meshd.net.handover import TransferableResources
from meshd.net.log_limit import LogLimit
from meshd.net.network import SocketNetwork
from meshd.net.owners import Contained, Owner, run_job
from meshd.net.poller import Poller, make_poller
from meshd.net.timers import Timers
from meshd.net.writes import limit_writes

if TYPE_CHECKING:
    # Only a proxy with a control plane needs these.
    from meshd.agent.neighbours import Neighbours
    from meshd.agent.shared_parts import SharedParts
    from meshd.certs.x509.keygen import KeyMaker
    from meshd.net.clients.tunnel import TunnelDialer
    from meshd.net.local.listeners import LocalPorts
    from meshd.proxy.downstream.monitor import OverloadMonitor
    from meshd.telemetry.logs.writer import Sink

logger = logging.getLogger(__name__)


GC_THRESHOLD = 20_000
"""The number of young objects that starts a garbage collection.

Reference counting frees nearly all garbage of a request, and fewer collections save 3 to 4 % of the time (measured).
"""
FIRST_UNPRIVILEGED_PORT = 1024
MAX_PORT_ATTEMPTS = 200
"""How many ports to try when a default one is in use."""
DEFAULT_PORTS = frozenset({15000, 15001, 15006, 15012, 15014, 15021, 15053, 15090})
"""The default ports of meshd, which never replace a port in use.

A control plane that starts after ten sidecars must find its port free.
"""
OFFSET_HINT = " (for ports that never change, set --port-offset 1000 or MESHD_SIDECAR_PORT_OFFSET=1000)"
OFFSET_HINT_FLAGS = frozenset({"inbound", "outbound"})
"""Applications and firewalls depend on these two ports of a sidecar."""


@attrs.frozen(eq=False)
class SharedResources:
    """What all programs of one process have in common."""

    poller: Poller
    wall_clock: Callable[[], float]
    forwards: bool
    """Whether the process is a server that connects for its clients, and not a command of its user."""


@attrs.frozen
class ProcessDependencies:
    """The environment of a program: network, names, time, random numbers, keys, threads.

    A program gets these as values and never uses the system directly. ``key_maker`` None means that a child process
    creates keys, so that this process does not have to load the library for it.
    """

    network: Network
    timers: Timers
    rng: random.Random
    wall_clock: Callable[[], float]
    resolver: Resolver = attrs.field(factory=SystemResolver)
    key_maker: KeyMaker | None = None
    hostname: str = attrs.field(factory=socket.gethostname)
    work: Work = trio.to_thread.run_sync
    resources: TransferableResources = attrs.field(factory=TransferableResources)
    """The sockets from a predecessor, and those for a successor."""
    on_ready: Callable[[], None] = lambda: None
    """The program calls it when it can accept traffic."""
    on_loaded: Callable[[], None] = lambda: None
    """A proxy in a mesh calls it before it accepts traffic, when all modules are loaded."""
    listens: Callable[[Address], bool] = lambda _address: False
    """Whether a program certainly listens at an address of this machine."""
    listening_sockets: Callable[[Address], frozenset[int]] = lambda _address: frozenset()
    """Identifies the sockets at such an address, if the system can."""
    may_bind: Callable[[int], bool] = lambda _port: True
    """Whether the process has the permission to listen at a port."""
    reload_checks: list[ReloadCheck] = attrs.field(factory=list)
    """The program adds the functions that find the result of a reload."""
    max_open_files: int = open_files.UNLIMITED
    forward_proxy: ForwardProxy = ForwardProxy()
    port_access: PortAccess = PortAccess()
    shared_parts: SharedParts | None = None
    neighbours: Neighbours | None = None
    overload_monitor: OverloadMonitor | None = None
    """This field and the one before are None for a proxy that has its process to itself."""
    output: Sink | None = None
    """Takes the place of the standard streams for the access log."""
    shared: SharedResources | None = None
    """None in a simulated mesh."""
    local_ports: LocalPorts | None = None
    """Connects the sidecars of a ``SidecarGroup`` in memory."""

    def proxy_dialer(self) -> TunnelDialer | None:
        """For control planes and gateways that no direct connection reaches; None without ``HTTPS_PROXY``."""
        if not self.forward_proxy.url:
            return None
        from meshd.certs.tls.clients import client_context
        from meshd.net.clients.dialer import Dialer

        return client_context(self).external_dialer(Dialer(self.network, self.resolver))


class Program(Protocol):
    """The program of a process."""

    async def run(self, deps: ProcessDependencies) -> None:
        """Run until cancelled.

        Raises:
            StartError: it cannot start, or cannot continue.
        """
        ...

    async def drain(self) -> None:
        """Accept nothing new, and let active requests finish. The program limits the time itself."""
        ...

    def reload(self) -> None:
        """Read the configuration from files again, soon. If it is not valid, nothing changes.

        Also open the log files again.
        """
        ...


def run(program: Program, logging_settings: Logging, *, forwards: bool = True) -> None:
    """Run a program as this process. ``forwards``: see ``SharedResources``.

    Raises:
        StartError: it cannot start as configured, or cannot continue.
        ConfigError: its configuration is not valid.
    """
    unblock_output()
    logs.set_up(logging_settings)
    handle_faults_and_timers()
    open_files.raise_limit()
    freeze_loaded_objects()
    try:
        trio.run(partial(_main, forwards=forwards), program, clock=make_clock())
    except BaseExceptionGroup as group:
        if group.split(KeyboardInterrupt)[1] is None:
            # Ctrl-C before the signal handlers exist.
            raise KeyboardInterrupt from None
        raise expected_error(group) or group from None


def freeze_loaded_objects() -> None:
    """Exclude all loaded objects from garbage collection, because they stay until the process ends."""
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 20)
    gc.enable()


def _begin_serving() -> None:
    BYTECODE.keep()
    limit_writes()


def _collect_loaded() -> None:
    """Free the garbage of loading modules, also among the excluded objects.

    In a proxy with a control plane this takes some 50 ms and saves 2 MB.
    """
    gc.unfreeze()
    gc.collect()
    gc.freeze()


def expected_error(group: BaseExceptionGroup[BaseException]) -> MeshdError | None:
    """The first single exception, if all exceptions of the group are errors that we raise on purpose."""
    leaves: list[BaseException] = list(group.exceptions)
    errors: list[MeshdError] = []
    while leaves:
        leaf = leaves.pop(0)
        if isinstance(leaf, BaseExceptionGroup):
            leaves[:0] = leaf.exceptions
        elif isinstance(leaf, MeshdError):
            errors.append(leaf)
        else:
            return None
    return next((error for error in errors if isinstance(error, StartError)), errors[0])


async def _main(program: Program, *, forwards: bool = True) -> None:
    stop, streams = trio.Event(), RedirectedStreams.of_process()
    async with open_dependencies(forwards=forwards) as deps, trio.open_nursery() as process_nursery:

        async def run() -> None:
            # A program may also end by itself (`/quitquitquit`).
            await program.run(deps)
            process_nursery.cancel_scope.cancel()

        def reload() -> None:
            streams.reopen()
            logger.info("reading the configuration again")
            program.reload()

        await process_nursery.start(_watch_signals, program, streams, stop)
        process_nursery.start_soon(run_job, serve_reloads, reload, deps.reload_checks, variable_digests(os.environ))
        process_nursery.start_soon(run)
        await stop.wait()
        await program.drain()
        # The last writes delay no request.
        DISKS.loop_timeout = WRITE_TIMEOUT
        process_nursery.cancel_scope.cancel()


@asynccontextmanager
async def open_dependencies(*, forwards: bool = False) -> AsyncIterator[ProcessDependencies]:
    """The real environment: the kernel's sockets, trio's clock, the system's random numbers.

    ``forwards``: see ``SharedResources``.
    """
    # This is the only place that reads the system time. All other parts get it as an argument.
    shared = SharedResources(make_poller(), time.time, forwards)  # noqa: TID251
    # All other parts need the poller, so its crash ends the process.
    async with trio.open_nursery() as poller_nursery:
        await poller_nursery.start(shared.poller.run)
        poller_nursery.start_soon(run_job, clock_jumps.watch, shared.wall_clock)
        async with open_own_dependencies(shared) as deps:
            yield attrs.evolve(deps, on_loaded=_collect_loaded)
        poller_nursery.cancel_scope.cancel()


@asynccontextmanager
async def open_own_dependencies(shared: SharedResources) -> AsyncIterator[ProcessDependencies]:
    """The environment of one program, in its ``NAMESPACE``. Its timers and its listening sockets end with the block."""
    timers = Timers()
    resources = TransferableResources()
    # All other parts need the timers, so their crash ends the program.
    async with trio.open_nursery() as timers_nursery:
        timers_nursery.start_soon(timers.run)
        try:
            yield ProcessDependencies(
                SocketNetwork(shared.poller, resources, forwards=shared.forwards),
                timers,
                random.Random(os.urandom(16)),
                shared.wall_clock,
                resources=resources,
                on_ready=_begin_serving,
                listens=linux.is_listening,
                listening_sockets=linux.listening_sockets,
                may_bind=linux.may_bind,
                max_open_files=open_files.current_limit(),
                forward_proxy=ForwardProxy.read(os.environ, lambda address: _is_own_listener(resources, address)),
                port_access=PortAccess.of_process(os.environ, LogLimit(timers)),
                shared=shared,
            )
        finally:
            resources.close()
        timers_nursery.cancel_scope.cancel()


def _is_own_listener(resources: TransferableResources, address: Address) -> bool:
    hosts = {each.sock.getsockname()[0] for each in resources.sockets if each.address.port == address.port}
    if not any(map(is_wildcard_host, hosts)):
        return address.host in hosts
    return is_loopback(address.host) or any(each.startswith(f"{address.host}/") for each in linux.attached_networks())


async def _watch_signals(
    program: Program,
    streams: RedirectedStreams,
    stop: trio.Event,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    with trio.open_signal_receiver(*handled_signals()) as signals:
        task_status.started()
        async for number in signals:
            extra = {"signal": name_of(number)}
            match effect_of(number):
                case Effect.RELOAD:
                    with Contained(Owner.REQUEST, name_of(number)):
                        streams.reopen()
                        logger.info("reading the configuration again", extra=extra)
                        program.reload()
                case Effect.REOPEN:
                    with Contained(Owner.REQUEST, name_of(number)):
                        streams.reopen()
                        logger.info("opening the log files again", extra=extra)
                        # A program opens its log files again when it reads its configuration again.
                        program.reload()
                case Effect.NONE:
                    logger.warning("this signal has no effect", extra=extra)
                case Effect.LIMIT if not stop.is_set():
                    logger.error("stopping: the CPU time limit is reached (ulimit -t)", extra=extra)
                    stop.set()
                case Effect.STOP if not stop.is_set():
                    logger.info("stopping", extra=extra)
                    stop.set()
                case Effect.STOP | Effect.END:
                    # After a second signal, the process waits only for this line.
                    logger.warning("stopping immediately", extra=extra)
                    flush_log()
                    os._exit(128 + number)


def listen(deps: ProcessDependencies, listening: ListenAddress, flag: str) -> Listener | None:
    """Bind a listener for one of our own servers, not for the traffic of the mesh.

    Args:
        deps: The network, and the sockets from a predecessor.
        listening: The address. If it is only a default, a socket of systemd, the address of a predecessor, or the
            next free port may replace it.
        flag: The name of the flag or variable, for messages: ``admin``.

    Raises:
        StartError: the requested address is not available (exit code 78).
    """
    address = listening.address
    if address is None:
        return None
    assigned = deps.resources.assigned.get(flag)
    if assigned is not None and not listening.explicit:
        listening, address = ListenAddress(assigned, explicit=True), assigned
    bound_ports = {each.port for name, each in deps.resources.named.items() if name != flag}
    candidates = _candidate_addresses(listening, address, deps.resources.addresses.get(flag), bound_ports)
    for candidate in candidates:
        try:
            listener = deps.network.listen(candidate)
        except OSError as error:
            if error.errno == errno.EADDRINUSE and candidate != candidates[-1]:
                continue
            option = flag if flag.isupper() else f"--{flag}"
            problem = bind_problem(error, candidate.port, fixed=listening.fixed)
            raise StartError(f"{option} {candidate}: {problem}") from error
        if address.port not in (0, listener.address.port):
            hint = OFFSET_HINT if flag in OFFSET_HINT_FLAGS else ""
            logger.warning("port %d is in use; %s listens at %s%s", address.port, flag, listener.address, hint)
        deps.resources.named[flag] = listener.address
        return listener
    raise AssertionError("the loop ends by return or raise")


def _candidate_addresses(
    listening: ListenAddress, address: Address, before: Address | None, bound_ports: Collection[int]
) -> list[Address]:
    """The addresses to try, in order.

    ``bound_ports``: ports that this process uses at other addresses for other purposes.
    """
    if (listening.explicit or listening.fixed) and address.port:
        return [address]
    tries = MAX_PORT_ATTEMPTS if address.port else 1
    ports = range(address.port, min(address.port + tries, 65536))
    # The kernel would allow the same port twice in one process, on loopback and on all interfaces. Clients could not
    # distinguish them.
    avoided = DEFAULT_PORTS - {address.port} | set(bound_ports)
    addresses = [Address(address.host, port) for port in ports if port not in avoided] or [address]
    return addresses if before is None or before.host != address.host else [before, *addresses]


def bind_problem(error: OSError, port: int, *, fixed: bool = False) -> str:
    """Why an address cannot be bound, with a hint for that cause. ``fixed``: the port comes from --port-offset."""
    reason = describe_os_error(error)
    if error.errno == errno.EADDRINUSE and fixed:
        return f"{reason}; each proxy on a machine needs its own --port-offset, for example 1000, 2000 or 3000"
    if error.errno == errno.EADDRINUSE:
        return f"{reason}; stop the process that listens there, or use another port (0 selects a free one)"
    if error.errno == errno.EACCES and 0 < port < FIRST_UNPRIVILEGED_PORT:
        return f"{reason}; ports below {FIRST_UNPRIVILEGED_PORT} need root or CAP_NET_BIND_SERVICE"
    if error.errno == errno.EADDRNOTAVAIL:
        return f"{reason}; use an IP address of this machine"
    return reason
