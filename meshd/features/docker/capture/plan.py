"""Computes the wanted sidecars, gateway and rules from what the engine and the kernel report. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.features.docker.capture import containers, names, rules
from meshd.features.docker.capture.containers import (
    AGENT_LABEL,
    COMPOSE_NUMBER,
    COMPOSE_ONE_OFF,
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    HOST,
    INJECT,
    OPENED_BY_AGENT,
    OWNER,
    ROLE,
    SHARED_ROLE,
    Bridge,
    Container,
    ContainerWorkload,
    Summary,
    name_of,
)
from meshd.features.docker.capture.names import NameHistory
from meshd.features.docker.capture.rules import Hold
from meshd.protocol.messages.docker import ContainerService
from meshd.units import SECONDS

SERVER_PROJECT: Final = "meshd"
"""The Compose project of the mesh for all projects. It keeps them although an upgrade makes its agent the newest."""
PROXY_START_TIMEOUT: Final = 120 * SECONDS


@attrs.frozen(kw_only=True)
class Interface:
    """A network interface of the machine."""

    name: str
    index: int = 0
    bridge: str = ""
    """The bridge of which it is a port; "" if it has none yet."""
    hardware_address: str = ""

    @property
    def is_virtual(self) -> bool:
        """Whether it leads to a container."""
        return self.name.startswith("veth")


@attrs.frozen(kw_only=True, slots=False)
class EngineState:
    """What the engine reports to one agent."""

    project: str | None
    """The Compose project of the agent; None if it does not run in a container."""
    summaries: Sequence[Summary] = ()
    """All containers, also the stopped ones, the oldest first."""
    networks: Sequence[Summary] = ()
    details: Mapping[str, Container | None] = attrs.field(factory=dict)
    """The candidates that the engine has described in time, by ID. None: it no longer exists."""

    @cached_property
    def agents(self) -> list[str]:
        """The Compose projects that have an agent: that of the server, and then the oldest first."""
        labels = (each["Labels"] for each in self.summaries)
        projects = (each.get(COMPOSE_PROJECT, "") for each in labels if each.get(ROLE) == "agent")
        return sorted(projects, key=lambda each: each != SERVER_PROJECT)

    @cached_property
    def _services(self) -> set[str]:
        return {_service_of(each["Labels"]) for each in self.summaries if containers.is_labelled(each["Labels"])}

    def is_responsible(self, labels: Mapping[str, str]) -> bool:
        """Whether a container or network with these labels belongs to this agent, and not to another one."""
        return containers.is_owner(labels.get(COMPOSE_PROJECT, ""), self.agents, self.project)

    def is_candidate(self, labels: Mapping[str, str]) -> bool:
        """Whether a container with these labels may need a sidecar from this agent."""
        may_be_hook = COMPOSE_SERVICE in labels and {INJECT, ROLE, COMPOSE_NUMBER}.isdisjoint(labels)
        is_wanted = containers.is_labelled(labels) or (may_be_hook and _service_of(labels) in self._services)
        return is_wanted and self.is_responsible(labels)

    @cached_property
    def candidates(self) -> list[Summary]:
        """The containers whose details the plan needs."""
        return [each for each in self.summaries if self.is_candidate(each["Labels"])]


@attrs.frozen(kw_only=True)
class Plan:
    """The wanted state. The keys are IDs of containers."""

    members: Mapping[str, Container] = attrs.field(factory=dict)
    """The containers that must be captured or closed, also the stopped ones."""
    sidecars: Mapping[str, ContainerWorkload] = attrs.field(factory=dict)
    refused: Mapping[str, str] = attrs.field(factory=dict)
    """Why a running member gets no sidecar."""
    hosts: Mapping[str, str] = attrs.field(factory=dict)
    """The services of the members. Some have none, such as those of ``docker compose run``."""
    undecided: Sequence[Summary] = ()
    """The candidates without details. Each new interface in their networks may be theirs."""
    needs_gateway: bool = False
    bridges: Mapping[str, Bridge] = attrs.field(factory=dict)
    """By the name of the network."""
    opened: frozenset[str] = frozenset()
    """The networks that this agent opens."""
    agents: frozenset[str] = frozenset()
    """The main chains of the agents whose rules and gateways stay."""
    history: NameHistory = NameHistory()
    services: tuple[ContainerService, ...] | None = None
    """None while a container is undecided."""

    def holds_others(self, project: str | None) -> bool:
        """Whether a member uses a network that outlasts this Compose project."""
        used = {name for each in self.members.values() for name in each.networks}
        return any(each.labels.get(COMPOSE_PROJECT) != project for name, each in self.bridges.items() if name in used)


@attrs.frozen
class Failure:
    """A running member that is not captured."""

    container: Container
    reason: str
    interfaces: frozenset[int] | None = frozenset()
    """The indexes of its interfaces on the machine; None if they are unknown."""


@attrs.frozen
class RemoveProxy:
    """A proxy has no container to serve, or its start was interrupted."""

    id: str


@attrs.frozen
class RemoveGateway:
    """The agent of a gateway no longer exists."""

    name: str


@attrs.frozen
class UnpauseProxy:
    """A proxy is paused, although its container runs."""

    id: str


@attrs.frozen
class RenameProxy:
    """The container of a sidecar has a new name."""

    id: str
    name: str


Repair = RemoveProxy | RemoveGateway | UnpauseProxy | RenameProxy


def make_plan(state: EngineState, history: NameHistory = NameHistory()) -> Plan:
    """The wanted sidecars and gateway. ``history`` is that of the last plan."""
    members = {each.id: each for each in _find_members(state)}
    undecided = [each for each in state.candidates if each["Id"] not in state.details]
    owners = names.find_owners(history, [each for each in state.candidates if containers.is_labelled(each["Labels"])])
    accepted, faulty, refused = [], [], {}
    for container in members.values():
        try:
            names.check_namespace(container, owners)
            accepted.append((container, containers.workload_of(container)))
        except ConfigError as error:
            faulty.append(container)
            if container.pid:
                refused[container.id] = str(error)
    protecting = {workload for _, workload in accepted if workload.password}
    accepted = [(container, containers.with_password_label(each, protecting)) for container, each in accepted]
    serving = [(container, each) for container, each in accepted if not container.is_one_off]
    services = {
        ContainerService(each.namespace, each.service, each.sites, bool(it.pid), each.password) for it, each in serving
    }
    # A container that was removed since the list must not count as one that has lost its label.
    inside = {*members, *(each["Id"] for each in state.candidates if state.details.get(each["Id"]) is None)}
    outsiders = [each for each in state.summaries if each["Id"] not in inside]
    services.update(_former_members(outsiders, history), _faulty_services(faulty, owners))
    found = {each["Name"]: Bridge.of(each, outsiders) for each in state.networks if each["Driver"] == "bridge"}
    bridges = {name: each for name, each in found.items() if rules.is_plain_name(each.interface)}
    managed = {name: each for name, each in bridges.items() if state.is_responsible(each.labels)}
    return Plan(
        members=members,
        sidecars={container.id: each for container, each in accepted if container.pid},
        refused=refused,
        hosts={container.id: each.host for container, each in serving} | dict(_faulty_hosts(faulty, owners)),
        undecided=undecided,
        needs_gateway=any(each["Labels"].get(HOST) for each in state.candidates),
        bridges=bridges,
        opened=frozenset(name for name, each in managed.items() if OPENED_BY_AGENT in each.labels),
        agents=frozenset(map(rules.chain_of, (None, state.project, *state.agents))),
        history=NameHistory(tuple(owners.values()), names.find_networks(history, serving)),
        services=None if undecided else tuple(sorted(services)),
    )


def _faulty_services(
    faulty: Iterable[Container], owners: Mapping[str, names.NamespaceOwner]
) -> Iterator[ContainerService]:
    """A service with a faulty label is not removed, or a copy of its project would get its visitors."""
    for container in (each for each in faulty if not each.is_one_off):
        with suppress(ConfigError):
            names.check_namespace(container, owners)
            yield containers.stopped_service(container)


def _faulty_hosts(faulty: Iterable[Container], owners: Mapping[str, names.NamespaceOwner]) -> Iterator[tuple[str, str]]:
    """A container that may not use its namespace must not count as a failure of another project's service."""
    for container in (each for each in faulty if not each.is_one_off):
        with suppress(ConfigError):
            names.check_namespace(container, owners)
            if host := containers.service_host_of(container):
                yield container.id, host


