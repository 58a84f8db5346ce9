"""Gets a proxy's snapshots from the control plane, through the agent. Only proxies in a mesh load this module.

The agent calls the proxy through ``ProxyCallbacks``. In the other direction, this source follows the proxy's status,
and tells the agent what has changed.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import attrs
import trio

from meshd.agent.callbacks import ProxyCallbacks
from meshd.agent.runner import Agent
from meshd.agent.settings import AgentConfig, AgentDependencies, AgentStatus
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.discovery import find_identity_agent, find_local_token, has_joined
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.reports import CallReports, recorded_requests, report_headers
from meshd.app.proxy.route import find_route
from meshd.app.proxy.status import ProxyStatus
from meshd.app.settings import ControlAccess, ProxySettings, Workload
from meshd.app.state import remember_control
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.keygen import ChildKeyMaker
from meshd.net.address import Address
from meshd.net.owners import run_job
from meshd.net.virtual_time import is_virtual
from meshd.protocol.messages.proxy import Registration
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.server import Action

if TYPE_CHECKING:
    from meshd.agent.uploader import FetchPage


@attrs.frozen
class NodeIdentity:
    """The identity of the agent: the SPIFFE ID, the node's name, and the directory for its files."""

    namespace: str
    service_account: str
    node: str
    state: Path | None
    """None keeps the key and the configuration only in memory."""
    registration: Registration


@attrs.define(eq=False)
class ControlSource:
    """The ``SnapshotSource`` of a proxy in a mesh."""

    agent: Agent
    _status: ProxyStatus
    _may_load_filters: bool
    """Whether callers should prefer other instances until the proxy is ready."""
    _interruptions: int = attrs.field(default=0, init=False)
    _has_left: bool = attrs.field(default=False, init=False)

    def load(self) -> None:
        """Read the saved certificate and snapshot, for the case that no control plane responds."""
        self.agent.load()

    async def run(self, fetch_page: FetchPage) -> None:
        # The first registration must already have the health, or callers would use an application that is not ready.
        self._update_registration()
        # The agent fails only if the proxy cannot join, which ends the process.
        async with trio.open_nursery() as control_nursery:
            control_nursery.start_soon(run_job, self._follow_instance)
            control_nursery.start_soon(run_job, self._follow_diagnostics)
            await self.agent.run(fetch_page)

    async def _follow_instance(self) -> NoReturn:
        while True:
            changed = self._status.instance.changes.next()
            self._update_registration()
            await changed.wait()

    async def _follow_diagnostics(self) -> NoReturn:
        """Each poll and registration reads them anyway. A change only makes the next one come sooner."""
        while True:
            await self._status.diagnostics.changes.next().wait()
            self.agent.report_soon()

    def _update_registration(self) -> None:
        instance = self._status.instance
        self.agent.set_health(*instance.health)
        self.agent.set_starting(is_starting=self._may_load_filters and not instance.was_ready)
        self.agent.call_reports.set_starts(instance.start_count, instance.started_at)
        if instance.child_exit_code is not None:
            self.agent.call_reports.set_child(instance.child_exit_code)
        if instance.container is not None:
            self.agent.set_container(*instance.container)
        self.agent.set_open_tunnels(instance.open_tunnels)
        if instance.interruptions > self._interruptions:
            self._interruptions = instance.interruptions
            self.agent.reconnect()
        if instance.has_taken_over:
            self.agent.announce_takeover()

    def waiting_for(self) -> str:
        return self.agent.status.reason

    def agent_status(self) -> AgentStatus:
        return self.agent.status

    def pages(self) -> Mapping[str, Action]:
        return {}

    def reload(self) -> None:
        """The control plane sends its changes without a request."""

    async def check_reload(self) -> Sequence[str]:
        await trio.lowlevel.checkpoint()
        return ()

    async def leave(self) -> None:
        if not self._has_left:
            self._has_left = True
            await self.agent.leave()

    async def send_last_reports(self) -> None:
        await self.agent.finish()

    def close(self) -> None:
        self.agent.close()


