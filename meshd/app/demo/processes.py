"""Starts, watches and restarts the demo's processes, and finds free ports for them."""

from __future__ import annotations

import contextlib
import random
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

import attrs
import trio

from meshd.app.demo.plan import HOST, Member
from meshd.app.process.runtime import bind_problem
from meshd.app.settings import ListenAddress
from meshd.children import describe_exit, die_with_parent, wait_exit
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.net.linux import IS_LINUX
from meshd.net.network import open_listener

_CLAIMED = "another demo uses it; use another port (0 selects a free one)"
RESTART_DELAY = 1.0
"""Seconds between a crash and a new start."""
MIN_UPTIME = 3.0
"""Seconds. A process that ends earlier has not really started."""
MAX_FAILED_STARTS = 3
"""Failed starts in a row before the demo gives up."""
STOP_TIMEOUT = 8.0
"""Seconds between SIGTERM and SIGKILL; more than the proxies' drain timeout."""
LOG_LINES = 3
"""Lines of a failed process's log to show."""

Report = Callable[[str], None]
PORT_RANGE = range(20_000, 32_000)
"""Below the ports that Linux gives to outgoing connections (ip_local_port_range)."""
MAX_PORT_ATTEMPTS = 200
"""How many ports to try for the gateway."""


@attrs.define(eq=False)
class Children:
    """The processes. ``supervise`` runs one of them; ``stop_all`` ends them."""

    environment: Mapping[str, str]
    logs: Path
    report: Report
    _processes: dict[str, subprocess.Popen[bytes]] = attrs.field(factory=dict, init=False)
    _stopping: bool = attrs.field(default=False, init=False)
    _die_with_parent: Callable[[], None] = attrs.field(factory=die_with_parent, init=False)

    async def supervise(self, member: Member) -> None:
        """Run a process as long as the demo runs.

        Raises:
            StartError: it fails again and again.
        """
        failures = 0
        while not self.stopping():
            started = trio.current_time()
            code = await self._run(member)
            if self.stopping():
                return
            failures = failures + 1 if trio.current_time() - started < MIN_UPTIME else 0
            if failures >= MAX_FAILED_STARTS:
                raise StartError(
                    f"{member.name} failed to start ({describe_exit(code)}): {self._log_tail(member)}", exit_code=1
                )
            self.report(f"{member.name} exited ({describe_exit(code)}); restarting it")
            await trio.sleep(RESTART_DELAY)

    async def _run(self, member: Member) -> int:
        """Run a process once. Returns its exit code, negative for a signal."""
        with self._log(member).open("ab") as log:
            # trio.run_process does not work here: it forks in a worker thread, and the kernel treats the end of this
            # thread as the end of the parent (see prctl(2), PR_SET_PDEATHSIG).
            process = subprocess.Popen(  # noqa: ASYNC220, S603 - a few milliseconds; our own command line
                [sys.executable, "-m", *member.command],
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # Ctrl-C in the terminal is for the demo, which then stops its processes in order.
                start_new_session=True,
                preexec_fn=self._die_with_parent,  # noqa: PLW1509 - one system call, nothing that a thread could hold
            )
        self._processes[member.name] = process
        return await wait_exit(process)

    def signal(self, name: str, number: int) -> None:
        """Send a signal to a running process."""
        if self.is_alive(name):
            self._processes[name].send_signal(number)

    def stopping(self) -> bool:
        """Whether the demo is stopping."""
        return self._stopping

    def is_alive(self, name: str) -> bool:
        """Whether there is a process with this name now."""
        process = self._processes.get(name)
        return process is not None and process.poll() is None

    def pid(self, name: str) -> int:
        """The process ID of the current process with this name."""
        return self._processes[name].pid

    async def stop_all(self) -> None:
        """Ask all processes to stop, wait, and kill those that do not."""
        self._stopping = True
        for name in self._processes:
            self.signal(name, signal.SIGTERM)
        with trio.move_on_after(STOP_TIMEOUT):
            for process in self._processes.values():
                await wait_exit(process)
        self.kill_all()

    def kill_all(self) -> None:
        """Kill all remaining processes at once."""
        self._stopping = True
        for process in self._processes.values():
            if process.poll() is None:
                process.kill()
                process.wait()

    def _log(self, member: Member) -> Path:
        return self.logs / f"{member.name}.log"

    def _log_tail(self, member: Member) -> str:
        lines = self._log(member).read_text(encoding="utf-8", errors="replace").splitlines()
        # The report of a crash names the cause in its first line, and the log is removed with the demo.
        messages = [line for line in lines if line.startswith("meshd: ")]
        return (
            " | ".join(dict.fromkeys([*messages[-1:], *lines[-LOG_LINES:]]))
            or f"its log is empty; see {self._log(member)}"
        )


@attrs.define(eq=False)
class PortReservations:
    """Reserves ports for this demo.

    A reservation is a name in Linux's abstract socket namespace. It needs no file and disappears with its process. On
    other systems the ports are only checked.
    """

    _reservations: contextlib.ExitStack = attrs.field(factory=contextlib.ExitStack, init=False)

    def close(self) -> None:
        """End the reservations."""
        self._reservations.close()

    def take(self, count: int, rng: random.Random) -> list[int]:
        """Free ports, in any order.

        Raises:
            StartError: there are not enough.
        """
        ports: list[int] = []
        for port in rng.sample(PORT_RANGE, len(PORT_RANGE)):
            if self._claim(port) and not _bind_problem(Address(HOST, port)):
                ports.append(port)
            if len(ports) == count:
                return ports
        raise StartError(f"cannot find {count} free ports on {HOST}", exit_code=1)

    def gateway_address(self, listening: ListenAddress) -> Address:
        """The gateway's address: the requested one, or the first free one from the default.

        Raises:
            StartError: the requested one is not available.
        """
        wanted = listening.address
        assert wanted is not None
        host = wanted.host or HOST
        # An outgoing connection could take a port that the kernel has chosen before the gateway listens on it.
        first = wanted.port or PORT_RANGE.start
        tries = 1 if listening.explicit and wanted.port else MAX_PORT_ATTEMPTS
        reason = ""
        for port in range(first, min(first + tries, 65536)):
            reason = _bind_problem(Address(host, port)) or ("" if self._claim(port) else _CLAIMED)
            if not reason:
                return Address(host, port)
        raise StartError(f"--port {wanted}: {reason}")

    def _claim(self, port: int) -> bool:
        if not IS_LINUX:
            return True
        claim = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            claim.bind(f"\0meshd-demo-port-{port}")
        except OSError:
            claim.close()
            return False
        self._reservations.enter_context(claim)
        return True


def _bind_problem(address: Address) -> str:
    """Why the port cannot be bound now, "" when it can."""
    try:
        with open_listener(address, 1):
            return ""
    except OSError as error:
        return bind_problem(error, address.port)
