"""Decides what each signal does to a long-running process, so that no signal ends it without a log line.

Linux ends a process for most signals that it does not handle. Tools send some of them by habit: recipes for logrotate
send SIGUSR1, so that a program opens its log files again.
"""

from __future__ import annotations

import contextlib
import faulthandler
import logging
import os
import signal
import stat
import sys
import threading
from collections.abc import Mapping
from enum import Enum
from pathlib import Path
from typing import Final

import attrs

from meshd.policy.adapters.watchdog import Watchdog
from meshd.streams import limit_exit_wait, wait_for_readers

logger = logging.getLogger(__name__)

# macOS has no real-time signals.
_SIGRTMIN: Final[int] = getattr(signal, "SIGRTMIN", 0)
_SIGRTMAX: Final[int] = getattr(signal, "SIGRTMAX", 0)

_UNHANDLED_SIGNALS: Final = frozenset(
    {
        # No process can handle them.
        *("SIGKILL", "SIGSTOP"),
        # They do not end a process.
        *("SIGCHLD", "SIGCONT", "SIGURG", "SIGWINCH", "SIGTSTP", "SIGTTIN", "SIGTTOU", "SIGINFO"),
        # Python ignores them, and reports the error of the system call.
        *("SIGPIPE", "SIGXFSZ"),
        # ``faulthandler`` prints the reason and the current functions.
        *("SIGSEGV", "SIGBUS", "SIGFPE", "SIGILL", "SIGABRT"),
        # The time limit of adapters uses it.
        "SIGALRM",
    }
)


class Effect(Enum):
    """What a signal does."""

    STOP = "stop"
    """Drain, then end. The second signal ends the process at once."""
    LIMIT = "limit"
    """Drain, then end. The kernel repeats this signal."""
    RELOAD = "reload"
    """Read the configuration again, and open the log files again."""
    REOPEN = "reopen"
    """Open the log files again."""
    END = "end"
    """End at once."""
    NONE = "none"
    """Only a log line."""


_EFFECTS: Final[Mapping[str, Effect]] = {
    "SIGTERM": Effect.STOP,
    "SIGINT": Effect.STOP,
    "SIGQUIT": Effect.STOP,
    "SIGPWR": Effect.STOP,
    "SIGXCPU": Effect.LIMIT,
    "SIGHUP": Effect.RELOAD,
    "SIGUSR1": Effect.REOPEN,
    "SIGTRAP": Effect.END,
    "SIGSYS": Effect.END,
}
"""All other signals that could end the process have no effect."""


def name_of(number: int) -> str:
    """The name of a signal: ``SIGUSR1``, ``SIGRTMIN+3``."""
    with contextlib.suppress(ValueError):
        return signal.Signals(number).name
    return f"SIGRTMIN+{number - _SIGRTMIN}"


def effect_of(number: int) -> Effect:
    """What a signal does."""
    return _EFFECTS.get(name_of(number), Effect.NONE)


def handled_signals() -> tuple[int, ...]:
    """The signals for the event loop of a process."""
    possible = (number for number in signal.valid_signals() if name_of(number) not in _UNHANDLED_SIGNALS)
    return tuple(sorted(number for number in possible if number != _SIGRTMAX or _can_handle(number)))


def _ignore(_number: int, _frame: object) -> None:
    """A handler instead of SIG_IGN, which the programs that this process starts would inherit."""


def _can_handle(number: int) -> bool:
    """Whether the system lets this process handle a signal. Valgrind keeps the last one for itself."""
    try:
        # Valgrind accepts the default action, and refuses only a handler.
        before = signal.signal(number, _ignore)
        signal.signal(number, before or signal.SIG_DFL)
    except OSError:
        return False
    except ValueError:
        # This is not the main thread. Only the main thread can try it.
        return True
    return True


def handle_faults_and_timers() -> None:
    """Handle the signals that the event loop cannot: crashes print their reason, and SIGALRM does not end the process."""
    if sys.stderr is not None and not faulthandler.is_enabled():
        with contextlib.suppress(OSError, ValueError):
            # A test may have replaced standard error by an object without a descriptor.
            faulthandler.enable(all_threads=False)
    Watchdog()


@attrs.frozen
class RedirectedStreams:
    """The files to which a shell or a service manager has redirected standard output and standard error.

    Create it at the start: later the kernel shows the new name of a renamed file.
    """

    paths: Mapping[int, Path]
    """The paths by file descriptor."""

    @classmethod
    def of_process(cls, descriptors: tuple[int, ...] = (1, 2)) -> RedirectedStreams:
        """The files of this process (Linux)."""
        paths: dict[int, Path] = {}
        for descriptor in descriptors:
            with contextlib.suppress(OSError):
                path = Path(f"/proc/self/fd/{descriptor}").readlink()
                if stat.S_ISREG(os.fstat(descriptor).st_mode) and _is_same_file(path, descriptor):
                    paths[descriptor] = path
        return cls(paths)

    def reopen(self) -> None:
        """Continue in new files if the old ones were renamed or removed. A file that cannot be opened stays in use."""
        for descriptor, path in self.paths.items():
            if _is_same_file(path, descriptor):
                continue
            try:
                mode = stat.S_IMODE(os.fstat(descriptor).st_mode)
                fresh = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, mode)
            except OSError as error:
                logger.warning(
                    "the log file cannot be opened again: its old file stays in use",
                    extra={"file": str(path), "reason": error.strerror},
                )
                continue
            os.dup2(fresh, descriptor)
            os.close(fresh)

    def follow(self) -> None:
        """Continue in the new files that another process has created. This function creates none."""
        for descriptor, path in self.paths.items():
            if not _is_same_file(path, descriptor):
                with contextlib.suppress(OSError):
                    fresh = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
                    os.dup2(fresh, descriptor)
                    os.close(fresh)


def _is_same_file(path: Path, descriptor: int) -> bool:
    """Whether the path still leads to the open file."""
    try:
        return os.path.samestat(path.stat(), os.fstat(descriptor))
    except OSError:
        return False


def survive_log_rotation() -> None:
    """Ignore SIGUSR1 until the program handles it. `systemctl kill` also sends it to the workers of a proxy."""
    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
        signal.signal(signal.SIGUSR1, _ignore)


def report_signals() -> None:
    """For a command that runs until a signal ends it: print the signal, and ignore those without a meaning for it."""

    def end(number: int, _frame: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        sys.stderr.write(f"meshd: ended by {name_of(number)}\n")
        wait_for_readers()
        os.kill(os.getpid(), number)

    limit_exit_wait()
    handle_faults_and_timers()
    for number in handled_signals():
        if number == signal.SIGINT:
            continue
        ignored = effect_of(number) in {Effect.NONE, Effect.REOPEN}
        signal.signal(number, _ignore if ignored else end)


def leave_signals_to_parent() -> None:
    """For a child process: the parent decides when it ends. SIGUSR1 only opens the log files again.

    A terminal and systemd send signals to all processes of a group.
    """
    streams = RedirectedStreams.of_process()
    for number in handled_signals():
        if effect_of(number) is Effect.REOPEN:
            signal.signal(number, lambda _number, _frame: streams.reopen())
        elif effect_of(number) is not Effect.END:
            signal.signal(number, _ignore)
    handle_faults_and_timers()