def create_control_source(
    access: ControlAccess,
    identity: NodeIdentity,
    settings: ProxySettings,
    parts: ProxyParts,
    *,
    inbound: Address | None = None,
) -> ControlSource:
    """Create the agent, and connect it with the proxy. The port ``inbound`` opens when the proxy has joined.

    Raises:
        ConfigError: the state directory is not valid.
    """
    expired = _seed_identity(access, identity, parts.deps.wall_clock())

    def on_joined() -> None:
        # Without a certificate, a restart must not expect this control plane.
        if identity.state is not None:
            remember_control(identity.state, access)
        if inbound is not None and inbound not in parts.engine.addresses.values():
            parts.idle_ports.open(inbound)

    def apply(snapshot: Snapshot) -> None:
        parts.applier.apply(snapshot)
        agent.set_certificate_ttl(parts.applier.current.certificate_ttl)

    uses_envoy = bool(settings.envoy)
    callbacks = ProxyCallbacks(
        apply=apply,
        wait_applied=parts.applier.wait_applied,
        unconfirmed_reason=parts.applier.unconfirmed_reason,
        on_joined=on_joined,
        on_registered=parts.idle_ports.hold,
        on_trust_changed=parts.data_plane.close_revoked,
        report_headers=partial(report_headers, parts, uses_envoy=uses_envoy),
        find_requests=partial(recorded_requests, parts.data_plane),
        calls=CallReports(parts.engine, parts.data_plane, uses_envoy=uses_envoy),
    )
    agent_deps = _agent_dependencies(access, identity, settings, parts.deps)
    agent = Agent(_agent_config(access, identity, expired), agent_deps, callbacks, parts.credentials)
    parts.lease_store.current = agent
    return ControlSource(agent, parts.status, _may_load_filters(settings, parts.deps))


def _agent_config(access: ControlAccess, identity: NodeIdentity, expired: tuple[Identity, ...]) -> AgentConfig:
    control, *others = access.addresses
    return AgentConfig(
        control=control,
        others=tuple(others),
        node=identity.node,
        namespace=identity.namespace,
        service_account=identity.service_account,
        registration=identity.registration,
        token=access.token,
        token_file=access.token_file,
        trust_bundle=access.trust_bundle,
        ca_hash=access.ca_hash,
        state_dir=identity.state,
        expired_identities=expired,
    )


def _agent_dependencies(
    access: ControlAccess, identity: NodeIdentity, settings: ProxySettings, deps: ProcessDependencies
) -> AgentDependencies:
    return AgentDependencies(
        deps.network,
        deps.resolver,
        deps.rng,
        deps.key_maker or ChildKeyMaker(),
        deps.wall_clock,
        deps.resources,
        find_identity_agent(settings, deps),
        # The control plane of this user may start later than this proxy.
        partial(find_local_token, access, os.environ),
        # Without an address in its flags, a sidecar follows the address of its machine.
        own_address=find_route(access, deps.forward_proxy).source if identity.registration.anywhere else None,
        shared_parts=deps.shared_parts,
        neighbours=deps.neighbours,
        proxy_dialer=deps.proxy_dialer(),
    )


def _may_load_filters(settings: ProxySettings, deps: ProcessDependencies) -> bool:
    """The proxy registers before it knows whether it has Python filters. A predecessor serves while they load."""
    # Each proxy of a simulated mesh has a directory, and calls begin only when all are ready.
    if settings.adapters is None or is_virtual():
        return False
    return not deps.resources.has_predecessor


def _seed_identity(access: ControlAccess, identity: NodeIdentity, now: float) -> tuple[Identity, ...]:
    """On a machine that has joined, give the proxy the identity that the machine has for it, or return expired ones."""
    if identity.state is None:
        return ()
    if access.identity is not None:
        # Other machines need not load this module.
        from meshd.app.proxy.identity import seed_proxy_identity

        return seed_proxy_identity(access, identity.state, now)
    if not access.token and has_joined(os.environ):
        from meshd.app.proxy.identity import seed_for_control_flag

        workload = Workload(identity.namespace, identity.service_account)
        return seed_for_control_flag(access, workload, identity.state, now, os.environ)
    return ()
