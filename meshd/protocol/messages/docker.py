"""The messages between the control plane and a node agent that watches a Docker engine. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Sequence
from enum import StrEnum
from functools import cached_property
from itertools import islice

import attrs

from meshd.protocol.messages.proxy import MAX_SITES, write
from meshd.protocol.messages.validators import at_most
from meshd.units import KIB, MIB

MAX_REPORTED_PROBLEMS = 32
MAX_REPORTED_OUTSIDERS = 128
"""For further containers outside the mesh, `meshd check` shows only the address."""
MAX_REPORTED_CONTAINERS = 256
"""The names in one report of an agent. With more containers, only `meshd forget` removes their silent proxies."""
MAX_STATUSES = 2048
"""The containers of one machine. A bridge of Linux has room for 1,023."""
MAX_REPORT_SIZE = 2 * MIB
"""Enough for that many containers if each has a reason of the maximum length."""
MAX_PROBLEM_LENGTH = 400
MAX_CONTAINER_PROBLEMS = 8
MAX_REPORTED_CRASHES = 8
"""Of one container. An agent reports each crash at once, so the control plane has the earlier ones."""
MAX_REPORTED_PORTS = 8
MAX_NAME_LENGTH = 253
REPORT_PATH = "/v1/node/containers"
REPORT_INTERVAL = 10.0
"""Seconds between two reports of an agent."""
ROUTES_PATH = "/v1/node/routes"
ROUTES_WAIT = 10.0
"""Seconds after which a request for changed routes gets the status 204. An agent waits 15 s for any response."""
MAX_PERMISSIVE_PORTS = 128
"""Of one workload. Each port has filter chains of its own."""
TUNNEL_MACHINE = "meshd.dev/tunnel-machine"
"""The label of sidecars with tunnels that names their machine. They call each other directly."""
PERMISSIVE_PORTS = "meshd.dev/permissive-ports"
"""The label of a container with the ports that also accept callers without mutual TLS."""
ALL_PERMISSIVE = f"{PERMISSIVE_PORTS}.all", "true"
"""The label of a proxy for the value ``*``."""
BEHIND_PASSWORD = "meshd.dev/behind-password", "true"
"""The label of a proxy whose container a ``meshd.dev/password`` protects."""
DOCKER_GATEWAY = "meshd.dev/docker-gateway", "true"
"""The label of a gateway that a node agent has started. Docker publishes only its ports for HTTP and HTTPS."""
_PERMISSIVE_RANGE = re.compile(rf"{re.escape(PERMISSIVE_PORTS)}\.([0-9]{{1,5}})-([0-9]{{1,5}})")


@attrs.frozen
class ProxyTokenRequest:
    """A request for the join token of a container's proxy."""

    namespace: str = attrs.field(validator=at_most(253))
    service_account: str = attrs.field(validator=at_most(253))
    container: str = attrs.field(validator=at_most(253))
    """Its name, for the audit log."""
    sites: tuple[str, ...] = attrs.field(default=(), validator=at_most(MAX_SITES))
    """The hosts that its label publishes."""


@attrs.frozen(order=True)
class ContainerService:
    """A service that has a container, also a stopped one."""

    namespace: str = attrs.field(validator=at_most(63))
    name: str = attrs.field(validator=at_most(63))
    sites: tuple[str, ...] = attrs.field(default=(), validator=at_most(MAX_SITES))
    is_running: bool = True
    password: str = attrs.field(default="", repr=False, validator=at_most(4 * KIB))
    """The label ``meshd.dev/password``, as in ``Registration``."""


@attrs.frozen
class GatewayRoutes:
    """What the resources of the store need from the gateway of a Docker machine."""

    services: tuple[str, ...] = ()
    """The full names of the services that it calls, and their service accounts in the same form."""
    needs_gateway: bool = False
    """Whether the machine of the control plane must run one, even if no container has a host."""

    @property
    def version(self) -> str:
        """A digest of the content."""
        return hashlib.sha256(write(self)).hexdigest()[:16]


