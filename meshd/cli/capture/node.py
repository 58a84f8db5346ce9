"""``meshd capture node``: installs the rules of the capture in the pods of a Kubernetes node, so that they need no rights.

The program finds the sidecars in the node's list of processes, by their flag ``--node-capture``. So it needs no API
server, no network plugin and no socket of the container runtime. It keeps no state: after a start it looks at all
processes.

Every pod can start a process with this flag. Such a process gets only rules in the network of its own pod, and only if
the pod has none yet. So an application cannot replace the rules that its sidecar asked for.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import logging
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import attrs

from meshd.cli.capture.kernel import Machine, install_in_pod
from meshd.cli.capture.status import CAPTURED, FAILED, FLAG
from meshd.errors import ConfigError, MeshdError, StartError
from meshd.proxy.capture.iptables import CaptureConfig

logger = logging.getLogger(__name__)

PROCESSES: Final = Path("/proc")
INTERVAL: Final = 0.1
"""Seconds between two looks. A sidecar needs longer to start, so it does not wait for the rules."""
YOUNG: Final = 3.0
"""For these seconds, a new process may still be the container runtime that is about to become a sidecar."""
FULL_SCAN: Final = 5.0
"""Seconds between two looks at all processes. Failed installations are repeated then."""
MOST_BYTES: Final = 256 * 1024
"""The longest command line that is read."""
LONGEST_ALIAS: Final = 255
"""Source: ``IFALIASZ`` of Linux."""
CLONE_NEWNET: Final = 0x40000000
_POD: Final = re.compile(rb"pod([0-9a-f]{8}(?:[-_][0-9a-f]{4}){3}[-_][0-9a-f]{12})")
"""The UID in the name of a pod's control group, with the kubelet's drivers ``cgroupfs`` and ``systemd``."""

Parse = Callable[[list[str]], CaptureConfig]
"""Converts the flags of a pod to the settings of its rules. It raises ``ConfigError``."""


@attrs.frozen
class CaptureRequest:
    """A process that asks for rules."""

    pod: str
    """The UID of its pod."""
    flags: str
    """The value of ``--node-capture``."""


def find_request(command_line: bytes, control_groups: bytes) -> CaptureRequest | None:
    """Return what a process asks for; None if it asks for nothing, or does not belong to a pod."""
    prefix = f"{FLAG}=".encode()
    flags = [word.removeprefix(prefix) for word in command_line.split(b"\0") if word.startswith(prefix)]
    pod = _POD.search(control_groups)
    if not flags or pod is None:
        return None
    return CaptureRequest(pod[1].decode().replace("_", "-"), flags[-1].decode(errors="replace"))


def parse_flags(text: str) -> list[str]:
    """Read the value of ``--node-capture``.

    Raises:
        ConfigError: it is not a JSON list of strings.
    """
    with contextlib.suppress(ValueError, RecursionError):
        flags = json.loads(text)
        if isinstance(flags, list) and all(isinstance(each, str) for each in flags):
            return flags
    raise ConfigError(f'{FLAG}: expected a JSON list of flags, as in ["-u","1337"]')


@attrs.define
class ProcessSchedule:
    """Decides which processes to look at."""

    # All mutable state: when each process was first seen, and the time of the next look at all processes.
    _first_seen: dict[str, float] = attrs.field(factory=dict)
    _next_full_scan: float = 0.0

    def due(self, processes: Iterable[str], now: float) -> list[str]:
        """Return the processes that are young, or all of them from time to time."""
        self._first_seen = {each: self._first_seen.get(each, now) for each in processes}
        if now >= self._next_full_scan:
            self._next_full_scan = now + FULL_SCAN
            return list(self._first_seen)
        return [each for each, seen in self._first_seen.items() if now - seen < YOUNG]


@attrs.define
class NodeCapture:
    """Serves the requests of processes."""

    parse: Parse
    own_networks: frozenset[int]
    """The network namespaces of the node. A pod with ``hostNetwork`` must not get rules there."""
    # All mutable state: for each process with a request, its network namespace and the time of its next attempt.
    _attempts: dict[str, tuple[int, float]] = attrs.field(factory=dict)

    def forget_others(self, processes: Iterable[str]) -> None:
        """Forget the processes that have ended."""
        self._attempts = {each: self._attempts[each] for each in self._attempts.keys() & processes}

    def serve(self, process: str, now: float) -> None:
        """Install the rules for a process, if it asks for them."""
        # The process can end at any time. Its open directory never leads to another process with the same number.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError), _opened(PROCESSES / process) as directory:
            # The name is cheap to read, and also a process that hangs in the kernel has one.
            if _read("comm", directory) != b"meshd\n":
                return
            request = find_request(_read("cmdline", directory), _read("cgroup", directory))
            if request is not None:
                with _opened("ns/net", directory) as network:
                    self._attempt(process, request, network, now)

    def _attempt(self, process: str, request: CaptureRequest, network: int, now: float) -> None:
        inode = os.fstat(network).st_ino
        known, next_attempt = self._attempts.get(process, (None, now))
        if inode in self.own_networks or (known == inode and now < next_attempt):
            return
        try:
            # Each thread has its own network namespace, which the programs that it starts inherit.
            with ThreadPoolExecutor(1, initializer=_enter, initargs=(network,)) as thread:
                is_new = thread.submit(install_once, partial(self._config, request), Machine(notes=None)).result()
        except (MeshdError, RuntimeError) as error:
            self._attempts[process] = (inode, now + FULL_SCAN)
            logger.warning(
                "the connections of a pod cannot be captured", extra={"pod": request.pod, "error": str(error)}
            )
            return
        self._attempts[process] = (inode, float("inf"))
        if is_new:
            logger.info("the connections of a pod are captured", extra={"pod": request.pod})

    def _config(self, request: CaptureRequest) -> CaptureConfig:
        return self.parse(parse_flags(request.flags))


def install_once(config: Callable[[], CaptureConfig], machine: Machine) -> bool:
    """Install rules in the network namespace of this thread, and tell the pod the result.

    Returns:
        False if the pod already had its rules.

    Raises:
        MeshdError: the settings are invalid, or a program failed.
    """
    (interface,) = json.loads(machine.run(("ip", "-json", "link", "show", "dev", "lo")))
    if interface.get("ifalias") == CAPTURED:
        return False
    try:
        install_in_pod(config(), machine)
    except MeshdError as error:
        reason = f"{FAILED}{error}".encode("ascii", "replace").decode().replace("\0", "")
        machine.run(("ip", "link", "set", "dev", "lo", "alias", reason[:LONGEST_ALIAS]))
        raise
    machine.run(("ip", "link", "set", "dev", "lo", "alias", CAPTURED))
    return True


def _enter(network: int) -> None:
    # Python 3.11 has no os.setns.
    if ctypes.CDLL(None, use_errno=True).setns(network, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextlib.contextmanager
def _opened(path: Path | str, directory: int | None = None) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY, dir_fd=directory)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _read(name: str, directory: int) -> bytes:
    with _opened(name, directory) as descriptor:
        return os.read(descriptor, MOST_BYTES)


def _own_networks() -> frozenset[int]:
    """Return the network namespaces of this process and of the node's first process.

    Raises:
        StartError: this process lacks the rights or the view of a node.
    """
    Machine().check()
    advice = "run it in a privileged container with hostPID, as the DaemonSet of the Helm chart does"
    if os.getpid() == 1:
        raise StartError(f"this program sees no processes of the node: {advice}")
    try:
        with _opened(PROCESSES / "self/ns/net") as network:
            _enter(network)
        return frozenset((PROCESSES / each / "ns/net").stat().st_ino for each in ("self", "1"))
    except OSError as error:
        raise StartError(f"this program cannot enter the networks of pods ({error.strerror}): {advice}") from error


def run(parse: Parse) -> NoReturn:
    """Serve the pods of this node until a signal ends the process. An interrupted installation is repeated later.

    Raises:
        StartError: this process lacks the rights or the view of a node.
    """
    capture, schedule = NodeCapture(parse, _own_networks()), ProcessSchedule()
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))
    logger.info("this node captures the connections of its pods with a sidecar")
    while True:
        now = time.monotonic()  # noqa: TID251 - this program does not use Trio
        processes = [name for name in os.listdir(PROCESSES) if name.isdigit()]  # noqa: PTH208 - paths cost more
        capture.forget_others(processes)
        for process in schedule.due(processes, now):
            try:
                capture.serve(process, now)
            except OSError as error:
                logger.debug("a process cannot be read", extra={"pid": process, "error": str(error)})
        time.sleep(INTERVAL)  # noqa: TID251
