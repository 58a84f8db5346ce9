"""Values that the whole translation uses: limits, tables, clusters, and the sockets for the configuration. Pure.

Envoy could also watch files. But it creates an inotify instance for each of them, Linux allows a user only 128, and
Envoy exits if it gets none (``source/common/filesystem/inotify``). Also, private keys would then be on the disk.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import Final

import attrs

from meshd.envoy.routes.servers import ServerNames
from meshd.envoy.sans import AcceptedIdentities
from meshd.envoy.values import Json
from meshd.protocol.snapshot.cluster import Cluster, Hashing, Peer
from meshd.protocol.snapshot.differences import ReportDifference
from meshd.protocol.snapshot.listener import HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import RouteTable, VirtualHost
from meshd.units import SECONDS

CONFIGURATION_CLUSTER: Final = "meshd-configuration"
"""The cluster with which Envoy reaches the process that configures it."""
ENDPOINTS_CLUSTER: Final = "meshd-endpoints"
"""The same address over HTTP/2: all endpoints use one gRPC stream."""
POLICIES_CLUSTER: Final = "meshd-policies"
"""The same address again, for the requests that the supervisor decides about (``filters/delegation.py``)."""
POLL_DELAY: Final = "0.01s"
"""Envoy polls again after this time, or up to twice as long. It gets a response when a resource has changed."""
POLL_TIMEOUT: Final = 3600
"""Seconds that Envoy waits for a response.

Each request contains the complete description of its node, about 80 kB.
"""
INITIAL_FETCH_TIMEOUT: Final = "2s"
"""How long a new listener or cluster waits for a certificate or roots. Existing ones arrive within milliseconds. While
one is missing, Envoy refuses the connections that need it."""


@attrs.frozen
class EnvoySockets:
    """A directory, by its absolute path, with the sockets between a proxy and its Envoy."""

    folder: str

    @property
    def admin(self) -> str:
        """The socket of Envoy's admin interface."""
        return f"{self.folder}/admin.sock"

    @property
    def configuration(self) -> str:
        """The socket from which Envoy loads its configuration."""
        return f"{self.folder}/configuration.sock"

    def source(self, kind: str, name: str) -> Json:
        """The ``ConfigSource`` of a resource. Kinds are Envoy's abbreviations: ``rds``, ``eds``, ``sds``, ``ecds``."""
        del name  # One address serves all names. A subclass that writes files needs the name.
        if kind == "eds":
            return {"resource_api_version": "V3", "ads": {}}
        return {
            "resource_api_version": "V3",
            **({"initial_fetch_timeout": INITIAL_FETCH_TIMEOUT} if kind == "sds" else {}),
            "api_config_source": {
                "api_type": "REST",
                "transport_api_version": "V3",
                "cluster_names": [CONFIGURATION_CLUSTER],
                "refresh_delay": POLL_DELAY,
                "request_timeout": f"{POLL_TIMEOUT}s",
            },
        }


@attrs.frozen
class EnvoyLimits:
    """The process's own limits that Envoy supports. Durations are seconds, sizes bytes; 0 means none."""

    connections: int = 0
    """Downstream connections of the whole proxy."""
    memory: int = 0
    """The largest heap of Envoy. Above it, requests are refused."""
    connection_age: float = 0.0
    max_head: int = 60 * 1024
    max_headers: int = 100
    underscores: bool = True
    """Whether requests may have header names with ``_``."""
    header_timeout: float = 60 * SECONDS
    idle_timeout: float = 3600 * SECONDS
    stream_idle_timeout: float = 3600 * SECONDS
    h2_max_streams: int = 1024
    sniff_timeout: float = 15 * SECONDS
    server_first_timeout: float = 1 * SECONDS
    handshake_timeout: float = 10 * SECONDS
    connect: bool = True
    """Whether explicit proxies open tunnels."""
    refuse_misdirected: bool = True
    """Whether requests for a host of another server than that of their TLS connection get 421."""


@attrs.frozen(eq=False)
class TranslationContext:
    """The parameters for one snapshot.

    ``report`` is called with each setting that has another effect with Envoy.
    """

    sockets: EnvoySockets
    report: ReportDifference
    tables: Mapping[str, RouteTable] = attrs.field(factory=dict)
    listeners: tuple[Listener, ...] = ()
    clusters: Mapping[str, Cluster] = attrs.field(factory=dict)
    request_logs: Mapping[Direction, list[Json]] = attrs.field(factory=dict)
    """Envoy's access loggers for requests, by the direction of listeners, including those for metrics."""
    connection_logs: Mapping[Direction, list[Json]] = attrs.field(factory=dict)
    """The same for opaque connections."""
    limits: EnvoyLimits = EnvoyLimits()
    ipv6: bool = True
    """Whether "all addresses" includes IPv6."""
    node: Peer = Peer()
    """The workload that the proxy serves."""
    node_id: str = ""
    """The name of the proxy in spans."""
    environment: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    """The environment variables of its process."""
    peers: AcceptedIdentities = AcceptedIdentities()
    """The trusted domains and the bans."""
    caches: Mapping[str, Json] = attrs.field(factory=dict)
    """The DNS cache of clusters for unknown hosts (``envoy/filters/forward_proxy.py``)."""
    checks_users: bool = False
    """Whether the supervisor decides who may use the outbound and bound ports (``envoy/filters/outbound.py``)."""

    @cached_property
    def hashing(self) -> Mapping[str, Hashing]:
        """The hash settings of clusters, by their names."""
        return {name: each.hashing for name, each in self.clusters.items() if each.hashing}

    @cached_property
    def _virtual_hosts(self) -> Mapping[tuple[str, str], VirtualHost]:
        tables = self.tables.items()
        return {(name, host.name): host for name, table in tables for host in reversed(table.virtual_hosts)}

    def route_table(self, manager: HttpManager) -> RouteTable:
        """The routes that a chain's requests can take. The chain of a service does not depend on the others at its port."""
        if not manager.virtual_host:
            return self.tables[manager.route_table]
        host = self._virtual_hosts.get((manager.route_table, manager.virtual_host))
        return RouteTable(manager.route_table, () if host is None else (host,))

    @cached_property
    def servers(self) -> Mapping[str, ServerNames]:
        """The server names of each listener."""
        return {each.name: ServerNames(each) for each in self.listeners}
