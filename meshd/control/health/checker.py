"""Runs the checks that need the inner state of a control plane: its CA, its state directory, its links and the requests.

Operators get everything. A workload gets the results about the control plane without their details, and those about its
own requests. So ``meshd check`` works on a machine that has only joined the mesh.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.certs.spiffe.svid import utc_text
from meshd.certs.x509.crypto import describe
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.api.handshakes import RepeatedFailures, RootMismatches
from meshd.control.api.operator.serving import serving_proxies
from meshd.control.api.orders import CertificateOrders
from meshd.control.api.proxy.handlers import SecretLookup
from meshd.control.api.proxy.nodes import NodeAgentApi
from meshd.control.api.served_certs import automatic_statuses, merge_statuses
from meshd.control.audit import AuditLog
from meshd.control.ca.authority import FUTURE_ROOT_HINT, Authority
from meshd.control.ca.federation import FederatedDomains
from meshd.control.ca.issuer import Issuer
from meshd.control.ca.signing.expiry import SigningChain, check_chain
from meshd.control.ca.signing.rotation import RootRotation
from meshd.control.features import FeatureParts, feature_lines
from meshd.control.graph.builder import CallReports, build_graph_edges, report_interval
from meshd.control.guards.watch import ChangeGuards
from meshd.control.health.callers import check_refused_callers
from meshd.control.health.capture import CaptureCheck
from meshd.control.health.certificates import check_served_certificates
from meshd.control.health.configuration import finding_key
from meshd.control.health.control_plane import (
    DISK_HINT,
    check_directory,
    check_etcd_members,
    check_failed_links,
    check_peers,
    check_vault,
)
from meshd.control.health.failures import recent_requests
from meshd.control.health.incidents.downtime_entries import covered_services
from meshd.control.health.incidents.entries import Entry
from meshd.control.health.incidents.failing import join_changes, with_failures, without_explained
from meshd.control.health.incidents.lines import incident_lines
from meshd.control.health.incidents.watch import IncidentWatch
from meshd.control.health.instances import CLOSED, GONE, check_instances
from meshd.control.health.lines import label, report
from meshd.control.health.notifications.notifier import Notifier
from meshd.control.health.reports import check_reports
from meshd.control.health.requests import RecentRequests, check_requests
from meshd.control.health.services import check_east_west_gateways, find_closed_services
from meshd.control.instances.inventory import Inventory
from meshd.control.kubernetes.admission.ca_bundle import WebhookCaBundleUpdater
from meshd.control.peers.table import Peers
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node, problem_findings, workload_of
from meshd.control.sources.supervisor import State, Supervisor
from meshd.control.state.check import StateCheck
from meshd.control.store.members import EtcdMembers
from meshd.errors import ProblemKind
from meshd.net.owners import Problems, process_problems
from meshd.net.writes import run_write
from meshd.protocol.messages.health import (
    CONTROL,
    ERROR,
    INCIDENTS,
    OK,
    PROXIES,
    RESTART_PERIOD,
    TRAFFIC,
    WARNING,
    Check,
    HealthResponse,
    Line,
)
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.reports import ProblemReport, problem_report

if TYPE_CHECKING:
    from meshd.control.replicas.transactions import Replica

PROBE_MAX_AGE: Final = 1.0
"""Seconds for which workloads get the last result of the probes, so that many of them cause few probes."""
MAX_DISCOVERY_PAUSE: Final = 90.0
"""Seconds. By default, Prometheus asks for its targets once a minute."""
DISCOVERY_HINT: Final = "run `sudo meshd prometheus`, or give Prometheus a credential from `meshd operator add`"
CACHED_PROBE_MAX_AGE: Final = 30.0
"""The same for consoles, which ask all day."""
START_TIMEOUT: Final = 25.0
"""Seconds for the first response of a source."""
RETRY_PERIOD: Final = 10.0
"""Seconds for which a source or the shared state may fail before this is a problem. Its server may be restarting."""


def check_outages(nodes: Iterable[Node]) -> Iterator[Line]:
    """Report the services and the processes that proxies cannot use."""
    return check_reports(((node.full_name, node.problems) for node in nodes), PROXIES, "proxies")


@attrs.define(eq=False, kw_only=True)
class Health:
    """The checks of one control plane. A part is None if its flag is not set."""

    wall_clock: Callable[[], float]
    authority: Authority
    issuer: Issuer
    domains: FederatedDomains
    audit: AuditLog
    publisher: Publisher[object, ProxyAttributes]
    rotation: RootRotation
    nodes: Nodes
    inventory: Inventory
    gone: Callable[[], Iterable[str]]
    """Returns the hosts of the services that have lost all their proxies."""
    secrets: SecretLookup
    agents: NodeAgentApi
    graph: CallReports
    peers: Peers
    supervisor: Supervisor
    store: str
    """The name of the source with the configuration."""
    orders: CertificateOrders
    features: tuple[FeatureParts, ...]
    guards: ChangeGuards
    incidents: IncidentWatch
    warnings: tuple[Line, ...]
    """About the settings, only for operators."""
    blocked_tunnels: Callable[[Mesh], Iterable[Line]]
    missing_roles: Callable[[Sequence[Node]], Iterable[Line]] | None
    """Returns the proxies among these to which Kubernetes RBAC denies a key."""
    vault: Callable[[], Awaitable[Exception | None]] | None
    """Asks Vault, and returns its problem."""
    replica: Replica | None
    etcd_members: EtcdMembers | None
    webhooks: WebhookCaBundleUpdater | None
    notifier: Notifier | None
    mismatches: RootMismatches = attrs.field(factory=RootMismatches, init=False)
    refused_discovery: RepeatedFailures = attrs.field(factory=lambda: RepeatedFailures(MAX_DISCOVERY_PAUSE), init=False)
    """The requests for Prometheus' targets that lack a credential."""
    capture: CaptureCheck = attrs.field(init=False)
    _state_check: StateCheck = attrs.field(init=False)
    _problems: Problems = attrs.field(factory=process_problems, init=False)
    _changed_at: float = attrs.field(default=-math.inf, init=False)
    _started_at: float = attrs.field(factory=trio.current_time, init=False)
    _shared_state_worked_at: float = attrs.field(factory=trio.current_time, init=False)
    _probed: tuple[Line, ...] = attrs.field(default=(), init=False)
    _probed_at: float = attrs.field(default=-math.inf, init=False)
    _probing: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    def __attrs_post_init__(self) -> None:
        self.capture = CaptureCheck(lambda: self.nodes.documents)
        self._state_check = StateCheck(self.authority.state)

    async def watch_changes(self) -> None:
        """Note when the configuration last changed, until cancelled."""
        publisher = self.publisher
        while True:
            generation = publisher.generation
            await publisher.changed.wait()
            if publisher.generation != generation:
                self._changed_at = trio.current_time()

    async def watch_shared_state(self) -> None:
        """Note when the shared state last worked, until cancelled."""
        while self.replica is not None:
            if not self.replica.problem:
                self._shared_state_worked_at = trio.current_time()
            await trio.sleep(1.0)

    async def answer(self, identity: str, *, cached: bool = False) -> HealthResponse:
        """Run all checks.

        Args:
            identity: The SPIFFE ID of the workload that asks, "" for an operator.
            cached: Whether the results of recent probes are sufficient.
        """
        probe_age = PROBE_MAX_AGE if identity else 0.0
        if cached:
            probe_age = CACHED_PROBE_MAX_AGE
        local_lines = (
            *label(Check.CA, self._check_ca()),
            *await self._probe(probe_age),
            *self._check_sources(),
            *self._check_links(),
            *self._check_redundancy(),
            *check_reports(
                [(self.peers.local().name, problem_report(self._problems.rows()))], CONTROL, "control planes"
            ),
        )
        targets = await self._recent_requests(identity)
        restarted = trio.current_time() < self._started_at + RESTART_PERIOD
        if not identity:
            return self._operator_response(local_lines, targets, restarted=restarted)
        problems = (attrs.evolve(line, details=()) for line in local_lines if line.state != OK)
        own_nodes = [node for node in self.nodes.connected() if node.key.spiffe_id == identity]
        outages = (
            *check_outages(own_nodes),
            *check_refused_callers(own_nodes),
            *label(Check.SERVED_CERTIFICATES, self._check_orders(own_nodes)),
        )
        silent = tuple(
            each.node.name
            for each in self.nodes.silent.rows
            if identity.endswith(f"/ns/{each.node.namespace}/sa/{each.node.service_account}")
        )
        traffic = label(Check.REQUESTS, check_requests(targets, "meshd tap"))
        return HealthResponse(self.wall_clock(), (*problems, *outages, *traffic), silent=silent, restarted=restarted)

    def _operator_response(
        self, local_lines: Sequence[Line], targets: Sequence[RecentRequests], *, restarted: bool
    ) -> HealthResponse:
        entries = self.incidents.entries()
        explained = covered_services(entries)
        connected = self.nodes.connected()
        changed = trio.current_time() < self._changed_at + RESTART_PERIOD
        mesh = self.publisher.mesh
        settled_mesh = mesh if isinstance(mesh, Mesh) and not changed else None
        outages = dict.fromkeys(find_closed_services(settled_mesh), CLOSED) | dict.fromkeys(self.gone(), GONE)
        lines = (
            *local_lines,
            *check_instances(self.inventory, outages, explained),
            *label(Check.CONSOLE, self._check_console()),
            *label(Check.ROOTS, self._check_roots()),
            *label(Check.PROXIES, self._check_proxies()),
            *label(Check.NODE_CAPTURE, self.capture.check()),
            *feature_lines(self.features, Check.CONTAINERS),
            *label(Check.CONTAINERS, self.nodes.sites.check()),
            *label(Check.PROXIES, self.missing_roles(connected) if self.missing_roles else ()),
            *check_outages(connected),
            *check_reports(self.agents.problems(), PROXIES, "node agents"),
            *check_refused_callers(connected, self.nodes.documents, self.inventory.container_at),
            *label(Check.REQUESTS, self._check_traffic(targets, entries)),
            *feature_lines(self.features, Check.ROLLOUTS),
            *label(Check.PROXIES, check_east_west_gateways(settled_mesh) if settled_mesh else ()),
            *label(Check.PROXIES, self.blocked_tunnels(settled_mesh) if settled_mesh else ()),
        )
        covered = [FindingRow(**finding.to_json()) for finding in self._covered_findings()]
        return HealthResponse(
            self.wall_clock(),
            lines,
            tuple(finding.message for finding in covered),
            restarted=restarted,
            changed=changed,
            covered_keys=tuple(map(finding_key, covered)),
            covered_services=explained,
        )

    def _check_traffic(self, targets: Sequence[RecentRequests], entries: Sequence[Entry]) -> Iterator[Line]:
        """Incidents and the lines about recent changes know bad calls that the other lines call good."""
        traffic = check_requests(without_explained(targets, entries), "meshd tap --mesh")
        entries = [with_failures(entry, targets) for entry in entries]
        entries, changes = join_changes(entries, self.guards.suspect_changes())
        added = [*incident_lines(entries), *changes, *self.guards.check()]
        is_failing = any(each.state != OK and each.part in (INCIDENTS, TRAFFIC) for each in added)
        # The proxy of a caller counts a denied connection as opened.
        rows = (row for node in self.nodes.connected() for row in node.refused_callers.rows)
        is_denying = any(row.kind == ProblemKind.DENIED_CALLER for row in rows)
        yield from (each for each in traffic if each.state != OK or not (is_failing or is_denying))
        yield from added

    def _check_orders(self, connected: Iterable[Node]) -> Iterator[Line]:
        """The machine of a gateway judges its other certificates itself."""
        return check_served_certificates(
            merge_statuses(
                status
                for proxy in serving_proxies(self.publisher, self.secrets, connected)
                for status in automatic_statuses(proxy, (proxy.name,), self.orders.all_rows(), self.wall_clock())
            ),
            self.wall_clock(),
        )

    def _check_ca(self) -> Iterator[Line]:
        authority = self.authority
        signer, root = authority.signer, describe(authority.bundle.roots[0])[0]
        below_root = () if signer.summary.self_signed else signer.validities[:-1]
        chain = SigningChain(authority.source.kind, (root.not_before, root.not_after), below_root)
        yield from check_chain(chain, self.wall_clock())
        if (begins := max(signer.summary.not_before, root.not_before)) > self.wall_clock():
            text = f"the CA is not valid before {utc_text(begins)}, so proxies refuse all certificates"
            advice = FUTURE_ROOT_HINT if authority.source.kind == "own" else "if the clock is right, replace the CA"
            yield Line(CONTROL, ERROR, text, hint=f"check the clock of the control plane; {advice}")
        text = "the CA's files are unreadable or invalid; the previous CA signs until the control plane stops"
        hint = "correct or restore the files before the control plane restarts"
        yield from report(CONTROL, ERROR, text, (authority.problem,), hint)
        text = "the control plane cannot update its root certificates"
        yield from report(CONTROL, ERROR, text, (self.rotation.problem,), "correct this in the state directory")
        text = "proxies do not get the newest revocation lists or bans"
        yield from report(
            CONTROL, ERROR, text, authority.unsent, "correct the file, or remove bans that are not needed"
        )
        text = "a revocation list is overdue, and may lack revoked certificates"
        hint = "replace the file with a current list from the CA"
        yield from report(CONTROL, WARNING, text, (authority.overdue,), hint)
        yield from report(CONTROL, WARNING, "a revocation list expires soon", (authority.expiring,), hint)

    async def _probe(self, max_age: float) -> tuple[Line, ...]:
        started = trio.current_time()
        async with self._probing:
            if self._probed_at < started - max_age:
                vault = () if self.vault is None else (check_vault(await self.vault()),)
                directory, is_stalled = await check_directory(self.authority.state, self.audit)
                # Reads have no deadline, so they would wait for a stalled disk.
                if not is_stalled:
                    directory += await run_write(self._state_check.lines)
                self._probed = (*label(Check.SIGNER, vault), *label(Check.STATE_DIRECTORY, directory))
                self._probed_at = trio.current_time()
        return self._probed

    def _check_sources(self) -> Iterator[Line]:
        store: list[str] = []
        registries: list[str] = []
        retried: list[str] = []
        for each in self.supervisor.status.values():
            age = self.wall_clock() - each.since
            detail = f"{each.name}: {each.problem or 'it has not responded yet'}; {each.failure_effect}"
            if each.state is State.FAILING and each.has_worked and 0 <= age < RETRY_PERIOD:
                retried.append(detail)
            elif each.state is State.FAILING or (each.state is State.WAITING and age > START_TIMEOUT):
                (store if each.name == self.store else registries).append(detail)
        yield from report(CONTROL, OK, "a source failed a moment ago; its server may be restarting", retried, "")
        text = "the configuration store cannot be read, so changes have no effect"
        hint = "check the store that --store names, and the control plane's access to it; the control plane retries"
        yield from label(Check.STORE, report(CONTROL, ERROR, text, store, hint))
        text = "a registry or cluster cannot be read, so its instances are out of date"
        hint = "check that it is running, its address and its credential; the control plane retries"
        yield from label(Check.REGISTRIES, report(CONTROL, ERROR, text, registries, hint))

    def _check_links(self) -> Iterator[Line]:
        if self.replica is not None and trio.current_time() >= self._shared_state_worked_at + RETRY_PERIOD:
            text = "the shared state cannot be used, so no certificate is issued or renewed"
            hint = "check that etcd has a quorum and free space, or that the API server responds, and that the control plane has access"
            yield from label(Check.SHARED_STATE, report(CONTROL, ERROR, text, (self.replica.problem,), hint))
        text = "the roots of another trust domain cannot be fetched; the last ones stay in use"
        hint = "check its bundle endpoint, and spiffeBundleUrl in MeshConfig"
        problems = (each.message for each in self.domains.findings)
        yield from label(Check.TRUST_DOMAINS, report(CONTROL, WARNING, text, problems, hint))
        text = "the webhooks of the cluster do not get the root certificates, so new pods may be refused"
        hint = "check the control plane's access to the Kubernetes API"
        problem = self.webhooks.problem() if self.webhooks else ""
        yield from label(Check.WEBHOOKS, report(CONTROL, ERROR, text, (problem,), hint))
        yield from self.notifier.check() if self.notifier else ()

    def _check_redundancy(self) -> Iterator[Line]:
        yield from label(Check.CONTROL_PLANES, check_peers(self.peers))
        yield from label(Check.CONTROL_PLANES, check_failed_links(self.nodes.connected(), trio.current_time()))
        yield from label(Check.ETCD_MEMBERS, check_etcd_members(self.member_problems()))

    def member_problems(self) -> Mapping[str, str]:
        """Return the members of the store's etcd with their problems."""
        return self.etcd_members.problems if self.etcd_members else {}

    def _check_console(self) -> Iterator[Line]:
        yield from self.warnings
        refused = self.refused_discovery.problems(trio.current_time())
        text = "Prometheus gets no list of its targets, so metrics and alerts will be missing"
        yield from report(
            CONTROL, WARNING, text, (f"{host}: {reason}" for host, reason in refused.items()), DISCOVERY_HINT
        )

    def _check_roots(self) -> Iterator[Line]:
        roots = set(self.rotation.report.roots)
        others = (each.name for each in self.peers.confirmed if each.roots and roots.isdisjoint(each.roots))
        text = "other control planes of this store trust another root, so their proxies cannot connect to this one's proxies"
        hint = "give all control planes the same CA, for example with --state-key"
        yield from report(CONTROL, ERROR, text, others if roots else (), hint)
        hosts = (f"{host}: {reason}" for host, reason in self.mismatches.problems(trio.current_time()).items())
        text = "some proxies trust another root, so they cannot connect to the control plane or to other proxies"
        hint = (
            "if the control plane's CA was lost, restore it; otherwise rejoin these machines, delete these"
            " pods, or stop the process at this address"
        )
        yield from report(PROXIES, ERROR, text, hosts, hint)
        text = "some proxies still use old root certificates, revocation lists or bans"
        hint = "update these proxies, or rejoin their machines; `meshd check` there shows the reason"
        yield from report(PROXIES, ERROR, text, (str(self.rotation.outdated),), hint)

    def _check_proxies(self) -> Iterator[Line]:
        locked_out = self.issuer.locked_out.problems(trio.current_time())
        text = (
            "some proxies cannot connect, because their mesh certificate has expired, is not valid yet, or is missing"
        )
        hint = "check the clocks of these machines; then rejoin them and restart the proxies, or stop them"
        yield from report(PROXIES, ERROR, text, (f"{name}: {reason}" for name, reason in locked_out.items()), hint)
        for kind, text, hint in (
            (ProblemKind.OWN_CERTIFICATE, "cannot renew their certificates", "run `meshd check` on their machines"),
            (ProblemKind.OWN_STATE, "cannot write their state directories, which they need after a restart", DISK_HINT),
        ):
            problems = (
                f"{node.full_name}: {each.problem}"
                for node in self.nodes
                for each in node.problems.rows
                if each.kind == kind
            )
            yield from report(PROXIES, ERROR, f"some proxies {text}", problems, hint)

    def _covered_findings(self) -> tuple[Finding, ...]:
        """Return the findings that have a line of their own."""
        kinds = (ProblemKind.OWN_CERTIFICATE, ProblemKind.OWN_STATE)
        reports = []
        for node in self.nodes:
            if rows := tuple(row for row in node.problems.rows if row.kind in kinds):
                reports.append((node.full_name, ProblemReport(rows)))
        return (*self.supervisor.findings, *self.domains.findings, *problem_findings(reports))

    async def _recent_requests(self, identity: str) -> list[RecentRequests]:
        mesh = self.publisher.mesh
        accounts = self.graph.accounts
        if identity:
            caller_workloads = {workload_of(node).id for node in self.nodes if node.key.spiffe_id == identity}
            accounts = tuple(
                each for each in accounts if each.key.source in caller_workloads or each.key.target in caller_workloads
            )
        edges = build_graph_edges(accounts, self.graph.nodes)
        targets = []
        for each in recent_requests(
            edges,
            mesh.by_host if isinstance(mesh, Mesh) else (),
            self.wall_clock(),
            report_interval(len(self.nodes)),
        ):
            targets.append(each)
            await trio.lowlevel.checkpoint()
        return targets
