"""What ``meshd check`` says about a Docker machine: containers that are or can be open, and wrong labels and ports. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

import attrs

from meshd.config.documents.publish import REDIRECT_WWW_LABEL
from meshd.durations import parse_duration
from meshd.features.docker.capture import containers
from meshd.features.docker.capture.containers import (
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    EXCLUDED_INBOUND,
    HOST,
    INJECT,
    INTERCEPTION_MODE,
    KNOWN_LABELS,
    OPENED_BY_AGENT,
    PORTS,
    ROLE,
    ROLLOUT,
    STICKY,
    Container,
    ContainerWorkload,
)
from meshd.features.docker.capture.messages import OWN_PROXY, STATS_PORT, Policies, is_findable
from meshd.features.docker.capture.plan import EngineState, Failure, Plan
from meshd.features.docker.capture.rules import NftFeatures
from meshd.protocol.messages.docker import (
    MAX_REPORTED_PORTS,
    PERMISSIVE_PORTS,
    ContainerCondition,
    ContainerProblem,
    permissive_ports,
)
from meshd.protocol.messages.intercepts import ALLOW_LABEL
from meshd.protocol.messages.long_polls import LONG_POLLS, long_polls_problem
from meshd.text import first_names, similar_names

MESH_PREFIXES: Final = ("meshd.", "sidecar.istio.", "traffic.sidecar.istio.io/", "proxy.istio.io/")
KUBERNETES_LABELS: Final = frozenset({"istio-injection", "istio.io/dataplane-mode"})
"""They add a workload to the mesh only in Kubernetes."""
_SWITCH_VALUES: Final = frozenset({"true", "yes", "on", "false", "no", "off"})
READY_SERVICE: Final = "mesh-ready"
"""The service of ``deploy/compose.yaml`` that waits for the agent."""
UNTIL_AGENT: Final = "until the agent runs, as after a reboot"


@attrs.frozen(kw_only=True)
class MachineState:
    """What decides whether the rules of the agent and of Docker work."""

    features: NftFeatures | None = None
    """None without nftables for bridges."""
    filters_ipv4: bool = True
    """Whether iptables sees the packets inside of a bridge."""
    filters_ipv6: bool = True
    docker_filters_ipv6: bool = True
    """Docker before 27 has no rules for IPv6 by default."""
    docker_uses_nftables: bool = False
    has_ipv6: bool = False
    """Whether visitors can reach the machine by IPv6."""


def is_open(failure: Failure, plan: Plan) -> bool:
    """Whether a container that is not captured can send and receive."""
    mode, _, other = failure.container.network_mode.partition(":")
    if failure.container.has_own_network:
        return not failure.container.networks.keys() <= plan.bridges.keys()
    return mode != "none" and not _is_member(other, plan)


def _is_member(name: str, plan: Plan) -> bool:
    return name in plan.members or any(each.name == name for each in plan.members.values())


def shares_sidecar(container: Container, plan: Plan) -> bool:
    """Whether a container uses the network of a member."""
    other = container.network_mode.partition("container:")[2]
    return bool(other) and _is_member(other, plan)


def describe_failure(failure: Failure, plan: Plan) -> str:
    """The error of a container that is not captured."""
    effect = "it runs without the mesh" if is_open(failure, plan) else "it has no network"
    others = ", and new containers in its networks wait" if failure.interfaces is None else ""
    return f"{effect}{others}: {failure.reason}"


def _bridge_hint(plan: Plan, machine: MachineState) -> str:
    """How iptables gets to see the packets between members; "" if it sees them."""
    if machine.filters_ipv4 and (machine.filters_ipv6 or not any(each.has_ipv6 for each in plan.members.values())):
        return ""
    program = "ip6tables" if machine.filters_ipv4 else "iptables"
    return f"run `modprobe br_netfilter`, and set net.bridge.bridge-nf-call-{program}=1"


def find_machine_errors(plan: Plan, machine: MachineState) -> Iterator[str]:
    """Why the rules do not work although the agent runs."""
    if machine.features is None and (hint := _bridge_hint(plan, machine)):
        yield f"new containers are open for a moment: install nftables, or {hint}"
    if machine.features is None and machine.docker_uses_nftables and plan.opened:
        yield "networks stay closed, because the agent cannot use nftables: install it, or set MESHD_OPEN_NETWORK=true"


def find_gaps(state: EngineState, plan: Plan, machine: MachineState) -> Iterator[str]:
    """The times at which callers can reach a member past its sidecar, each with a hint."""
    if machine.features is None:
        yield "a container that starts during a reload of the firewall is open: install nftables, with its bridge family"
    elif not machine.features.has_owners:
        yield "a container that starts right after `nft flush ruleset` is open: use Linux 5.12 and nftables 0.9.9, or newer"
    members = [plan.members[each] for each in plan.sidecars]
    for container in members:
        for network in sorted(container.networks.keys() - plan.bridges.keys()):
            yield f"{container.name}: it is open for a moment at each start in the network {network}: use a bridge"
    if state.project is not None:
        agents = _agent_services(state)
        yield from _find_early_gaps([each for each in members if _may_start_first(each, state, agents)], plan, machine)


def _agent_services(state: EngineState) -> list[str]:
    labels = (each["Labels"] for each in state.summaries if each["Labels"].get(ROLE) == "agent")
    return [each.get(COMPOSE_SERVICE) for each in labels if each.get(COMPOSE_PROJECT) == state.project]


def _may_start_first(container: Container, state: EngineState, agents: Sequence[str]) -> bool:
    """Whether Docker or Compose can start a container before the agent."""
    if container.starts_at_boot:
        return True
    # The mesh of another project runs all the time.
    if container.is_one_off or not container.project or container.project != state.project:
        return False
    conditions = containers.dependencies_of(container.labels)
    return READY_SERVICE not in conditions and all(conditions.get(each) != "service_healthy" for each in agents)


def _find_early_gaps(early: list[Container], plan: Plan, machine: MachineState) -> Iterator[str]:
    for name, bridge in sorted(plan.bridges.items()):
        inside = [each for each in early if name in each.networks]
        if not inside:
            continue
        if name == "bridge":
            hint = "use the network of the project, or the agent of the Debian package"
        elif not bridge.is_closed and COMPOSE_PROJECT not in bridge.labels:
            options = f"--opt {containers.ICC_OPTION}=false --label {OPENED_BY_AGENT}"
            hint = f"run `docker compose down`, remove it, and run `docker network create {options} {name}`"
        elif not bridge.is_closed:
            hint = (
                f'declare it with the option {containers.ICC_OPTION}: "false" and the label {OPENED_BY_AGENT}, '
                "as meshd's file does for `default`; then run `docker compose down` and `up`"
            )
        elif not machine.docker_filters_ipv6 and any(":" in each for each in bridge.subnets):
            hint = 'set "ip6tables": true in daemon.json'
        else:
            hint = _bridge_hint(plan, machine)
        if hint:
            yield f"{_list_names(inside)}: the network {name} is open {UNTIL_AGENT}: {hint}"


class Note(NamedTuple):
    """A limit of the mesh that most stacks have."""

    text: str
    is_warning: bool
    """Whether a policy depends on it."""


def find_notes(
    state: EngineState, plan: Plan, machine: MachineState, policies: Mapping[str, Policies]
) -> Iterator[Note]:
    """The ways past a policy, also if there is none yet, and the limit of ping. ``policies``: those of the captured containers, by ID."""
    members = [(plan.members[key], each) for key, each in policies.items() if key in plan.sidecars]
    agents = _agent_services(state)
    early = [each for each in members if state.project is not None and _may_start_first(each[0], state, agents)]
    for is_restricted in (True, False):
        group = (container for container, each in early if (each.allows_egress is False) == is_restricted)
        if names := _list_names(each for each in group if each.starts_at_boot):
            hint = "use the agent of the Debian package, which starts before Docker"
            text = f"{names}: calls to the outside and from the machine bypass the mesh {UNTIL_AGENT}: {hint}"
            yield Note(text, is_restricted)
    for container, each in early:
        captured = _captured_ports(container, plan.sidecars[container.id])
        if ports := [port for port in container.published if port in captured]:
            hint = f"use {HOST} instead, or the agent of the Debian package"
            yield Note(
                f"{container.name}: its published port {ports[0]} is open {UNTIL_AGENT}: {hint}", each.checks_callers
            )
    for container, each in members if machine.has_ipv6 else ():
        # docker-proxy connects in the place of these visitors.
        if container.published_ipv6 and not (container.has_ipv6 and machine.docker_filters_ipv6):
            port = container.published_ipv6[0]
            text = (
                f"{container.name}: IPv6 clients of its port {port} get a private Docker address, and match rules "
                f'for private ranges: publish it only on IPv4, as in "0.0.0.0:{port}:{port}"'
            )
            yield Note(text, each.checks_callers)
    if names := _list_names(container for container, each in members if each.allows_egress is False):
        yield Note(f"{names}: ping reaches only labelled containers, because egress is restricted", is_warning=False)


def find_password_problems(
    container: Container, workload: ContainerWorkload, policies: Policies, workloads: Iterable[ContainerWorkload]
) -> Iterator[ContainerProblem]:
    """Only the gateway checks a password, so the sidecars of the containers that it covers refuse other machines."""
    if container.published and any(each.protects(workload) for each in workloads):
        # The gateway calls only the first port. Others may be public on purpose, such as SSH.
        for port, _ in workload.with_listening(container.published)[:1]:
            if port in container.published and not (policies.requires_mtls(port) or policies.is_local_only(port)):
                text = f"its published port {port} bypasses the gateway and {containers.PASSWORD}"
                yield ContainerProblem(f"{text}: remove the port, or publish it only on 127.0.0.1", is_error=True)
    captured = _captured_ports(container, workload)
    if ports := [str(port) for port in container.published if port in captured and policies.is_local_only(port)]:
        text = (
            f"its published port {first_names(ports)} refuses other machines, because a gateway protects the container"
        )
        hint = "remove the port, publish it only on 127.0.0.1, or, if the gateway does not use it, "
        hint += "set it to PERMISSIVE in portLevelMtls"
        yield ContainerProblem(f"{text}: {hint}")


def _captured_ports(container: Container, workload: ContainerWorkload) -> list[int]:
    """The published ports whose visitors reach the sidecar."""
    ports = {int(each.removesuffix("/tcp")) for each in container.bound if each.endswith("/tcp")}
    return sorted(ports.difference(workload.excluded_inbound, (STATS_PORT,)))


def find_refused_visitors(container: Container, workload: ContainerWorkload, policies: Policies) -> Iterator[str]:
    """The error for published ports that require mutual TLS."""
    if ports := [str(each) for each in _captured_ports(container, workload) if policies.requires_mtls(each)]:
        hint = f"add it to the label {PERMISSIVE_PORTS}, or use {HOST} instead"
        if not permissive_ports(workload.labels).isdisjoint(map(int, ports)):
            hint = "remove it from portLevelMtls"
        yield f"STRICT refuses all external clients at its published port {first_names(ports)}: {hint}"


def _list_names(members: Iterable[Container]) -> str:
    return first_names(sorted(each.name for each in members))


def find_label_problems(labels: Mapping[str, str], *, is_shared: bool = False) -> Iterator[ContainerProblem]:
    """The labels for the mesh that do not work as written. ``is_shared``: whether it uses another container's sidecar."""
    is_labelled = containers.is_labelled(labels)
    for label, value in sorted(labels.items()):
        unused = f"the label {label[:80]} has no effect"
        if label == INJECT:
            continue
        if label not in KNOWN_LABELS and label not in KUBERNETES_LABELS:
            if meant := _meant_label(label):
                is_fatal = meant == INJECT and INJECT not in labels
                yield ContainerProblem(f"{unused}: did you mean {meant}?", is_error=True, is_fatal=is_fatal)
            elif label.lower().startswith(MESH_PREFIXES):
                # The labels of Istio may be there for Kubernetes.
                text = f"{unused}: meshd does not support it in Docker, so remove it"
                yield ContainerProblem(text, is_error=label.lower().startswith("meshd."))
        elif not is_labelled:
            # A user may have turned the sidecar off for a while.
            text = f'{unused}: set {INJECT} to "true", or remove the label'
            yield ContainerProblem(text, is_error=INJECT not in labels and label in KNOWN_LABELS)
        elif hint := _value_hint(label, value):
            yield ContainerProblem(f"the label {label} has the invalid value {value[:40]!r}: {hint}", is_error=True)
        elif is_shared:
            yield ContainerProblem(f"{unused}: move it to the container whose network and sidecar this one uses")


