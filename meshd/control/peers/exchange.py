"""Control planes behind one Service tell each other about their proxies.

Each proxy reaches only one of them. So every second, each control plane sends the reports of its proxies to each other
one, and gets that one's proxies if they have changed. All of them then have the same endpoints of machines, the same
service graph and the same record of calls. A control plane never passes on what it has from another one.
"""

from __future__ import annotations

import logging
import math
import secrets
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Final, TypeVar

import attrs
import trio

from meshd.certs.spiffe.id import SpiffeId
from meshd.control.graph.builder import CallReports
from meshd.control.peers.client import MAX_RESPONSE_SIZE, PeerClient
from meshd.control.peers.messages import EXCHANGE_PATH, ExchangeRequest, ExchangeResponse, GraphReport, PeerProxy
from meshd.control.peers.table import LOSS_TIMEOUT, Peer, Peers
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node, NodeKey, absence_reason, scope_of
from meshd.control.sources.sidecars.workloads import THIS_MACHINE
from meshd.errors import MeshdError
from meshd.net.abc import Work
from meshd.net.owners import run_job
from meshd.protocol.messages.calls import RecordedCalls
from meshd.protocol.messages.proxy import read, write
from meshd.units import SECONDS

log = logging.getLogger(__name__)

T = TypeVar("T")
EXCHANGE_INTERVAL: Final = 0.5 * SECONDS
CHECK_INTERVAL: Final = 0.2 * SECONDS
"""The time between two reads of the list of control planes."""
EXCHANGE_TIMEOUT: Final = 10 * SECONDS
CURRENT_PERIOD: Final = 4 * EXCHANGE_INTERVAL
"""How long a control plane counts as current after it has said so."""
START_TIMEOUT: Final = 5 * SECONDS
"""How long a new control plane waits for the proxies of the others, before it is ready without them."""
GRACE_PERIOD: Final = 30 * SECONDS
"""How long the proxies of a stopped control plane stay endpoints. They register at another one in this time."""
ENCODE_PAUSE_FACTOR: Final = 20
"""A list of proxies is written again after this multiple of the time that the last one took."""
MAX_QUEUED_REPORTS: Final = 5000
"""Reports of each kind for one control plane. Older ones are dropped."""
MAX_GRAPH_REPORTS: Final = 200
MAX_CALLS: Final = 1000
"""The reports in one request."""


@attrs.define(eq=False)
class Link:
    """What this control plane knows of another one."""

    peer: Peer
    client: PeerClient
    problem: str = ""
    """Why the last exchange has failed."""
    is_tried: bool = False
    version: str = ""
    proxies: tuple[PeerProxy, ...] = ()
    graph: deque[GraphReport] = attrs.field(factory=lambda: deque(maxlen=MAX_QUEUED_REPORTS))
    calls: deque[RecordedCalls] = attrs.field(factory=lambda: deque(maxlen=MAX_QUEUED_REPORTS))

    @property
    def works(self) -> bool:
        """Whether the last exchange has succeeded."""
        return self.is_tried and not self.problem


def _pop_batch(queue: deque[T], limit: int) -> tuple[T, ...]:
    return tuple(queue.popleft() for _ in range(min(limit, len(queue))))


