"""The registry of proxies: registration, renewal and expiry, the file that keeps registrations over a restart, and the registry as a configuration source.

A node is a proxy. Its key is the identity from its certificate and a name, because several proxies may share an
identity. A proxy registers, renews its registration while it runs, and is removed when it unregisters or stops
renewing, or when the pod into which it was injected is gone.

``NodeFile`` stores the registrations, because a restarted control plane must not publish an empty mesh while its
proxies reconnect. ``ProxySource`` publishes the resources that ``control/sources/sidecars/workloads.py`` makes from
the registrations.
"""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path

import attrs
import trio

from meshd.caches import put_newest
from meshd.config.documents.source import Entry, Hold, ListedClusters, SourceSet
from meshd.config.model.discovery.announcements import RegisteredGateway, announcement_documents
from meshd.config.model.hosts import service_host
from meshd.config.model.intercepts import lease_documents, leases_of
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.autosave import Write, encode_json, save_on_change
from meshd.control.registry.pods import PodIndex
from meshd.control.registry.silent import SilentNodes
from meshd.control.registry.status import Node, NodeKey, absence_reason, has_failed, scope_of, status_row
from meshd.control.sources.sidecars.claims import Claim
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.control.sources.sidecars.tunnels import TunnelIndex, tunnel_documents
from meshd.control.sources.sidecars.workloads import ORIGIN, RegisteredEntries, Workload
from meshd.control.state.files import load_or_set_aside
from meshd.control.subscribers import Subscribers
from meshd.disk import files
from meshd.errors import MeshdError
from meshd.net.backoff import Backoff
from meshd.net.shares import is_share_used
from meshd.net.timers import next_tick
from meshd.protocol.messages.health import RESTART_PERIOD, Line
from meshd.protocol.messages.proxy import START_PERIOD, AbsentNode, NodeStatus, PollStatus, Registration
from meshd.protocol.messages.reports import FailedLinks
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.tunnels import MAX_TUNNELS
from meshd.units import MIB, SECONDS

log = logging.getLogger(__name__)

REGISTRATIONS = "registrations"
"""The name of ``ProxySource``."""


MAX_FILE_SIZE = 256 * MIB
RESTORED_MARK = "nodes.restored"
"""This file beside the stored registrations says that they come from a backup."""
MAX_UNREGISTERED_PROXIES = 1000
"""The number of unregistered proxies that are remembered."""
DEBOUNCE_DELAY = 0.02 * SECONDS
"""Interrupted polls within this time are handled together. When a network fails, there may be a thousand."""
RETURN_PERIOD = Backoff().maximum + 2 * SECONDS
"""The time in which all running proxies register at a control plane that has started: their longest pause, and a
handshake."""
LAG_CHECK_INTERVAL = 5 * SECONDS
"""The time between two searches for proxies that may miss changes."""
PAUSE_CHECK_INTERVAL = 4 * SECONDS
MIN_PAUSE = 2 * SECONDS
"""If a check is this late, the process has not run. No proxy gives up its connection during a shorter pause."""
MIN_LAG = 0.5 * SECONDS
"""Every proxy is behind for a moment after a change. That is no reason to write the file."""
RECENTLY_GONE = 60.0
"""Seconds for which a policy may wait for its stopped proxy without a warning: twice the start period of a proxy."""
_MAX_GONE = 4096
MAX_FORMER = 1024
"""The workloads whose last stopped proxy is remembered. Each needs about 1 KiB."""


@attrs.frozen
class NodeLimits:
    """The allowed time between two renewals, and the allowed number of proxies."""

    ttl: float = 30 * SECONDS
    """A registration expires when it was not renewed for this time. Agents renew it after a third of the time."""
    grace: float = 10 * SECONDS
    """The same time after a waiting poll was interrupted. Source: Istio's PILOT_WORKLOAD_ENTRY_GRACE_PERIOD."""
    max_nodes: int = 50_000
    max_per_identity: int = 5_000


class TooManyNodes(MeshdError):
    """The number of proxies has reached a limit."""


def _with_labels_of(scope: ProxyAttributes, original: ProxyAttributes) -> ProxyAttributes:
    return attrs.evolve(scope, labels=original.labels, group=original.group)


def _no_clusters() -> ListedClusters:
    return ListedClusters(complete=True)


