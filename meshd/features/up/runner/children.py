"""The processes of a launcher: starts them, and stops them with all that they have started."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import attrs
import trio

from meshd.app.process.tree import ProcessTree
from meshd.children import Child, die_with_parent, wait_exit
from meshd.features.up.runner.spares import PYTHON, Job, Spare, Streams
from meshd.units import SECONDS

STOP_TIMEOUT: Final = 8 * SECONDS
"""Between SIGTERM and SIGKILL; more than the proxies' drain timeout."""
APPLICATION_TIMEOUT: Final = 60 * SECONDS
"""The same for ``meshd run``, which has its own limits. The user's MeshConfig can raise them."""
LEFTOVER_TIMEOUT: Final = 2 * SECONDS
"""The same for processes that have outlived their parent."""
MAX_STOP_TIME: Final = APPLICATION_TIMEOUT + STOP_TIMEOUT + 2 * LEFTOVER_TIMEOUT


@attrs.define(eq=False)
class Children:
    """The processes, by name."""

    environment: Mapping[str, str]
    spares: list[Spare] = attrs.field(factory=list)
    """A command takes one from this list, if it can. The caller discards the rest."""
    is_stopping: bool = attrs.field(default=False, init=False)
    _processes: dict[str, Child] = attrs.field(factory=dict, init=False)
    _applications: list[Child] = attrs.field(factory=list, init=False)
    _tree: ProcessTree | None = attrs.field(default=None, init=False)
    """All processes at the beginning of the stop."""

    def start(
        self,
        name: str,
        command: Sequence[str],
        streams: Streams,
        *,
        has_application: bool = False,
        variables: Mapping[str, str] | None = None,
    ) -> Child:
        """Start a process. It replaces an earlier one with this name, which must have ended.

        Args:
            name: The name for later calls.
            command: The program and its arguments.
            streams: With the launcher's own input, it shares the launcher's terminal.
            has_application: Whether it is a ``meshd run``. Such processes stop first, while the mesh still works.
            variables: They replace those of ``environment``.
        """
        # If the launcher is killed, `meshd run` must still stop its application.
        death_signal = signal.SIGTERM if has_application else signal.SIGKILL
        # Ctrl-C in the terminal is for the launcher, which then stops its processes in order.
        job = Job(command, {**self.environment, **(variables or {})}, streams.stdin is not None, death_signal)
        process = self._start_spare(job, streams) or _start_program(job, streams)
        self._processes[name] = process
        if has_application:
            self._applications.append(process)
        return process

    def _start_spare(self, job: Job, streams: Streams) -> Child | None:
        if not self.spares or tuple(job.command[: len(PYTHON)]) != PYTHON:
            return None
        spare = self.spares.pop(0)
        try:
            spare.start(job, streams)
        except OSError:
            spare.discard()
            return None
        return spare

    def signal(self, name: str, number: int) -> None:
        """Send a signal to a running process."""
        if self.is_alive(name):
            self._processes[name].send_signal(number)

    def signal_all(self, number: int) -> None:
        """Send a signal to all running processes."""
        for name in self._processes:
            self.signal(name, number)

    def is_alive(self, name: str) -> bool:
        """Whether there is a process with this name now."""
        process = self._processes.get(name)
        return process is not None and process.poll() is None

    def pid(self, name: str) -> int:
        """The process ID of the current process with this name."""
        return self._processes[name].pid

    async def stop_all(self) -> None:
        """Ask all processes to stop, wait, and kill those that do not."""
        tree = self._begin_stop()
        await _stop(self._applications, APPLICATION_TIMEOUT)
        await _stop(self._processes.values(), STOP_TIMEOUT)
        await tree.terminate(LEFTOVER_TIMEOUT)

    def kill_all(self) -> None:
        """Kill all remaining processes at once."""
        self._begin_stop().send_signal(signal.SIGKILL)
        for process in self._processes.values():
            process.send_signal(signal.SIGKILL)
            process.wait()

    def _begin_stop(self) -> ProcessTree:
        self.is_stopping = True
        if self._tree is None:
            self._tree = ProcessTree([self.pid(name) for name in self._processes if self.is_alive(name)])
        return self._tree


def _start_program(job: Job, streams: Streams) -> Child:
    # trio.run_process does not work here: see ``die_with_parent``.
    return subprocess.Popen(  # noqa: S603 - our own command line
        job.command,
        env=job.environment,
        stdin=streams.stdin,
        stdout=streams.stdout,
        stderr=streams.stderr,
        start_new_session=job.has_own_session,
        preexec_fn=die_with_parent(signal.Signals(job.death_signal)),  # noqa: PLW1509 - one system call, no lock
    )


async def _stop(processes: Collection[Child], grace_period: float) -> None:
    running = [process for process in processes if process.poll() is None]
    for process in running:
        process.send_signal(signal.SIGTERM)
    with trio.move_on_after(grace_period):
        for process in running:
            await wait_exit(process)