class ContainerCondition(StrEnum):
    """What a container does now."""

    RUNNING = "running"
    CREATED = "created"
    """Nobody has started it yet."""
    NOT_STARTED = "not_started"
    """Docker cannot start it, or Compose waits for a dependency that has failed."""
    UNHEALTHY = "unhealthy"
    """Its health check fails, or has only failed for too long after its start."""
    FAILED = "failed"
    """It has exited with an error, and nobody has stopped it."""
    RESTARTING = "restarting"
    """It fails repeatedly, and Docker starts it again."""
    UNREACHABLE = "unreachable"
    """It listens only on loopback, although its image or its labels say that it serves."""
    PAUSED = "paused"
    STOPPED = "stopped"
    """A user or Compose has stopped it."""
    EXITED = "exited"
    """It has exited with 0, or the agent does not know whether somebody has stopped it."""
    LOOPBACK = "loopback"
    """It listens only on loopback, and may be a worker with a port for debugging."""
    RESTARTED = "restarted"
    """Docker has restarted it or is about to, and it does not fail repeatedly."""
    OUTSIDE = "outside"
    """It runs, and asks for no sidecar of its own. It is reported only because of its labels."""


FAULTS = frozenset(
    {
        ContainerCondition.NOT_STARTED,
        ContainerCondition.UNHEALTHY,
        ContainerCondition.FAILED,
        ContainerCondition.RESTARTING,
        ContainerCondition.UNREACHABLE,
    }
)


def _shorten(text: str) -> str:
    return text[:MAX_PROBLEM_LENGTH]


@attrs.frozen
class ContainerProblem:
    """Something that the agent has found in the labels, the ports or the sidecar of a container."""

    text: str = attrs.field(validator=at_most(MAX_PROBLEM_LENGTH), converter=_shorten)
    """It ends with the fix."""
    is_error: bool = False
    is_fatal: bool = False
    """Whether the container cannot serve in the mesh because of this error."""


@attrs.frozen
class ContainerCrash:
    """An exit that nobody has asked for, with an error or with a restart by Docker."""

    at: float
    exit_code: int
    """Also 0 if the agent has not seen the exit, because a new start clears the code."""
    is_out_of_memory: bool = False


@attrs.frozen
class ContainerStatus:
    """A container of a service. Times are seconds since the epoch, and 0 if they are unknown."""

    host: str = attrs.field(validator=at_most(253))
    """The full name of its service."""
    name: str = attrs.field(validator=at_most(MAX_NAME_LENGTH))
    condition: str = attrs.field(validator=at_most(32))
    """A ``ContainerCondition``. A newer agent may know others."""
    exit_code: int = 0
    is_out_of_memory: bool = False
    restarts: int = 0
    """Docker's count, which has only those of its restart policy."""
    ports: tuple[int, ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_PORTS))
    """Its ports on loopback."""
    finished: int = 0
    """Its last exit."""
    is_running: bool = False
    created: int = 0
    """A container that is created again has the same name, and a later time."""
    started: int = 0
    reason: str = attrs.field(default="", validator=at_most(MAX_PROBLEM_LENGTH))
    """Why it has not started, or why its health check has not succeeded. Secrets are masked."""
    crashes: tuple[ContainerCrash, ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_CRASHES))
    """The oldest first."""
    problems: tuple[ContainerProblem, ...] = attrs.field(default=(), validator=at_most(MAX_CONTAINER_PROBLEMS))
    """The most serious first."""
    build_labels: tuple[tuple[str, str], ...] = attrs.field(default=(), validator=at_most(8))
    """Those of ``messages/builds.py``, while it has no sidecar that registers them."""


