"""The processes of a launcher: starts them, and stops them with all that they have started."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Collection, Mapping, Sequence
from typing import IO, Final

import attrs
import trio

from meshd.app.process.tree import ProcessTree
from meshd.children import die_with_parent, wait_exit
from meshd.units import SECONDS

STOP_TIMEOUT: Final = 8 * SECONDS
"""Between SIGTERM and SIGKILL; more than the proxies' drain timeout."""
APPLICATION_TIMEOUT: Final = 60 * SECONDS
"""The same for a process with applications, which has its own limits. The user's MeshConfig can raise them."""
LEFTOVER_TIMEOUT: Final = 2 * SECONDS
"""The same for processes that have outlived their parent."""
MAX_STOP_TIME: Final = APPLICATION_TIMEOUT + STOP_TIMEOUT + 2 * LEFTOVER_TIMEOUT

Child = subprocess.Popen[bytes]
Stream = int | IO[bytes] | None


@attrs.frozen(kw_only=True)
class Streams:
    """The standard streams of a child, as for ``subprocess.Popen``. None is the stream of the launcher."""

    stdin: Stream = subprocess.DEVNULL
    stdout: Stream = subprocess.DEVNULL
    stderr: Stream = subprocess.PIPE


@attrs.define(eq=False)
class Children:
    """The processes, by name."""

    environment: Mapping[str, str]
    applications: dict[str, int] = attrs.field(factory=dict, init=False)
    """The process IDs of the applications that a child runs now. They must also end if that child is killed."""
    is_stopping: bool = attrs.field(default=False, init=False)
    _processes: dict[str, Child] = attrs.field(factory=dict, init=False)
    _parents: list[Child] = attrs.field(factory=list, init=False)
    """The processes with applications."""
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
            has_application: Whether it starts applications. Such processes stop first, while the mesh still works.
            variables: They replace those of ``environment``.
        """
        # If the launcher is killed, such a process must still stop its applications.
        death_signal = signal.SIGTERM if has_application else signal.SIGKILL
        # trio.run_process does not work here: see ``die_with_parent``.
        process = subprocess.Popen(  # noqa: S603 - our own command line
            command,
            env={**self.environment, **(variables or {})},
            stdin=streams.stdin,
            stdout=streams.stdout,
            stderr=streams.stderr,
            # Ctrl-C in the terminal is for the launcher, which then stops its processes in order.
            start_new_session=streams.stdin is not None,
            preexec_fn=die_with_parent(death_signal),  # noqa: PLW1509 - one system call, no lock
        )
        self._processes[name] = process
        if has_application:
            self._parents.append(process)
        return process

    def signal(self, name: str, number: int) -> None:
        """Send a signal to a running process."""
        if self.is_alive(name):
            self._processes[name].send_signal(number)

    def signal_application(self, name: str, number: int) -> None:
        """Send a signal to all processes of one of ``applications``."""
        if name in self.applications:
            ProcessTree([self.applications[name]]).send_signal(number)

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
        await _stop(self._parents, APPLICATION_TIMEOUT)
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
            children = [self.pid(name) for name in self._processes if self.is_alive(name)]
            self._tree = ProcessTree([*children, *self.applications.values()])
        return self._tree


async def _stop(processes: Collection[Child], grace_period: float) -> None:
    running = [process for process in processes if process.poll() is None]
    for process in running:
        process.send_signal(signal.SIGTERM)
    with trio.move_on_after(grace_period):
        for process in running:
            await wait_exit(process)
