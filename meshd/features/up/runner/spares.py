"""Spare processes: forks of the launcher that wait for a command, so that all of them load their modules only once.

A spare runs the same command line as a new Python would, ``python -P -m MODULE ...``, with the same environment, streams,
session and signal handlers. It is forked before the launcher has an event loop or a thread, and keeps none of its other
descriptors. Python and OpenSSL seed their random numbers again after a fork.

Only Linux has spares, because the libraries of macOS do not support a fork without ``exec``. Wherever there is no spare,
``children.py`` starts a new Python.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import IO, Final, NoReturn

import attrs

from meshd.children import die_with_parent
from meshd.internals.bytecode import BYTECODE
from meshd.net.linux import IS_LINUX

PYTHON: Final = (sys.executable, "-P", "-m")
"""Without ``-P``, a file of the project could replace a module of meshd or Python."""
STANDARD_STREAMS: Final = (0, 1, 2)
DESCRIPTORS: Final = Path("/proc/self/fd")

Stream = int | IO[bytes] | None


@attrs.frozen(kw_only=True)
class Streams:
    """The standard streams of a child, as for ``subprocess.Popen``. None is the stream of the launcher."""

    stdin: Stream = subprocess.DEVNULL
    stdout: Stream = subprocess.DEVNULL
    stderr: Stream = subprocess.PIPE


@attrs.frozen
class Job:
    """What a child runs, and how."""

    command: Sequence[str]
    environment: Mapping[str, str] = attrs.field(repr=False)
    has_own_session: bool
    death_signal: int
    """The signal that it gets when the launcher is killed."""


@attrs.define(eq=False)
class Spare:
    """A forked process. After ``start``, it is used like a ``subprocess.Popen``."""

    pid: int
    channel: socket.socket
    """It gets its job from here, and exits if this closes without one."""
    stderr: IO[bytes] | None = attrs.field(default=None, init=False)
    _code: int | None = attrs.field(default=None, init=False)

    def start(self, job: Job, streams: Streams) -> None:
        """Let it run a command that begins with ``PYTHON``. Only standard error can be a ``PIPE``.

        Raises:
            OSError: it has ended.
        """
        with self.channel, contextlib.ExitStack() as sent:
            descriptors = [
                self._open_stream(stream, own, sent)
                for own, stream in enumerate((streams.stdin, streams.stdout, streams.stderr))
            ]
            socket.send_fds(self.channel, [b"\n"], descriptors)
            self.channel.sendall(json.dumps(attrs.asdict(job)).encode())

    def _open_stream(self, stream: Stream, own: int, sent: contextlib.ExitStack) -> int:
        if stream is None:
            return own
        if stream == subprocess.DEVNULL:
            descriptor = os.open(os.devnull, os.O_RDWR)
        elif stream == subprocess.PIPE:
            reader, descriptor = os.pipe()
            self.stderr = os.fdopen(reader, "rb")
        else:
            return stream if isinstance(stream, int) else stream.fileno()
        sent.callback(os.close, descriptor)
        return descriptor

    def poll(self) -> int | None:
        """The exit code, negative for a signal; None while it runs."""
        return self._read_code(os.WNOHANG)

    def wait(self) -> int:
        """Block until it has ended, and return the exit code."""
        code = self._read_code(0)
        assert code is not None
        return code

    def _read_code(self, options: int) -> int | None:
        if self._code is None:
            try:
                pid, status = os.waitpid(self.pid, options)
            except ChildProcessError:
                # If SIGCHLD is ignored, the system keeps no exit code. Popen reports 0, too.
                pid, status = self.pid, 0
            self._code = os.waitstatus_to_exitcode(status) if pid else None
        return self._code

    def send_signal(self, sig: int) -> None:
        """Send a signal, unless it has ended."""
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, sig)

    def discard(self) -> None:
        """End a spare that has no job."""
        self.channel.close()
        if self.stderr is not None:
            self.stderr.close()
        self.send_signal(signal.SIGKILL)
        self.wait()


def can_fork() -> bool:
    """Whether this process can have spares."""
    try:
        # After ``>&-``, a file of the launcher has the descriptor of that stream.
        has_streams = all(map(os.get_inheritable, STANDARD_STREAMS))
    except OSError:
        return False
    return IS_LINUX and DESCRIPTORS.is_dir() and has_streams and threading.active_count() == 1


def fork_spares(count: int, modules: Iterable[str]) -> list[Spare]:
    """Load modules, and fork up to this many spares. The caller has checked ``can_fork``.

    Raises:
        SystemExit: in each spare, at the end of its job. So the caller must not be in a block that cleans up.
    """
    for name in modules:
        importlib.import_module(name)
    BYTECODE.keep()
    # A collection writes to each object that it looks at, and the process would get its own copy of that memory.
    gc.freeze()
    sys.stdout.flush()
    sys.stderr.flush()
    launcher = os.getpid()
    spares: list[Spare] = []
    for _ in range(count):
        try:
            ours, theirs = socket.socketpair()
            pid = os.fork()
        except OSError:
            break
        if pid == 0:
            for channel in (ours, *(spare.channel for spare in spares)):
                channel.close()
            _run_spare(theirs, launcher)
        theirs.close()
        spares.append(Spare(pid, ours))
    return spares


def _run_spare(channel: socket.socket, launcher: int) -> NoReturn:
    _close_descriptors(channel.fileno())
    if callable(signal.getsignal(signal.SIGHUP)):
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
    with channel, channel.makefile("rb") as reader:
        descriptors = socket.recv_fds(channel, 1, len(STANDARD_STREAMS))[1]
        try:
            job = Job(**json.loads(reader.read()))
        except ValueError:
            # The launcher has ended.
            sys.exit(0)
    if job.has_own_session:
        os.setsid()
    die_with_parent(signal.Signals(job.death_signal))()
    if os.getppid() != launcher:
        sys.exit(0)
    _replace_streams(descriptors)
    os.environ.clear()
    os.environ.update(job.environment)
    _show_command(job.command)
    if not sys.flags.safe_path and sys.path[0] in {"", str(Path.cwd())}:
        del sys.path[0]
    sys.argv[:] = job.command[len(PYTHON) :]
    runpy.run_module(sys.argv[0], run_name="__main__")
    sys.exit(0)


def _close_descriptors(kept: int) -> None:
    # ``os.closerange`` may try each number up to the limit, which is a billion in some containers.
    for descriptor in {int(each.name) for each in DESCRIPTORS.iterdir()} - {*STANDARD_STREAMS, kept}:
        # One of them was that of the listing.
        with contextlib.suppress(OSError):
            os.close(descriptor)


def _replace_streams(descriptors: Sequence[int]) -> None:
    for own, descriptor in zip(STANDARD_STREAMS, descriptors, strict=True):
        os.dup2(descriptor, own)
        os.close(descriptor)
    # The launcher's objects remember what kind of file they write to.
    for name, own in (("stdout", 1), ("stderr", 2)):
        encoding = getattr(sys, name).encoding
        stream = os.fdopen(own, "w", buffering=1, encoding=encoding, errors="backslashreplace", closefd=False)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _show_command(command: Sequence[str]) -> None:
    """Let ``ps`` show the command, as far as it fits. Otherwise, ``pkill -f 'meshd up'`` would stop all processes at once.

    The kernel reads it from the memory with the launcher's arguments and environment, as for setproctitle(3). Python has
    copied the former, and the latter has been replaced. So the launcher's own variables disappear from ``/proc``, too.
    """
    with contextlib.suppress(OSError, ValueError):
        Path("/proc/self/comm").write_bytes(os.fsencode(Path(command[0]).name))
        # These are the fields 48 to 51 of proc_pid_stat(5).
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        start, arguments_end, environment_start, end = map(int, fields[45:49])
        if 0 < start < arguments_end == environment_start <= end:
            title = os.fsencode(" ".join(command))[: end - start - 1]
            with Path("/proc/self/mem").open("r+b", buffering=0) as memory:
                os.pwrite(memory.fileno(), title.ljust(end - start, b"\0"), start)
