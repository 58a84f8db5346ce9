"""Prepares the mesh of a project: reads its files, and reserves its directory and its ports."""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NoReturn

import attrs
import trio

from meshd.app.process import journal
from meshd.app.process.runtime import open_dependencies
from meshd.app.process.sockets import select_search
from meshd.app.project import PROCFILES, RUNTIME_PREFIX, RUNTIME_VARIABLE, find_project, link_of
from meshd.app.proxy.command import check_program
from meshd.children import shell_exit_code
from meshd.control import discovery
from meshd.disk.locks import open_locked
from meshd.errors import WRONG_USAGE, StartError
from meshd.features.up import checkouts, files, plan, shutdown
from meshd.features.up.client import MeshClient
from meshd.features.up.detach import Detachment, close_inherited, fork_launcher
from meshd.features.up.lines import variable_notes
from meshd.features.up.logfile import LogFile, log_path, remove_logs
from meshd.features.up.membership import expected_variables
from meshd.features.up.messages import REPLY_TIMEOUT, Request
from meshd.features.up.output import Output
from meshd.features.up.plan import Command, Layout, UpSettings
from meshd.features.up.processes import Starter
from meshd.features.up.procfile import Entry
from meshd.features.up.project import Project, ask_launcher, fetch_project, mark_project, read_project, write_project
from meshd.features.up.runner.children import MAX_STOP_TIME, Children
from meshd.features.up.runner.ports import PortReservations
from meshd.features.up.runner.session import POLL_INTERVAL, Session, advertise, run_launcher
from meshd.features.up.server import Server
from meshd.features.up.supervisor import Supervisor
from meshd.features.up.terminals import STDIN
from meshd.internals.switch import without_settings
from meshd.net import open_files
from meshd.net.owners import run_job
from meshd.streams import wait_for_readers


def run(settings: UpSettings) -> int:
    """Run the mesh until a signal stops it, its processes have ended, or the command has ended.

    Returns:
        The exit code.

    Raises:
        ConfigError: a file is invalid.
        StartError: it cannot start, or a part of the mesh has failed.
    """
    lock = open_locked(Path.cwd())
    if lock is None or (settings.command and _is_inside_running_project(settings)):
        _join_running_mesh(settings)
    return _run_locked(settings, lock, None)


def run_detached(settings: UpSettings, timeout: float) -> int:
    """As ``run``, in a child process. This process exits when the applications have started, also those of an earlier run."""
    # Another launcher may be starting or stopping.
    for _ in range(round(MAX_STOP_TIME / POLL_INTERVAL)):
        if (lock := open_locked(Path.cwd())) is not None:
            return _run_locked(settings, lock, fork_launcher(timeout))
        if _wait_running_mesh(settings, timeout):
            return 0
        time.sleep(POLL_INTERVAL)  # noqa: TID251 - there is no event loop before the fork
    problem = f"`meshd up` already runs in {Path.cwd()}, but cannot be reached"
    raise StartError(f"{problem}: run this command as the same user, with the same XDG_RUNTIME_DIR", exit_code=1)


def _run_locked(settings: UpSettings, lock: int, detachment: Detachment | None) -> int:
    link = link_of(Path(), os.environ)
    shutdown.remove_leftovers(link)
    entries = files.read_procfile(settings.procfile or files.find_procfile())
    started = plan.select_entries(entries, settings.excluded)
    plan.check_open_files(len(entries), len(started), open_files.highest_limit())
    files.check_store()
    _check_command(settings.command, [entry.name for entry in entries])
    env_files = tuple(map(str, settings.env_files))
    project = Project({}, 0, os.getpid(), str(Path.cwd()), env_files, files.read_pipes(env_files, _report))
    environ = {**os.environ, **files.read_variables(project, os.environ).values}
    wanted = plan.wanted_ports(entries, environ)
    # A system without a search for ports must fail before anything starts.
    select_search()
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, lock)
        mark_project(Path(), os.environ)
        reservations = stack.enter_context(contextlib.closing(PortReservations()))
        gateway = reservations.take_address(settings.port)
        console = reservations.take_address(plan.CONSOLE_ADDRESS)
        ports = {service: reservations.take_port(port) for service, port in wanted.items()}
        limits = {limit.name: limit.value for limit in settings.limits}
        project = attrs.evolve(
            project, ports=ports, gateway_port=gateway.port, limits=limits, flags=_flags_of(settings)
        )
        contested = _find_contested(started, project)
        notes = (*_file_notes(project, settings.command), *variable_notes(environ, wanted, ports))
        runtime = stack.enter_context(_runtime_directory(link))
        write_project(runtime, project)
        excluded = tuple(entry for entry in entries if entry not in started)
        layout = Layout(started, excluded, runtime, gateway, console, notes, contested)
        remove_logs(Path(), os.environ)
        return run_launcher(partial(_main, layout, project, settings, detachment))


def _flags_of(settings: UpSettings) -> str:
    return repr(attrs.evolve(settings, verbose=False, colour=False))


def _wait_running_mesh(settings: UpSettings, timeout: float) -> bool:
    """Wait for the processes of another launcher. Returns False if it cannot be asked now. Raises StartError."""
    link = link_of(Path(), os.environ)
    problem = f"`meshd up` already runs in {Path.cwd()}"
    try:
        # A suspended launcher would accept the second request, and never reply.
        ask_launcher(link, Request("states", []), REPLY_TIMEOUT)
        if settings.changes_mesh and read_project(link).flags != _flags_of(settings):
            raise StartError(f"{problem}, with other flags: run `meshd down`, and then this command again")
        reply = ask_launcher(link, Request("wait", [], timeout=timeout), None)
    except TimeoutError as error:
        raise StartError(f"{problem}, but does not respond: run `meshd down`", exit_code=1) from error
    except (OSError, ValueError):
        return False
    if reply.code:
        raise StartError(reply.note, exit_code=reply.code)
    sys.stdout.write(f"{problem}\n{reply.output}")
    return True


