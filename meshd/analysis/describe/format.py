"""The fields that `meshd describe` returns for a service or workload, and their output as text. Pure.

The field ``file`` is always ``file:line``, "" if it is unknown.

Names may come from untrusted clients, so all text is made printable.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import attrs

from meshd.durations import describe_duration, describe_milliseconds
from meshd.grouping import grouped
from meshd.protocol.messages.operator import InstanceTraffic
from meshd.text import first_names, format_count, printable, wrap_text

DETECTED_PROTOCOL = "detected automatically"
"""The protocol of a port without a declared one."""


@attrs.frozen
class PortLine:
    """A port of a service, and the workload ports behind it."""

    port: int
    name: str = ""
    protocol: str = ""
    target: str = ""


@attrs.frozen
class EndpointEjection:
    """A proxy that has ejected an endpoint, the reason, and for how many more seconds."""

    by: str
    why: str
    seconds: int


@attrs.frozen
class EndpointLine:
    """The addresses at which callers reach a workload: one for each port. An unhealthy workload has none."""

    name: str
    """The name that callers see. Pods of one Deployment share it."""
    address: str
    version: str = ""
    locality: str = ""
    account: str = ""
    ejected: tuple[EndpointEjection, ...] = ()
    cluster: str = ""
    """The cluster, if the mesh has several."""


@attrs.frozen
class WorkloadLine:
    """A workload of the service."""

    name: str
    namespace: str = ""
    address: str = ""
    """Empty if no resource contains it."""
    labels: dict[str, str] = attrs.field(factory=dict)
    service_account: str = ""
    locality: str = ""
    sidecar: bool = True
    trouble: str = ""
    """Why it gets no requests; "" if it does."""
    ejected: str = ""
    """The proxies that have ejected it, and their reasons."""
    status: str = ""
    """The state of its proxy in ``proxy-status``."""
    certificate_expiry: float = 0.0
    """Seconds since the epoch, 0 if unknown."""
    cluster: str = ""
    """The cluster, if the mesh has several."""


@attrs.frozen
class ShareLine:
    """A share of a route's requests."""

    cluster: str
    percent: float


@attrs.frozen
class RouteLine:
    """What a proxy does with requests that match a route."""

    at: str
    """``sidecars``, or the workload of a running gateway."""
    hosts: tuple[str, ...]
    match: str
    to: tuple[ShareLine, ...] = ()
    instead: str = ""
    """The response, if no upstream gets the request."""
    resource: str = ""
    """The resource that sets it; "" for the default."""
    file: str = ""
    faults: tuple[str, ...] = ()
    """The injected faults."""


@attrs.frozen
class RuleLine:
    """A rule for requests. The first one that matches applies."""

    match: str
    to: str
    file: str = ""
    faults: tuple[str, ...] = ()
    """The injected faults."""
    timeout: float = 0.0
    """Seconds, 0 for none."""
    retries: str = ""
    """The number and the conditions; "" for Istio's default."""


@attrs.frozen
class RoutingLine:
    """A resource with routes. ``gateways`` is set if it applies to gateways instead of sidecars."""

    resource: str
    file: str = ""
    gateways: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    rules: tuple[RuleLine, ...] = ()


@attrs.frozen
class SubsetLine:
    """A subset, and its number of workloads."""

    name: str
    labels: dict[str, str] = attrs.field(factory=dict)
    workloads: int = 0


@attrs.frozen
class DestinationLine:
    """A DestinationRule. The first one with a policy for all subsets applies."""

    resource: str
    file: str = ""
    subsets: tuple[SubsetLine, ...] = ()
    settings: tuple[str, ...] = ()
    """The settings for all subsets: ``loadBalancer``, ``outlierDetection``."""


@attrs.frozen
class MtlsLine:
    """The mTLS mode of a port of the workloads, and the resource that sets it."""

    port: int
    mode: str
    resource: str = ""
    file: str = ""
    local_only: str = ""
    """Why the port accepts plaintext only from the workload's own machine; "" if the mode applies to all clients."""
    workloads: tuple[str, ...] = ()
    """The workloads of a service that have this port and mode."""


@attrs.frozen
class PolicyLine:
    """A policy of the workloads. ``only``: the workloads to which it applies, () for all."""

    resource: str
    does: str
    file: str = ""
    only: tuple[str, ...] = ()
    whom: tuple[str, ...] = ()
    """All workloads to which it applies, by the names of their endpoints."""
    in_force: tuple[str, ...] = ()
    """The ports and hosts at which it checks traffic."""
    missed: tuple[str, ...] = ()
    """Other ports and hosts of the same proxies."""


