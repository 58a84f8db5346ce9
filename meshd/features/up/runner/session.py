"""Runs a launcher until its work ends or a signal stops it, and lets other commands find its mesh."""

from __future__ import annotations

import contextlib
import gc
import signal
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd import streams
from meshd.app.process.runtime import expected_error
from meshd.app.process.signals import Effect, effect_of, handle_faults_and_timers, handled_signals, name_of
from meshd.control import discovery
from meshd.disk.files import ensure_directory
from meshd.errors import ConfigError
from meshd.features.up.runner.children import MAX_STOP_TIME, Children
from meshd.units import SECONDS

READY_TIMEOUT: Final = 300 * SECONDS
"""An emulated processor needs minutes to start all processes."""
POLL_INTERVAL: Final = 0.05 * SECONDS

Report = Callable[[str], None]


def run_launcher(main: Callable[[], Awaitable[int]]) -> int:
    """Run the event loop of a launcher.

    Returns:
        The exit code.

    Raises:
        MeshdError: it cannot start, or cannot continue.
    """
    gc.enable()
    handle_faults_and_timers()
    try:
        return trio.run(main)
    except BaseExceptionGroup as group:
        raise expected_error(group) or group from None


@attrs.define(eq=False)
class Session:
    """The time in which the processes of a launcher run."""

    children: Children
    report: Report
    stop_signal: int = attrs.field(default=0, init=False)
    """The signal that has ended the work; 0 for none."""
    _work_scope: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)

    async def run(self, work: Callable[[], Awaitable[int]]) -> int:
        """Run the work, which starts the processes. They have all ended when this returns.

        Returns:
            The exit code of the work; 0 if a signal has stopped it.
        """
        code = 0
        # A failure of the work ends the launcher.
        async with trio.open_nursery() as session_nursery:
            await session_nursery.start(self._watch_signals)
            try:
                with self._work_scope:
                    code = await work()
            finally:
                with trio.move_on_after(MAX_STOP_TIME, shield=True):
                    await self.children.stop_all()
                self.children.kill_all()
            session_nursery.cancel_scope.cancel()
        return code

    def stop(self, cause: str, number: int = signal.SIGTERM) -> None:
        """End the work as for this signal, unless it has ended."""
        if not (self.stop_signal or self.children.is_stopping):
            streams.limit_exit_wait()
            self.stop_signal = number
            self.report(f"\nStopping ({cause}) ...")
            self._work_scope.cancel()

    async def _watch_signals(self, task_status: trio.TaskStatus[None]) -> None:
        """The first signal stops the work, and the second kills all processes. SIGUSR1 is for their log files."""
        numbers = set(handled_signals())
        if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
            # `nohup` has started the launcher.
            numbers.remove(signal.SIGHUP)
        with trio.open_signal_receiver(*numbers) as signals:
            task_status.started()
            async for number in signals:
                if number == signal.SIGUSR1:
                    self.children.signal_all(number)
                elif stops_launcher(number) and (self.stop_signal or self.children.is_stopping):
                    streams.limit_exit_wait(0)
                    self.children.kill_all()
                elif stops_launcher(number):
                    self.stop(name_of(number), number)


def stops_launcher(number: int) -> bool:
    """Whether a signal stops a launcher. SIGHUP means that the terminal was closed."""
    return number == signal.SIGHUP or effect_of(number) not in {Effect.NONE, Effect.REOPEN}


async def wait_control_plane(runtime: Path) -> discovery.LocalDescriptor:
    """Wait until a control plane has published itself. A proxy that starts earlier would run without a mesh."""
    while (descriptor := discovery.find(runtime)) is None:  # noqa: ASYNC110 - it is another process
        await trio.sleep(POLL_INTERVAL)
    return descriptor


@contextlib.contextmanager
def advertise(link: Path, runtime: Path) -> Iterator[None]:
    """Within the block, commands find the mesh with this runtime directory by the link. Errors are ignored."""
    with contextlib.suppress(OSError, ConfigError):
        ensure_directory(link.parent)
        link.unlink(missing_ok=True)
        link.symlink_to(runtime.absolute())
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            # Another launcher may have replaced the link.
            if link.readlink() == runtime.absolute():
                link.unlink()
