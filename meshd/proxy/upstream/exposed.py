"""The gateway's side of calls from other networks: finds the instance that a caller has named."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import attrs
import trio

from meshd.caches import put_newest
from meshd.errors import no_healthy_upstream_error
from meshd.protocol.snapshot.cluster import ConnectionLimits, Endpoint
from meshd.protocol.snapshot.instances import instance_id, parse_instance_name
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.endpoint import Host

INSTANCE_WAIT: Final = 2.0
"""Seconds that a connection waits for an unknown instance, because its caller may have got a change first."""
MAX_MISSING_INSTANCES: Final = 64


class ExposedUpstream(Upstream):
    """A cluster of a server in AUTO_PASSTHROUGH mode. Created by ``clusters.py``."""

    _index: _Index | None = None

    def index(self) -> _Index:
        """The present instances. A gateway exposes many clusters that nobody calls, so the first call creates this."""
        if self._index is None:
            hosts = (host for host in self.hosts.values() if host.base is None)
            by_id = {instance_id(host.endpoint.host, host.endpoint.port): host for host in hosts}
            self._index = _Index(by_id, self._without_traffic_policy())
        return self._index

    def _without_traffic_policy(self) -> Upstream:
        """Each caller applies the DestinationRule itself. Here, its limits would count all callers together."""
        configured = self.cluster.limits
        limits = ConnectionLimits(
            connect_timeout=configured.connect_timeout, tcp_idle_timeout=configured.tcp_idle_timeout
        )
        cluster = attrs.evolve(self.cluster, limits=limits, proxy_protocol="", tunnel=None)
        # It has no hosts to choose from, so it needs no random numbers.
        upstream = Upstream(cluster, self.connector, lambda: 0.0)
        # The end of a connection must release a removed host of this cluster.
        upstream.leaving = self.leaving
        return upstream

    def set_endpoints(self, endpoints: Sequence[Endpoint]) -> None:
        super().set_endpoints(endpoints)
        self._drop_index()

    def retire(self) -> None:
        super().retire()
        self._drop_index()

    def _drop_index(self) -> None:
        if self._index is not None:
            self._index.outdated.set()
            self._index = None


@attrs.define
class _Index:
    hosts: dict[str, Host]
    upstream: Upstream
    """Opens the connections to named instances."""
    outdated: trio.Event = attrs.Factory(trio.Event)
    missing: dict[str, None] = attrs.Factory(dict)
    """The instances for which a wait has already failed."""


async def find_named_instance(upstream: Upstream, server_name: str) -> tuple[Upstream, Host | None]:
    """The upstream for a connection, and its host; None if the caller leaves the choice to the gateway.

    Raises:
        UpstreamError: the service has no such instance (UH).
    """
    name = parse_instance_name(server_name)
    if name is None:
        return upstream, None
    deadline = trio.current_time() + INSTANCE_WAIT
    upstream = upstream.current()
    while isinstance(upstream, ExposedUpstream) and not upstream.retired:
        index = upstream.index()
        if name.instance in index.hosts:
            return index.upstream, index.hosts[name.instance]
        if name.instance in index.missing or trio.current_time() >= deadline:
            put_newest(index.missing, name.instance, None, MAX_MISSING_INSTANCES)
            break
        with trio.move_on_at(deadline):
            await index.outdated.wait()
        upstream = upstream.current()
    raise no_healthy_upstream_error(
        f"the caller named {name.instance}, which is no current instance of {upstream.cluster.service}"
    )