@attrs.frozen
class Description:
    """The complete description. Lists are in the order of their priority."""

    kind: str
    """``Service``, ``ServiceEntry``, ``workload``, or ``gateway`` for a running one without a resource."""
    name: str
    namespace: str = ""
    file: str = ""
    services: tuple[str, ...] = ()
    """For a workload: the services that select it."""
    surprises: tuple[str, ...] = ()
    """Facts that a reader may not expect."""
    ports: tuple[PortLine, ...] = ()
    workloads: tuple[WorkloadLine, ...] = ()
    endpoints: tuple[EndpointLine, ...] = ()
    routing: tuple[RoutingLine, ...] = ()
    """By resource."""
    routes: tuple[RouteLine, ...] = ()
    """As proxies have them: the routes of sidecars, then those of the running gateways."""
    destinations: tuple[DestinationLine, ...] = ()
    mutual_tls: tuple[MtlsLine, ...] = ()
    authentications: tuple[PolicyLine, ...] = ()
    """The PeerAuthentications of its workloads. ``mutual_tls`` has the resulting modes."""
    policies: tuple[PolicyLine, ...] = ()
    findings: tuple[dict[str, str], ...] = ()
    """The findings, as ``meshd analyze -o json`` prints them."""
    instances: tuple[InstanceTraffic, ...] = ()
    """The state and the last minute of each instance. Only a running control plane knows them."""

    @property
    def resources(self) -> frozenset[str]:
        """The resources in the description."""
        sections = (self.routing, self.routes, self.destinations, self.mutual_tls, self.authentications, self.policies)
        return frozenset(each.resource for lines in sections for each in lines if each.resource)

    def to_json(self) -> dict[str, Any]:
        """The form for programs."""
        return attrs.asdict(self)


MIN_WIDTH = 60
MAX_SECTION_LINES = 20
"""The maximum number of lines of one section. The page counts the rest."""


def description_text(description: Description, width: int, now: float) -> Iterator[str]:
    """The lines of the page.

    Args:
        description: The description.
        width: Columns of the terminal.
        now: Seconds since the epoch, to show how long certificates are valid.
    """
    width = max(width, MIN_WIDTH)
    yield from _wrap_entry(f"{description.kind} {description.name}{_file_suffix(description.file)}", "", width)
    if description.services:
        yield from _wrap_entry(f"serves {', '.join(description.services)}", "", width)
    for title, lines in _sections(description, now):
        listed = list(lines)
        if not listed:
            continue
        yield ""
        yield title
        for line in listed[:MAX_SECTION_LINES]:
            depth = len(line) - len(line.lstrip())
            yield from _wrap_entry(line.lstrip(), "  " + " " * depth, width)
        if len(listed) > MAX_SECTION_LINES:
            yield f"  and {len(listed) - MAX_SECTION_LINES} more (-o json shows all)"


def _sections(description: Description, now: float) -> Sequence[tuple[str, Iterable[str]]]:
    return (
        ("Surprises", description.surprises),
        ("Ports", (f"{each.port} {each.name or '-'}, {each.protocol}, to {each.target}" for each in description.ports)),
        (
            "Proxy" if description.kind in {"workload", "gateway"} else "Workloads",
            (_format_workload(each, now) for each in description.workloads),
        ),
        (
            "Instances, with their traffic in the last minute",
            (_format_instance(each, now) for each in description.instances),
        ),
        ("Routes (the first match applies)", _format_routes(description.routing, gateways=False)),
        ("From gateways", _format_routes(description.routing, gateways=True)),
        ("Destination rules", _format_destinations(description)),
        ("Mutual TLS", (*_format_mtls(description.mutual_tls), *_format_overridden(description))),
        ("Policies, in the order in which proxies apply them", map(_format_policy, description.policies)),
        (
            "Findings",
            (
                f"{each['level'].lower()} {each['code']}: {each['message']}{_file_suffix(each['reference'])}"
                for each in description.findings
            ),
        ),
    )


def _wrap_entry(text: str, indent: str, width: int) -> list[str]:
    return wrap_text(printable(text), width, indent, f"{indent}    ")


def _file_suffix(file: str) -> str:
    return f" ({file})" if file else ""


