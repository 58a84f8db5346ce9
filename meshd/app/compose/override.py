"""Decides the labels and the closed networks of a project, and writes them as an override file. Pure.

The result does not depend on whether the project already has it, so the command can run again.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.app.compose.project import Network, PortRange, Project, Service, join_ranges, parse_ports
from meshd.app.compose.tcp import ALL_PORTS, find_calls
from meshd.app.compose.udp import DNS, find_flows, services_by_host, udp_ports
from meshd.capture.docker import containers
from meshd.capture.docker.containers import (
    EXCLUDED_INBOUND,
    EXCLUDED_OUTBOUND,
    ICC_OPTION,
    INJECT,
    OPENED_BY_AGENT,
    ROLE,
    SANDBOX_RUNTIMES,
    SERVICE,
)
from meshd.capture.docker.messages import PROXY_PORTS
from meshd.capture.docker.problems import READY_SERVICE
from meshd.config.yaml.scalars import WORDS
from meshd.protocol.messages.docker import MAX_PERMISSIVE_PORTS, PERMISSIVE_PORTS
from meshd.text import first_names, printable

HEADER: Final = (
    "# This file adds the project to the mesh. `meshd compose` has printed it.",
    "# Print it again after an update of the project, and keep your own changes in another file.",
)
TOO_MANY_PORTS: Final = (
    f"publishes more than {MAX_PERMISSIVE_PORTS} ports, so STRICT refuses its visitors: "
    "give it a PeerAuthentication with the mode PERMISSIVE"
)


class Exemption(NamedTuple):
    """Ports that need a label."""

    label: str
    ports: PortRange
    reason: str


@attrs.frozen
class Override:
    """The result for a project."""

    text: str
    warnings: tuple[str, ...]
    """What the file cannot do for a service, with the reason."""


def make_override(project: Project) -> Override:
    """The override file.

    Raises:
        ConfigError: a label of the project has invalid ports.
    """
    services = [each for each in project.services.values() if ROLE not in each.labels and each.name != READY_SERVICE]
    owners = _find_network_owners(project)
    outside = {each.name: reason for each in services if (reason := _reason_outside(each, owners[each.name]))}
    members = {each.name: each for each in services if each.name not in outside and owners[each.name] is each}
    exemptions: defaultdict[str, list[Exemption]] = defaultdict(list)
    for service, exemption in _find_exemptions(project):
        if owner := owners[service.name]:
            exemptions[owner.name].append(exemption)
    calls = [each for each in _find_outside_calls(project, outside, owners) if each[0] in members]
    for name, exemption in calls:
        exemptions[name].append(exemption)
    names = _distinct_names(members.values())

    lines = [*HEADER, *([f'version: "{project.version}"'] if project.version else [])]
    lines.append("services:" if members else "services: {}")
    for service in services:
        if service.name in outside:
            lines.append(_comment(1, f"{service.name} stays outside the mesh: {outside[service.name]}."))
        elif service.name in members:
            lines += _service_lines(service, exemptions[service.name], names.get(service.name, ""))
            if READY_SERVICE in project.services:
                lines.append(f"    depends_on: [{READY_SERVICE}]")
        elif owner := owners[service.name]:
            lines.append(_comment(1, f"{service.name} uses the network of {owner.name}, and so its sidecar."))
    lines += _network_lines(project.networks, sorted({name for each in members.values() for name in each.networks}))
    warnings = [f"{name} stays outside the mesh: {reason}" for name, reason in outside.items()]
    warnings += [f"{name} {TOO_MANY_PORTS}" for name, each in members.items() if _has_too_many_ports(each)]
    opened = {name for name in members if _opens_all_ports(exemptions[name])}
    warnings += [
        f"{name} accepts callers without mutual TLS at {'all ports' if name in opened else each.ports}: {each.reason}"
        for name, each in calls
    ]
    return Override("\n".join(lines) + "\n", tuple(map(printable, warnings)))


def _find_network_owners(project: Project) -> dict[str, Service | None]:
    """The service whose network each service uses; None for a container of another project."""
    modes = {f"service:{each.name}": each for each in project.services.values()}
    modes |= {f"container:{each.container_name}": each for each in project.services.values()}
    owners: dict[str, Service | None] = {}
    for first in project.services.values():
        chain: list[str] = []
        service: Service | None = first
        while service and service.name not in owners and service.network_mode.startswith(("service:", "container:")):
            # This entry ends a cycle.
            owners[service.name] = None
            chain.append(service.name)
            service = modes.get(service.network_mode)
        owners.update(dict.fromkeys(chain, service and owners.setdefault(service.name, service)))
    return owners


def _reason_outside(service: Service, owner: Service | None) -> str:
    """Why a service gets no sidecar, or ""."""
    if owner is None:
        return "it uses the network of a container outside this project, which needs the label instead"
    if owner is not service:
        return f"it uses the network of {owner.name}" if _reason_outside(owner, owner) else ""
    if service.has_provider or service.network_mode == "none":
        return "it has no container" if service.has_provider else "it has no network"
    ports = (each for each in (*service.published, *service.exposed) if each.protocol == "tcp")
    # A user who has set the label overrules the guesses.
    is_chosen = containers.is_labelled(service.labels)
    reasons = {
        "it uses the network of the machine": service.network_mode == "host",
        f"its label {INJECT} says so": INJECT in service.labels and not is_chosen,
        "its runtime bypasses a sidecar": any(each in service.runtime for each in SANDBOX_RUNTIMES),
        "it forwards packets, as a VPN does": service.is_router and not is_chosen,
        f"a sidecar needs its ports from {PROXY_PORTS[0]} to {PROXY_PORTS[-1]}": not is_chosen
        and any(each.first <= PROXY_PORTS[-1] and each.last >= PROXY_PORTS[0] for each in ports),
    }
    reason = next((reason for reason, applies in reasons.items() if applies), "")
    return reason and f"{reason}. Under STRICT, it reaches only published ports and the services that its settings name"


def _find_exemptions(project: Project) -> Iterator[tuple[Service, Exemption]]:
    for service in project.services.values():
        yield from ((service, each) for each in _published_exemptions(service))
        for ports in udp_ports(service.exposed):
            yield service, Exemption(EXCLUDED_INBOUND, ports, "it is exposed, and a sidecar handles only TCP")
    for sender, receiver, ports, setting in find_flows(project):
        if receiver is sender:
            yield sender, Exemption(EXCLUDED_INBOUND, ports, f"{setting} shows that it listens there")
            continue
        # All containers may send DNS queries.
        if ports != DNS:
            target = receiver.name if receiver else "another host"
            yield sender, Exemption(EXCLUDED_OUTBOUND, ports, f"{setting} shows that it sends to {target}")
        if receiver:
            yield receiver, Exemption(EXCLUDED_INBOUND, ports, "another service of the project sends to it")


def _find_outside_calls(
    project: Project, outside: Iterable[str], owners: Mapping[str, Service | None]
) -> Iterator[tuple[str, Exemption]]:
    by_host = services_by_host(project)
    for name in outside:
        for receiver, ports in find_calls(project.services[name], owner, by_host) if (owner := owners[name]) else ():
            hint = ". To open only one port, name it in `expose`" if ports == ALL_PORTS else ""
            yield receiver.name, Exemption(PERMISSIVE_PORTS, ports, f"{name} calls it from outside the mesh{hint}")


def _published_exemptions(service: Service) -> Iterator[Exemption]:
    for ports in udp_ports(service.published):
        yield Exemption(EXCLUDED_INBOUND, ports, "it is published, and a sidecar handles only TCP")
    if not _has_too_many_ports(service):
        for ports in _published_tcp(service):
            yield Exemption(PERMISSIVE_PORTS, ports, "it is published, and STRICT would refuse its visitors")


def _published_tcp(service: Service) -> list[PortRange]:
    return join_ranges(each._replace(protocol="") for each in service.published if each.protocol == "tcp")


def _has_too_many_ports(service: Service) -> bool:
    return _count_ports(_published_tcp(service)) > MAX_PERMISSIVE_PORTS


def _opens_all_ports(exemptions: Iterable[Exemption]) -> bool:
    ranges = join_ranges(each.ports for each in exemptions if each.label == PERMISSIVE_PORTS)
    return _count_ports(ranges) > MAX_PERMISSIVE_PORTS


def _count_ports(ranges: Iterable[PortRange]) -> int:
    return sum(each.last - each.first + 1 for each in ranges)


def _distinct_names(members: Iterable[Service]) -> dict[str, str]:
    """New names for the services whose name in the mesh would be invalid, or that of another service."""
    names = {each.name: containers.default_name(each.name) for each in members}
    counts = Counter(names.values())
    return {
        name: f"{short[:54] or 'service'}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
        for name, short in names.items()
        if not 0 < len(short) < 64 or (counts[short] > 1 and short != name)
    }


def _service_lines(service: Service, exemptions: Sequence[Exemption], new_name: str) -> Iterator[str]:
    yield f"  {_key(service.name)}:"
    if service.network_mode:
        yield _comment(2, "Its network is not one of the project, and stays open until the agent runs.")
    if _has_too_many_ports(service):
        yield _comment(2, f"It {TOO_MANY_PORTS}.")
    yield "    labels:"
    yield f'      {INJECT}: "true"'
    if new_name and service.labels.get(SERVICE, new_name) == new_name:
        yield _comment(3, "A name in the mesh must be unique, and has at most 63 of a-z, 0-9 and '-'.")
        yield f'      {SERVICE}: "{new_name}"'
    for label in (PERMISSIVE_PORTS, EXCLUDED_INBOUND, EXCLUDED_OUTBOUND):
        yield from _port_label_lines(service, label, [each for each in exemptions if each.label == label])


def _port_label_lines(service: Service, label: str, exemptions: Sequence[Exemption]) -> Iterator[str]:
    """The label replaces that of the project, so it repeats those ports."""
    if not exemptions:
        return
    reasons: dict[PortRange, str] = {}
    for each in exemptions:
        reasons.setdefault(each.ports, each.reason)
    needed = join_ranges(reasons)
    items = service.labels.get(label, "").replace(",", " ").split()
    path, is_permissive = f"services.{service.name}.labels.{label}", label == PERMISSIVE_PORTS
    labelled = join_ranges(ALL_PORTS if is_permissive and each == "*" else parse_ports(each, path) for each in items)
    if _opens_all_ports(exemptions):
        needed = [ALL_PORTS]
    wanted = join_ranges((*needed, *labelled))
    by_reason: defaultdict[str, list[PortRange]] = defaultdict(list)
    for ports, reason in reasons.items():
        by_reason[reason].append(ports)
    if further := set(wanted) - set(needed):
        by_reason["the project already has it in this label"] = list(further)
    for reason, ranges in by_reason.items():
        yield _comment(3, f"{first_names(map(str, join_ranges(ranges)), limit=8)}: {reason}.")
    value = "*" if is_permissive and wanted == [ALL_PORTS] else ",".join(map(str, wanted))
    yield f'      {label}: "{value}"'


def _network_lines(networks: Mapping[str, Network], used: Sequence[str]) -> Iterator[str]:
    reasons = {name: _reason_unchanged(networks.get(name, Network())) for name in used}
    if not all(reasons.values()):
        yield "# Docker keeps the containers of these networks apart until the agent has captured them."
        yield "networks:"
    for name, reason in reasons.items():
        if reason:
            yield _comment(0 if all(reasons.values()) else 1, f"The network {name} stays as it is: {reason}.")
        else:
            yield f"  {_key(name)}:"
            yield f'    driver_opts: {{{ICC_OPTION}: "false"}}'
            yield f'    labels: {{{OPENED_BY_AGENT}: "true"}}'


def _reason_unchanged(network: Network) -> str:
    if network.is_external:
        return f"it is external. Create it with `--opt {ICC_OPTION}=false --label {OPENED_BY_AGENT}=true`"
    if network.driver != "bridge":
        return "Docker can close only a bridge"
    is_closed = containers.is_closed_network(network.options)
    if OPENED_BY_AGENT in network.labels and ICC_OPTION in network.options and not is_closed:
        return "the project keeps it open"
    if OPENED_BY_AGENT not in network.labels and is_closed:
        return "the project keeps its containers apart, so the agent must not open it"
    return ""


def _comment(depth: int, text: str) -> str:
    return f"{'  ' * depth}# {printable(text)}"


def _key(name: str) -> str:
    """Compose replaces no variables in keys."""
    if re.fullmatch(r"[A-Za-z][A-Za-z0-9._-]*", name) and name not in WORDS:
        return name
    return printable(json.dumps(name, ensure_ascii=False))
