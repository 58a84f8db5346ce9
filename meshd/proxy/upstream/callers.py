"""Separate connections to the application for each address of its callers."""

from __future__ import annotations

from itertools import islice

import trio

from meshd.net.address import is_loopback
from meshd.net.sources import ForeignSource
from meshd.net.timers import Timers
from meshd.proxy.upstream.endpoint import Host, HostKey, HostView
from meshd.proxy.upstream.hosts import Members
from meshd.proxy.upstream.pool import Connections

MAX_IDLE_CALLERS: int = 256
"""Maximum number of caller addresses for which a cluster keeps free connections to the application."""
CALLER_IDLE_TIMEOUT: float = 2.0
"""Seconds after which these connections close, if there are several callers. Many servers need a thread or a process
for each connection, so a caller that has left must not keep others waiting."""


class CallerViews:
    """The views of an upstream for the addresses of its callers."""

    def __init__(self, members: Members, connections: Connections, timers: Timers) -> None:
        self._members = members
        self._timers = timers
        self._connections = connections
        self.views: dict[tuple[Host, str], HostView] = {}
        self._is_sweeping = False

    def view(self, host: Host, caller: str, *, pooled: bool) -> Host:
        """The replacement of a host or view for the requests from one address."""
        known = self.views.get((host, caller))
        if known is not None and not known.retired:
            return known
        if is_loopback(host.address.host):
            return host
        client = host.client if isinstance(host, HostView) else ""
        created = HostView(
            host.base or host, client, host.proxy_header, host.server_name, http2=host.http2, http1=host.http1
        )
        created.source = ForeignSource.of(caller, host.address.host)
        if not pooled:
            return created
        if len(self.views) >= MAX_IDLE_CALLERS:
            self._make_room()
        self.views[host, caller] = created
        self._members.hosts[_caller_key(host, caller)] = created
        self._sweep_later()
        return created

    def _make_room(self) -> None:
        # Two are removed for each new one, so the number falls again after many callers were active at once.
        for key in list(islice(self.views, 2)):
            if self.views[key].active:
                self.views[key] = self.views.pop(key)
            else:
                self._remove(*key)

    def _remove(self, host: Host, caller: str) -> None:
        self._members.hosts.pop(_caller_key(host, caller), None)
        self._members.retire_host(self.views.pop((host, caller)))

    def _sweep_later(self) -> None:
        if len(self.views) > 1 and not self._is_sweeping:
            self._is_sweeping = True
            self._timers.after(CALLER_IDLE_TIMEOUT / 2, self._sweep)

    def _sweep(self) -> None:
        self._is_sweeping = False
        now = trio.current_time()
        for key, each in list(self.views.items()):
            for pooled in list(each.pool.overdue(now, CALLER_IDLE_TIMEOUT, 0.0)):
                self._connections.drop(each, pooled)
            if not each.busy:
                self._remove(*key)
        self._sweep_later()


def _caller_key(host: Host, caller: str) -> HostKey:
    return (host.endpoint.host, host.endpoint.port, host.endpoint.mtls, f"from {caller} {id(host)}")
