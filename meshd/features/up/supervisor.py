"""One run of ``meshd up``: starts the mesh and then the applications, and reports their addresses and exits.

An application may call another one at once. So none begins before each proxy has an endpoint for each of them. From then
on, a request waits at the sidecar of its destination until the application listens.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

import attrs
import trio

from meshd.app.hot_restart.protocol import SOCKET_DIRECTORY
from meshd.app.hot_restart.takeover import read_greetings
from meshd.app.proxy.port_choice import PortProtocol
from meshd.app.settings import AUTO_PORT
from meshd.children import describe_exit, shell_exit_code, wait_exit
from meshd.config.model.hosts import service_host
from meshd.control.discovery import console_link
from meshd.errors import UNREACHABLE, ConfigError, ConnectionLost, StartError
from meshd.features.up import checkouts, files, plan, states
from meshd.features.up.client import MeshClient
from meshd.features.up.history import ends_with_question
from meshd.features.up.lines import address_line, welcome_lines
from meshd.features.up.membership import expected_variables
from meshd.features.up.output import Style
from meshd.features.up.plan import Command, Layout
from meshd.features.up.processes import Member, Process, ProcessLog, Sidecar, Starter
from meshd.features.up.procfile import Entry
from meshd.features.up.project import Project
from meshd.features.up.runner.children import Streams
from meshd.features.up.runner.session import POLL_INTERVAL, READY_TIMEOUT, Session, wait_control_plane
from meshd.features.up.shutdown import CHILDREN_RECORD, record_processes
from meshd.features.up.terminals import watch_typing
from meshd.net.address import Address
from meshd.net.owners import run_job
from meshd.protocol.messages.processes import ProcessState
from meshd.protocol.snapshot.names import outbound_cluster
from meshd.text import similar_names
from meshd.units import SECONDS
from meshd.unknown import UNKNOWN

INTERRUPT_TIME: Final = 3 * SECONDS
"""How long the user's command can handle the terminal's Ctrl-C before it is asked to stop again."""
ENDPOINT_TIMEOUT: Final = 10 * SECONDS
"""A change reaches the proxies within a second. After this time, the user's resources must have hidden a service."""
SETTLE_TIME: Final = 1.5 * SECONDS
"""A restarted process that has never had a port counts as started after this time."""
LISTEN_TIMEOUT: Final = 20 * SECONDS
"""How long ``meshd restart`` waits for the port of a process that had one."""
CONTESTED_TIMEOUT: Final = 30 * SECONDS
"""How long the others wait for the port of a line in ``Layout.contested``."""
FAILURE_LINES: Final = 10
"""``meshd restart`` shows the last lines of a process that has failed."""
START_FAILURE_LINES: Final = 40
"""The same for ``--detach``, whose reader often has nothing but the log of a CI job."""
RETRY_INTERVAL: Final = 1 * SECONDS
"""Between two requests to a server that does not respond."""


class RestartResult(NamedTuple):
    """What ``meshd restart`` reports about one process."""

    text: str
    code: int = 0


