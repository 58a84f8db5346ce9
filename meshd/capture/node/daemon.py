"""``meshd capture node``: installs the rules of the capture in the pods of a Kubernetes node, so that they need no rights.

The program finds the sidecars in the node's list of processes, by their flag ``--node-capture``. So it needs no API
server, no network plugin and no socket of the container runtime. It keeps no state: after a start it looks at all
processes.

Every pod can start a process with this flag. Such a process gets only rules in the network of its own pod, and only if
the pod has none yet. So an application cannot replace the rules that its sidecar asked for.

All that a pod controls is hostile input: its command line, which can even block its reader, and its namespaces. So the
main process reads only the name and the control group of a process. A child process with limits does the rest.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import attrs

from meshd.capture.iptables import CaptureConfig
from meshd.capture.kernel import Machine, install_in_pod
from meshd.capture.namespaces import enter_network, enter_pod
from meshd.capture.node.child import Child, ChildResult, ascii_excerpt
from meshd.capture.node.schedule import Outcome, PodSchedule, ProcessSchedule
from meshd.capture.node.status import CAPTURED, FAILED, FLAG
from meshd.errors import ConfigError, MeshdError, StartError
from meshd.streams import limit_exit_wait

logger = logging.getLogger(__name__)

PROCESSES: Final = Path("/proc")
ALIVE_FILE: Final = Path("/dev/shm/meshd-node")  # noqa: S108 - the only writable place in the container
"""Each scan creates this file, and the probe of the DaemonSet removes it. So the kubelet notices a hung process."""
SCAN_INTERVAL: Final = 0.1
"""Seconds between two scans. A sidecar needs longer to start, so it does not wait for the rules."""
MAX_COMMAND_LINE_SIZE: Final = 256 * 1024
"""Twice the size of the longest argument that Linux allows."""
MAX_ALIAS_SIZE: Final = 255
"""Source: ``IFALIASZ`` of Linux."""
MAX_NEW_CHILDREN: Final = 4
"""The number of pods that are served at the same time, without the slow ones."""
SLOW_POD_TIME: Final = 1.0
"""Seconds after which a pod no longer delays other pods."""
EVENT_INTERVAL: Final = 10 * 60.0
"""Seconds between two Events for a pod. The API server keeps an Event for an hour."""
_POD: Final = re.compile(rb"pod([0-9a-f]{8}(?:[-_][0-9a-f]{4}){3}[-_][0-9a-f]{12})")
"""The UID in the name of a pod's control group, with the kubelet's drivers ``cgroupfs`` and ``systemd``."""

FlagParser = Callable[[list[str]], CaptureConfig]
"""Converts the flags of a pod to the settings of its rules. It raises ``ConfigError``."""


@attrs.frozen
class CaptureRequest:
    """A process that asks for rules."""

    pod: str
    """The UID of its pod."""
    flags: str
    """The value of ``--node-capture``."""


def find_pod(control_groups: bytes) -> str:
    """Return the UID of a process's pod, or "". A pod may create groups below its own, so the first UID counts."""
    match = _POD.search(control_groups)
    return "" if match is None else match[1].decode().replace("_", "-")


def find_request(command_line: bytes, control_groups: bytes) -> CaptureRequest | None:
    """Return what a process asks for; None if it asks for nothing, or does not belong to a pod."""
    prefix = f"{FLAG}=".encode()
    flags = [word.removeprefix(prefix) for word in command_line.split(b"\0") if word.startswith(prefix)]
    pod = find_pod(control_groups)
    return CaptureRequest(pod, flags[-1].decode(errors="replace")) if flags and pod else None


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


def serve_process(parse: FlagParser, node_networks: frozenset[int], pod: str, process: str) -> Outcome:
    """Install the rules for a process, if it asks for them. This moves the calling process into the pod.

    ``node_networks``: the network namespaces of the node.

    Raises:
        MeshdError: the request is invalid, or a program failed.
        OSError: the kernel refuses access to the pod.
    """
    with contextlib.ExitStack() as files:
        # The process can end at any time. Its open directory never leads to another process with the same number.
        try:
            directory = files.enter_context(_open_descriptor(PROCESSES / process))
            request = find_request(_read_file("cmdline", directory), _read_file("cgroup", directory))
            if request is None or request.pod != pod:
                return Outcome.NO_REQUEST
            network = files.enter_context(_open_descriptor("ns/net", directory))
        except (FileNotFoundError, ProcessLookupError):
            return Outcome.NO_REQUEST
        if os.fstat(network).st_ino in node_networks:
            raise ConfigError("the pod uses the network of its node (hostNetwork)")
        enter_pod(network)
    is_new = install_once(lambda: parse(parse_flags(request.flags)), Machine(notes=None))
    return Outcome.INSTALLED if is_new else Outcome.UNCHANGED


