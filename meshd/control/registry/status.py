"""One registered proxy: its registration, its row in ``meshd proxy-status``, and the reasons why its configuration is incomplete or held back."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator

import attrs

from meshd.certs.spiffe.svid import utc_text
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import matches_workload_name, select_proxies, service_host
from meshd.config.model.proxy import ProxyAttributes, peer_of
from meshd.control.health.outages import OUTAGES
from meshd.control.registry.pods import PodLabels
from meshd.control.sources.sidecars.tunnels import TunnelIndex
from meshd.control.sources.sidecars.workloads import THIS_MACHINE, Workload
from meshd.errors import ProblemKind
from meshd.grouping import grouped
from meshd.net.address import is_loopback
from meshd.protocol.messages.certs import CertificateReport
from meshd.protocol.messages.health import RESTART_PERIOD
from meshd.protocol.messages.operator import GraphNode
from meshd.protocol.messages.proxy import AbsentNode, EjectingNode, NodeStatus, PollStatus, StartingNode, StuckNode
from meshd.protocol.messages.reports import (
    NO_EJECTIONS,
    DifferenceReport,
    Ejections,
    FailedLinks,
    ProblemReport,
    one_line,
)
from meshd.protocol.snapshot.sizes import REASON, Oversized
from meshd.protocol.snapshot.tunnels import TUNNEL_NETWORK
from meshd.text import first_names

MAX_OVERLAP_TIME = 12.0
"""Seconds in which the old and the new process of a hot restart may both register."""

RENEWALS_PER_TTL = 3
"""Agents renew their registration this many times before it would expire."""

AGENT_TIMEOUT = 15.0
"""Node agents always have a waiting request. After this many seconds without one, an agent is not connected."""

MAX_COMPILE_TIME = 5.0
"""Seconds from a change until the control plane notices that a proxy lacks it."""

LEFT_OUT = "MD0090"
HELD_BACK = "MD0091"
UNFULFILLED = "MD0105"
DUPLICATE_NAME = "MD0100"
PROXY_STATUS_HINT = "`meshd proxy-status` shows which ones"
NOT_IN_FORCE = frozenset(
    {ProblemKind.RESOURCE, ProblemKind.NOT_APPLIED, ProblemKind.PREVIOUS_CODE, ProblemKind.MISSING_KEYS}
)
"""With these problems, a resource is rejected, or lacks what it needs."""


@attrs.frozen
class NodeKey:
    """The unique key of a proxy. ``spiffe_id`` is from the certificate."""

    spiffe_id: str
    name: str

    @property
    def trust_domain(self) -> str:
        """The trust domain of its identity."""
        return self.spiffe_id.removeprefix("spiffe://").partition("/")[0]

    def in_trust_domain(self, trust_domain: str) -> NodeKey:
        """The key that the same proxy has in another trust domain."""
        return NodeKey(self.spiffe_id.replace(f"//{self.trust_domain}/", f"//{trust_domain}/", 1), self.name)


@attrs.define
class Node:
    """One proxy. ``Nodes`` changes its registration, and ``ProxyApi`` stores its reports."""

    key: NodeKey
    workload: Workload
    scope: ProxyAttributes
    """The scope for which its configuration is compiled. It always belongs to ``workload``."""
    deadline: float
    """trio's clock: when the registration expires."""
    pod: PodLabels | None = attrs.field(default=None, kw_only=True)
    """The labels of its pod; None if it runs in no known pod."""
    certificate_expiry: float = 0.0
    serial: str = attrs.field(default="", kw_only=True)
    """The serial number of the certificate with which it has registered."""
    last_seen: float = 0.0
    """Wall clock. 0: no request since the control plane started."""
    lost_at: float = 0.0
    """Wall clock: when the connection of its poll was interrupted. 0: it has sent a request since then."""
    next_poll_due: float = math.inf
    """trio's clock: when its next poll must have arrived. Infinite while a poll waits here or at another control plane."""
    start_deadline: float = -math.inf
    """trio's clock: the end of its start period. The period ends earlier if a healthy application gets a problem."""
    status: PollStatus | None = None
    behind_since: float = attrs.field(default=math.inf, kw_only=True)
    """trio's clock: since when it has lacked the newest configuration, without applying any other one."""
    missed_since: float = attrs.field(default=math.inf, kw_only=True)
    """Wall clock: it may lack the changes after this time, as the control plane has found before its restart."""
    is_local: bool = attrs.field(default=False, kw_only=True)
    """Whether it has connected from the control plane's machine, perhaps before a restart."""
    sent_bundle: str = ""
    """The version of the trust bundle in the response to its last poll."""
    trusts: str = ""
    """The version of the trust bundle that it uses, "" if unknown."""
    via: str = ""
    """The control plane's address as seen by another machine; "" for a proxy on this machine."""
    ejections: Ejections = NO_EJECTIONS
    """The ejected endpoints in its last report."""
    problems: ProblemReport = ProblemReport()
    """The resources that it cannot apply completely, from its last report."""
    differences: DifferenceReport = attrs.field(default=DifferenceReport(), kw_only=True)
    """The resources that have another effect because it runs Envoy, from its last report."""
    recording_problem: str = attrs.field(default="", kw_only=True)
    """Why it records no requests, from its last report."""
    refused_callers: ProblemReport = ProblemReport()
    """The callers that STRICT refuses, by their addresses, from its last report."""
    certificates: CertificateReport = CertificateReport()
    """The certificates that it serves from files of its machine, and those that it cannot serve, from its last report."""
    link_problem: str = ""
    """Its last error with a control plane, from its last report."""
    has_open_application: bool = attrs.field(default=False, kw_only=True)
    """Whether its application also listens for other machines, from its last report."""
    counts_calls: bool = False
    """Whether it reports the kinds of its calls (``protocol/messages/calls.py``)."""
    reported_at: float = 0.0
    """trio's clock: the time of its last report."""
    failed_links: FailedLinks = FailedLinks()
    """The other control planes that it cannot use, from its last registration."""
    failed_connects: FailedLinks = attrs.field(default=FailedLinks(), kw_only=True)
    """The instances to which it cannot connect, from its last report."""
    connected_since: float = attrs.field(default=-math.inf, kw_only=True)
    """trio's clock: its first request after its start, or after it was not connected."""
    registered_at: float = 0.0
    """trio's clock: the time of that registration."""
    connection: str = ""
    """The client's address and port of that registration."""
    process: bytes = attrs.field(default=b"", kw_only=True)
    """The ``PROCESS_HEADER`` of that registration."""
    moved_from: str = ""
    """Its previous address."""
    previous_connection: str = ""
    moved_at: float = -math.inf
    """trio's clock: when its address or its process changed."""
    alternating_since: float = math.inf
    """trio's clock: since when two processes register in turn."""
    duplicate_at: float = -math.inf
    """trio's clock: when they last did so for longer than ``MAX_OVERLAP_TIME``."""

    @property
    def full_name(self) -> str:
        """Its name for operators: ``NAME.NAMESPACE``."""
        return f"{self.key.name}.{self.workload.namespace}"

    @property
    def source_host(self) -> str:
        """The address from which it connects; "" on the control plane's machine, or if that is unknown."""
        return self.connection.rpartition(":")[0] if self.via else ""

    @property
    def origin(self) -> str:
        """The address that tells it from another proxy with the same name."""
        return _origin(self.workload, self.connection)

    @property
    def row_key(self) -> tuple[str, str, str]:
        """The name, namespace and service account, with which each row about a proxy begins."""
        return self.key.name, self.workload.namespace, self.workload.service_account

    def is_named(self, name: str, *, by_pod: bool = False) -> bool:
        """Whether an operator means this proxy, see ``matches_workload_name``. The names of Compose also count."""
        workload = self.workload
        names = (workload.name, workload.namespace, self.key.name, workload.registration.service)
        # Compose allows "_" in names. The name of a container follows that of its service.
        dashed, container = name.replace("_", "-"), self.key.name.partition(".")[2]
        return any(
            matches_workload_name(each, *names, service_account=workload.service_account, by_pod=by_pod)
            for each in {name, dashed}
        ) or bool(workload.registration.ports and container.startswith(f"{dashed}."))

    @property
    def local_place(self) -> tuple[str, int] | None:
        """Where it accepts calls, if it has connected from the control plane's machine."""
        return loopback_place(self.workload) if self.is_local else None

    def current_until(self, now: float, wall_time: float) -> float:
        """Return the wall-clock time before which it has got every change. ``now`` is ``wall_time`` on trio's clock."""
        last_current = wall_time - (now - self.behind_since) - MAX_COMPILE_TIME
        return min(self.last_seen or math.inf, self.missed_since, last_current)

    def compare_version(self, version: str, now: float) -> None:
        """Record whether it runs ``version``, which is its newest configuration now (trio's clock)."""
        is_behind = bool(version) and self.status is not None and self.status.applied != version
        self.behind_since = min(self.behind_since, now) if is_behind else math.inf
        if version and self.status is not None and not is_behind:
            self.missed_since = math.inf

    def ejected(self, now: float) -> Ejections:
        """Return the endpoints that it ejects now (trio's clock)."""
        return self.ejections.after(now - self.reported_at) if self.ejections else NO_EJECTIONS

    def move(self, workload: Workload, connection: str, process: bytes, now: float, ttl: float) -> bool:
        """Record its address. Return whether this reveals a second proxy with the same name.

        ``ttl``: the lifetime of a registration.
        """
        before, address, duplicate_at = self.origin, _origin(workload, connection), self.duplicate_at
        last, self.connection = self.connection, connection
        # Behind one NAT, or with the same private address, only the process differs.
        is_other_process, self.process = process != self.process, process
        has_moved = bool(before and address) and address != before
        if not (has_moved or is_other_process):
            return False
        if (address, connection) != (self.moved_from, self.previous_connection) or now - self.moved_at >= ttl:
            self.alternating_since = now
        elif now - self.alternating_since >= MAX_OVERLAP_TIME:
            self.duplicate_at = now
        self.moved_from, self.previous_connection, self.moved_at = before, last, now
        return self.duplicate_at == now and now - duplicate_at >= ttl