@attrs.define(eq=False)
class PeerExchange:
    """The links to the other control planes, while ``run`` runs."""

    peers: Peers
    connect: Callable[[Peer], PeerClient]
    nodes: Nodes
    graph: CallReports
    add_calls: Callable[[RecordedCalls], None]
    work: Work
    is_current: Callable[[], bool]
    """Returns whether this control plane follows the store and the shared state."""
    _current_peer_until: float = attrs.field(default=-math.inf, init=False)
    _links: list[Link] = attrs.field(factory=list, init=False)
    _started_at: float = attrs.field(default=math.inf, init=False)
    _is_ready: bool = attrs.field(default=False, init=False)
    _local_proxies: tuple[PeerProxy, ...] | None = attrs.field(default=None, init=False)
    """The proxies of this control plane, as the others get them."""
    _version: str = attrs.field(default="", init=False)
    _body: bytes = attrs.field(default=b"", init=False)
    _next_write: float = attrs.field(default=-math.inf, init=False)
    _lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    @property
    def links(self) -> tuple[Link, ...]:
        """The links to the control planes that run."""
        running = set(map(_identity, self.peers.running))
        return tuple(link for link in self._links if _identity(link.peer) in running)

    def unready_reason(self) -> str:
        """Return why this control plane should get no proxies yet; "" if it may."""
        links = self.links
        is_complete = (
            self.peers.is_read and len(links) == len(self.peers.running) and all(each.is_tried for each in links)
        )
        self._is_ready |= is_complete or trio.current_time() - self._started_at >= START_TIMEOUT
        return "" if self._is_ready else "the proxies of the other control planes are not known yet"

    def has_current_peer(self) -> bool:
        """Whether another control plane follows the store and the shared state."""
        return trio.current_time() < self._current_peer_until

    def relay_graph(self, report: GraphReport) -> None:
        """Send the report of a local proxy to the others."""
        for link in self._links:
            link.graph.append(report)

    def relay_calls(self, calls: RecordedCalls) -> None:
        """The same for a kind of calls."""
        for link in self._links:
            link.calls.append(calls)

    async def answer(self, body: bytes) -> bytes:
        """Handle the request of another control plane. Raises ConfigError if it is invalid."""
        request = read(ExchangeRequest, body, limit=len(body), lenient=True)
        if request.is_current:
            self._current_peer_until = trio.current_time() + CURRENT_PERIOD
        for report in request.graph:
            self.graph.add(NodeKey(report.spiffe_id, report.node), report.reporter, report.signals, report.at)
        for calls in request.calls:
            self.add_calls(calls)
        async with self._lock:
            await self._update_local_proxies()
        return write(ExchangeResponse(self._version)) if request.known == self._version else self._body

    async def _update_local_proxies(self) -> None:
        started = trio.current_time()
        if started < self._next_write:
            return
        local_proxies = tuple(self._list_local_proxies(started))
        if local_proxies != self._local_proxies:
            version = secrets.token_hex(8)
            self._body = await self.work(partial(write, ExchangeResponse(version, local_proxies)))
            self._local_proxies, self._version = local_proxies, version
        self._next_write = started + ENCODE_PAUSE_FACTOR * (trio.current_time() - started)

    def _list_local_proxies(self, now: float) -> Iterator[PeerProxy]:
        for node in self.nodes.registered:
            # A registration from the last start belongs to no control plane until its proxy returns.
            if node.last_seen:
                is_connected = not absence_reason(node, now, self.nodes.limits.ttl)
                yield PeerProxy(
                    node.key.spiffe_id,
                    node.workload,
                    node.scope.labels,
                    is_connected,
                    node.counts_calls,
                    node.ejected(now),
                    is_starting=now < node.start_deadline,
                )

    async def run(self) -> None:
        """Follow the running control planes, until cancelled."""
        self._started_at = trio.current_time()
        # Each link handles the errors that it expects.
        async with trio.open_nursery() as link_nursery:
            # After a restart of this job, the links have no tasks.
            for link in self._links:
                link_nursery.start_soon(run_job, self._follow, link)
            while True:
                linked = {_identity(link.peer) for link in self._links}
                for peer in self.peers.running:
                    if _identity(peer) not in linked:
                        self._links.append(Link(peer, self.connect(peer)))
                        link_nursery.start_soon(run_job, self._follow, self._links[-1])
                await trio.sleep(CHECK_INTERVAL)

    async def _follow(self, link: Link) -> None:
        ended_at = math.inf
        with closing(link.client):
            while trio.current_time() - ended_at < GRACE_PERIOD:
                if link in self.links:
                    ended_at = math.inf
                    await self._try_exchange(link)
                elif ended_at == math.inf:
                    ended_at = trio.current_time()
                    self._disconnect(link)
                await trio.sleep(EXCHANGE_INTERVAL)
        self._links.remove(link)
        self._publish()
        if _identity(link.peer) in map(_identity, self.peers.lost):
            now = trio.current_time()
            self.nodes.note_lost((_node_of(proxy, now) for proxy in link.proxies), LOSS_TIMEOUT + GRACE_PERIOD)

    async def _try_exchange(self, link: Link) -> None:
        try:
            with trio.fail_after(EXCHANGE_TIMEOUT):
                await self._exchange(link)
        except (MeshdError, trio.TooSlowError) as error:
            problem = str(error) or f"the control plane {link.peer.name} did not respond within {EXCHANGE_TIMEOUT:g} s"
            if not link.problem:
                log.info("the proxies of another control plane cannot be read", extra={"error": problem})
            link.problem = problem
            self._disconnect(link)
        else:
            link.problem = ""
        link.is_tried = True

    async def _exchange(self, link: Link) -> None:
        # A report is sent at most once, because a repeated one would be counted twice.
        request = ExchangeRequest(
            link.version,
            _pop_batch(link.graph, MAX_GRAPH_REPORTS),
            _pop_batch(link.calls, MAX_CALLS),
            self.is_current(),
        )
        body = await link.client.request("POST", EXCHANGE_PATH, write(request))
        if body == write(ExchangeResponse(link.version)):
            return
        response = await self.work(partial(read, ExchangeResponse, body, limit=MAX_RESPONSE_SIZE, lenient=True))
        if response.version != link.version:
            link.version, link.proxies = response.version, response.proxies
            self._publish()

    def _disconnect(self, link: Link) -> None:
        """Keep the proxies of a link as endpoints, although nobody knows whether they run."""
        if link.version:
            link.version, link.proxies = "", tuple(attrs.evolve(each, connected=False) for each in link.proxies)
            self._publish()

    def _publish(self) -> None:
        now = trio.current_time()
        # A proxy that has moved is listed by two control planes. The one that is connected to it comes last.
        proxies = sorted((proxy for link in self._links for proxy in link.proxies), key=lambda each: each.connected)
        nodes = {node.key: node for node in (_node_of(proxy, now) for proxy in proxies)}
        connected = {NodeKey(each.spiffe_id, each.workload.node) for each in proxies if each.connected}
        self.nodes.set_remote(nodes, connected)


def _identity(peer: Peer) -> tuple[str, str]:
    return peer.name, peer.address


def _node_of(proxy: PeerProxy, now: float) -> Node:
    scope = attrs.evolve(scope_of(proxy.workload, SpiffeId.parse(proxy.spiffe_id).trust_domain), labels=proxy.labels)
    # The machine of the other control plane is not this one.
    workload = attrs.evolve(proxy.workload, machine="") if proxy.workload.machine == THIS_MACHINE else proxy.workload
    node = Node(NodeKey(proxy.spiffe_id, workload.node), workload, scope, math.inf)
    node.counts_calls, node.ejections, node.reported_at = proxy.counts_calls, proxy.ejections, now
    node.start_deadline = math.inf if proxy.is_starting else -math.inf
    return node