def install_once(config: Callable[[], CaptureConfig], machine: Machine) -> bool:
    """Install rules in the network namespace of this process, and tell the pod the result.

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
        machine.run(("ip", "link", "set", "dev", "lo", "alias", ascii_excerpt(f"{FAILED}{error}")[:MAX_ALIAS_SIZE]))
        raise
    machine.run(("ip", "link", "set", "dev", "lo", "alias", CAPTURED))
    return True


@attrs.define
class EventQueue:
    """Creates the Events for failures in a child process, one at a time, because the API server may hang."""

    create: Callable[[str, str], str]
    """Gets the UID of a pod and the reason."""
    _reasons: dict[str, str] = attrs.field(factory=dict)
    _created_at: dict[str, float] = attrs.field(factory=dict)
    _running: tuple[str, Child] | None = None

    def add(self, pod: str, reason: str, now: float) -> None:
        """Queue an Event, unless the pod has a recent one."""
        self._created_at = {
            each: created for each, created in self._created_at.items() if now < created + EVENT_INTERVAL
        }
        if pod not in self._created_at:
            self._reasons[pod] = reason

    def poll(self, now: float) -> None:
        """Continue without waiting. After an error, the pod's next failure leads to another attempt."""
        if self._running is not None:
            pod, child = self._running
            if (result := child.poll(now)) is not None and result.failed:
                self._created_at.pop(pod, None)
                logger.warning("the Event for a pod cannot be created", extra={"pod": pod, "error": result.text})
            if child.has_ended:
                self._running = None
        if self._running is None and self._reasons:
            pod = next(iter(self._reasons))
            self._running = pod, Child.start(partial(self.create, pod, self._reasons.pop(pod)), now)
            self._created_at[pod] = now


@attrs.define
class NodeCapture:
    """Serves each pod in a child process of its own."""

    serve: Callable[[str, str], Outcome]
    """Gets the UID of a pod and one of its processes."""
    events: EventQueue
    pods: PodSchedule = attrs.field(factory=PodSchedule)
    _children: dict[str, tuple[str, Child]] = attrs.field(factory=dict)

    def poll(self, now: float) -> None:
        """Collect the results of the children, and start new ones. It never waits.

        Raises:
            OSError: the system has no room for another process.
        """
        for pod, (process, child) in list(self._children.items()):
            if (result := child.poll(now)) is not None:
                self._finish(pod, process, result, now)
            if child.has_ended:
                del self._children[pod]
        free_slots = MAX_NEW_CHILDREN - sum(
            now < child.started_at + SLOW_POD_TIME for _, child in self._children.values()
        )
        waiting = [(pod, process) for pod, process in self.pods.due(now) if pod not in self._children]
        for pod, process in waiting[: max(0, free_slots)]:
            self._children[pod] = process, Child.start(partial(self.serve, pod, process), now)
        self.events.poll(now)

    def _finish(self, pod: str, process: str, result: ChildResult, now: float) -> None:
        outcome = Outcome.FAILED if result.failed else Outcome(result.text)
        self.pods.finish(pod, process, outcome, now)
        if outcome is Outcome.INSTALLED:
            logger.info("the connections of a pod are captured", extra={"pod": pod})
        elif outcome is Outcome.FAILED:
            logger.warning("the connections of a pod cannot be captured", extra={"pod": pod, "error": result.text})
            self.events.add(pod, result.text, now)


def _pod_of(process: str) -> str:
    """Return the UID of the pod of a meshd process, or "". These two files never block, and have a small size."""
    try:
        # The ID may pass to another process between the two reads. ``serve_process`` checks the pod again.
        if _read_file(f"{PROCESSES}/{process}/comm") != b"meshd\n":
            return ""
        return find_pod(_read_file(f"{PROCESSES}/{process}/cgroup"))
    except OSError:
        return ""


def _last_process_id() -> str:
    """Return the ID of the newest process or thread, or "". A kernel that does not tell it has 0 in this place."""
    try:
        return _read_file(f"{PROCESSES}/loadavg").decode().rpartition(" ")[2].strip().removeprefix("0")
    except OSError:
        return ""


@contextlib.contextmanager
def _open_descriptor(path: Path | str, directory: int | None = None) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY, dir_fd=directory)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _read_file(name: str, directory: int | None = None) -> bytes:
    descriptor = os.open(name, os.O_RDONLY, dir_fd=directory)
    try:
        return os.read(descriptor, MAX_COMMAND_LINE_SIZE)
    finally:
        os.close(descriptor)


def _node_networks() -> frozenset[int]:
    """Return the network namespaces of this process and of the node's first process.

    Raises:
        StartError: this process lacks the rights or the view of a node.
    """
    Machine().check()
    hint = "run it with hostPID and the securityContext of the DaemonSet in the Helm chart"
    if os.getpid() == 1:
        raise StartError(f"this process cannot see the node's processes: {hint}")
    try:
        with _open_descriptor(PROCESSES / "self/ns/net") as network:
            enter_network(network)
        return frozenset((PROCESSES / each / "ns/net").stat().st_ino for each in ("self", "1"))
    except OSError as error:
        raise StartError(
            f"this process cannot enter the pods' network namespaces ({error.strerror}): {hint}"
        ) from error


def run(parse: FlagParser, create_event: Callable[[str, str], str]) -> NoReturn:
    """Serve the pods of this node until a signal ends the process. An interrupted installation is repeated later.

    Raises:
        StartError: this process lacks the rights or the view of a node.
    """
    capture = NodeCapture(partial(serve_process, parse, _node_networks()), EventQueue(create_event))
    schedule = ProcessSchedule()
    limit_exit_wait()
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))
    logger.info("this node captures the connections of its pods with a sidecar")
    while True:
        now, pause = time.monotonic(), SCAN_INTERVAL  # noqa: TID251 - this program does not use Trio
        if schedule.needs_list(_last_process_id(), now):
            processes = set(filter(str.isdigit, os.listdir(PROCESSES)))  # noqa: PTH208 - paths cost more
            schedule.update(processes, now)
            capture.pods.forget_others(processes, now)
        for process in schedule.due(now):
            if pod := _pod_of(process):
                capture.pods.add(pod, process)
        try:
            capture.poll(now)
        except OSError as error:
            logger.warning("a child process cannot be started", extra={"error": str(error)})
            pause = SLOW_POD_TIME
        with contextlib.suppress(OSError):
            ALIVE_FILE.touch()
        time.sleep(pause)  # noqa: TID251