def _origin(workload: Workload, connection: str) -> str:
    return connection.rpartition(":")[0] if workload.registration.tunnel else workload.address


def loopback_place(workload: Workload) -> tuple[str, int] | None:
    """Return where a sidecar accepts calls, if it has registered a loopback address."""
    address = workload.registration.address
    return (address, workload.place[1]) if workload.serves and is_loopback(address) else None


def scope_of(workload: Workload, trust_domain: str, pod: PodLabels | None = None) -> ProxyAttributes:
    """Return the scope for which the configuration of a workload is compiled."""
    registration = workload.registration
    ports = (
        (registration.app_port, registration.protocol),
        *((each.number, each.protocol) for each in registration.ports),
    )
    labels = workload.labels if pod is None else pod.of_proxy(workload)
    moved_ports = (each for each in registration.listen_ports if each.real_port not in {0, each.port})
    return ProxyAttributes(
        kind="gateway" if registration.kind == "gateway" else "sidecar",
        namespace=workload.namespace,
        service_account=workload.service_account,
        name=workload.name,
        labels=() if workload.is_intercept else labels,
        address=workload.address,
        app_ports=(registration.app_port,)
        if registration.app_port
        else tuple(each.number for each in registration.ports),
        app_host=registration.app_host,
        has_upstream=bool(registration.app_port),
        trust_domain=trust_domain,
        group=registration.group,
        envoy=registration.envoy,
        dns=registration.dns,
        topology=registration.topology,
        protocols=tuple((number, protocol) for number, protocol in ports if protocol),
        listen_ports=tuple((each.port, each.real_port) for each in moved_ports),
        tunnel=workload.takes_tunnels if registration.kind == "gateway" else registration.tunnel,
        machine=_relay_machine(workload),
        intercept=workload.is_intercept,
    )