class Nodes:
    """The registry of all proxies. The API server reports requests to it."""

    def __init__(
        self,
        wall_clock: Callable[[], float],
        *,
        limits: NodeLimits = NodeLimits(),
        on_scope_gone: Callable[[ProxyAttributes], None],
        service_refusal: Callable[[str], str],
        silent: SilentNodes,
        sites: PublishedSites,
    ) -> None:
        """Create an empty registry.

        Args:
            wall_clock: Seconds since the epoch.
            limits: The allowed times and numbers.
            on_scope_gone: Called when the last proxy of a scope was removed.
            service_refusal: Returns why the service with a host can have no sidecars; "" if it can.
            silent: Remembers the proxies that stopped renewing.
            sites: Makes the resources for the hosts that containers publish.
        """
        self._wall_clock = wall_clock
        self._on_scope_gone = on_scope_gone
        self.limits = limits
        self.silent = silent
        self.silent.on_change = self._notify
        self._nodes: dict[NodeKey, Node] = {}
        self._unregistered: dict[NodeKey, Node] = {}
        self._identity_counts: Counter[str] = Counter()
        self._scope_counts: Counter[ProxyAttributes] = Counter()
        self.changed = trio.Event()
        """Set at the next change of the registrations. To wait again, read this attribute again."""
        self.unsaved = trio.Event()
        """The same, but also set when ``lagging`` changes."""
        self.lagging: Mapping[NodeKey, PollStatus | None] = {}
        """The proxies that were behind or not connected at the last ``find_lagging``, with their versions."""
        self.interruptions = 0
        """Counts the polls that their clients have interrupted."""
        self.failure_reports = 0
        """Counts the changes of ``Node.failed_connects``."""
        self._deadline_moved = trio.Event()
        self._expired = 0
        self.is_from_backup = False
        """Whether the restored proxies may have left long ago. Those that do not return are then not missed."""
        self._returns_end = -math.inf
        self._pause_check_due = math.inf
        self._resumed_at = -math.inf
        self.started = wall_clock()
        self.has_stored_registrations = False
        """Whether the previous process has left its registrations."""
        self._restored_trust_domains: set[str] = set()
        self._restored: set[NodeKey] = set()
        self.home = ""
        """This machine's address as seen by other machines; "" before a proxy of another machine has registered."""
        self.remote: Mapping[NodeKey, Node] = {}
        """The proxies of the other control planes behind the same Service; see ``set_remote``."""
        self.remote_connected: Collection[NodeKey] = ()
        self.sites = sites
        self._gone: dict[NodeKey, tuple[float, ProxyAttributes]] = {}
        self.former: dict[tuple[str, str], tuple[ProxyAttributes, tuple[str, ...]]] = {}
        """The last proxy that has left, with its other names, by identity and workload. Jobs run only for a moment."""
        self._service_refusal = service_refusal
        self.on_leave: Subscribers[NodeKey] = Subscribers()
        """Called when a proxy has unregistered."""
        self.pods = PodIndex()
        """The pods of the last ``follow_pods``."""
        self.listed_clusters: Callable[[], ListedClusters] = _no_clusters

    @property
    def duplicates(self) -> tuple[Node, ...]:
        """Proxies whose name another proxy on a second machine also uses."""
        since = trio.current_time() - self.limits.ttl
        return tuple(node for node in self if node.duplicate_at > since)

    @property
    def workloads(self) -> tuple[Workload, ...]:
        """The registered workloads with their tunnels, and without the labels that their pods have lost."""
        own = (
            node.workload if node.pod is None else node.pod.without_lost(node.workload) for node in self._nodes.values()
        )
        return tuple(map(self.tunnels().with_route, own))

    def tunnels(self) -> TunnelIndex:
        """The tunnels that are open now, also at the gateways of other control planes."""
        return TunnelIndex(chain((node.workload for node in self._nodes.values()), self._absent_workloads()))

    @property
    def endpoints(self) -> tuple[Workload, ...]:
        """The workloads for callers: the registered ones, those of other control planes, and the silent ones."""
        absent = (
            each
            for each in self._absent_workloads()
            if each.affects_endpoints or each.registration.kind == "gateway" or each.registration.tunnel
        )
        return (*self.workloads, *map(self.tunnels().with_route, absent))

    def _absent_workloads(self) -> Iterator[Workload]:
        """The workloads of other control planes, and the silent ones."""
        silent = self.silent.endpoints
        yield from (node.workload for node in self._only_remote() if node.key not in silent)
        yield from map(self._with_home, silent.values())

    @property
    def local_and_remote(self) -> tuple[Node, ...]:
        """The proxies of this control plane and of the others, without ``intercepts``."""
        return (*self, *self._remote_members())

    @property
    def intercepts(self) -> tuple[Node, ...]:
        """The sidecars of developers, also at the other control planes."""
        return tuple(node for node in chain(self._nodes.values(), self._only_remote()) if node.workload.is_intercept)

    @property
    def registered(self) -> tuple[Node, ...]:
        """All registrations at this control plane, also those of intercepts."""
        return tuple(self._nodes.values())

    def _remote_members(self) -> Iterator[Node]:
        return (node for node in self._only_remote() if not node.workload.is_intercept)

    def recently_gone(self) -> list[ProxyAttributes]:
        """The proxies that have left and may only be restarting, unless an equal one still runs."""
        start = trio.current_time() - RECENTLY_GONE
        absent = (entry for key, entry in self._gone.items() if key not in self._nodes and key not in self.remote)
        gone = [scope for left_at, scope in absent if left_at > start]
        running = {(node.scope.namespace, node.scope.labels) for node in self.local_and_remote} if gone else ()
        return [scope for scope in gone if (scope.namespace, scope.labels) not in running]

    def _note_gone(self, node: Node) -> None:
        if node.workload.is_intercept:
            return
        now = trio.current_time()
        self._gone.pop(node.key, None)
        self._gone[node.key] = now, node.scope
        aliases = (node.key.name, node.workload.registration.service)
        put_newest(self.former, (node.key.spiffe_id, node.scope.name), (node.scope, aliases), MAX_FORMER)
        while True:
            oldest, (left_at, _) = next(iter(self._gone.items()))
            if left_at > now - RECENTLY_GONE and len(self._gone) <= _MAX_GONE:
                return
            del self._gone[oldest]

    def _only_remote(self) -> Iterator[Node]:
        return (node for key, node in self.remote.items() if key not in self._nodes)

    def set_remote(self, nodes: Mapping[NodeKey, Node], connected: Collection[NodeKey]) -> None:
        """Replace the proxies of other control planes. Those that are ``connected`` there are not missing here."""
        for key in self.remote.keys() - nodes.keys():
            self._note_gone(self.remote[key])
            if key in self.remote_connected:
                self.on_leave(key)
        before, self.remote, self.remote_connected = self.endpoints, nodes, connected
        now = trio.current_time()
        for key in connected:
            self.silent.drop(key)
            if key in self._nodes and absence_reason(self._nodes[key], now, self.limits.ttl):
                self._drop(key)
        if self.endpoints != before:
            self._notify()

    @property
    def documents(self) -> Sequence[Document]:
        """The resources of the last ``follow_pods``."""
        return self.pods.documents

    def follow_pods(
        self,
        resources: Sequence[Document],
        cluster: str = "",
        listed: Callable[[], ListedClusters] = _no_clusters,
    ) -> None:
        """Give each proxy the present labels of its pod, and remove the injected proxies whose pods are gone.

        Args:
            resources: All resources.
            cluster: The name of the control plane's cluster.
            listed: Returns the clusters whose present pods are among the resources.
        """
        before, self.listed_clusters = self.pods, listed
        self.pods = before.updated(resources, cluster)
        if self.pods.has_same_pods(before):
            before = self.pods
        else:
            self._follow_labels()
        self._remove_without_pods(before)

    def _remove_without_pods(self, before: PodIndex) -> None:
        listed, pods = self.listed_clusters(), self.pods
        if not listed.names:
            return
        # A proxy that sends requests may be newer than the list of pods, so its pod must have been in the list before.
        gone = [
            node.key
            for node in self._nodes.values()
            if (not node.last_seen or (before is not pods and before.has(node.workload)))
            and pods.lacks(node.workload, listed)
        ]
        gone += [key for key, workload in self.silent.injected.items() if pods.lacks(workload, listed)]
        for key in gone:
            log.info("the pod of a proxy is gone", extra={"node": key.name, "identity": key.spiffe_id})
            self.remove(key)

    def _follow_labels(self) -> None:
        changed = [node for node in self if self.pods.labels_of(node.workload, node.pod) != node.pod]
        for node in changed:
            self._update_scope(node, node.workload, node.scope.trust_domain)
        if changed:
            self._notify()

    def restore(self, key: NodeKey, workload: Workload, trust_domain: str) -> Node:
        """Restore the registration of a proxy from a previous process.

        The proxy must renew it within the usual time.
        """
        deadline = trio.current_time() + self.limits.ttl
        self.home = workload.home or self.home
        pod = self.pods.labels_of(workload, None)
        node = Node(key, workload, scope_of(workload, trust_domain, pod), deadline, pod=pod)
        self._add(node)
        self._restored.add(key)
        self._restored_trust_domains.add(key.trust_domain)
        return node

    def find_lagging(self) -> None:
        """Update ``lagging``, so that the file says which changes these proxies may lack."""
        now = trio.current_time()
        lagging = {node.key: node.status for node in self._nodes.values() if self._is_lagging(node, now)}
        if lagging != self.lagging:
            self.lagging = lagging
            self._mark_unsaved()

    def _is_lagging(self, node: Node, now: float) -> bool:
        without_poll_since = node.next_poll_due - self.limits.grace
        is_behind = min(node.behind_since, without_poll_since) < now - MIN_LAG or node.missed_since < math.inf
        return is_behind or bool(absence_reason(node, now, self.limits.ttl))

    def current_until(self, node: Node) -> float:
        """Return the wall-clock time before which a proxy has got every change."""
        last_contact = node.last_seen or self.started
        return min(last_contact, node.current_until(trio.current_time(), self._wall_clock()))

    def expect_returns(self) -> None:
        """Begin the time in which the running proxies find this process."""
        self._returns_end = trio.current_time() + RETURN_PERIOD

    async def watch_pauses(self) -> None:
        """Notice when this process has not run, as after SIGSTOP or in a paused VM, until cancelled."""
        while True:
            self._pause_check_due = next_tick(PAUSE_CHECK_INTERVAL)
            await trio.sleep_until(self._pause_check_due)
            self._discount_pause()

    def _discount_pause(self) -> None:
        """No proxy can send a request during a pause, so that time does not count against it.

        After a pause, any task may run first. So those that judge proxies call this too.
        """
        now = trio.current_time()
        if now < self._pause_check_due + MIN_PAUSE:
            return
        pause = now - self._pause_check_due + PAUSE_CHECK_INTERVAL
        self._pause_check_due, self._resumed_at = math.inf, now
        for node in self._nodes.values():
            node.deadline = min(node.deadline + pause, now + self.limits.ttl)

    def has_just_resumed(self) -> bool:
        """Whether running proxies and node agents may not have reconnected since a pause of this process."""
        self._discount_pause()
        return trio.current_time() < self._resumed_at + RESTART_PERIOD

    @property
    def may_lack_proxies(self) -> bool:
        """Whether proxies may run that have not registered since the start, and that are not in the file."""
        return trio.current_time() < self._returns_end and (self.is_from_backup or not self.has_stored_registrations)

    def stranded(self) -> list[Node]:
        """The proxies of other control planes that are connected to none."""
        return [node for node in self._remote_members() if node.key not in self.remote_connected]

    def note_lost(self, nodes: Iterable[Node], seconds: float) -> None:
        """These proxies have not registered anywhere in the seconds since their control plane was lost."""
        for node in nodes:
            if node.key not in self._nodes and node.key not in self.remote:
                self.silent.note(node, self._wall_clock() - seconds)
        self._remove_without_pods(self.pods)

    def distrust_restored(self) -> None:
        """Proxies may have joined another control plane since the registrations were stored."""
        self._restored.clear()

    def incomplete_until(self, node: Node) -> float:
        """Until when a proxy may know endpoints that have not registered here yet, on trio's clock."""
        has_polled_here = (left := self._unregistered.get(node.key)) is not None and bool(left.sent_bundle)
        is_known = has_polled_here or (node.key in self._restored and not self.is_from_backup)
        return -math.inf if is_known else self._returns_end

    def get(self, key: NodeKey) -> Node | None:
        """Return a registered proxy."""
        return self._nodes.get(key)

    def get_recent(self, key: NodeKey) -> Node | None:
        """Return a proxy that is registered or unregistered recently. It may still send its last requests."""
        return self._nodes.get(key) or self._unregistered.get(key)

    def __iter__(self) -> Iterator[Node]:
        """The proxies on which the mesh depends. A laptop with an intercept may sleep or fail without an alarm."""
        return iter([node for node in self._nodes.values() if not node.workload.is_intercept])

    def __len__(self) -> int:
        return len(self._nodes)

    def register(
        self,
        key: NodeKey,
        workload: Workload,
        trust_domain: str,
        certificate_expiry: float,
        *,
        via: str = "",
        connection: str = "",
        process: bytes = b"",
    ) -> Node:
        """Register a proxy, or renew its registration. ``via``, ``connection`` and ``process``: see ``Node``.

        Raises:
            TooManyNodes: a limit is reached.
        """
        now = trio.current_time()
        workload = self._with_home(workload)
        node = self._nodes.get(key)
        if workload.registration.open_tunnels is None:
            kept = () if node is None else node.workload.registration.open_tunnels
            workload = attrs.evolve(workload, registration=attrs.evolve(workload.registration, open_tunnels=kept))
        if workload.registration.tunnel and (node is None or not node.workload.registration.tunnel):
            self._check_tunnel_limit(key)
        changed = node is None or node.workload != workload
        if node is None:
            self._remove_former_keys(key)
            self._check_limits(key, workload)
            # Without the previous reason, a rejection of this new proxy is logged as a change.
            node = Node(key, attrs.evolve(workload, refused=""), scope_of(workload, trust_domain), now)
            node.start_deadline = now + START_PERIOD
            if (left := self._unregistered.get(key)) is not None and left.workload == workload:
                # A proxy that runs longer than its pod keeps the pod's last labels, and so its policies.
                node.pod = left.pod
            self.silent.drop(key)
            log.info("node registered", extra={"node": key.name, "identity": key.spiffe_id})
        elif not node.last_seen:
            # The control plane has restarted. Only the next poll shows the configuration of this proxy.
            node.start_deadline = now + RESTART_PERIOD
        self._note_return(node)
        node.deadline = now + self.limits.ttl
        node.last_seen, node.lost_at = self._wall_clock(), 0.0
        if node.status is None or node.next_poll_due < math.inf:
            self.expect_poll(node)
        node.certificate_expiry = certificate_expiry
        node.via, node.is_local = via, not via
        node.registered_at = now
        if node.move(workload, connection, process, now, self.limits.ttl):
            log.warning("two machines have the same hostname", extra={"node": key.name, "at": node.origin})
        if changed:
            _log_health_change(key, node.workload, workload)
            if has_failed(node, workload):
                node.start_deadline = -math.inf
            self._update_scope(node, workload, trust_domain)
            self._notify()
        if via not in ("", self.home):
            self._move_home(via)
        return node

    def _remove_former_keys(self, key: NodeKey) -> None:
        """Remove the registration that a proxy had before the trust domain changed. It cannot do that itself."""
        for domain in (self._restored_trust_domains | self.silent.loaded_trust_domains) - {key.trust_domain}:
            self.remove(key.in_trust_domain(domain))

    def _with_home(self, workload: Workload) -> Workload:
        return attrs.evolve(workload, home=self.home) if workload.at_home else workload

    def _move_home(self, address: str) -> None:
        """Record the address by which another machine reaches this one. A known address stays while a proxy uses it."""
        if self.home and any(node.via == self.home for node in self._nodes.values()):
            return
        self.home = address
        local = [node for node in self if node.workload.at_home]
        for node in local:
            self._update_scope(node, self._with_home(node.workload), node.scope.trust_domain)
        if local:
            log.info(
                "proxies of other machines reach the services of this machine at this address",
                extra={"address": address, "nodes": len(local)},
            )
            self._notify()

    def set_claims(self, claims: Sequence[Claim]) -> None:
        """Decide again which services get the published hosts."""
        self.sites.claims = claims
        self._notify()

    def set_hold(self, hold: Hold | None) -> None:
        """Hold back new published hosts, or release them."""
        self.sites.hold = hold
        self._notify()

    def set_packs(self, node: Node, *, packs: bool) -> None:
        """Record whether a proxy wants the services of a large mesh in packs."""
        if node.scope.packs != packs:
            self._replace(node, node.workload, attrs.evolve(node.scope, packs=packs))

    def set_original(self, node: Node, original: ProxyAttributes) -> bool:
        """Give an intercept the labels of the sidecar in whose place it runs. Returns whether they have changed."""
        scope = _with_labels_of(node.scope, original)
        if scope == node.scope:
            return False
        self._replace(node, node.workload, scope)
        return True

    def report(self, node: Node, status: PollStatus, reads: int = FORMAT) -> None:
        """Record a poll: the proxy is running, and reports its version and the snapshot format that it reads."""
        if node.scope.reads != reads:
            self._replace(node, node.workload, attrs.evolve(node.scope, reads=reads))
        if status.refused and (node.status is None or node.status.refused != status.refused):
            log.warning(
                "a proxy rejected its configuration",
                extra={"node": node.key.name, "version": status.refused[:12], "reason": status.reason},
            )
        if node.status is not None and node.status.applied and not status.applied:
            # A new process has the name of the previous one.
            node.start_deadline = trio.current_time() + START_PERIOD
        if node.status is None or node.status.applied != status.applied:
            node.behind_since = math.inf
        if node.status is not None and node.status.applied != status.applied:
            node.missed_since = math.inf
        node.status = status
        self._note_return(node)
        node.last_seen, node.lost_at, node.next_poll_due = self._wall_clock(), 0.0, math.inf
        node.deadline = max(node.deadline, trio.current_time() + self.limits.ttl)

    def _note_return(self, node: Node) -> None:
        if absence_reason(node, trio.current_time(), self.limits.ttl):
            node.connected_since = trio.current_time()

    def set_failed_connects(self, node: Node, failed: FailedLinks) -> None:
        """Record the instances to which a proxy cannot connect."""
        self.failure_reports += failed != node.failed_connects
        node.failed_connects = failed

    def expect_poll(self, node: Node) -> None:
        """A poll was answered, or the proxy has registered: a running proxy soon sends the next poll."""
        node.next_poll_due = trio.current_time() + self.limits.grace

    def poll_interrupted(self, node: Node) -> None:
        """A waiting poll was interrupted by the client. The proxy must return soon, or it is removed."""
        self._discount_pause()
        node.lost_at = self._wall_clock()
        self.interruptions += 1
        deadline = trio.current_time() + self.limits.grace
        if deadline < node.deadline:
            node.deadline = deadline
            self._deadline_moved.set()

    def remove(self, key: NodeKey) -> bool:
        """Unregister a proxy."""
        self.silent.drop(key)
        node = self._nodes.get(key)
        if node is None:
            return False
        self._drop(key)
        put_newest(self._unregistered, key, node, MAX_UNREGISTERED_PROXIES)
        log.info("node left", extra={"node": key.name, "identity": key.spiffe_id})
        self.on_leave(key)
        self._notify()
        return True

    async def run(self) -> None:
        """Remove proxies that stopped renewing, until cancelled."""
        while True:
            self._deadline_moved = trio.Event()
            self._expire(trio.current_time())
            # A new or renewed registration lasts for the full time, so it cannot expire before the next check.
            due = min((node.deadline for node in self._nodes.values()), default=math.inf)
            with trio.CancelScope(deadline=min(due, trio.current_time() + self.limits.ttl)):
                await self._deadline_moved.wait()
                await trio.sleep(DEBOUNCE_DELAY)

    def rows(self, version_of: Callable[[Node], str]) -> tuple[NodeStatus, ...]:
        """Return the rows of ``proxy-status``, ordered by namespace and name."""
        rows, tunnels = [], self.tunnels()
        for node in self:
            version = version_of(node)
            # A proxy that polls another control plane is compared only here.
            node.compare_version(version, trio.current_time())
            rows.append(status_row(node, version, tunnels))
        return tuple(sorted(rows, key=lambda row: (row.namespace, row.name, row.service_account)))

    def connected(self) -> list[Node]:
        """Return the proxies that are connected now. The last reports of the others may be wrong."""
        now = trio.current_time()
        return [node for node in self if not absence_reason(node, now, self.limits.ttl)]

    def absent(self) -> tuple[AbsentNode, ...]:
        """Return the registered proxies that are not connected now."""
        has_resumed = self.has_just_resumed()
        now, ttl = trio.current_time(), self.limits.ttl
        reasons = ((node, absence_reason(node, now, ttl)) for node in self)
        return tuple(
            AbsentNode(
                *node.row_key,
                reason,
                # A restored registration has the deadline that it got at the start.
                expected=has_resumed or (not node.last_seen and now < node.deadline - ttl + RESTART_PERIOD),
            )
            for node, reason in reasons
            if reason
        )

    def may_return(self, name: str) -> bool:
        """Whether a proxy with this name is not connected, but has not been silent for long enough to be removed."""
        now, ttl = trio.current_time(), self.limits.ttl
        return any(node.is_named(name, by_pod=True) and absence_reason(node, now, ttl) for node in self._nodes.values())

    def statistics(self) -> dict[str, int]:
        """Return the number of registered proxies, and of those that were removed because they stopped renewing."""
        return {"registered": len(self._nodes), "expired": self._expired}

    def _check_limits(self, key: NodeKey, workload: Workload) -> None:
        service = workload.registration.service if workload.serves else ""
        if service and (reason := self._service_refusal(service_host(service, workload.namespace))):
            raise TooManyNodes(reason)
        if len(self._nodes) >= self.limits.max_nodes:
            raise TooManyNodes(f"the limit of {self.limits.max_nodes} registered proxies is reached")
        if self._identity_counts[key.spiffe_id] >= self.limits.max_per_identity:
            raise TooManyNodes(
                f"the limit of {self.limits.max_per_identity} registered proxies for one identity is reached: "
                f"{key.spiffe_id}"
            )

    def _check_tunnel_limit(self, key: NodeKey) -> None:
        owners = [node.key.spiffe_id for node in self._nodes.values() if node.workload.registration.tunnel]
        if is_share_used(owners.count(key.spiffe_id), MAX_TUNNELS - len(owners)):
            raise TooManyNodes(f"{key.spiffe_id} has its share of the {MAX_TUNNELS} tunnels that a mesh can have")

    def _update_scope(self, node: Node, workload: Workload, trust_domain: str) -> None:
        """Compute the scope of a proxy from its registration and its pod."""
        node.pod = self.pods.labels_of(workload, node.pod)
        scope = scope_of(workload, trust_domain, node.pod)
        if scope.intercept:
            scope = _with_labels_of(scope, node.scope)
        self._replace(node, workload, attrs.evolve(scope, reads=node.scope.reads, packs=node.scope.packs))

    def _replace(self, node: Node, workload: Workload, scope: ProxyAttributes) -> None:
        # Count the new scope before removing the old one, because both may be the same.
        self._scope_counts[scope] += 1
        self._drop(node.key)
        node.workload, node.scope = workload, scope
        self._add(node)
        self._scope_counts[scope] -= 1

    def _add(self, node: Node) -> None:
        self._nodes[node.key] = node
        self._scope_counts[node.scope] += 1
        self._identity_counts[node.key.spiffe_id] += 1

    def _drop(self, key: NodeKey) -> None:
        node = self._nodes.pop(key, None)
        if node is None:
            return
        self._note_gone(node)
        self._identity_counts[key.spiffe_id] -= 1
        if not self._identity_counts[key.spiffe_id]:
            del self._identity_counts[key.spiffe_id]
        self._scope_counts[node.scope] -= 1
        if not self._scope_counts[node.scope]:
            del self._scope_counts[node.scope]
            self._on_scope_gone(node.scope)

    def _expire(self, now: float) -> None:
        self._discount_pause()
        self.silent.expire()
        silent = [node for node in self._nodes.values() if node.deadline <= now]
        for node in silent:
            self._drop(node.key)
            if node.key in self.remote_connected or (self.is_from_backup and not node.last_seen):
                self._notify()
                continue
            self._expired += 1
            # Nothing is known about a proxy that was restored from a file, except that it sent no request since then.
            self.silent.note(node, node.last_seen or self._wall_clock() - self.limits.ttl)
            log.warning("node fell silent", extra={"node": node.key.name, "identity": node.key.spiffe_id})
        self._remove_without_pods(self.pods)

    def _notify(self) -> None:
        self.changed.set()
        self.changed = trio.Event()
        self._mark_unsaved()

    def _mark_unsaved(self) -> None:
        self.unsaved.set()
        self.unsaved = trio.Event()


