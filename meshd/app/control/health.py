"""Opens the parts that only the checks of a control plane read, and publishes their results as metrics."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from typing import Final
from urllib.parse import urlsplit

import attrs
import trio

from meshd.app.control.components import Components
from meshd.app.control.kubernetes.store import SCHEME as KUBERNETES
from meshd.app.control.kubernetes.store import is_kubernetes, pod_namespace, server_for_url
from meshd.app.control.rollouts import RolloutMetrics
from meshd.app.control.settings import ControlSettings
from meshd.app.control.stores import EtcdSettings, etcd_client, etcd_of, is_etcd
from meshd.app.process.resources import resident_bytes
from meshd.app.process.runtime import ProcessDependencies
from meshd.control.health.checker import Health
from meshd.control.health.verdict import build_verdict, worst_severities
from meshd.control.peers.directory import DirectoryRoster
from meshd.control.peers.etcd import EtcdRoster
from meshd.control.peers.kubernetes import LeaseRoster
from meshd.control.peers.table import Peer, Roster
from meshd.control.store.members import EtcdMembers
from meshd.net.address import Address, is_wildcard_host
from meshd.net.clients.etcd import EtcdClient
from meshd.net.clients.service import Limits
from meshd.net.linux import own_addresses
from meshd.protocol.messages.proxy import CONTROL_NAMESPACE
from meshd.telemetry.metrics.process import count_bugs

PEERS: Final = "peers"
"""The name of the roster in the state directory and in etcd."""
ETCD_LIMITS: Final = Limits(connect=2.0, answer=2.0, total=2.0, tries=1)
"""A control plane must get past a member that hangs before the others miss its renewal."""
MEMBER_LIMITS: Final = Limits(tries=1)
METRICS_MAX_AGE: Final = 5.0
"""Seconds. Every client may read the metrics, and must not cause more probes than this allows."""

Task = Callable[[], Awaitable[None]]


def open_peers(
    settings: ControlSettings, components: Components, api: Address, console: Address | None, deps: ProcessDependencies
) -> Task:
    """Open the roster of the control planes, and return the task that follows it. The addresses are the bound ones."""
    peers = components.api_context.peers
    etcd = etcd_of(settings.store) if is_etcd(settings.store) else None
    roster = peers.roster = _open_roster(settings, etcd, components, api, deps)
    local_peer = Peer(f"{_pod_name(deps)}:{api.port}", str(_peer_address(api)), console=str(console or ""))
    peers.local = lambda: attrs.evolve(local_peer, roots=components.rotation.report.roots)

    async def follow_peers() -> None:
        with closing(roster):
            await peers.run()

    return follow_peers


def open_etcd_members(etcd: EtcdSettings, deps: ProcessDependencies) -> EtcdMembers:
    """Return the check of each member of an etcd. The caller runs it."""

    def open_client(urls: Sequence[str]) -> EtcdClient:
        return etcd_client(attrs.evolve(etcd, servers=_addresses_of(urls), login=None), deps, MEMBER_LIMITS)

    return EtcdMembers(etcd_client(etcd, deps, MEMBER_LIMITS), len(etcd.servers), open_client)


def _open_roster(
    settings: ControlSettings,
    etcd: EtcdSettings | None,
    components: Components,
    api: Address,
    deps: ProcessDependencies,
) -> Roster:
    """Return the roster in the store, if that is a server, and otherwise in the state directory."""
    if etcd is not None:
        return open_etcd_roster(etcd, deps)
    if is_kubernetes(settings.store):
        server, namespace = server_for_url(str(settings.store).removeprefix(KUBERNETES), deps), pod_namespace()
        pod = _pod_name(deps) if namespace else ""
        return LeaseRoster(server, namespace or CONTROL_NAMESPACE, pod, api.port, deps.wall_clock)
    return DirectoryRoster(components.state / PEERS, deps.wall_clock)


def open_etcd_roster(etcd: EtcdSettings, deps: ProcessDependencies) -> Roster:
    """Return the roster in an etcd. The caller closes it."""
    return EtcdRoster(etcd_client(etcd, deps, ETCD_LIMITS), f"{etcd.prefix}{PEERS}/")


def _addresses_of(urls: Sequence[str]) -> tuple[Address, ...]:
    """Return the addresses of the URLs that have a host and a port. A member may also have a Unix socket."""
    addresses = []
    for url in urls:
        with suppress(ValueError):
            parts = urlsplit(url)
            if parts.scheme in ("http", "https") and parts.hostname and parts.port:
                addresses.append(Address(parts.hostname, parts.port))
    return tuple(addresses)


def _pod_name(deps: ProcessDependencies) -> str:
    """A pod in the network of its node has the hostname of the node."""
    return os.environ.get("POD_NAME") or deps.hostname


def _peer_address(api: Address) -> Address:
    if api.host and not is_wildcard_host(api.host):
        return api
    return Address(os.environ.get("POD_IP") or next(iter(own_addresses()), "127.0.0.1"), api.port)


class CheckMetrics:
    """The results of ``meshd check`` as metrics. They are computed when a client reads the metrics."""

    def __init__(self, health: Health, components: Components) -> None:
        self._health = health
        self._components = components
        self._updated_at = -math.inf
        self._lock = trio.Lock()
        count_bugs(components.registry)
        gauge = components.registry.gauge
        self._states = gauge(
            "meshd_control_check_state",
            "The worst result of a check of `meshd check`: 0 ok, 1 warning, 2 error.",
            ("check",),
        )
        self._peers = gauge(
            "meshd_control_peer_up", "1 while another control plane runs, 0 while it is lost.", ("peer",)
        )
        self._members = gauge("meshd_control_etcd_member_up", "1 while a member of etcd works, else 0.", ("member",))
        self._proxies = gauge("meshd_control_proxies", "Proxies and node agents of this control plane.", ("status",))
        self._rollouts = RolloutMetrics(components.registry)
        self._gone = gauge("meshd_control_service_gone", "1 while a service has no proxy.", ("destination_service",))
        self._incidents = gauge(
            "meshd_control_incident", "1 while a service has an incident.", ("destination_service",)
        )
        components.registry.counter("process_cpu_seconds_total", "CPU time.").labels().follow(time.process_time)
        if resident_bytes():
            gauge("process_resident_memory_bytes", "Resident memory.").labels().follow(resident_bytes)

    async def update(self) -> None:
        """Run the checks, unless their last results are recent."""
        self._rollouts.update(self._components.api_context.rollouts.rows())
        async with self._lock:
            if trio.current_time() < self._updated_at + METRICS_MAX_AGE:
                return
            # Prometheus reads each control plane, so the others report their own parts.
            facts = await self._components.api.health.local_facts()
            nodes = facts.nodes
            verdict = build_verdict(facts, complete=not self._components.api_context.peers.running)
            for check, severity in worst_severities(verdict.lines).items():
                self._states.labels(check).set(severity)
            for status in ("SYNCED", "STALE", "REFUSED", "NEVER"):
                self._proxies.labels(status).set(sum(each.status == status for each in nodes.nodes))
            self._gone.clear()
            for host in nodes.gone:
                self._gone.labels(host).set(1)
            self._update_incidents()
            self._update_parts()
            self._updated_at = trio.current_time()

    def _update_incidents(self) -> None:
        watch = self._components.api_context.incidents
        assert watch is not None
        self._incidents.clear()
        for entry in watch.entries():
            if not entry.has_ended:
                self._incidents.labels(entry.service).set(1)

    def _update_parts(self) -> None:
        peers = self._components.api_context.peers
        self._peers.clear()
        self._members.clear()
        for peer in (*peers.confirmed, *peers.lost):
            self._peers.labels(peer.name).set(peer not in peers.lost)
        for member, problem in self._health.etcd_members().items():
            self._members.labels(member).set(not problem)