@lru_cache(maxsize=1024)
def _meant_label(label: str) -> str:
    """The known label that this one misspells, or "". With another prefix, it must be nearly the same."""
    cutoff = 0.8 if label.lower().startswith(MESH_PREFIXES) else 0.9
    return "".join(similar_names(label.lower()[:80], sorted(KNOWN_LABELS), cutoff=cutoff))


def _value_hint(label: str, value: str) -> str:
    """How to correct a value that does not keep its container out of the mesh; "" if it is valid."""
    if label == INTERCEPTION_MODE and value not in {"TPROXY", "REDIRECT"}:
        return "write TPROXY or REDIRECT"
    if label == LONG_POLLS:
        return long_polls_problem(value)
    if label in {STICKY, OWN_PROXY} and value.lower() not in {*_SWITCH_VALUES, "0", "1"}:
        return 'write "true" or "false"'
    if label == ALLOW_LABEL and value.lower() not in {"true", "false"}:
        return 'write "true" or "false"'
    if label == REDIRECT_WWW_LABEL and value.lower() not in {*_SWITCH_VALUES, "0", "1", ""}:
        return 'write "true" or "false"'
    if label == ROLLOUT and value.lower() not in _SWITCH_VALUES and not _is_step_duration(value):
        return 'write "true", "false", or the duration of a step, such as 30s'
    return ""