def _relay_machine(workload: Workload) -> str | None:
    if workload.registration.kind != "gateway":
        return None
    # Replicas on several machines must keep one scope, unless each has an address of its own anyway.
    return workload.machine if workload.machine == THIS_MACHINE or workload.takes_tunnels else ""


def status_row(node: Node, version: str, tunnels: TunnelIndex | None = None) -> NodeStatus:
    """Return the row of a proxy. ``version`` is the configuration that it should run now."""
    registration = (node.workload if tunnels is None else tunnels.with_route(node.workload)).registration
    status, address = node.status or PollStatus(), node.workload.address
    if registration.tunnel:
        address = TUNNEL_NETWORK
    return NodeStatus(
        name=node.key.name,
        namespace=node.workload.namespace,
        service_account=node.workload.service_account,
        kind=registration.kind,
        service=registration.service,
        address=f"{address}:{registration.inbound_port}" if address and registration.inbound_port else address,
        status=sync_status(status, version),
        applied=status.applied,
        published=version,
        reason=status.reason or "; ".join(f"{each.resource}: {each.problem}" for each in node.problems.rows),
        last_seen=node.last_seen,
        certificate_expiry=node.certificate_expiry,
        healthy=registration.healthy and not registration.failure and node.last_seen > 0 and not node.lost_at,
        release=registration.release,
    )