@attrs.define(eq=False)
class Supervisor:
    """The work of a ``Session``."""

    layout: Layout
    command: Command
    """The user's command; empty without one."""
    session: Session
    starter: Starter
    client: MeshClient
    procfile: Path
    project: Project
    is_detached: bool
    """The mesh then outlives its applications, so that commands still show and restart them."""
    _command_code: int | None = attrs.field(default=None, init=False)
    _members: Sequence[Member] = attrs.field(default=(), init=False)
    _gateway: Address | None = attrs.field(default=None, init=False)
    """Its admin interface."""
    is_started: trio.Event = attrs.field(factory=trio.Event, init=False)
    _applications_nursery: trio.Nursery | None = attrs.field(default=None, init=False)
    """None before the start of the applications, and after their end."""
    _typing_scope: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)

    async def run(self) -> int:
        """Run until the applications or the command have ended.

        Returns:
            The exit code.

        Raises:
            StartError: a part of the mesh has ended, or does not become ready.
            ConfigError: there is a command, and the configuration has errors.
        """
        layout, starter = self.layout, self.starter
        control = starter.start_control(layout)
        proxies, gateway_log = starter.start_proxies(layout)
        record_processes(layout.runtime / CHILDREN_RECORD, (control.child.pid, proxies.child.pid))
        # The end of one of these two processes ends the run.
        async with trio.open_nursery() as mesh_nursery:
            mesh_nursery.start_soon(_fail_on_exit, control)
            mesh_nursery.start_soon(_fail_on_exit, proxies)
            members = self._members = [starter.start_entry(entry, layout.runtime) for entry in layout.entries]
            await self._wait_ready(gateway_log, [member.sidecar for member in members])
            descriptor = await wait_control_plane(layout.runtime)
            if self.command:
                await self.client.check_configuration(descriptor)
            elif self.is_detached:
                await self.client.check_configuration(descriptor, "no process was started")
            self.session.report(welcome_lines(layout, console_link(descriptor.console, descriptor.secret)))
            for member in members:
                mesh_nursery.start_soon(self._end_unanswered_input, member)
            mesh_nursery.start_soon(self._watch_typing)
            await self._release(members)
            await self._run_applications(members)
            mesh_nursery.cancel_scope.cancel()
        if self._command_code is not None:
            return self._command_code
        return int(any(member.sidecar.code for member in members))

    def find_entry(self, name: str) -> Entry:
        """The entry that this run has started under a name. Raises StartError."""
        service = Entry(name, "").service
        if entry := _entry_of(service, self.layout.entries):
            return entry
        names = [entry.name for entry in self.layout.entries]
        if _entry_of(service, self.layout.excluded):
            problem = f"--except leaves {name} out of `meshd up`: use the terminal in which you run it"
        elif self._is_new(service):
            problem = (
                f"{name} was added to {self.procfile} after the start: restart `meshd up`, so that the mesh has it"
            )
        elif similar := similar_names(name, names):
            problem = f"there is no process {name!r}: did you mean {similar[0]}?"
        else:
            problem = f"there is no process {name!r}: `meshd up` runs {', '.join(names) or 'none'}"
        raise StartError(problem, exit_code=1)

    async def wait_member(self, name: str) -> Member:
        """The member with a name, once the applications have begun. Raises StartError."""
        service = self.find_entry(name).service
        await self.is_started.wait()
        return next(member for member in self._members if member.entry.service == service)

    async def restart(self, names: Sequence[str]) -> list[RestartResult]:
        """Restart processes at the same time, with their present lines of the Procfile.

        Raises:
            StartError: a name is wrong, so nothing is restarted.
            ConfigError: the same for an invalid file.
        """
        members = dict.fromkeys([await self.wait_member(name) for name in names])
        present = self._read_procfile()
        entries = {member: self._present_entry(member, present) for member in members}
        notes = dict.fromkeys(note for entry in entries.values() for note in self._check_variables(entry))
        for note in notes:
            self.session.report(note)
        if self._applications_nursery is None:
            raise StartError("`meshd up` is stopping", exit_code=UNREACHABLE)
        sender, receiver = trio.open_memory_channel[RestartResult](math.inf)
        with sender:
            for member, entry in entries.items():
                # As one of these tasks, a restart keeps the mesh running, and outlives the command that asked for it.
                self._applications_nursery.start_soon(self._restart, member, entry, sender.clone())
        results = [result async for result in receiver]
        if len(results) < len(entries):
            results.append(RestartResult("the result is unknown: `meshd up` is stopping; read its output", UNKNOWN))
        return results

    def process_states(self) -> list[ProcessState]:
        """The state of each line of the Procfile."""
        now, port = trio.current_time(), self.layout.gateway.port
        found = []
        for member in self._members:
            must_listen = self._must_listen(member)
            if (code := member.sidecar.code) is None:
                state = states.running_state(
                    member.entry, member.progress, now, must_listen=must_listen, gateway_port=port
                )
            else:
                state = states.exited_state(member.entry, code, must_listen=must_listen)
            found.append(state)
        return [*found, *map(states.excluded_state, self.layout.excluded)]

    def _must_listen(self, member: Member) -> bool:
        return states.is_server(member.entry, self._entries())

    def _entries(self) -> list[Entry]:
        """All lines, with the commands of their last start."""
        started = [member.entry for member in self._members] or self.layout.entries
        return [*started, *self.layout.excluded]

    async def wait_processes(self, seconds: float) -> list[ProcessState]:
        """Wait until all processes have started. The time counts from the beginning of their commands.

        Raises:
            StartError: one has failed, or does not respond in time. The message has its last lines.
        """
        await self.is_started.wait()
        deadline = trio.current_time() + seconds
        while True:
            found = self.process_states()
            pending = [each for each in found if not each.is_started]
            if exited := [each for each in pending if each.exit_code is not None]:
                raise StartError(self._describe_failures(exited, ""), exit_code=1)
            late = [each for each in pending if not each.is_new]
            if late and trio.current_time() >= deadline:
                raise StartError(self._describe_failures(late, f" within {seconds:g} s (--timeout)"), exit_code=1)
            if not pending:
                return found
            await trio.sleep(POLL_INTERVAL)

    def _describe_failures(self, failed: Sequence[ProcessState], limit: str) -> str:
        members = {member.entry.service: member for member in self._members}
        texts = []
        for process in failed:
            lines = self._last_lines(members[process.service], START_FAILURE_LINES)
            log = f"its last lines are:\n{lines}" if lines else "it has no output"
            heading = f"{process.name} has not started{limit}: it" if limit else process.name
            texts.append(f"{heading} {process.reason}; {log}")
        return "\n".join(texts)

    def _last_lines(self, member: Member, count: int) -> str:
        """Those that the present process has written."""
        output, names = self.starter.output, {member.entry.name}
        lines = [*output.history.select(names, count, only_own=True), *output.unfinished_lines(names)]
        return output.format_lines((line for line in lines if line.number >= member.first_line), Style()).rstrip()

    def changed_lines(self) -> list[str]:
        """The names of the lines that the Procfile has gained, lost or changed since their start. Raises ConfigError."""
        different = set(self._read_procfile()).symmetric_difference(self._entries())
        return sorted({entry.name for entry in different})

    def _read_procfile(self) -> Sequence[Entry]:
        if self.procfile.exists() and not self.procfile.is_file():
            # A pipe can be read only once.
            return self.layout.entries
        return files.read_procfile(self.procfile)

    def _is_new(self, service: str) -> bool:
        try:
            return _entry_of(service, self._read_procfile()) is not None
        except ConfigError:
            return False

    def _present_entry(self, member: Member, present: Sequence[Entry]) -> Entry:
        entry = _entry_of(member.entry.service, present)
        if entry is None:
            problem = f"{self.procfile} no longer has {member.entry.name}, so nothing is restarted"
            raise StartError(f"{problem}: add its line again, or restart `meshd up` to remove it", exit_code=1)
        return attrs.evolve(entry, name=member.entry.name)

    def _check_variables(self, entry: Entry) -> Sequence[str]:
        """The notes about the ``.env`` files. Raises as ``restart``, also for a port of another checkout."""
        project = self.project
        variables = expected_variables(project, entry.service)
        environ = {**os.environ, **variables.values}
        for used in checkouts.used_ports(os.environ):
            is_same_line = used.service == entry.service and used.directory != project.directory
            if is_same_line and used.is_named_by(entry.command, environ):
                raise StartError(used.problem(entry))
        return [note for note in variables.notes if note not in self.layout.notes]

    async def _restart(self, member: Member, entry: Entry, results: trio.MemorySendChannel[RestartResult]) -> None:
        with results:
            try:
                async with member.restart_lock:
                    self._report(member, f"restarting {entry.name}")
                    if not await self._replace_application(member, entry):
                        await self._replace_sidecar(member, entry)
            except StartError as error:
                result = RestartResult(f"{entry.name} is not restarted: {error}", error.exit_code)
                self._report(member, result.text)
            else:
                result = await self._judge_start(member)
            results.send_nowait(result)

    async def _replace_application(self, member: Member, entry: Entry) -> bool:
        """Returns False if the sidecar has ended."""
        while member.is_running:
            with contextlib.suppress(ConnectionLost):
                async with member.sidecar.stop_application(entry):
                    member.terminal.reset()
                    member.note_restart(entry, self.starter.output.history.next_number)
                    member.release()
                return True
            await trio.sleep(POLL_INTERVAL)
        return False

    async def _replace_sidecar(self, member: Member, entry: Entry) -> None:
        assert self._applications_nursery is not None
        member.note_restart(entry, self.starter.output.history.next_number)
        sidecar = member.sidecar = self.starter.start_sidecar(entry, member.terminal)
        self._applications_nursery.start_soon(self._follow, member, self._applications_nursery.cancel_scope)

        async def wait_callable() -> None:
            await _wait_admin_address(sidecar.name, sidecar.log)
            admins = [self._gateway, *(each.sidecar.log.admin_address for each in self._members if each.is_running)]
            await self._wait_endpoints(list(filter(None, admins)), [entry])

        await _wait_first(wait_callable, sidecar.wait_exit)
        member.release()

    async def _judge_start(self, member: Member) -> RestartResult:
        name, sidecar = member.entry.name, member.sidecar
        timeout = LISTEN_TIMEOUT if member.has_listened else SETTLE_TIME
        with trio.move_on_after(math.inf if member.entry.service == plan.RELEASE_SERVICE else timeout):
            await _wait_first(member.listens.wait, sidecar.wait_exit)
        if (code := sidecar.code) is not None:
            text = f"{name} has started, and has exited ({describe_exit(code)})"
            if not code:
                return RestartResult(text)
            return RestartResult(f"{text}\n{self._last_lines(member, FAILURE_LINES)}".rstrip(), 1)
        if member.has_listened and not member.listens.is_set():
            missing = f"{name} has started, but does not listen after {timeout:g} s"
            return RestartResult(f"the result is unknown: {missing}; run `meshd logs {name}`", UNKNOWN)
        return RestartResult(f"{name} is restarted")

    def _report(self, member: Member, text: str) -> None:
        self.starter.output.report(text, member.entry.name)

    async def _watch_typing(self) -> None:
        with self._typing_scope:
            await watch_typing(self._explain_keyboard)

    def _explain_keyboard(self, line: bytes) -> None:
        running = [member for member in self._members if member.is_running]
        asking = [member for member in running if ends_with_question(member.terminal.recent_output)]
        # People also press Enter to mark a place in the output.
        if running and (asking or line.strip()):
            candidates = asking or running
            name = candidates[0].entry.name if len(candidates) == 1 else "NAME"
            self.session.report(f"no process gets this keyboard: run `meshd attach {name}` in another terminal")

    async def _end_unanswered_input(self, member: Member) -> None:
        def report() -> None:
            name = member.entry.name
            if member.is_running:
                problem = f"{name} waits for input, but `meshd up` has no terminal, so its input ends"
                self._report(member, f"{problem}: to answer, run `meshd attach {name}` before it asks")

        await member.terminal.end_unanswered_input(report)

    async def _wait_ready(self, gateway_log: ProcessLog, sidecars: Sequence[Sidecar]) -> None:
        async with trio.open_nursery() as start_nursery:
            for sidecar in sidecars:
                start_nursery.start_soon(_fail_on_exit, sidecar)
            self._gateway = await _wait_admin_address("the gateway", gateway_log)
            admins = [await _wait_admin_address(sidecar.name, sidecar.log) for sidecar in sidecars]
            await self._wait_endpoints([self._gateway, *admins], self.layout.entries)
            start_nursery.cancel_scope.cancel()

    async def _wait_endpoints(self, admins: Sequence[Address], entries: Sequence[Entry]) -> None:
        clusters = {outbound_cluster(AUTO_PORT, "", service_host(entry.service, "default")) for entry in entries}
        with trio.move_on_after(ENDPOINT_TIMEOUT):
            greetings = await read_greetings(self.layout.runtime / SOCKET_DIRECTORY, lambda _pid: None, math.inf)
            secrets = {greeting.admin: greeting.owner_secret for greeting in greetings}
            for admin in admins:
                secret = secrets.get(str(admin), "")
                while await self.client.has_empty_cluster(admin, secret, clusters):  # noqa: ASYNC110 - it is another process
                    await trio.sleep(POLL_INTERVAL)

    async def _release(self, members: Sequence[Member]) -> None:
        """Let the applications begin. Those that may need a port of another checkout must listen before the others."""
        contested = [member for member in members if member.entry.service in self.layout.contested]
        for member in contested:
            member.release()
        for member in contested:
            with trio.move_on_after(CONTESTED_TIMEOUT):
                await _wait_first(
                    partial(self._report_addresses, member), member.listens.wait, member.sidecar.wait_exit
                )
            if not member.has_listened:
                raise StartError(self.layout.contested[member.entry.service])
        for member in members:
            if member not in contested:
                member.release()

    async def _run_applications(self, members: Sequence[Member]) -> None:
        try:
            async with trio.open_nursery() as applications_nursery:
                self._applications_nursery = applications_nursery
                self.is_started.set()
                for member in members:
                    applications_nursery.start_soon(self._follow, member, applications_nursery.cancel_scope)
                if self.command:
                    await _wait_release(members)
                    self._command_code = await self._run_command()
                    applications_nursery.cancel_scope.cancel()
                elif self.layout.excluded or self.is_detached:
                    # The user runs the excluded applications, and they need the mesh.
                    await trio.sleep_forever()
        finally:
            self._applications_nursery = None

    async def _follow(self, member: Member, applications_scope: trio.CancelScope) -> None:
        """Report the addresses of an application, and its exit. The others continue, unless a command needs it."""
        async with trio.open_nursery() as member_nursery:
            member_nursery.start_soon(self._report_addresses, member)
            code = await member.sidecar.wait_exit()
            member_nursery.cancel_scope.cancel()
        self._report(member, f"{member.entry.name} has exited ({describe_exit(code)})")
        if code and self.command:
            self.session.report(f"stopping {self.command[0]}, because a process has failed")
            applications_scope.cancel()

    async def _report_addresses(self, member: Member) -> None:
        service = member.entry.service
        async with trio.open_nursery() as probes_nursery:
            async for own in member.sidecar.log.application_addresses:
                progress = member.progress = member.progress.with_address(own, service)
                if own is None:
                    continue
                if progress.is_silent and own.protocol is PortProtocol.TCP:
                    probes_nursery.start_soon(run_job, self._wait_response, member, progress, own.address)
                member.has_listened = True
                member.listens.set()
                self._report(member, address_line(service, own, self.layout.gateway.port))

    async def _wait_response(self, member: Member, progress: states.Progress, address: Address) -> None:
        """The sidecar no longer asks a server that has been silent for long."""
        while member.progress is progress:
            if await self.client.responds(address) and member.progress is progress:
                member.progress = attrs.evolve(progress, is_silent=False)
            await trio.sleep(RETRY_INTERVAL)

    async def _run_command(self) -> int:
        # From now on, the keyboard belongs to the command.
        self._typing_scope.cancel()
        streams = Streams(stdin=None, stdout=None, stderr=None)
        child = self.session.children.start("command", plan.client_command(self.command), streams, has_application=True)
        try:
            return shell_exit_code(await wait_exit(child))
        finally:
            if self.session.stop_signal == signal.SIGINT:
                with trio.move_on_after(INTERRUPT_TIME, shield=True):
                    await wait_exit(child)


