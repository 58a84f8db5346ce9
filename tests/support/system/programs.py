"""The real program in a process of its own, for what only a process can show: exit codes, signals, ports."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Self

import pytest
import trio

from tests.support.system.forked_commands import REAL, Forked

PATIENCE = 120.0
"""Seconds for anything to happen on a busy machine."""


needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="it needs Linux")
"""For tests that cannot pass on macOS: see ``tests/support/macos``."""


def _network() -> str:
    """The network namespace of this thread; "" on systems without them."""
    return os.path.realpath("/proc/thread-self/ns/net").rpartition("/")[2] if sys.platform == "linux" else ""


FIRST_NETWORK = _network()
"""Forked commands run in this namespace, so a test in another one must start a new process."""


class Waiting:
    """The pauses between attempts. They grow, because an attempt can be a whole command, and other tests need the processor."""

    def __init__(self) -> None:
        self._started = time.monotonic()

    def pause(self, problem: object = "") -> None:
        """Wait before the next attempt. The test fails with ``problem`` when it has waited too long."""
        waited = time.monotonic() - self._started
        assert waited < PATIENCE, problem
        time.sleep(min(0.02 + waited / 5, 1))


def until(condition: Callable[[], Any], what: str = "", *, ignoring: type[Exception] | tuple[()] = ()) -> Any:
    """Wait for the first true result. An exception of the type ``ignoring`` counts as a false one."""
    waiting = Waiting()
    while True:
        with suppress(ignoring):
            if result := condition():
                return result
        waiting.pause(what)


async def eventually(condition: Callable[[], object]) -> None:
    """``until`` for tests with Trio."""
    with trio.fail_after(PATIENCE):
        while not condition():  # noqa: ASYNC110 - files, threads and other processes set no event
            await trio.sleep(0.005)


def run_command(command: Any, **options: Any) -> subprocess.CompletedProcess[str]:
    """Run another program to its end, and capture its output as text."""
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


def logged_warnings(log: str) -> list[str]:
    """The lines of a log that have the level of a warning, or a higher one."""
    return [line for line in log.splitlines() if re.search(r"\b(WARNING|ERROR|CRITICAL)\b", line)]


def output_of(command: Any, **options: Any) -> str:
    """The standard output of a program that must succeed."""
    done = run_command(command, **options)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


class ServerProcess:
    """A server of another project, with its output in a file. ``with`` starts it, waits until it is ready, and kills it."""

    def __init__(self, command: Sequence[str], log: Path, is_ready: Callable[[], object], **options: Any) -> None:
        self.command, self.log, self._is_ready, self._options = list(command), log, is_ready, options
        self.process: subprocess.Popen[bytes] | None = None

    def launch(self) -> None:
        self.log.parent.mkdir(parents=True, exist_ok=True)
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(self.command, cwd=self.log.parent, stdout=log, stderr=log, **self._options)

    def wait(self) -> None:
        def is_ready() -> object:
            assert self.process.poll() is None, self.log.read_text()
            return self._is_ready()

        until(is_ready, f"the server is not ready: see {self.log}", ignoring=OSError)

    def start(self) -> None:
        """Start it, also after ``kill``."""
        self.launch()
        self.wait()

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()


def environment(home: Path) -> dict[str, str]:
    """Nothing of the user's own meshd."""
    kept = {key: value for key, value in os.environ.items() if not key.startswith(("MESHD_", "XDG_"))}
    # Nor of this machine's agent: only one that the test has set up is asked. What is named over TCP never is.
    agent = home / "run" / "agent.sock"
    kept["SPIFFE_ENDPOINT_SOCKET"] = f"unix://{agent}" if agent.exists() else "tcp://127.0.0.1:0"
    return kept | {"HOME": str(home), "MESHD_RUNTIME_DIR": str(home / "run")}