def _report(text: str) -> None:
    journal.report(f"meshd: {text}", journal.INFO)


def _file_notes(project: Project, command: Command) -> list[str]:
    """The notes about the ``.env`` files. Raises ConfigError."""
    # All other lines get the same notes.
    line = next((service for service in project.ports if service != plan.COMMAND_SERVICE), plan.COMMAND_SERVICE)
    notes = list(expected_variables(project, line).notes)
    for note in expected_variables(project, plan.COMMAND_SERVICE).notes if command else ():
        if note not in notes:
            notes.append(f"for {command[0]}: {note}")
    return notes


def _find_contested(entries: Sequence[Entry], project: Project) -> dict[str, str]:
    """The value for ``Layout.contested``.

    Raises:
        StartError: a line names a port that it has in another checkout.
    """
    contested = {}
    for used in checkouts.used_ports(os.environ):
        for entry in entries:
            if entry.service != used.service:
                continue
            environ = {**os.environ, **expected_variables(project, entry.service).values}
            if used.is_named_by(entry.command, environ):
                raise StartError(used.problem(entry))
            if used.may_be_needed_by(entry.command, environ):
                contested[entry.service] = used.problem(entry)
    return contested


def _check_command(command: Command, names: Collection[str]) -> None:
    if not command:
        return
    if command[0] in names and shutil.which(command[0]) is None:
        raise StartError(
            f"{command[0]} is a process of the Procfile, but the arguments are a command to run against the mesh:"
            " to start only some processes, name the others with --except",
            exit_code=WRONG_USAGE,
        )
    check_program(command[0])


def _is_inside_running_project(settings: UpSettings) -> bool:
    """A directory with a Procfile is a project of its own, also inside another one."""
    if settings.procfile or any(Path(name).exists() for name in PROCFILES):
        return False
    place = find_project(os.environ)
    return place is not None and not place.is_overridden and discovery.find(place.runtime) is not None


def _join_running_mesh(settings: UpSettings) -> NoReturn:
    """Run the command against the mesh of another terminal, in place of this process."""
    place = find_project(os.environ)
    control = discovery.find(place.runtime) if place and not place.is_overridden else None
    if place is None or control is None:
        raise StartError(f"`meshd up` already runs in {Path.cwd()}, and is starting or stopping: try again in a moment")
    project = read_project(place.runtime)
    problem = f"`meshd up` already runs in {project.directory}"
    hint = "stop it with `meshd down`"
    if not settings.command:
        raise StartError(f"{problem}: {hint}, or use a second checkout")
    if settings.changes_mesh:
        raise StartError(f"{problem}, and flags cannot change its mesh: {hint}, or give only the command")
    _check_command(settings.command, project.ports)
    run_launcher(partial(_check_configuration, control))
    _report(f"{problem}, so the command uses that mesh")
    if project.env_files:
        _report(f"the command gets the values of its --env-file {', '.join(project.env_files)}")
    for note in expected_variables(fetch_project(place.runtime), plan.COMMAND_SERVICE).notes:
        _report(note)
    arguments = plan.client_command(settings.command)
    wait_for_readers()
    os.execve(arguments[0], arguments, _environment(place.runtime))  # noqa: S606 - our own command line


async def _check_configuration(control: discovery.LocalDescriptor) -> int:
    async with open_dependencies() as deps:
        await MeshClient(deps).check_configuration(control)
    return 0


@contextlib.contextmanager
def _runtime_directory(link: Path) -> Iterator[Path]:
    """A new directory for the keys and the state of the mesh. Each run begins without the previous one's state."""
    directory = tempfile.TemporaryDirectory(prefix=RUNTIME_PREFIX, ignore_cleanup_errors=True)
    with directory as name:
        shutdown.record_processes(Path(name, shutdown.LAUNCHER_RECORD), (os.getpid(),))
        with advertise(link, Path(name)):
            yield Path(name)


def _environment(runtime: Path) -> Mapping[str, str]:
    return without_settings(os.environ) | {RUNTIME_VARIABLE: str(runtime)}


async def _main(layout: Layout, project: Project, settings: UpSettings, detachment: Detachment | None) -> int:
    has_terminal, log = os.isatty(STDIN), None
    if detachment is not None:
        close_inherited()
        log = LogFile.create(log_path(Path(), os.environ))
    # With a command, standard output belongs to it.
    stream = sys.stderr if settings.command else sys.stdout
    output = Output(stream, [entry.name for entry in layout.entries], colour=settings.colour, log=log)
    session = Session(Children(_environment(layout.runtime)), output.report)
    with contextlib.ExitStack() as resources:
        # The readers of the output outlive the work, because processes also write while they stop.
        async with open_dependencies() as deps, trio.open_nursery() as output_nursery:
            starter = Starter(session.children, output, output_nursery, resources, settings.verbose, has_terminal)
            procfile, client = settings.procfile or files.find_procfile(), MeshClient(deps)
            supervisor = Supervisor(layout, settings.command, session, starter, client, procfile, project, bool(log))
            output_nursery.start_soon(run_job, Server(supervisor).run)
            code = await session.run(partial(detachment.run, supervisor, log) if detachment and log else supervisor.run)
            output_nursery.cancel_scope.cancel()
    is_interrupted = settings.command or (detachment and not detachment.is_complete)
    if is_interrupted and session.stop_signal:
        return shell_exit_code(-session.stop_signal)
    return code
