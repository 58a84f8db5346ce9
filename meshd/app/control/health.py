"""Opens the checks and the notifications of a control plane, and publishes the results of the checks as metrics."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import attrs
import trio

from meshd.app.control.ca import Ca
from meshd.app.control.kubernetes.webhooks import open_bundle_updater
from meshd.app.control.pipeline import ConfigPipeline
from meshd.app.control.proxies import ProxyRegistry
from meshd.app.control.settings import ControlSettings
from meshd.app.control.startup import Startup
from meshd.app.control.state import OpenState
from meshd.app.control.store_url import etcd_client, etcd_of, is_etcd
from meshd.app.control.tunnels import check_tunnels
from meshd.app.control.watchers import Watchers
from meshd.app.process.resources import resident_bytes
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.control.api.orders import CertificateOrders
from meshd.control.features import FeatureParts, rollout_rows
from meshd.control.health.api import HealthApi
from meshd.control.health.checker import Health
from meshd.control.health.control_plane import check_console
from meshd.control.health.notifications.notifier import Notifier
from meshd.control.health.notifications.receiver import Receiver
from meshd.control.health.notifications.store import STATE_FILE, NotificationStore
from meshd.control.health.verdict import build_verdict, worst_severities
from meshd.control.replicas.agreement import Agreement
from meshd.control.store.members import EtcdMembers
from meshd.net.address import Address
from meshd.net.clients.etcd import EtcdClient
from meshd.net.clients.service import Limits
from meshd.net.network import SocketNetwork
from meshd.protocol.messages.health import Line
from meshd.telemetry.metrics.process import count_bugs
from meshd.telemetry.metrics.prometheus import Registry

logger = logging.getLogger(__name__)

MEMBER_LIMITS: Final = Limits(tries=1)
METRICS_MAX_AGE: Final = 5.0
"""Seconds. Every client may read the metrics, and must not cause more probes than this allows."""


def open_health(
    startup: Startup,
    state: OpenState,
    ca: Ca,
    registry: ProxyRegistry,
    pipeline: ConfigPipeline,
    *,
    watchers: Watchers,
    orders: CertificateOrders,
    console: Address | None,
    features: tuple[FeatureParts, ...],
) -> Health:
    """Create the checks for `meshd check`."""
    settings, deps, access = startup.settings, startup.deps, state.secret_access
    health = Health(
        wall_clock=deps.wall_clock,
        authority=ca.authority,
        issuer=ca.issuer,
        domains=ca.domains,
        audit=state.audit,
        publisher=state.publisher,
        rotation=registry.rotation,
        nodes=registry.nodes,
        inventory=registry.inventory,
        gone=registry.services.gone_hosts,
        secrets=registry.secrets,
        agents=registry.agents,
        graph=registry.graph,
        peers=registry.peers,
        supervisor=pipeline.supervisor,
        store=state.store.source.name,
        orders=orders,
        features=features,
        guards=watchers.guards,
        incidents=watchers.incidents,
        warnings=_console_warnings(settings, deps, console),
        blocked_tunnels=check_tunnels,
        missing_roles=None if access is None else partial(access.check, state.publisher),
        vault=None if state.vault is None else state.vault.probe,
        replica=state.replica,
        etcd_members=_open_etcd_members(startup) if is_etcd(settings.store) else None,
        webhooks=open_bundle_updater(startup, ca.authority),
        notifier=_open_notifier(startup, ca.authority.agreement, watchers, features),
    )
    startup.add_jobs(health.watch_changes, health.capture.run, health.watch_shared_state)
    return health


def _console_warnings(
    settings: ControlSettings, deps: ProcessDependencies, console: Address | None
) -> tuple[Line, ...]:
    # No other machine can reach the network of a mesh inside a test.
    reachable = console if isinstance(deps.network, SocketNetwork) else None
    warnings = tuple(check_console(reachable, private=settings.private_console or deps.port_access.users is not None))
    for line in warnings:
        logger.warning("%s; %s", line.text, line.hint)
    return warnings


def _open_notifier(
    startup: Startup, agreement: Agreement, watchers: Watchers, features: Sequence[FeatureParts]
) -> Notifier | None:
    settings, deps = startup.settings, startup.deps
    if settings.notify is None:
        return None
    notifier = Notifier(
        receiver=Receiver(settings.notify, client_context(deps)),
        store=NotificationStore(settings.state_directory / STATE_FILE, agreement, deps.wall_clock),
        entries=watchers.incidents.entries,
        rollouts=partial(rollout_rows, features),
        sender=startup.epoch,
        started_at=deps.wall_clock(),
    )
    startup.add_jobs(notifier.collect, notifier.deliver)
    return notifier


def _open_etcd_members(startup: Startup) -> EtcdMembers:
    etcd, deps = etcd_of(startup.settings.store), startup.deps

    def open_client(urls: Sequence[str]) -> EtcdClient:
        return etcd_client(attrs.evolve(etcd, servers=_addresses_of(urls), login=None), deps, MEMBER_LIMITS)

    members = EtcdMembers(etcd_client(etcd, deps, MEMBER_LIMITS), len(etcd.servers), open_client)
    startup.add_jobs(members.run)
    return members


def _addresses_of(urls: Sequence[str]) -> tuple[Address, ...]:
    """Return the addresses of the URLs that have a host and a port. A member may also have a Unix socket."""
    addresses = []
    for url in urls:
        with suppress(ValueError):
            parts = urlsplit(url)
            if parts.scheme in ("http", "https") and parts.hostname and parts.port:
                addresses.append(Address(parts.hostname, parts.port))
    return tuple(addresses)


class CheckMetrics:
    """The results of ``meshd check`` as metrics. They are computed when a client reads the metrics."""

    def __init__(self, registry: Registry, api: HealthApi, health: Health) -> None:
        self._health = health
        self._api = api
        self._registry = registry
        self._updated_at = -math.inf
        self._lock = trio.Lock()
        count_bugs(registry)
        gauge = registry.gauge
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
        self._gone = gauge("meshd_control_service_gone", "1 while a service has no proxy.", ("destination_service",))
        self._incidents = gauge(
            "meshd_control_incident", "1 while a service has an incident.", ("destination_service",)
        )
        registry.counter("process_cpu_seconds_total", "CPU time.").labels().follow(time.process_time)
        if resident_bytes():
            gauge("process_resident_memory_bytes", "Resident memory.").labels().follow(resident_bytes)

    async def render(self) -> Iterator[bytes]:
        """Return the page with all metrics, in slices."""
        await self.update()
        return self._registry.render()

    async def update(self) -> None:
        """Run the checks, unless their last results are recent."""
        for feature in self._health.features:
            feature.update_metrics()
        async with self._lock:
            if trio.current_time() < self._updated_at + METRICS_MAX_AGE:
                return
            # Prometheus reads each control plane, so the others report their own parts.
            facts = await self._api.local_facts()
            nodes = facts.nodes
            verdict = build_verdict(facts, complete=not self._health.peers.running)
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
        self._incidents.clear()
        for entry in self._health.incidents.entries():
            if not entry.has_ended:
                self._incidents.labels(entry.service).set(1)

    def _update_parts(self) -> None:
        peers = self._health.peers
        self._peers.clear()
        self._members.clear()
        for peer in (*peers.confirmed, *peers.lost):
            self._peers.labels(peer.name).set(peer not in peers.lost)
        for member, problem in self._health.member_problems().items():
            self._members.labels(member).set(not problem)
