"""The messages between the control plane and a node agent that watches a Docker engine. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from enum import StrEnum
from itertools import islice

import attrs

from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, MAX_SITES, write
from meshd.protocol.messages.validators import at_most
from meshd.units import KIB

MAX_REPORTED_PROBLEMS = 32
MAX_REPORTED_OUTSIDERS = 128
"""For further containers outside the mesh, `meshd check` shows only the address."""
MAX_REPORTED_CONTAINERS = 256
"""The names in one report of an agent. With more containers, only `meshd forget` removes their silent proxies."""
MAX_REPORTED_PORTS = 8
MAX_NAME_LENGTH = 253
REPORT_INTERVAL = 10.0
"""Seconds between two reports of an agent."""
MAX_PERMISSIVE_PORTS = 128
"""Of one workload. Each port has filter chains of its own."""
PERMISSIVE_PORTS = "meshd.dev/permissive-ports"
"""The label of a container with the ports that also accept callers without mutual TLS."""
ALL_PERMISSIVE = f"{PERMISSIVE_PORTS}.all", "true"
"""The label of a proxy for the value ``*``."""
BEHIND_PASSWORD = "meshd.dev/behind-password", "true"
"""The label of a proxy whose container a ``meshd.dev/password`` protects."""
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


class ContainerCondition(StrEnum):
    """Why a container does not serve."""

    FAILED = "failed"
    """It has exited with an error, and nobody has stopped it."""
    RESTARTING = "restarting"
    """It fails repeatedly, and Docker starts it again."""
    UNREACHABLE = "unreachable"
    """It listens only on loopback, although its image or its labels say that it serves."""
    STOPPED = "stopped"
    """A user or Compose has stopped it."""
    EXITED = "exited"
    """It has exited with 0, or the agent does not know whether somebody has stopped it."""
    LOOPBACK = "loopback"
    """It listens only on loopback, and may be a worker with a port for debugging."""
    RESTARTED = "restarted"
    """Docker has restarted it, and it does not fail repeatedly."""


FAULTS = frozenset({ContainerCondition.FAILED, ContainerCondition.RESTARTING, ContainerCondition.UNREACHABLE})


@attrs.frozen
class ContainerStatus:
    """A container of a service that does not serve, or that Docker has restarted."""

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
    """Its last exit in seconds since the epoch; 0 if it is unknown."""
    is_running: bool = False


@attrs.frozen
class EngineReport:
    """The state of an engine's labelled containers, for ``meshd check``."""

    captured: int = 0
    errors: tuple[str, ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_PROBLEMS))
    """Containers that are not in the mesh, and problems of the whole engine."""
    warnings: tuple[str, ...] = attrs.field(default=(), validator=at_most(MAX_REPORTED_PROBLEMS))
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


def fit_report(report: EngineReport) -> EngineReport:
    """Shorten a report to the size of a message. The services decide the owners of hosts, so they stay the longest."""
    short = attrs.evolve(report, outsiders=(), notes=(), errors=report.errors[:4], warnings=report.warnings[:4])
    short = attrs.evolve(short, statuses=report.statuses[:4])
    warning = (
        "the agent cannot report so many services, so the owners of hosts are not updated: remove unused containers"
    )
    incomplete = attrs.evolve(short, services=None, warnings=(warning, *short.warnings))
    for each in (report, attrs.evolve(report, outsiders=()), short, incomplete):
        if len(write(each)) <= MAX_MESSAGE_SIZE:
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