def _entry_of(service: str, entries: Sequence[Entry]) -> Entry | None:
    return next((entry for entry in entries if entry.service == service), None)


async def _wait_first(*waits: Callable[[], Awaitable[object]]) -> None:
    async def wait_and_cancel(wait: Callable[[], Awaitable[object]]) -> None:
        await wait()
        waits_nursery.cancel_scope.cancel()

    async with trio.open_nursery() as waits_nursery:
        for each in waits:
            waits_nursery.start_soon(wait_and_cancel, each)


async def _wait_release(members: Sequence[Member]) -> None:
    """Wait until the migrations have succeeded. After their failure, the caller is cancelled."""
    for member in members:
        if member.entry.service == plan.RELEASE_SERVICE and await member.sidecar.wait_exit():
            await trio.sleep_forever()


async def _fail_on_exit(process: Process | Sidecar) -> NoReturn:
    code = await process.wait_exit()
    raise StartError(f"{process.name} has exited ({describe_exit(code)}); --verbose shows its whole log", exit_code=1)


async def _wait_admin_address(name: str, log: ProcessLog) -> Address:
    with trio.move_on_after(READY_TIMEOUT):
        await log.is_ready.wait()
    if log.admin_address is not None:
        return log.admin_address
    raise StartError(f"{name} is not ready after {READY_TIMEOUT:.0f} s; --verbose shows its log", exit_code=1)