def _format_workload(line: WorkloadLine, now: float) -> str:
    version = line.labels.get("version", "")
    remaining = line.certificate_expiry - now
    certificate = "certificate has expired" if remaining <= 0 else f"certificate for {describe_duration(remaining)}"
    parts = (
        f"version {version}"
        if version and not line.name.startswith(f"{line.name.partition('-')[0]}-{version}")
        else "",
        f"as {line.service_account}" if line.service_account else "",
        f"in {line.locality}" if line.locality else "",
        f"cluster {line.cluster}" if line.cluster else "",
        "" if line.sidecar else "no sidecar",
        line.status,
        certificate if line.certificate_expiry else "",
        f"gets no requests: {line.trouble}" if line.trouble else "",
        line.ejected,
    )
    return ", ".join((f"{line.name}{f' at {line.address}' if line.address else ''}", *filter(None, parts)))


def _format_instance(instance: InstanceTraffic, now: float) -> str:
    parts = [f"{instance.state} ({instance.reason})" if instance.reason else instance.state]
    if not instance.unmeasured:
        parts.append(f"{instance.rate:.3g} {'new connections' if instance.tcp else 'requests'}/s")
    if instance.rate:
        parts.append(f"{instance.errors:.1%} errors")
    if instance.rejected:
        parts.append(f"{instance.rejected:.1%} with a 4xx status")
    if instance.open_connections:
        parts.append(f"{instance.open_connections:,.0f} open")
    if instance.p50_ms:
        prefix = "wait " if instance.tcp else ""
        parts += [
            f"{prefix}p50 {describe_milliseconds(instance.p50_ms)}",
            f"{prefix}p99 {describe_milliseconds(instance.p99_ms)}",
        ]
    # The start of an instance can be unknown, or left out.
    if instance.started or instance.restarts:
        parts.append(format_count(instance.restarts, "restart"))
    if instance.started:
        parts.append(f"up for {describe_duration(max(1.0, now - instance.started))}")
    return f"{instance.address or instance.name}: {', '.join(filter(None, parts))}"


def _format_routes(lines: Iterable[RoutingLine], *, gateways: bool) -> Iterator[str]:
    for line in lines:
        if bool(line.gateways) is not gateways:
            continue
        place = f" at {', '.join(line.gateways)}" if gateways else ""
        hosts = f" for {', '.join(line.hosts)}" if line.hosts else ""
        yield f"{line.resource}{place}{hosts}{_file_suffix(line.file)}"
        for rule in line.rules:
            yield f"  {_format_rule(rule)}{_file_suffix(rule.file)}"


def _format_rule(rule: RuleLine) -> str:
    timeout = f"timeout {rule.timeout:g} s" if rule.timeout else ""
    retries = f"retries: {rule.retries}" if rule.retries else ""
    return "; ".join(filter(None, (f"{rule.match} -> {rule.to}", *rule.faults, timeout, retries)))


def _format_destinations(description: Description) -> Iterator[str]:
    for rule in description.destinations:
        settings = f", sets {', '.join(rule.settings)}" if rule.settings else ""
        yield f"{rule.resource}{settings}{_file_suffix(rule.file)}"
        for subset in rule.subsets:
            labels = ", ".join(f"{key}={value}" for key, value in subset.labels.items())
            yield f"  {subset.name}: {labels or 'all'}, {format_count(subset.workloads, 'workload')}"


def _format_mtls(lines: Sequence[MtlsLine]) -> Iterator[str]:
    """One line for each resource that sets a mode, with the ports where the modes differ."""
    ports_by_source = grouped(((line.mode, line.resource, line.file, line.local_only), line.port) for line in lines)
    for (mode, resource, file, local_only), ports in ports_by_source.items():
        where = f" at port {', '.join(map(str, dict.fromkeys(ports)))}" if len(ports_by_source) > 1 else ""
        if local_only:
            yield f"required from other machines{where}, because {local_only}"
        else:
            yield f"{mode}{where}, by {resource or 'default'}{_file_suffix(file)}"


def _format_overridden(description: Description) -> Iterator[str]:
    deciding = {line.resource for line in description.mutual_tls}
    for line in description.authentications:
        if description.mutual_tls and line.resource not in deciding:
            yield f"no effect here: {_format_policy(line)}"


def _format_policy(line: PolicyLine) -> str:
    only = f", only at {', '.join(line.only)}" if line.only else ""
    return f"{line.resource}{f' {line.does}' if line.does else ''}{only}{_file_suffix(line.file)}{_format_places(line)}"


def _format_places(line: PolicyLine) -> str:
    if not line.in_force:
        return f": not active at {first_names(line.missed)}" if line.missed else ""
    missed = f"; not at {first_names(line.missed)}" if line.missed else ""
    return f": active at {first_names(line.in_force)}{missed}"
