"""``meshd run``: a sidecar that starts the application beside it and stops with it.

The application starts when the mesh is ready. To stop, the sidecar first unregisters, so that callers avoid it. Then
the application finishes its requests, while it can still use the mesh. The sidecar ends last. When the application
ends by itself, the sidecar ends, too. ``meshd restart`` replaces only the application.

Standard output belongs to the application. All output of meshd, with its access log, goes to standard error.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import NamedTuple

import attrs
import trio

from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies, Program
from meshd.app.process.sockets import select_search
from meshd.app.proxy.auto_upstream import CLUSTER, LISTEN_TIMEOUT, Inspection
from meshd.app.proxy.binds import listener_name
from meshd.app.proxy.command import RunningCommand, check_program, environment, start_command
from meshd.app.proxy.port_protocol import ProtocolProbe
from meshd.app.proxy.sidecar import SidecarRole, create_sidecar, with_hot_restart
from meshd.app.proxy.start import ProxyProgram
from meshd.app.settings import Application, SidecarSettings
from meshd.children import POLL_INTERVAL, shell_exit_code, wait_exit, wait_reported_exit
from meshd.control import discovery
from meshd.errors import ConnectionLost
from meshd.net import linux
from meshd.net.owners import run_job, run_job_in
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

PROPAGATION_TIME = 1.5 * SECONDS
"""Seconds until callers avoid this workload. A change reaches a thousand proxies within about one second."""
FINISH_TIME = 2 * SECONDS
"""Seconds for active requests before a restart. A stream, or a request at a breakpoint, would never finish."""
MESH_CHECK_INTERVAL = 1 * SECONDS
KILL_TIME = 1 * SECONDS
"""Seconds for the exit code of an application that was killed."""
STOP_CODES = frozenset(shell_exit_code(-number) for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM))
"""An application with one of these exit codes was stopped. A terminal and systemd also signal it directly."""
STDOUT, STDERR = 1, 2
"""File descriptors."""


class Successor(NamedTuple):
    """The application after a restart."""

    command: Sequence[str]
    environ: dict[str, str]
    may_start: trio.Event


@attrs.define(eq=False)
class ApplicationRunner:
    """A ``Program`` with a sidecar and its application."""

    sidecar: ProxyProgram[SidecarRole]
    sidecar_program: Program
    """Runs and stops the sidecar."""
    application: Application
    environ: Mapping[str, str]
    propagation_time: float = PROPAGATION_TIME
    """Seconds between signing off and the SIGTERM for the application."""
    stdin: int | None = None
    stdout: int | None = None
    """The descriptors for the application's standard streams; None: those of this process."""
    note_start: Callable[[int], Awaitable[None]] | None = None
    """Gets the process ID after each start of the application."""
    code: int = shell_exit_code(-signal.SIGTERM)
    """The exit code of the application, as a shell reports it. The default is for an application that never started."""
    _running: RunningCommand | None = attrs.field(default=None, init=False)
    _exited: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set when the command's own process has ended."""
    _port_scope: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)
    _successor: Successor | None = attrs.field(default=None, init=False)
    _stopping: bool = attrs.field(default=False, init=False)

    async def run(self, deps: ProcessDependencies) -> None:
        """It ends when the application has ended."""
        ready = trio.Event()

        def on_ready() -> None:
            ready.set()
            deps.on_ready()

        with ExitStack() as processes:
            # When one of them ends, the other must end, too.
            async with trio.open_nursery() as runner_nursery:

                async def serve() -> None:
                    await self.sidecar_program.run(attrs.evolve(deps, on_ready=on_ready))
                    runner_nursery.cancel_scope.cancel()

                runner_nursery.start_soon(serve)
                await ready.wait()
                if self._stopping:
                    return
                running = await self._run_commands(processes)
                if not self._stopping:
                    logger.info("the application has exited", extra={"code": self.code})
                    await self._terminate(running)
                    self._report_exit()
                    await self.sidecar_program.drain()
                    runner_nursery.cancel_scope.cancel()

    async def _run_commands(self, processes: ExitStack) -> RunningCommand:
        """Run the application, and its successor after each restart. Returns the last one, which has exited."""
        command: Sequence[str] = self.application.command
        environ = self._environment()
        while True:
            logger.info("starting the application", extra={"command": command[0]})
            self._exited, self._port_scope = trio.Event(), trio.CancelScope()
            running = self._running = processes.enter_context(start_command(command, environ, self.stdin, self.stdout))
            self.sidecar.proxy.parts.status.instance.note_child()
            if self.note_start is not None:
                await self.note_start(running.child.pid)
            await self._wait_exit(running)
            if self._successor is not None:
                await self._successor.may_start.wait()
            if self._successor is None or self._stopping:
                return running
            processes.close()
            (command, environ, _), self._successor = self._successor, None

    @asynccontextmanager
    async def replace(self, command: Sequence[str]) -> AsyncIterator[None]:
        """Stop the application before the block, and start the command after it. Requests wait meanwhile.

        Raises:
            ConnectionLost: the sidecar is starting, or ends.
            ConfigError: a file with variables is invalid, so the application continues.
        """
        running = self._running
        if running is None or self._exited.is_set() or self._stopping:
            raise ConnectionLost("the application does not run")
        auto_upstream = self.sidecar.proxy.role.auto_upstream
        assert auto_upstream is not None, "only it can hold requests"
        successor = self._successor = Successor(command, self._environment(), trio.Event())
        try:
            auto_upstream.hold_requests()
            self._port_scope.cancel()
            await running.tree.search()
            await self._wait_requests_done()
            await self._interrupt(running)
            await self._terminate(running)
            yield
        finally:
            successor.may_start.set()

    async def _wait_requests_done(self) -> None:
        """Most development servers drop their requests at SIGINT."""
        upstream = self.sidecar.proxy.parts.engine.upstream(CLUSTER)
        with trio.move_on_after(FINISH_TIME):
            await trio.sleep(POLL_INTERVAL)
            while upstream is not None and upstream.usage.active:  # noqa: ASYNC110 - there is no notification
                await trio.sleep(POLL_INTERVAL)

    async def _interrupt(self, running: RunningCommand) -> None:
        running.interrupt()
        with trio.move_on_after(self._drain_timeout()):
            await self._exited.wait()

    async def drain(self) -> None:
        self._stopping = True
        running = self._running
        if running is not None and not self._exited.is_set():
            # The parents of some processes may end at any moment.
            await running.tree.search()
            await self.sidecar.proxy.leave()
            if self.application.stops_with_interrupt and running.has_own_session:
                await self._interrupt(running)
            else:
                await self._wait_callers_gone()
            await self._terminate(running)
        await self.sidecar_program.drain()

    def reload(self) -> None:
        self.sidecar_program.reload()

    def _report_exit(self) -> None:
        """The signal that has stopped the application may have reached this process a moment later."""
        if not self._stopping and self.code not in STOP_CODES:
            self.sidecar.proxy.parts.status.instance.note_child(self.code)

    def _environment(self) -> dict[str, str]:
        """The application's environment, with the present content of a project's files. Raises ConfigError."""
        proxy = self.sidecar.proxy
        urls = {}
        for name, bind in self.application.urls.items():
            urls[name] = f"http://{proxy.parts.engine.addresses[listener_name(bind)]}"
        return environment(self.environ, proxy.role.ports.outbound, self.application.variables(urls))

    async def _wait_exit(self, running: RunningCommand) -> None:
        async with trio.open_nursery() as application_nursery:
            application_nursery.start_soon(run_job_in, self._port_scope, self._follow_port, running)
            application_nursery.start_soon(run_job, self._warn_if_not_listening)
            if not running.has_own_session:
                application_nursery.start_soon(run_job, running.tree.follow)
            if self.application.mesh is not None:
                application_nursery.start_soon(run_job, self._stop_with_mesh, self.application.mesh)
            self.code = shell_exit_code(await wait_exit(running.child))
            self._exited.set()
            application_nursery.cancel_scope.cancel()

    async def _wait_callers_gone(self) -> None:
        # Ctrl-C in a terminal also reaches the application, and it ends at once.
        with trio.move_on_after(self.propagation_time * 2 / 3):
            await self._exited.wait()
        # Some callers may not get the new endpoints, for example while the control plane is down.
        self.sidecar.proxy.parts.data_plane.stop_inbound()
        with trio.move_on_after(self.propagation_time / 3):
            await self._exited.wait()

    def _drain_timeout(self) -> float:
        return self.sidecar.proxy.parts.engine.drain_timeout(stopping=True)

    async def _terminate(self, running: RunningCommand) -> None:
        """End all processes of the application that still run."""
        timeout = self._drain_timeout()
        if not await running.tree.terminate(timeout):
            logger.warning("the application did not exit in time; killing it", extra={"after": timeout})
        with trio.move_on_after(KILL_TIME):
            await self._exited.wait()

    async def _follow_port(self, running: RunningCommand) -> None:
        proxy = self.sidecar.proxy
        if proxy.role.auto_upstream is None:
            return
        search = select_search()(running.tree, self.application.reserved_port)
        port = running.environ.get("PORT", "")
        probe = ProtocolProbe(proxy.parts.deps.network, linux.awaits_accept, search.find_program)
        inspection = Inspection(
            probe.find, lambda report: self.application.note_port(report, running.command, running.environ)
        )
        await proxy.role.auto_upstream.follow(
            search.find, int(port) if port.isdecimal() else 0, proxy.parts.applier.apply, inspection
        )

    async def _stop_with_mesh(self, mesh: Path) -> None:
        """The next `meshd up` has another CA, so this sidecar could never join it."""
        while (control := discovery.find(mesh)) is not None:
            await wait_reported_exit(control.pid)
            await trio.sleep(MESH_CHECK_INTERVAL)
        if not self._stopping:
            logger.warning("stopping, because `meshd up` has ended: start that again, and then this command")
            signal.raise_signal(signal.SIGTERM)

    async def _warn_if_not_listening(self) -> None:
        application = self.sidecar.proxy.role.application
        if application is None:
            return
        await trio.sleep(LISTEN_TIMEOUT)
        application.is_starting = False
        if application.problem:
            logger.warning("the application runs, but %s: check the port of --upstream", application.problem)


def run(settings: SidecarSettings, application: Application) -> int:
    """Run a sidecar and its application until one of them ends, or a signal stops both.

    Returns:
        The application's exit code.

    Raises:
        StartError: the program does not exist, or the sidecar cannot start.
    """
    check_program(application.command[0])
    if settings.finds_upstream:
        # A system without a search must fail before anything starts.
        select_search()
    sidecar = create_sidecar(settings, starts_application=True)
    with stdout_for_application() as stdout:
        runner = ApplicationRunner(sidecar, with_hot_restart(sidecar), application, os.environ, stdout=stdout)
        runtime.run(runner, settings.logging)
    return runner.code


@contextmanager
def stdout_for_application() -> Iterator[int]:
    """Send the standard output of this process and of its workers to standard error.

    Returns:
        A descriptor of the real standard output.
    """
    sys.stdout.flush()
    application = os.dup(STDOUT)
    try:
        os.dup2(STDERR, STDOUT)
        yield application
    finally:
        sys.stdout.flush()
        os.dup2(application, STDOUT)
        os.close(application)