def absence_reason(node: Node, now: float, ttl: float) -> str:
    """Return why the control plane assumes that a registered proxy is not running now; "" if it is connected.

    Args:
        node: The proxy.
        now: trio's clock.
        ttl: The lifetime of a registration.
    """
    if not node.last_seen:
        return "it has not connected since the control plane started"
    if node.lost_at:
        return f"its connection to the control plane ended at {utc_text(node.lost_at)}"
    # A single late renewal is normal on a busy machine.
    if now > node.next_poll_due or node.deadline - now < ttl / RENEWALS_PER_TTL:
        return f"it has not sent a request since {utc_text(node.last_seen)}"
    return ""


def ejection_counts(nodes: Iterable[Node], now: float) -> tuple[EjectingNode, ...]:
    """Return the number of endpoints that each proxy ejects now (trio's clock)."""
    counted = ((node, len(node.ejected(now))) for node in nodes)
    return tuple(EjectingNode(*node.row_key, hosts) for node, hosts in counted if hosts)


def has_failed(node: Node, workload: Workload) -> bool:
    """Whether a new registration reports a problem of an application that has already served."""
    served = node.status is not None and node.status.applied and not node.workload.registration.failure
    return bool(served and workload.registration.failure)


def starting_proxies(nodes: Iterable[Node], now: float) -> tuple[StartingNode, ...]:
    """Return the proxies that are in their start period now (trio's clock)."""
    return tuple(StartingNode(*node.row_key) for node in nodes if now < node.start_deadline)


def stuck_proxies(nodes: Iterable[Node], now: float) -> tuple[StuckNode, ...]:
    """Return the proxies that have been behind without progress for longer than a change takes (trio's clock)."""
    stuck = (node for node in nodes if now - node.behind_since >= RESTART_PERIOD)
    return tuple(StuckNode(*node.row_key, node.link_problem) for node in stuck)


def sync_status(status: PollStatus, version: str) -> str:
    """Compare the last report of a proxy with the version that it should run, and return one word."""
    if status.refused and status.refused == version:
        return "REFUSED"
    if not status.applied:
        return "NEVER"
    return "SYNCED" if status.applied == version else "STALE"


def absent_agents(rows: Iterable[NodeStatus], now: float, *, expected: bool = False) -> Iterator[AbsentNode]:
    """Yield the node agents that are not connected. ``now``: seconds since the epoch. ``expected``: see the result."""
    for each in rows:
        if abs(now - each.last_seen) > AGENT_TIMEOUT:
            reason = f"it has not sent a request since {utc_text(each.last_seen)}"
            yield AbsentNode(each.name, each.namespace, each.service_account, reason, expected)