@attrs.frozen
class EngineReport:
    """The state of an engine's labelled containers, for ``meshd check``."""

    captured: int = 0
    errors: tuple[str, ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_PROBLEMS))
    """Problems of the whole engine, and of containers without a service. ``problem_lines`` follow them."""
    warnings: tuple[str, ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_PROBLEMS))
    """Limits of the capture, in the same way."""
    containers: tuple[str, ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_CONTAINERS))
    """The names of the containers that should have a proxy now, if ``is_complete``."""
    is_complete: bool = False
    notes: tuple[str, ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_PROBLEMS))
    """Limits on which no policy depends."""
    outsiders: tuple[tuple[str, str], ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_OUTSIDERS))
    """The addresses of the containers outside the mesh, each with its name."""
    services: tuple[ContainerService, ...] | None = None
    """None if the agent does not know all of them, or they do not fit into a message."""
    statuses: tuple[ContainerStatus, ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_PROBLEMS))
    """Those with a fault come first."""
    more_statuses: tuple[ContainerStatus, ...] = attrs.field(default=(), validator=at_most(MAX_STATUSES))
    """Those for which ``statuses`` has no room."""
    omitted: int = 0
    """The number of containers whose statuses do not fit into the report."""
    routes: str = attrs.field(default="", validator=at_most(64))
    """The last ``GatewayRoutes.version`` for which the agent has done all that it can; "" if it asks for none."""

    @cached_property
    def all_statuses(self) -> tuple[ContainerStatus, ...]:
        return self.statuses + self.more_statuses

    def with_statuses(self, statuses: Sequence[ContainerStatus], limit: int = MAX_STATUSES) -> EngineReport:
        """Return the report with the first of these statuses, and the number of the others."""
        kept = tuple(statuses[:limit])
        first, more = kept[:MAX_REPORTED_PROBLEMS], kept[MAX_REPORTED_PROBLEMS:]
        return attrs.evolve(self, statuses=first, more_statuses=more, omitted=self.omitted + len(statuses) - len(kept))


def problem_lines(statuses: Iterable[ContainerStatus], *, are_errors: bool) -> list[str]:
    """The errors or the warnings of containers, for the agent's log.

    A report repeats them in ``errors`` and ``warnings``, because the control plane ignores the statuses of a machine
    whose containers may not join the mesh.
    """
    problems = ((status.name, problem) for status in statuses for problem in status.problems)
    return [f"{name}: {each.text}"[:MAX_PROBLEM_LENGTH] for name, each in problems if each.is_error == are_errors]


def fit_report(report: EngineReport, size: int = MAX_REPORT_SIZE) -> EngineReport:
    """Shorten a report to a size. The services decide the owners of hosts, so they stay the longest."""
    if len(write(report)) <= size:
        return report
    short = attrs.evolve(report, outsiders=())
    while len(write(short)) > size and len(statuses := short.all_statuses) > 4:
        short = short.with_statuses(statuses, len(statuses) // 2)
    shorter = attrs.evolve(short, notes=(), errors=report.errors[:4], warnings=report.warnings[:4])
    warning = (
        "the agent cannot report so many services, so the owners of hosts are not updated: remove unused containers"
    )
    incomplete = attrs.evolve(shorter, services=None, warnings=(warning, *shorter.warnings))
    for each in (short, shorter, incomplete):
        if len(write(each)) <= size:
            return each
    return attrs.evolve(incomplete, containers=(), is_complete=False)


def service_address(host: str) -> str:
    """The virtual address of a service of containers, in 241.0.0.0/8.

    With an address of its own, the service gets only the connections for it. Other containers may use the same port.
    """
    first, second, third = hashlib.sha256(host.encode()).digest()[:3]
    return f"241.{first}.{second}.{third % 254 + 1}"


def permissive_label(ports: range) -> tuple[str, str]:
    """The label of a proxy for one item of ``PERMISSIVE_PORTS``. The value of such a label cannot be a list."""
    return f"{PERMISSIVE_PORTS}.{ports[0]}-{ports[-1]}", "true"


def permissive_ports(labels: Iterable[tuple[str, str]]) -> frozenset[int]:
    """The ports in the results of ``permissive_label``."""
    ranges = filter(None, (_PERMISSIVE_RANGE.fullmatch(name) for name, value in labels if value == "true"))
    ports = (port for each in ranges for port in range(max(1, int(each[1])), min(65535, int(each[2])) + 1))
    return frozenset(islice(ports, MAX_PERMISSIVE_PORTS))
