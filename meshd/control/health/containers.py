"""Explains why containers do not serve, from the reports of the agents of Docker machines. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from meshd.config.model.findings import SERVICE_GONE
from meshd.config.model.hosts import namespace_of
from meshd.control.health.lines import report
from meshd.protocol.messages.docker import ContainerCondition, ContainerStatus
from meshd.protocol.messages.health import OK, PROXIES, WARNING, Line
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.proxy import GoneContainer
from meshd.text import format_count, mask_unprintable

LOG_HINT: Final = "`docker logs NAME` on that machine shows a container's output"


def check_containers(machine: str, statuses: Sequence[ContainerStatus]) -> Iterator[Line]:
    """Yield the note about the containers of one machine. Their faults are listed by service (``incidents/faults.py``)."""
    details = [describe_container(status) for status in statuses if status.condition == ContainerCondition.LOOPBACK]
    yield from report(PROXIES, OK, f"Docker on {machine}: some containers accept no calls of others", details, "")


def find_gone_containers(
    statuses: Mapping[str, Iterable[ContainerStatus]], gone: Collection[str]
) -> Iterator[GoneContainer]:
    """Yield the containers of the services without a proxy. ``statuses`` has machines as keys."""
    for machine, of_machine in sorted(statuses.items()):
        for status in of_machine:
            if status.host in gone and (description := describe_container(status)):
                yield GoneContainer(status.host, machine, description)


def check_gone_containers(containers: Sequence[GoneContainer]) -> Iterator[Line]:
    """Yield the line about the services that have no proxy because of their containers."""
    services = format_count(len({container.host for container in containers}), "service")
    details = [f"{container.host}: on {container.machine}, {container.description}" for container in containers]
    hint = f"{LOG_HINT}; start it again, or remove the service with `meshd forget NAME`"
    yield from report(PROXIES, WARNING, f"{services} without a working container: calls fail", details, hint)


def without_explained_services(findings: Iterable[FindingRow], hosts: Iterable[str]) -> list[FindingRow]:
    """Leave out the findings that advise starting a sidecar for these services. Another line says why they have none."""
    origins = {f"Service {namespace_of(host)}/{host.partition('.')[0]}" for host in hosts}
    return [finding for finding in findings if not (finding.code == SERVICE_GONE and finding.origin in origins)]


def describe_container(status: ContainerStatus) -> str:
    """A sentence about a container; "" if it runs, and for a condition of a newer agent."""
    name = mask_unprintable(status.name)
    code = f"code {status.exit_code}"
    if status.is_out_of_memory:
        code += " (out of memory)"
    restarts = format_count(status.restarts, "restart")
    match status.condition:
        case ContainerCondition.FAILED | ContainerCondition.EXITED if status.restarts:
            return f"{name} has exited with {code}, after {restarts}"
        case ContainerCondition.FAILED | ContainerCondition.EXITED:
            return f"{name} has exited with {code}"
        case ContainerCondition.STOPPED:
            return f"{name} was stopped"
        case ContainerCondition.RESTARTING:
            return f"{name} has had {restarts}, and last exited with {code}"
        case ContainerCondition.UNREACHABLE | ContainerCondition.LOOPBACK:
            ports = ", ".join(map(str, status.ports))
            return f"{name} listens only on loopback (127.0.0.1 or ::1), at port {ports}"
    return ""