def workload_of(node: Node) -> GraphNode:
    """Return the workload of a registered proxy for the service graph, with the name that telemetry uses."""
    scope, registration = node.scope, node.workload.registration
    peer = peer_of(dict(scope.labels), workload=scope.name, namespace=scope.namespace, principal="")
    # Callers reach a gateway by its address, not by a service.
    service = (
        service_host(registration.service, scope.namespace)
        if registration.service and registration.kind == "sidecar"
        else ""
    )
    return GraphNode(
        f"{peer.namespace}/{peer.workload}", peer.workload, peer.namespace, registration.kind, service, peer.version
    )


@attrs.frozen
class Deviation:
    """How the configuration of one proxy differs from the published one."""

    left_out: tuple[str, ...] = ()
    """Optional features that its release does not support."""
    held_back: str = ""
    """Why it keeps an older configuration, or has none."""
    oversized: tuple[Oversized, ...] = ()


NO_DEVIATION = Deviation()


def deviation_findings(deviations: Iterable[Deviation]) -> tuple[Finding, ...]:
    """Return one finding for each difference, for all affected proxies together."""
    different = set(deviations) - {NO_DEVIATION}
    features = sorted({feature for deviation in different for feature in deviation.left_out})
    oversized = sorted({each for deviation in different for each in deviation.oversized})
    reasons = sorted({deviation.held_back for deviation in different if deviation.held_back})
    return (
        *(
            Finding(
                HELD_BACK,
                Level.ERROR,
                f"some proxies keep their previous configuration: {reason} ({PROXY_STATUS_HINT})",
            )
            for reason in reasons
        ),
        *(
            Finding(
                LEFT_OUT,
                Level.WARNING,
                f"some proxies have an older release that does not support {feature}. They run without it until "
                f"you upgrade them ({PROXY_STATUS_HINT})",
            )
            for feature in features
        ),
        *(
            Finding(
                UNFULFILLED,
                Level.ERROR,
                f"{first_names(parts, 1)} refuses traffic, because {REASON}: use fewer or smaller rules",
                resource,
            )
            for resource, parts in grouped((each.resource, each.part) for each in oversized).items()
        ),
    )


def named_problems(node: Node, resource_of: Callable[[str, ProxyAttributes], str]) -> ProblemReport:
    """Return the problems of a proxy, with Gateways in the place of their listeners."""
    rows = node.problems.rows
    names = (one_line(resource_of(each.resource, node.scope)) for each in rows)
    return ProblemReport(tuple(attrs.evolve(each, resource=name) for each, name in zip(rows, names, strict=True)))


def problem_findings(proxies: Iterable[tuple[str, ProblemReport]]) -> tuple[Finding, ...]:
    """Return one finding for each problem with a resource, with the name of one affected proxy."""
    named = grouped(
        ((row.resource, row.problem), name)
        for name, problems in proxies
        for row in problems.rows
        if row.kind not in OUTAGES
    )
    return tuple(
        Finding(UNFULFILLED, Level.ERROR, f"{problem} (at {first_names(sorted(names), 1)})", resource)
        for (resource, problem), names in named.items()
    )


def duplicate_name_findings(nodes: Iterable[Node]) -> tuple[Finding, ...]:
    """Return one finding for each name that two proxies share."""
    return tuple(
        Finding(
            DUPLICATE_NAME,
            Level.WARNING,
            f"two proxies have the name {node.key.name}, at {_places(node)}."
            " Callers reach only one of them at a time. Give their machines different hostnames",
        )
        for node in nodes
    )


def _places(node: Node) -> str:
    addresses = {node.origin, node.moved_from}
    return " and ".join(sorted(addresses if len(addresses) > 1 else {node.connection, node.previous_connection}))


def named_nodes(name: str, nodes: Iterable[Node]) -> list[Node]:
    """The proxies that an operator means."""
    return select_proxies(nodes, lambda node, by_pod: node.is_named(name, by_pod=by_pod))
