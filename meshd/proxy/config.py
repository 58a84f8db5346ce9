"""The compiled configuration that requests and connections use: listeners, filter chains and routes.

``compiler.py`` creates a ``CompiledSnapshot``. Requests that began with it also end with it. What stays the same for all
configurations, such as the clock and the timers, is in ``runtime.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Protocol

import attrs

from meshd.caches import put_or_reset
from meshd.errors import ConfigError, Denied
from meshd.net.address import Address
from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.addresses import VIRTUAL_PREFIX, canonical_ip
from meshd.protocol.snapshot.chains import (
    ConnectionProperties,
    needs_inspection,
    select_chain,
    select_listener,
    service_listeners_by_address,
    terminates_tls,
)
from meshd.protocol.snapshot.cluster import Cluster, Peer
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener, TcpProxy
from meshd.protocol.snapshot.names import BLACK_HOLE, BLOCK_ALL, service_listener
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.dns.records import (
    Names,
    is_other_port_of_external_host,
    names_in,
    unreachable_address_reason,
    unreachable_port_reason,
)
from meshd.proxy.http.router import RouteEntry, Router, Selector
from meshd.proxy.isolation import Isolation
from meshd.proxy.reasons import missing_destination_reason
from meshd.proxy.upstream.cluster import Upstream
from meshd.request.exchange import (
    AnyConnectionFilter,
    Exchange,
    Next,
)
from meshd.request.filter_state import FilterStateClaim
from meshd.telemetry.metrics.istio import MessageMetrics, TcpMetrics
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import Observers

if TYPE_CHECKING:
    from meshd.policy.error_pages import EarlyErrorPages
    from meshd.policy.local_replies import ReplyRewriter
    from meshd.policy.plan import ChainPlan
    from meshd.protocol.snapshot.catalog import Catalog
    from meshd.proxy.http.intercepts import Intercepts


_MAX_CACHED_DESTINATIONS = 1024
"""Maximum number of remembered destinations that were searched among the services of the mesh."""


@attrs.frozen(eq=False)
class CompiledConnectionManager:
    """How one filter chain processes HTTP."""

    http: HttpManager
    chain: FilterChain
    select: Selector
    normalize: Callable[[bytes], bytes]
    run: Next
    """Runs the filters of the chain, then those of the route, then the action of the route."""
    enter_route: Next
    """The part of ``run`` that begins with the filters of the route."""
    error_pages: EarlyErrorPages | None = None
    """For errors before the filters have run. None if the chain has no error pages."""
    reply_rewriter: ReplyRewriter | None = None
    """Changes the proxy's own responses; None if the chain has no such settings."""
    plan: ChainPlan | None = None
    """The filters of ``run``; None if the chain has none."""
    compared_url_parts: Callable[[], frozenset[str]] = attrs.field(kw_only=True)
    """The parts of a URL by which these filters may decide (``http/signed.py``)."""


@attrs.frozen(eq=False)
class CompiledFilterChain:
    """A compiled filter chain: HTTP (``manager``) or TCP (``tcp``)."""

    chain: FilterChain
    filters: tuple[AnyConnectionFilter, ...]
    manager: CompiledConnectionManager | None
    tcp: TcpProxy | None


@attrs.frozen(eq=False)
class CompiledListener:
    """A compiled listener."""

    listener: Listener
    chains: Mapping[str, CompiledFilterChain]
    """The chains by ``FilterChain.kind``, for connections that last longer than a configuration."""
    chains_by_id: Mapping[int, CompiledFilterChain]
    """The chains by the identity of the snapshot's chain, because the chains of a port may share a name (as in Istio)."""
    inspects: bool
    """Whether the first bytes matter: they select the filter chain, or contain the server name of a TLS client."""
    inspects_http: bool
    """Whether the filter chain depends on HTTP in plaintext."""
    explicit: bool
    """Whether this is the listener of an explicit proxy, where clients may name the destination (CONNECT)."""
    server_first: frozenset[int] = frozenset()
    """The ports at which the server may send first."""
    partial: bool = False
    """Whether on-demand services have further filter chains for server names: see ``CompiledSnapshot.with_server_name``."""
    selected: dict[tuple[object, ...], FilterChain] = attrs.field(factory=dict, init=False)
    """The chains of recent connections, by their properties (``downstream/dispatch.py``)."""

    def inspects_at(self, port: int) -> bool:
        """``inspects`` for connections that were captured on their way to this port. Servers there may send first."""
        return needs_inspection(self.listener, port) or terminates_tls(self.listener, port)


class Services(Protocol):
    """The on-demand services of a snapshot that are in use. ``proxy/services.py`` describes the methods."""

    listeners: dict[str, CompiledListener]

    @property
    def untracked(self) -> Catalog: ...
    @property
    def counts_routes(self) -> bool: ...
    def selector(self, manager: HttpManager) -> Selector: ...
    def with_listeners(self, proxy_listeners: Mapping[str, CompiledListener]) -> Mapping[str, CompiledListener]: ...
    def listener_for(self, destination: Address, owner: str, others: Iterable[Listener]) -> Listener | None: ...
    def add_server_name(self, name: str, server_name: str) -> None: ...
    def cluster(self, name: str) -> Cluster | None: ...
    def cluster_problem(self, name: str) -> str: ...
    def caller(self, principal: str, host: str) -> Peer | None: ...
    def report(self, error: ConfigError) -> str: ...


