"""``meshd control``: the control plane. It reads the configuration, and sends snapshots and certificates to proxies.

``ControlPlane.run`` has the steps of a start:

1. Check the directories (``preflight.py``).
2. Open the sources of the configuration (``stores.py``, ``registries.py``, ``pipeline.py``).
3. Open the state directory, with the CA and the API (``components.py``).
4. Bind the ports, and load what the last run has stored.
5. Tell this user's proxies where the control plane is (``local.py``).
6. Serve. The control plane is ready when it has published the store.
"""

from __future__ import annotations

import gc
import logging
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.app.control import registries
from meshd.app.control.ca import Upstream
from meshd.app.control.components import Callbacks, Components, open_components
from meshd.app.control.console import console_handlers
from meshd.app.control.exposure import check_exposure
from meshd.app.control.gc import GarbageCollection
from meshd.app.control.health import CheckMetrics, Task, open_etcd_members, open_peers
from meshd.app.control.kubernetes.gateways import serve_gateway_api
from meshd.app.control.kubernetes.store import (
    SCHEME,
    create_account_reviewer,
    is_kubernetes,
    open_remote_clusters,
    own_cluster,
    server_for_url,
)
from meshd.app.control.kubernetes.webhooks import serve_webhooks
from meshd.app.control.local import ControlPlaneDescriptor, serve_owner
from meshd.app.control.lost_ca import check_no_mesh
from meshd.app.control.mesh_flags import FlagSettings
from meshd.app.control.notifications import open_notifier
from meshd.app.control.pipeline import ConfigPipeline
from meshd.app.control.preflight import usable_directories
from meshd.app.control.rollouts import open_rollouts
from meshd.app.control.settings import ControlSettings
from meshd.app.control.staleness import open_gate
from meshd.app.control.stores import etcd_of, is_etcd, open_store
from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies, listen
from meshd.app.process.systemd import Service
from meshd.certs.tls.contexts import TlsContexts
from meshd.config.documents.files import as_typed
from meshd.config.documents.source import Source
from meshd.control.api.listener import ApiListener, ServingLimits, make_tls_handshaker
from meshd.control.api.operator.console import OperatorApi
from meshd.control.api.requests import Refusal
from meshd.control.discovery import runtime_directory
from meshd.control.health.checker import Health
from meshd.control.health.control_plane import check_console
from meshd.control.health.notifications.notifier import Notifier
from meshd.control.staleness.gate import StaleGate
from meshd.control.store.members import EtcdMembers
from meshd.errors import ConfigError, StartError
from meshd.net.abc import Listener
from meshd.net.network import SocketNetwork
from meshd.net.owners import run_job
from meshd.net.writes import limit_writes
from meshd.protocol.messages.health import HealthResponse

if TYPE_CHECKING:
    from meshd.app.control.explain import Explainer
    from meshd.app.control.kubernetes.state import ClusterState
    from meshd.app.control.replication import SharedState
    from meshd.protocol.messages.calls import RecordedCalls
    from meshd.protocol.messages.evaluation import TrafficRequest


logger = logging.getLogger(__name__)

REPLICA_FILE: Final = "replica.json"
"""The name of a file in a copy of the shared state (``control/replicas/sync.py``)."""
DRAIN_TIMEOUT: Final = 0.5
"""Seconds for the last responses. A client that does not finish its request must not delay the end."""
SWITCH_INTERVAL = 0.0005
"""Seconds after which a computing thread lets others run.

Python's default is ten times longer, for each response in the meantime.
"""


def run(settings: ControlSettings, extra_sources: tuple[Source, ...] = ()) -> None:
    """Run a control plane until a signal stops it."""
    sys.setswitchinterval(SWITCH_INTERVAL)
    # The garbage collector would scan all resources again and again, and delay all responses.
    program = ControlPlane(
        settings, on_loaded=gc.freeze, extra_tasks=(GarbageCollection().run,), extra_sources=extra_sources
    )
    runtime.run(Service(program), settings.logging)