def _log_health_change(key: NodeKey, before: Workload, now: Workload) -> None:
    """Log when the application of a proxy becomes unhealthy or healthy, or when its registration is rejected."""
    was, problem = before.registration.failure, now.registration.failure
    if problem and problem != was:
        log.warning("the application of a proxy is unhealthy", extra={"node": key.name, "why": problem})
    elif was and not problem:
        log.info("the application of a proxy is healthy again", extra={"node": key.name})
    if now.refused and now.refused != before.refused:
        log.warning("a proxy is not allowed to provide its service", extra={"node": key.name, "why": now.refused})


@attrs.frozen
class SavedNode:
    """One entry of the file."""

    spiffe_id: str
    name: str
    namespace: str
    service_account: str
    trust_domain: str
    registration: Registration
    home: str = ""
    # The question mark lets a release that does not know the field read the file.
    current_until: float = attrs.field(default=0.0, metadata={"key": "current_until?"})
    """It may lack the changes after this time; 0 if it was connected and had all."""
    is_remote: bool = attrs.field(default=False, metadata={"key": "is_remote?"})
    """Whether it has connected from another machine."""
    machine: str = attrs.field(default="", metadata={"key": "machine?"})


@attrs.frozen(eq=False)
class NodeFile:
    """Stores the registrations in a file, whose directory exists and is private."""

    _path: Path
    _nodes: Nodes

    def load(self) -> int:
        """Restore the registrations of the previous process, and return their number.

        Call this inside trio, before ``run``.
        """
        stored = load_or_set_aside(self._path, tuple[SavedNode, ...], MAX_FILE_SIZE, lenient=False)
        self._nodes.has_stored_registrations = stored is not None
        saved = stored or ()
        self._nodes.is_from_backup = self._path.with_name(RESTORED_MARK).exists()
        self._nodes.expect_returns()
        for each in saved:
            workload = Workload(
                each.namespace, each.service_account, each.name, each.registration, each.home, machine=each.machine
            )
            node = self._nodes.restore(NodeKey(each.spiffe_id, each.name), workload, each.trust_domain)
            node.missed_since, node.is_local = each.current_until or math.inf, not each.is_remote
        return len(saved)

    async def run(self) -> None:
        """Write the file shortly after every change, until cancelled.

        After a crash, proxies with unsaved registrations register again.
        """
        await save_on_change(lambda: self._nodes.unsaved, self._prepare_save, "registrations")

    async def watch_lagging(self) -> None:
        """Keep the file informed of the proxies that may miss changes, until cancelled."""
        while True:
            await trio.sleep(LAG_CHECK_INTERVAL)
            self._nodes.find_lagging()

    def _prepare_save(self) -> Write:
        # After a rollback, the last release refuses the whole file if a new field is not marked as optional.
        data = encode_json(
            tuple[SavedNode, ...], tuple(_to_saved_node(node, self._nodes) for node in self._nodes.registered), FORMAT
        )
        is_confirmed = self._nodes.is_from_backup and all(node.last_seen for node in self._nodes)

        def write() -> None:
            files.write(self._path, data)
            if is_confirmed:
                files.remove(self._path.with_name(RESTORED_MARK))

        return write