class Program:
    """A running ``meshd``; its output is in a file that grows."""

    MAIN: tuple[str, ...] = ("-m", "meshd")

    def __init__(self, home: Path, *arguments: str, python: tuple[str, ...] = (), forked: bool = False) -> None:
        """Start it.

        Args:
            home: Its working and home directory.
            arguments: Of ``meshd``.
            python: Flags of the interpreter.
            forked: Start also a proxy as a fork, for tests that look neither at its start nor at its memory.
        """
        self.output = home / f"output-{time.monotonic_ns()}"
        self.home, self.arguments, self._python, self._forked = home, arguments, python, forked
        self.process: subprocess.Popen[bytes] | Forked
        self.start()

    def start(self) -> None:
        """Start it, also after its end. A control plane then has the same port."""
        home, arguments, python, forked = self.home, self.arguments, self._python, self._forked
        with self.output.open("ab") as file:
            if arguments[:1] == ("control",) and (api := re.search(r"INFO serving api=https://(\S+)", self.text)):
                arguments = (*arguments, "--listen", api[1])
            can_fork = sys.platform == "linux" and not python and _network() == FIRST_NETWORK
            if arguments[:1] and (forked or arguments[0] not in REAL) and can_fork:
                self.process = Forked(arguments, environment(home), home, file)
                return
            self.process = subprocess.Popen(
                [sys.executable, *python, *self.MAIN, *arguments],
                env=environment(home),
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                cwd=home,
            )

    @property
    def text(self) -> str:
        return self.output.read_text(encoding="utf-8", errors="replace")

    def wait_for(self, pattern: str) -> re.Match[str]:
        """The first match in its output."""
        deadline = time.monotonic() + PATIENCE
        while True:
            found = re.search(pattern, self.text)
            if found:
                return found
            ended = self.process.poll() is not None
            assert not ended or re.search(pattern, self.text), f"ended without {pattern!r}:\n{self.text}"
            assert time.monotonic() < deadline, f"{pattern!r} did not come:\n{self.text}"
            time.sleep(0.02)

    def wait(self) -> int:
        return self.process.wait(timeout=PATIENCE)

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def kill(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()

    def run_meshd(self, *arguments: str) -> tuple[int, str]:
        """Exit code and output of a command on its machine."""
        return finished(self.home, *arguments)

    def stop(self) -> int:
        self.signal(signal.SIGTERM)
        return self.wait()


class GroupProcess(Program):
    """Several proxies in one process. ``+`` separates their arguments."""

    MAIN = ("-P", str(Path(__file__).with_name("group.py")))


@contextmanager
def running(home: Path, *arguments: str, python: tuple[str, ...] = (), forked: bool = False) -> Iterator[Program]:
    """A program that is gone when the block ends."""
    program = Program(home, *arguments, python=python, forked=forked)
    try:
        yield program
    finally:
        program.kill()


running_forked = partial(running, forked=True)


def finished(home: Path, *arguments: str, forked: bool = False) -> tuple[int, str]:
    """Exit code and output of a program that ends by itself."""
    with running(home, *arguments, forked=forked) as program:
        return program.wait(), program.text


finished_forked = partial(finished, forked=True)


def answering(port: int, text: str = "TEXT") -> str:
    """A gateway's whole configuration: each request at ``port`` gets the text."""
    return f"""
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {{name: door}}
spec:
  selector: {{istio: ingressgateway}}
  servers:
  - port: {{number: {port}, name: http, protocol: HTTP}}
    hosts: ["*"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: answer}}
spec:
  hosts: ["*"]
  gateways: [door]
  http:
  - directResponse: {{status: 200, body: {{string: "{text}"}}}}
"""


NO_SERVERS = ("--admin", "off", "--health", "off", "--stats", "off")
ONLY_ADMIN = ("--admin", "127.0.0.1:0", "--health", "off", "--stats", "off")
QUIET = (*NO_SERVERS, "--access-log", "off")
FREE_PORTS = ("--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0")


def replace_file(file: Path, text: str) -> None:
    """As editors do: whoever watches it never finds half of it."""
    new = file.with_name(f".{file.name}.new")
    new.write_text(text)
    new.replace(file)


def outbound_address(program: Program) -> str:
    program.wait_for("INFO ready")
    return program.wait_for(r"virtualOutbound=(\S+)")[1]


def control_arguments(home: Path, config: str = "") -> tuple[str, ...]:
    """Creates the directory ``store``, with ``config`` as ``mesh.yaml``. Later flags replace these."""
    (home / "store").mkdir(parents=True, exist_ok=True)
    if config:
        (home / "store/mesh.yaml").write_text(config)
    addresses = ("--listen", "127.0.0.1:0", "--console", "127.0.0.1:0")
    return ("control", "--store", str(home / "store"), "--state", str(home / "state"), *addresses)


@contextmanager
def running_control(home: Path, *flags: str, config: str = "") -> Iterator[Program]:
    """A control plane that serves, and that must log no traceback."""
    with running(home, *control_arguments(home, config), *flags) as control:
        control.wait_for("INFO serving")
        yield control
    assert "Traceback" not in control.text


@contextmanager
def running_gateway(
    home: Path, *flags: str, config: str = answering(8080, "hello")
) -> Iterator[tuple[Program, str, str]]:
    """A gateway with the file ``ingress.yaml``, and the addresses of its port 8080 and its admin interface."""
    (home / "ingress.yaml").write_text(config)
    arguments = ("gateway", "--config", str(home / "ingress.yaml"), "--port", "8080=127.0.0.1:0", *ONLY_ADMIN)
    with running_forked(home, *arguments, *flags) as program:
        yield program, *program.wait_for(r"INFO ready .*listeners=0\.0\.0\.0_8080=(\S+) admin=(\S+)").groups()


def gateway_port(program: Program) -> int:
    return int(program.wait_for(r"ready .*0\.0\.0\.0_8080=127\.0\.0\.1:(\d+)")[1])


def run_until(home: Path, arguments: Sequence[str], *patterns: str) -> str:
    """Stop a program when its output has all patterns. Returns the output."""
    with running_forked(home, *arguments) as program:
        for pattern in patterns:
            program.wait_for(pattern)
        assert program.stop() == 0
        return program.text


def ca_hash(control: Program) -> str:
    return control.wait_for(r"ca_hash=(sha256:\w+)")[1]


MAX_SIDECAR_KIB = 64 * 1024
"""KiB. A sidecar needs two thirds of this: a new library in each process would show, and nothing smaller."""


def resident_kib(pid: int) -> int:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0])