@attrs.frozen
class Listeners:
    """The ports of a control plane. None: the port is off."""

    api: Listener
    console: Listener | None
    webhooks: Listener | None

    @classmethod
    def bind(cls, settings: ControlSettings, deps: ProcessDependencies) -> Listeners:
        api = listen(deps, settings.listen, "listen")
        assert api is not None
        return cls(api, listen(deps, settings.console, "console"), listen(deps, settings.webhooks, "webhooks"))


@attrs.define(eq=False)
class ControlPlane:
    """The control plane of one store, as a ``Program``.

    Without a ``source`` it watches the directory of its settings.
    """

    settings: ControlSettings
    source: Source | None = None
    on_loaded: Callable[[], None] = lambda: None
    """Called after the first resources are published and analyzed. Most current objects then stay in memory."""
    extra_tasks: tuple[Task, ...] = ()
    """They run while the control plane serves."""
    extra_sources: tuple[Source, ...] = ()
    """Sources beside the store and the registries."""
    started: bool = attrs.field(default=False, init=False)
    """Whether ``pipeline``, ``components`` and the fields below them exist."""
    pipeline: ConfigPipeline = attrs.field(init=False)
    components: Components = attrs.field(init=False)
    _deps: ProcessDependencies = attrs.field(init=False)
    _api_listener: ApiListener = attrs.field(init=False)
    _descriptor: ControlPlaneDescriptor = attrs.field(init=False)
    _gate: StaleGate = attrs.field(init=False)
    _health: Health = attrs.field(init=False)
    _check_metrics: CheckMetrics = attrs.field(init=False)
    _upstream_ca: Upstream | None = attrs.field(default=None, init=False)
    """The external CA that signs the mesh's CA, if there is one."""
    _shared: SharedState | None = attrs.field(default=None, init=False)
    """The shared state, if there are several control planes."""
    _notifier: Notifier | None = attrs.field(default=None, init=False)
    _explainer: Explainer | None = attrs.field(default=None, init=False)

    async def run(self, deps: ProcessDependencies) -> None:
        """Start, and serve until cancelled."""
        settings, self._deps = self.settings, deps
        state = settings.state_directory
        with usable_directories(settings, state, reads_store=self.source is None):
            try:
                cluster = await prepare_cluster_state(settings, state, deps)
            except ConfigError as error:
                raise StartError(str(error)) from error
            self.pipeline = self._open_sources(state)
            try:
                self.components = await self._open_state(state, cluster)
            except ConfigError as error:
                raise StartError(str(error)) from error
            listeners = Listeners.bind(settings, deps)
            self.components.load()
            self._descriptor = self._create_descriptor(listeners)
            self._advertise()
            try:
                await self._serve(listeners)
            finally:
                self._descriptor.remove()
                self.components.audit.close()
                if self._shared is not None:
                    self._shared.close()

    def _open_sources(self, state: Path) -> ConfigPipeline:
        settings, deps = self.settings, self._deps
        return ConfigPipeline(
            open_store(self.source, settings, state, deps),
            (*registries.create_sources(settings, deps), *self.extra_sources),
            open_remote_clusters(settings, state, deps),
            self.on_loaded,
            FlagSettings(
                settings.ambient_on_sidecars,
                settings.ingress_nginx_class,
                settings.webhook_service.namespace,
                settings.ingress_nginx_internal_class,
            ),
        )

    async def _open_state(self, state: Path, cluster: ClusterState | None) -> Components:
        """Open the state directory. Vault and the shared state come first, because they write the files of the CA."""
        settings, deps, pipeline = self.settings, self._deps, self.pipeline
        if settings.vault is not None:
            self._upstream_ca = Upstream(settings.vault, settings, state, deps)
            await self._upstream_ca.renewal.begin()
        self._shared = await share_state(settings, state, deps, cluster)
        callbacks = Callbacks(
            explain=self._explain,
            evaluate=self._evaluate_calls,
            findings=pipeline.analyzed_findings,
            current_findings=pipeline.current_findings,
            on_forgotten=pipeline.on_forgotten,
            check_health=self._check_health,
            update_metrics=self._update_metrics,
            signing_problem=self._signing_problem,
            on_trust_changed=self._advertise,
            on_root_removed=self._end_connections,
            changer=pipeline.create_changer(settings, deps.work),
            review=create_account_reviewer(settings, deps, pipeline.remotes),
        )
        agreement = self._shared.replica if self._shared is not None else None
        return open_components(settings, state, deps, callbacks, agreement)

    def _create_descriptor(self, listeners: Listeners) -> ControlPlaneDescriptor:
        components = self.components
        return ControlPlaneDescriptor(
            components.authority,
            components.secret,
            listeners.api.address,
            listeners.console.address if listeners.console else None,
            components.state,
            runtime_directory(os.environ),
        )

    def _advertise(self) -> None:
        if self.settings.advertise_locally:
            self._descriptor.publish()

    async def _check_health(self, identity: str, *, cached: bool = False) -> HealthResponse:
        return await self._health.answer(identity, cached=cached)

    async def _update_metrics(self) -> None:
        await self._check_metrics.update()

    def _end_connections(self) -> None:
        self._api_listener.end_connections()

    def _signing_problem(self) -> str:
        return (self._upstream_ca.problem() if self._upstream_ca is not None else "") or self._shared_state_problem()

    def _shared_state_problem(self) -> str:
        return self._shared.replica.problem if self._shared is not None else ""

    async def _serve(self, listeners: Listeners) -> None:
        components, pipeline, deps = self.components, self.pipeline, self._deps
        rollouts = open_rollouts(
            self.settings, components, pipeline.on_rollout, self._shared_state_problem, pipeline.rollout_findings
        )
        pipeline.attach(components, rollouts, deps)
        replica = self._shared.replica if self._shared is not None else None
        gate = self._gate = open_gate(components, pipeline, rollouts, replica)
        members = open_etcd_members(etcd_of(self.settings.store), deps) if is_etcd(self.settings.store) else None
        health = self._health = self._create_health(listeners.console, members)
        self._check_metrics = CheckMetrics(health, components)
        if self.settings.notify is not None:
            self._notifier = open_notifier(self.settings.notify, components, deps)
        access, console = components.secret_access, listeners.console.address if listeners.console else None
        tasks = (
            *self.extra_tasks,
            *components.tasks,
            *pipeline.tasks(deps),
            *self._state_tasks(),
            *(gate.run, gate.store.run, gate.state.run),
            open_peers(self.settings, components, listeners.api.address, console, deps),
            health.watch_changes,
            health.capture.run,
            *([members.run] if members is not None else ()),
            *([health.watch_shared_state] if self._shared is not None else ()),
            *([partial(access.run, components.publisher, components.nodes)] if access is not None else ()),
            *([self._notifier.collect, self._notifier.deliver] if self._notifier is not None else ()),
            self._descriptor.retry,
            self._report_ready,
        )
        servers = tuple(self._servers(listeners, health))
        self.started = True
        limit_writes()
        async with trio.open_nursery() as control_nursery:
            for task in tasks:
                control_nursery.start_soon(run_job, task)
            for server in servers:
                control_nursery.start_soon(server)
            self._log_addresses(listeners)

    def _state_tasks(self) -> Iterator[Task]:
        """The tasks that update the state directory from ACME, other control planes and Vault."""
        if self.settings.acme is not None:
            # Few control planes need the library for its messages.
            from meshd.app.control.acme import open_gateway_certificates

            yield open_gateway_certificates(
                self.settings, self.components, self._deps, self.pipeline.on_certificates
            ).run
        if self._shared is not None:
            yield partial(self._shared.run, self.components)
        if (mesh := self.components.api.mesh) is not None:
            yield mesh.exchange.run
        if self._upstream_ca is not None:
            yield self._upstream_ca.run

    def _servers(self, listeners: Listeners, health: Health) -> Iterator[Task]:
        """The API with TLS and at a Unix socket, the console, and the work for a Kubernetes cluster."""
        settings, deps, components = self.settings, self._deps, self.components
        contexts = TlsContexts(components.identity, wall_clock=deps.wall_clock)
        secure = make_tls_handshaker(contexts, settings.trust_domain)
        limits = ServingLimits().within(deps.max_open_files)
        self._api_listener = ApiListener(
            components.api.handle, deps.timers, secure=secure, limits=limits, on_handshake_error=health.mismatches.note
        )
        yield partial(self._api_listener.serve, listeners.api)
        yield partial(serve_owner, deps, components.api.handle, components.state)
        if listeners.console is not None:
            console = self._create_console()
            server = ApiListener(console.handle, deps.timers, limits=limits, for_connection=console.handler_for)
            yield partial(server.serve, listeners.console)
        if listeners.webhooks is not None:
            yield partial(self._serve_webhooks, listeners.webhooks)
        if is_kubernetes(settings.store):
            yield partial(run_job, self._serve_gateway_api)
            yield partial(run_job, self._report_rollouts)

    def _unready_reason(self) -> str:
        if reason := self.pipeline.unready_reason() or self._gate.unready_reason():
            return reason
        mesh = self.components.api.mesh
        return mesh.exchange.unready_reason() if mesh is not None else ""

    def _create_console(self) -> OperatorApi:
        components = self.components
        return OperatorApi(
            components.api_context,
            components.api,
            ready=self._unready_reason,
            metrics=components.registry.render,
            sources=self.pipeline.supervisor.status.values,
            authority=lambda: components.rotation.report,
            others=console_handlers(components.api_context, components.api, self._get_explainer),
            private=self.settings.private_console,
            access=self._deps.port_access,
        )

    async def _serve_webhooks(self, listener: Listener) -> None:
        pipeline = self.pipeline
        await serve_webhooks(
            self.settings, self._deps, self.components, listener, pipeline.remotes, documents=lambda: pipeline.documents
        )

    async def _report_rollouts(self) -> None:
        server = server_for_url(str(self.settings.store).removeprefix(SCHEME), self._deps)
        await self.pipeline.report_rollouts(server, self._deps.wall_clock)

    async def _serve_gateway_api(self) -> None:
        await self.pipeline.published.wait()
        await serve_gateway_api(self.settings, self.components, lambda: self.pipeline.configuration, self._deps)

    def _create_health(self, console: Listener | None, members: EtcdMembers | None) -> Health:
        """The checks for `meshd check`."""
        components, context, pipeline = self.components, self.components.api_context, self.pipeline
        # No other machine can reach the network of a mesh inside a test.
        reachable = console.address if console is not None and isinstance(self._deps.network, SocketNetwork) else None
        is_private = self.settings.private_console or self._deps.port_access.users is not None
        warnings = tuple(check_console(reachable, private=is_private))
        for line in warnings:
            logger.warning("%s; %s", line.text, line.hint)
        health = Health(
            context,
            components.rotation,
            components.audit,
            components.domains,
            pipeline.supervisor,
            pipeline.store.source.name,
            warnings,
            vault=self._upstream_ca.probe if self._upstream_ca is not None else None,
            shared_state=self._shared_state_problem,
            etcd_members=lambda: members.problems if members is not None else {},
            exposure=partial(check_exposure, context),
        )
        if components.secret_access is not None:
            health.missing_roles = partial(components.secret_access.check, components.publisher)
        return health

    def _log_addresses(self, listeners: Listeners) -> None:
        console = listeners.console
        logger.info(
            "serving",
            extra={
                "api": f"https://{listeners.api.address}",
                "console": f"http://{console.address}" if console else "off",
                "store": as_typed(self.settings.store),
                "ca_hash": self.components.authority.pin,
            },
        )
        if console is not None:
            logger.info("the web console is available", extra={"at": f"http://{console.address}/"})

    async def _report_ready(self) -> None:
        await self.pipeline.published.wait()
        self._deps.on_ready()

    def _get_explainer(self) -> Explainer:
        """The explainer for requests and services. Its modules are loaded for the first request."""
        pipeline = self.pipeline
        if reason := pipeline.unready_reason():
            raise Refusal(503, "not_ready", reason, retry_after=1)
        if self._explainer is None:
            from meshd.app.control.explain import create_explainer

            self._explainer = create_explainer(
                self.components,
                lambda: pipeline.documents,
                lambda: pipeline.findings,
                self._deps.work,
                self._deps.wall_clock,
            )
        return self._explainer

    async def _explain(self, body: bytes) -> bytes:
        return await self._get_explainer().answer(body)

    async def _evaluate_calls(self, calls: Sequence[RecordedCalls], request: TrafficRequest) -> bytes:
        explainer = self._get_explainer()
        from meshd.app.control.traffic import evaluate

        silent = tuple(node.scope for node in self.components.nodes.local_and_remote if not node.counts_calls)
        clock, builder = self._deps.wall_clock, self.pipeline.mesh_builder.copy()
        lost = [each.name for each in self.components.api_context.peers.lost]
        task = partial(evaluate, calls, silent, request, clock=clock, builder=builder, lost=lost)
        return await explainer.evaluate(task)

    async def drain(self) -> None:
        """Answer waiting requests, and close connections."""
        if self.started:
            if self._notifier is not None:
                await self._notifier.drain()
            await self.components.api_context.peers.leave()
            self.components.node_agents.workloads.drain()
            self.components.api.drain()
            self._api_listener.drain()
            with trio.move_on_after(DRAIN_TIMEOUT):
                await self._api_listener.wait_closed()

    def reload(self) -> None:
        """Read the store and the trusted roots again, and open the audit log again."""
        if not self.started:
            return
        self.pipeline.refresh()
        try:
            self.components.audit.reopen()
        except OSError as error:
            logger.warning("the audit log cannot be opened again", extra={"error": error.strerror})
        self.components.rotation.refresh(force_reload=True)