def _to_saved_node(node: Node, nodes: Nodes) -> SavedNode:
    workload = node.workload
    return SavedNode(
        node.key.spiffe_id,
        node.key.name,
        workload.namespace,
        workload.service_account,
        node.scope.trust_domain,
        workload.registration,
        workload.home,
        float(nodes.current_until(node)) if node.key in nodes.lagging else 0.0,
        is_remote=not node.is_local,
        machine=workload.machine,
    )


@attrs.define(eq=False)
class ProxySource:
    """Publishes the resources for the registrations."""

    _nodes: Nodes
    name: str = REGISTRATIONS
    _announced: Sequence[Entry] = attrs.field(default=(), init=False)

    def _announcements(self, workloads: Sequence[Workload]) -> Sequence[Entry]:
        """The resources that describe gateways and tunnels. They stay the same objects while only other workloads change."""
        gateways = []
        for workload in workloads:
            registration = workload.registration
            if registration.kind == "gateway" and not workload.silent:
                process = f"{workload.namespace} {workload.node} {registration.process}"
                labels = dict(workload.labels)
                gateways.append(RegisteredGateway(workload.namespace, labels, registration.routes_instances, process))
        leases = lease_documents(leases_of(workloads))
        documents = (*announcement_documents(gateways, ORIGIN), *tunnel_documents(workloads), *leases)
        entries = SourceSet.of(self.name, documents).entries
        if entries != self._announced:
            self._announced = entries
        return self._announced

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        """Publish the complete set now and after every change, until cancelled."""
        entries = RegisteredEntries()
        logged: set[Line] = set()
        while True:
            changed = self._nodes.changed
            endpoints = self._nodes.endpoints
            services, sites = entries.of(endpoints), self._nodes.sites.entries(endpoints)
            before, logged = logged, set(self._nodes.sites.check())
            for line in logged - before:
                log.warning("%s (%s): %s", line.text, "; ".join(line.details), line.hint)
            others = (*sites, *self._announcements(endpoints))
            publish(SourceSet(self.name, (*services, *others) if others else services, self._nodes.sites.findings))
            await changed.wait()
            await trio.sleep(DEBOUNCE_DELAY)