def _is_step_duration(text: str) -> bool:
    try:
        return parse_duration(text) >= 1
    except ValueError:
        return False


def find_port_problems(container: Container, workload: ContainerWorkload) -> Iterator[str]:
    """The ports and addresses that do not work as the settings of a container say."""
    closed = containers.closed_ports(container, workload)
    if udp := [each for each in closed if each.endswith("/udp")]:
        yield f"the published port {first_names(udp)} is closed, because it is not TCP: add it to {EXCLUDED_INBOUND}"
    if others := [each for each in closed if not each.endswith("/udp")]:
        yield f"the published port {first_names(others)} is closed, because it is not TCP or UDP: remove it, or the label {INJECT}"
    if container.is_router:
        yield f"its sidecar intercepts the TCP connections that it should forward: remove the sysctl, or the label {INJECT}"
    for address in container.link_local_addresses:
        yield f"calls to its link-local address {address} have no mutual TLS: remove it, and use the name of the service"
    for port in containers.labelled_ports(container.labels.get(PORTS, "")):
        if port.number in workload.excluded_inbound:
            yield f"port {port.number} bypasses the mesh: remove it from {PORTS} or from {EXCLUDED_INBOUND}"


class Loopback(NamedTuple):
    """The ports of a container that listens only on loopback."""

    condition: ContainerCondition
    ports: tuple[int, ...]