@attrs.define(eq=False)
class RecordedVersion:
    """The version in the records of requests. It follows ``CompiledSnapshot.change_version``."""

    version: str


@attrs.define(eq=False)
class CompiledSnapshot:
    """One compiled version of the configuration.

    It changes only in two ways. It gets the listeners, upstreams and observers of each on-demand service at its first
    call. A snapshot that needs no compilation replaces only ``snapshot``: see ``change_version``.
    """

    snapshot: Snapshot
    listeners: Mapping[str, CompiledListener]
    outbound: Mapping[int, tuple[Listener, ...]]
    """The outbound listeners of captured connections by port; 0 for all other ports."""
    router: Router
    node_metadata: bytes
    observers: Observers
    """The functions that process finished exchanges."""
    tcp_metrics: TcpMetrics
    message_metrics: MessageMetrics
    filter_state: FilterStateClaim
    """The state of filters and observers that later versions keep."""
    services: Services | None
    """The on-demand services in use; None if the snapshot has none."""
    recorded: RecordedVersion
    isolation: Isolation
    """The errors of the routes that could not be compiled (``isolation.py``)."""
    intercepts: Intercepts | None = None
    upstreams: Mapping[str, Upstream] = attrs.Factory(dict)
    """The upstreams by cluster name. Empty in a configuration that is only prepared: see ``with_upstreams``."""
    load_upstream: Callable[[str], Upstream | None] = lambda _name: None
    """Creates the upstream of an on-demand cluster."""
    copy_upstream: Callable[[Upstream], Upstream] = lambda upstream: upstream
    """``Upstreams.developer_copy``."""
    is_for_developers: bool = False

    # Caches for expensive results that few requests need.
    _names: Names | None = attrs.field(default=None, init=False)
    _developer_config: CompiledSnapshot | None = attrs.field(default=None, init=False)
    _by_address: Mapping[tuple[str, int], Listener] | None = attrs.field(default=None, init=False)
    _wrong_port_reasons: dict[Address, str] = attrs.field(factory=dict, init=False)

    def with_upstreams(
        self, upstreams: Mapping[str, Upstream], load_upstream: Callable[[str], Upstream | None]
    ) -> CompiledSnapshot:
        """A copy that can forward requests.

        The compiler cannot create the upstreams, because they take over the connections of the running ones.
        """
        if self.services is None:
            return attrs.evolve(self, upstreams=upstreams)
        return attrs.evolve(self, upstreams=upstreams, load_upstream=load_upstream)

    def for_developers(self, exchange: Exchange) -> CompiledSnapshot:
        """Mark an exchange as a developer's, and return the configuration that it must use from now on.

        Code under development says nothing about the real services. So this configuration has the same routes,
        policies and logs, but nothing that judges: its metrics are not shown, and its upstreams are separate.
        """
        exchange.is_marked = True
        if self.is_for_developers:
            return self
        if self._developer_config is None:
            hidden = Registry()
            telemetry = self.snapshot.telemetry
            self._developer_config = attrs.evolve(
                self,
                is_for_developers=True,
                observers=self.observers.for_developers or self.observers,
                tcp_metrics=TcpMetrics(hidden, telemetry, self.snapshot.clusters, self.snapshot.endpoints),
                message_metrics=MessageMetrics(hidden, telemetry, self.snapshot.clusters),
                upstreams={},
                load_upstream=self._developer_upstream,
            )
        return self._developer_config

    def _developer_upstream(self, cluster: str) -> Upstream | None:
        upstream = self.upstream(cluster)
        return None if upstream is None else self.copy_upstream(upstream)

    def change_version(self, snapshot: Snapshot) -> None:
        """Continue with a snapshot that differs only in secrets, or in services that are not in use."""
        self.snapshot = snapshot
        self.recorded.version = snapshot.version
        self._developer_config = None
        self._names = None
        self._wrong_port_reasons = {}

    def upstream(self, cluster: str) -> Upstream | None:
        """The upstream of a cluster. None if it does not exist, or cannot be loaded."""
        return self.upstreams.get(cluster) or self.load_upstream(cluster)

    def listener_for(self, destination: Address) -> CompiledListener | None:
        """The listener for a captured outbound connection.

        Raises:
            Denied: it cannot be loaded.
        """
        candidates = self.outbound.get(destination.port, self.outbound[0])
        host = destination.host
        port = destination.port
        try:
            owner = self.names().owner(host) if host.startswith(VIRTUAL_PREFIX) else ""
            if self.services is None:
                listener = select_listener(candidates, host, port, self._service_listener(host, port, owner))
            else:
                listener = self.services.listener_for(destination, owner, candidates)
        except ConfigError as error:
            raise Denied(self.unreadable_reason(error)) from error
        return self.listeners[listener.name] if listener is not None else None

    def _service_listener(self, host: str, port: int, owner: str) -> Listener | None:
        if self._by_address is None:
            self._by_address = service_listeners_by_address(self.snapshot.listeners, {})
        listener = self._by_address.get((canonical_ip(host) if ":" in host else host, port))
        if listener is None and owner and (compiled := self.listeners.get(service_listener(owner, port))) is not None:
            return compiled.listener
        return listener

    def with_server_name(self, listener: CompiledListener, server_name: str) -> CompiledListener:
        """A ``partial`` listener with its filter chains for a server name. Raises as ``listener_for``."""
        name = listener.listener.name
        if self.services is None or name not in self.services.listeners:
            return listener
        self.services.add_server_name(name, server_name)
        return self.listeners[name]

    def blocks_name(self, request: RequestHead, target: Address) -> bool:
        """Whether ``REGISTRY_ONLY`` refuses all that a CONNECT to a name could carry. Raises as ``listener_for``."""
        listener = self.listener_for(Address("", target.port))
        if listener is None:
            return False
        if listener.partial:
            listener = self.with_server_name(listener, target.host)
        if any(chain.match.prefix_ranges for chain in listener.listener.chains):
            # The name may have an address in one of these ranges.
            return False
        opaque = ConnectionProperties(target.port)
        tls = attrs.evolve(opaque, server_name=target.host, transport_protocol="tls")
        http = attrs.evolve(opaque, application_protocols=("http/1.1",))
        chains = (select_chain(listener.listener, each) for each in (opaque, tls, http))
        return all(chain is None or _is_blocked(listener.chains_by_id[id(chain)], request) for chain in chains)

    def check_host(self, exchange: Exchange, host: str) -> None:
        """Raises ``Denied`` if an EgressPolicy forbids connections to a host. Such a call is no error of the host."""
        process = self.snapshot.process
        if process is not None and (reason := process.denial_of(host)):
            exchange.cluster = BLACK_HOLE
            raise Denied(reason)

    def names(self) -> Names:
        """The names of the mesh, computed when they are first needed."""
        if self._names is None:
            self._names = names_in(self.snapshot)
        return self._names

    def clusters_like(self, host: str) -> tuple[Cluster, ...]:
        """The clusters for an explanation about a host: at least its own, and some with similar names."""
        try:
            return self._related_clusters(host)
        except ConfigError:
            return self.snapshot.clusters

    def _related_clusters(self, host: str) -> tuple[Cluster, ...]:
        snapshot = self.snapshot
        if self.services is None:
            return snapshot.clusters
        return (*self.services.untracked.related(host, snapshot.telemetry.node.namespace), *snapshot.clusters)

    def missing_cluster_reason(self, cluster: str, missing: Iterable[tuple[str, str]] = ()) -> str:
        """Why ``upstream`` has no result. ``missing``: the reasons from the control plane."""
        if self.services is not None and (problem := self.services.cluster_problem(cluster)):
            return problem
        return missing_destination_reason(self.clusters_like(cluster.rpartition("|")[2]), cluster, missing)

    def wrong_port_reason(self, target: Address) -> str:
        """Why a request must not be forwarded by DNS: its host is a service of the mesh without routes at this port."""
        reason = self._wrong_port_reasons.get(target)
        if reason is None:
            try:
                clusters = self._related_clusters(target.host)
            except ConfigError as error:
                return self.unreadable_reason(error)
            reason = unreachable_port_reason(clusters, target.host, target.port, self.snapshot.telemetry.node.namespace)
            put_or_reset(self._wrong_port_reasons, target, reason, _MAX_CACHED_DESTINATIONS)
        return reason

    def virtual_address_reason(self, address: Address, *, final: bool = True) -> str:
        """Why the proxy must not connect to an address: it is the virtual address of a service.

        ``final`` is passed on to ``unreachable_address_reason``.
        """
        if not address.host.startswith(VIRTUAL_PREFIX):
            return ""
        try:
            host = self.names().owner(address.host)
            return host and unreachable_address_reason(
                self._related_clusters(host), {host: address.host}, address, final=final
            )
        except ConfigError as error:
            return self.unreadable_reason(error)

    def external_name(self, address: Address) -> str:
        """The external host for which a virtual address stands, if the mesh has no rules for this port; else ""."""
        if not address.host.startswith(VIRTUAL_PREFIX):
            return ""
        try:
            host = self.names().owner(address.host)
            return (
                host
                if host and is_other_port_of_external_host(self._related_clusters(host), host, address.port)
                else ""
            )
        except ConfigError:
            # ``virtual_address_reason`` reports it.
            return ""

    def unreadable_reason(self, error: ConfigError) -> str:
        """Report that an on-demand service cannot be read. Returns the reason for refusing the call."""
        assert self.services is not None
        return self.services.report(error)


def _is_blocked(chain: CompiledFilterChain, connect: RequestHead) -> bool:
    if chain.manager is not None:
        entry = chain.manager.select(RequestHead(b"GET", b"/", connect.authority))
        return isinstance(entry, RouteEntry) and entry.virtual_host == BLOCK_ALL
    return chain.tcp is not None and all(cluster == BLACK_HOLE for cluster, _ in chain.tcp.clusters)
