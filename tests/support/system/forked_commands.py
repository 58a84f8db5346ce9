"""Commands of ``meshd`` as forks of a process that has loaded their modules: most of a command's time is its imports.

``Forked`` has the methods of ``subprocess.Popen`` that tests use. ``script`` is for shells. Each worker of a test run
has one template process, to which each command has a connection: it tells the process ID and the exit code.
"""

from __future__ import annotations

import atexit
import contextlib
import marshal
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import IO, NoReturn

from tests.support.system import forked_command_client
from tests.support.system.forked_command_client import LONGEST, ask, connect, send_signal

REAL = frozenset({"sidecar", "gateway", "agent", "demo", "run"})
"""These start as users start them: tests look at their memory, their start and their own processes."""
PROXIES = frozenset({"sidecar", "gateway"})


class Forked:
    """A running command."""

    def __init__(
        self,
        arguments: tuple[str, ...],
        environment: Mapping[str, str],
        place: Path,
        output: IO[bytes],
        errors: IO[bytes] | None = None,
    ) -> None:
        self.args = ("meshd", *arguments)
        self.returncode: int | None = None
        self._channel = connect(template())
        with Path(os.devnull).open("rb") as nothing:
            streams = [nothing.fileno(), output.fileno(), (errors or output).fileno()]
            self.pid = ask(self._channel, list(arguments), dict(environment), str(place), streams)

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            if not select.select([self._channel], [], [], timeout)[0]:
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
            self.returncode = int(self._channel.recv(16))
            self._channel.close()
        return self.returncode

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            send_signal(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)


@cache
def template() -> str:
    """Start the template process, and wait until it has loaded the modules. It ends with this one.

    Returns the path of its socket.
    """
    directory = tempfile.mkdtemp(prefix="meshd-commands-")
    path = f"{directory}/socket"
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(path)
        listener.listen(64)
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.support.system.forked_commands", str(listener.fileno())],
            pass_fds=[listener.fileno()],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=Path(__file__).parents[3],
        )
        assert process.stdout is not None
        with process.stdout:
            # On a busy machine, loading can take longer than a test waits for its first command.
            assert process.stdout.read(1), "the template process has ended"

    def end() -> None:
        assert process.stdin is not None
        process.stdin.close()
        process.wait()
        shutil.rmtree(directory)

    atexit.register(end)
    return path


def script() -> str:
    """The text of an executable ``meshd`` for shells. Proxies are forks, too: no page measures their memory."""
    real = "|".join(sorted(REAL - PROXIES))
    client = f"{sys.executable} -S -I {forked_command_client.__file__} {template()}"
    return f'#!/bin/sh\ncase "$1" in {real}) exec {sys.executable} -m meshd "$@";; *) exec {client} "$@";; esac\n'


# The template process.


def load() -> None:
    """Import what the commands import, but start nothing."""
    import importlib
    import pkgutil

    import meshd.app.control.program
    import meshd.app.proxy.gateway
    import meshd.app.proxy.sidecar
    import meshd.cli.main
    from tests.support import recompilation

    recompilation.install()
    for module in pkgutil.walk_packages(meshd.cli.__path__, "meshd.cli."):
        importlib.import_module(module.name)
    meshd.cli.commands.build_application()


def serve(listener: socket.socket) -> None:
    import gc

    load()
    gc.collect()
    gc.freeze()
    os.write(1, b"\n")
    woken, wake = socket.socketpair()
    for end in (woken, wake):
        end.setblocking(False)
    signal.set_wakeup_fd(wake.fileno(), warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda _number, _frame: None)
    running: dict[int, socket.socket] = {}
    while True:
        ready, _, _ = select.select([0, listener, woken, *running.values()], [], [])
        if 0 in ready:
            return
        if woken in ready:
            woken.recv(4096)
        reap(running)
        for pid, channel in running.items():
            if channel in ready:
                # The process that asked for the command has been killed.
                os.kill(pid, signal.SIGKILL)
        if listener in ready:
            channel, _ = listener.accept()
            data, streams, _, _ = socket.recv_fds(channel, LONGEST, 3)
            if not data:
                channel.close()
                continue
            pid = os.fork()
            if not pid:
                signal.set_wakeup_fd(-1)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                for end in (listener, woken, wake, channel, *running.values()):
                    end.close()
                become(marshal.loads(data), streams)
            for stream in streams:
                os.close(stream)
            running[pid] = channel
            tell(channel, pid)


def tell(channel: socket.socket, number: int) -> None:
    with contextlib.suppress(OSError):
        channel.send(b"%d" % number)


def reap(running: dict[int, socket.socket]) -> None:
    while running:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if not pid:
            return
        channel = running.pop(pid)
        tell(channel, os.waitstatus_to_exitcode(status))
        channel.close()


def become(asked: dict[str, object], streams: list[int]) -> NoReturn:
    """Run the command in this new process, and end as the interpreter would."""
    import traceback

    from meshd.cli.main import main

    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    # The interpreter's own ones know what the streams of the template are.
    sys.stdin = open(0, encoding="utf-8", closefd=False)  # noqa: SIM115
    sys.stdout = open(1, "w", encoding="utf-8", closefd=False)  # noqa: SIM115
    sys.stderr = open(2, "w", encoding="utf-8", errors="backslashreplace", buffering=1, closefd=False)  # noqa: SIM115
    os.chdir(str(asked["place"]))
    os.environ.clear()
    os.environ.update(asked["environment"])  # type: ignore[call-overload]
    sys.argv = ["meshd", *asked["arguments"]]  # type: ignore[misc]
    code = 1
    try:
        main()
    except SystemExit as error:
        code = error.code if isinstance(error.code, int) else int(error.code is not None)
        if isinstance(error.code, str):
            sys.stderr.write(f"{error.code}\n")
    except BaseException:  # noqa: BLE001  as the interpreter does
        traceback.print_exc()
    finally:
        atexit._run_exitfuncs()
        for output in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError):
                output.flush()
        os._exit(code)


if __name__ == "__main__":
    serve(socket.socket(fileno=int(sys.argv[1])))