def _former_members(outsiders: Iterable[Summary], history: NameHistory) -> Iterator[ContainerService]:
    """A service that has only lost its label is not removed: calls to its names in the mesh fail until it is forgotten."""
    known = {each.name for each in history.services}
    for labels in (each["Labels"] for each in outsiders if COMPOSE_NUMBER in each["Labels"]):
        namespace, name = (containers.default_name(labels.get(each, "")) for each in (COMPOSE_PROJECT, COMPOSE_SERVICE))
        if f"{name}.{namespace}" in known:
            yield ContainerService(namespace, name, is_running=False)


def _service_of(labels: Mapping[str, str]) -> str:
    return f"{labels.get(COMPOSE_PROJECT)}/{labels.get(COMPOSE_SERVICE)}"


def _find_members(state: EngineState) -> Iterator[Container]:
    """The labelled containers, and those of their hooks ``pre_start``.

    A hook lacks the labels of its service, but has the volumes of its container. The labels for project and service
    prove nothing, because each image that Compose builds has them.
    """
    labelled = {each["Id"]: each["Labels"] for each in state.candidates if containers.is_labelled(each["Labels"])}
    for container in filter(None, (state.details.get(each["Id"]) for each in state.candidates)):
        parents = (labelled[each] for each in container.volumes_from if each in labelled)
        if container.id in labelled:
            yield container
        elif labels := next((each for each in parents if _service_of(each) == _service_of(container.labels)), None):
            yield attrs.evolve(container, labels={**labels, COMPOSE_ONE_OFF: "True"})


