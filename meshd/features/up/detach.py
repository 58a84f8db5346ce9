"""``meshd up --detach``: the launcher continues in a child process, and the command ends when the processes respond.

Until then, the child has the command's streams, and the command passes its signals on. So a start that fails or is
interrupted ends as it does in the foreground, and leaves nothing running.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd import streams
from meshd.app.process.signals import handled_signals
from meshd.app.project import link_of
from meshd.app.proxy.auto_upstream import LISTEN_TIMEOUT
from meshd.children import shell_exit_code
from meshd.errors import StartError
from meshd.features.up.logfile import LogFile
from meshd.features.up.runner.session import Session, stops_launcher
from meshd.features.up.supervisor import Supervisor
from meshd.units import SECONDS

STDIN, STDOUT, STDERR = 0, 1, 2
NOTE_DELAY: Final = 4 * SECONDS
"""Most processes start within this time, and need no note."""
DIRECTORY_INTERVAL: Final = 5 * SECONDS
_READY: Final = b"1"


@attrs.define(eq=False)
class Detachment:
    """The launcher's connection to the command that waits."""

    _sock: socket.socket
    _timeout: float
    is_complete: bool = attrs.field(default=False, init=False)

    async def run(self, supervisor: Supervisor, log: LogFile) -> int:
        """The work of a ``Session``. Raises as ``Supervisor.run`` and ``Supervisor.wait_processes``."""
        # A failure of either one ends the run.
        async with trio.open_nursery() as detached_nursery:
            detached_nursery.start_soon(self._detach, supervisor, log)
            code = await supervisor.run()
            detached_nursery.cancel_scope.cancel()
        return code

    async def _detach(self, supervisor: Supervisor, log: LogFile) -> None:
        session = supervisor.session
        async with trio.open_nursery() as waiting_nursery:
            waiting_nursery.start_soon(self._stop_with_command, session)
            waiting_nursery.start_soon(_report_delay, supervisor)
            processes = await supervisor.wait_processes(self._timeout)
            waiting_nursery.cancel_scope.cancel()
        if workers := [process.name for process in processes if process.state == "running"]:
            session.report(f"running without a port: {', '.join(workers)}")
        session.report(
            "the processes run in the background: `meshd logs` prints their output, and `meshd down` stops them"
        )
        supervisor.starter.output.leave_stream()
        self._release_command(log)
        await _stop_if_unreachable(session)

    async def _stop_with_command(self, session: Session) -> None:
        await trio.lowlevel.wait_readable(self._sock)
        session.stop("the command was killed")

    def _release_command(self, log: LogFile) -> None:
        """The log replaces the command's output, whose reader would otherwise wait for the end of the launcher."""
        self.is_complete = True
        streams.wait_for_readers()
        os.dup2(log.descriptor, STDOUT)
        os.dup2(log.descriptor, STDERR)
        streams.prepare_output()
        with contextlib.suppress(OSError), self._sock:
            self._sock.send(_READY)


async def _report_delay(supervisor: Supervisor) -> None:
    """Tell the user what the command waits for."""
    await supervisor.is_started.wait()
    await trio.sleep(NOTE_DELAY)
    for process in supervisor.process_states():
        if process.is_new:
            supervisor.session.report(f"waiting up to {LISTEN_TIMEOUT:g} s whether {process.name} opens a port")
        elif not process.is_started:
            supervisor.session.report(f"waiting for {process.name}, which {process.reason}")


async def _stop_if_unreachable(session: Session) -> None:
    """``meshd down`` finds a run by its directory and its link. Without them, it would run for ever."""
    # The directory may have been deleted.
    with contextlib.suppress(FileNotFoundError):
        while link_of(Path.cwd(), os.environ).exists():  # noqa: ASYNC110 - there is no portable notification
            await trio.sleep(DIRECTORY_INTERVAL)
    session.stop("the project's directory or the runtime directory was removed")


def fork_launcher(timeout: float) -> Detachment:
    """Fork before the event loop starts. Only the child returns."""
    ours, theirs = socket.socketpair()
    streams.wait_for_readers()
    # As under `nohup`, a signal that the caller ignores stays without effect.
    numbers = {each for each in handled_signals() if stops_launcher(each) and signal.getsignal(each) != signal.SIG_IGN}
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    child = os.fork()
    if child:
        theirs.close()
        received = _pass_signals(numbers, child)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        sys.exit(_wait_result(child, ours, received))
    os.setsid()
    ours.close()
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return Detachment(theirs, timeout)


def _pass_signals(numbers: Iterable[int], child: int) -> Sequence[int]:
    """Returns a list that gets each signal that is passed on."""
    received: list[int] = []

    def pass_on(number: int, _frame: object) -> None:
        # A closed terminal can send SIGHUP twice, and a second signal would kill the processes.
        if not (received and number == signal.SIGHUP):
            received.append(number)
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, number)

    for number in numbers:
        signal.signal(number, pass_on)
    return received


def _wait_result(child: int, sock: socket.socket, received: Sequence[int]) -> int:
    """The exit code of the command. Raises StartError."""
    if sock.recv(1) == _READY and not received:
        return 0
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if code < 0 and not received:
        raise StartError("`meshd up` was killed: run `meshd down` to stop what it has left", exit_code=1)
    return shell_exit_code(-received[0] if received else code) or 1


def close_inherited() -> None:
    """Release the caller's input and its further descriptors, such as the pipe of a test runner that waits for its end."""
    with open(os.devnull, "rb") as null:  # noqa: PTH123 - a constant
        os.dup2(null.fileno(), STDIN)
    for descriptor in map(int, os.listdir("/dev/fd")):  # noqa: PTH208 - they are numbers
        # Python opens its own descriptors as not inheritable. That of the listing is closed by now.
        with contextlib.suppress(OSError):
            if descriptor > STDERR and os.get_inheritable(descriptor):
                os.close(descriptor)