def find_loopback(
    container: Container, workload: ContainerWorkload, known: Collection[int], loopback: Collection[int]
) -> Loopback | None:
    """For a container that listens at no port of its service. ``loopback``: its ports on loopback."""
    # Docker's DNS server and the sidecar listen there, too.
    ports = [port for port in sorted(loopback) if port in known or is_findable(port)]
    if not ports or container.is_one_off:
        return None
    # Without a sign that it should serve, the port may be for a debugger or a health check.
    should_serve = bool(workload.sites) or any(port in known for port in ports)
    condition = ContainerCondition.UNREACHABLE if should_serve else ContainerCondition.LOOPBACK
    return Loopback(condition, tuple(ports[:MAX_REPORTED_PORTS]))


def find_wrong_port(
    workload: ContainerWorkload, known: Collection[int], listening: Collection[int]
) -> ContainerProblem | None:
    """Why the calls to a container that has started go to the wrong port. Its sidecar reports one that has no open port."""
    ports = workload.with_listening(known)
    numbers = [each.number for each in ports]
    opened = sorted(each for each in listening if each in numbers or is_findable(each))
    opened = [each for each in opened if each not in workload.excluded_inbound]
    if workload.sites:
        return _find_site_problem(workload, ports, opened)
    if numbers and opened and set(numbers).isdisjoint(opened):
        text = f"{PORTS} has port {numbers[0]}, but the application listens at {first_names(map(str, opened))}"
        return fatal(f"{text}: let it listen at {numbers[0]}, or correct the label")
    return None


def _find_site_problem(
    workload: ContainerWorkload, ports: Sequence[containers.ServicePort], opened: Sequence[int]
) -> ContainerProblem | None:
    hint = f"name the port for HTTP first in the label {PORTS}, as in 3000/http"
    if not ports:
        return fatal(f"{HOST} finds no port that other containers can reach: {hint}")
    chosen = ports[0].number
    route = f"{HOST} routes to port {chosen}"
    if not ports[0].may_be_http:
        return fatal(f"{route}, which is not for HTTP: {hint}")
    others = [each for each in opened if each != chosen and each not in containers.NON_HTTP_PORTS]
    if opened and chosen not in opened:
        text = f"{route}, but the application listens at {first_names(map(str, opened))}"
        return fatal(f'{text}: let it listen at {chosen}, or set the label {PORTS}: "{(others or opened)[0]}/http"')
    if others and workload.finds_ports and chosen != containers.HTTP_PORT:
        return ContainerProblem(f"{route}, but the container also listens at {others[0]}: {hint}")
    return None


def fatal(text: str) -> ContainerProblem:
    """An error that keeps a container from serving."""
    return ContainerProblem(text, is_error=True, is_fatal=True)