def wanted_hold(plan: Plan, interfaces: Sequence[Interface], failures: Sequence[Failure], before: Hold) -> Hold:
    """The rules after the members were captured. ``interfaces`` must be read before the plan."""

    def bridges_of(networks: Iterable[str]) -> frozenset[str]:
        wanted = set(networks)
        # Before its first start, a container has a network as the user wrote it, which may be the beginning of an ID.
        ids = tuple(wanted - plan.bridges.keys())
        return frozenset(
            each.interface for name, each in plan.bridges.items() if name in wanted or each.id.startswith(ids)
        )

    uncertain = bridges_of(name for each in plan.undecided for name in containers.networks_of(each))
    uncertain |= bridges_of(name for each in failures if each.interfaces is None for name in each.container.networks)
    closed = {index for each in failures for index in each.interfaces or ()}

    def is_known(interface: Interface) -> bool:
        is_uncertain = interface.bridge in uncertain if interface.bridge else bool(uncertain)
        return interface.name in before.released or not is_uncertain

    used = bridges_of(name for each in plan.members.values() for name in each.networks)
    held = used | uncertain | bridges_of(plan.opened)
    others = (each for each in interfaces if each.is_virtual and each.index not in closed)
    return Hold(
        released=frozenset(each.name for each in others if is_known(each)),
        bridges=held,
        ports=frozenset(each.name for each in interfaces if each.bridge in held),
        hardware_addresses=frozenset(filter(None, (each.hardware_address for each in interfaces if each.name in held))),
        temporary_bridges=rules.DEFAULT_BRIDGES | {each for each in bridges_of(plan.bridges) if each[:3] != "br-"},
        opened=bridges_of(plan.opened),
    )


def hold_without_engine(interfaces: Iterable[Interface], before: Hold) -> Hold:
    """The rules while the agent cannot read the engine. New containers wait only beside labelled ones."""
    return attrs.evolve(before, exempt=frozenset(each.name for each in interfaces if each.is_virtual))


def _has_application(labels: Mapping[str, str]) -> bool:
    """Whether a proxy's container belongs to one other container."""
    return AGENT_LABEL not in labels and labels.get(ROLE) != SHARED_ROLE


def find_repairs(state: EngineState, plan: Plan, now: float) -> Iterator[Repair]:
    """The differences of the proxies that exist. ``now`` is in seconds since the epoch."""
    alive = {each["Id"] for each in state.summaries if each["State"] in {"running", "paused"}}
    for proxy in (each for each in state.summaries if OWNER in each["Labels"]):
        labels, identifier = proxy["Labels"], proxy["Id"]
        owner = labels[OWNER].partition(" ")[0]
        member = plan.members.get(owner)
        if AGENT_LABEL in labels and labels[AGENT_LABEL] not in plan.agents:
            yield RemoveGateway(name_of(proxy))
        elif proxy["State"] == "created":
            if proxy["Created"] < now - PROXY_START_TIMEOUT:
                yield RemoveProxy(identifier)
        elif not _has_application(labels):
            if proxy["State"] == "paused":
                yield UnpauseProxy(identifier)
        elif owner not in alive or (member is not None and not labels[OWNER].startswith(member.run)):
            yield RemoveProxy(identifier)
        elif member is not None and proxy["State"] == "paused" and member.health != "paused":
            yield UnpauseProxy(identifier)
        elif member is not None and name_of(proxy) != member.sidecar_name:
            yield RenameProxy(identifier, member.sidecar_name)