async def prepare_cluster_state(
    settings: ControlSettings, state: Path, deps: ProcessDependencies
) -> ClusterState | None:
    """Fill a new state directory with the files that the sources read. None when the state is not in a Secret.

    Raises:
        ConfigError: the Secret cannot be used.
    """
    if settings.state_secret is None:
        return None
    from meshd.app.control.kubernetes.state import ClusterState

    cluster = ClusterState.open(settings, settings.state_secret, state, deps)
    await cluster.prepare()
    return cluster


async def share_state(
    settings: ControlSettings, state: Path, deps: ProcessDependencies, cluster: ClusterState | None
) -> SharedState | None:
    """Load the shared state into a state directory. None when the state is not shared.

    Raises:
        ConfigError: it cannot be loaded, the directory is a copy and must not be changed alone, or the CA is lost.
    """
    if settings.state_key is not None or cluster is not None:
        # Most control planes do not share their state.
        from meshd.app.control.replication import initialize_shared_state

        return await initialize_shared_state(settings, state, deps, cluster)
    if (state / REPLICA_FILE).exists():
        raise ConfigError(
            "is a copy of the state that control planes share: give --state-key FILE or --state-secret, or create a separate"
            " state with `meshd state save`",
            origin=str(state),
        )
    if not (state / "ca").exists() and (own_cluster(settings) is not None or is_etcd(settings.store)):
        await check_no_mesh(settings, state, deps)
    return None
