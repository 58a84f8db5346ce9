"""``meshd control``: the control plane. It reads the configuration, and sends snapshots and certificates to proxies."""

from __future__ import annotations

import gc
import json
import logging
import os
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import attrs
import trio

from meshd.app.control import registries
from meshd.app.control.ca import Upstream
from meshd.app.control.changes import BackgroundAnalysis, Changes, without_suppressed_findings
from meshd.app.control.components import Components, open_components
from meshd.app.control.gc import GarbageCollection
from meshd.app.control.kubernetes import store as kubernetes_store
from meshd.app.control.kubernetes.remotes import RemoteClusters, SourceMetrics
from meshd.app.control.local import ControlPlaneDescriptor, serve_owner
from meshd.app.control.preflight import usable_directories
from meshd.app.control.settings import ControlSettings
from meshd.app.control.stores import RefreshableSource, open_store
from meshd.app.findings import FindingLog
from meshd.app.process import runtime
from meshd.app.process.runtime import ProcessDependencies, Work, listen
from meshd.app.process.systemd import Service
from meshd.app.state import state_home
from meshd.certs.tls.contexts import TlsContexts
from meshd.config.documents.files import as_typed
from meshd.config.documents.merge import Merged
from meshd.config.documents.source import Source
from meshd.config.documents.version import Change
from meshd.config.model.cache import IncrementalCache
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control import discovery
from meshd.control.api.listener import ApiListener, make_tls_handshaker
from meshd.control.api.operator.console import OperatorApi
from meshd.control.api.operator.health import Health, check_console
from meshd.control.ca.issuer import Refusal
from meshd.control.registry.proxies import ProxySource
from meshd.control.registry.status import duplicate_name_findings, findings_of, troubles_of
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.sidecars import workloads
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.control.sources.supervisor import State, Supervisor
from meshd.errors import ConfigError, StartError
from meshd.net.abc import Listener
from meshd.net.address import Address
from meshd.net.linux import own_addresses
from meshd.net.network import SocketNetwork

if TYPE_CHECKING:
    from meshd.app.control.explain import Explainer
    from meshd.app.control.replication import SharedState
    from meshd.protocol.messages.calls import RecordedCalls
    from meshd.protocol.messages.evaluation import TrafficRequest


# Decides whether a control plane has its own state, or shares it in an etcd.

REPLICA_FILE: Final = "replica.json"
"""The name of a file in a copy of the shared state (``control/replicas/sync.py``)."""


async def share_state(settings: ControlSettings, state: Path, deps: ProcessDependencies) -> SharedState | None:
    """Load the shared state into a state directory. None when the state is not shared.

    Raises:
        ConfigError: it cannot be loaded, or the directory is a copy and must not be changed alone.
    """
    if settings.state_key is not None:
        # Most control planes do not share their state.
        from meshd.app.control.replication import begin_shared

        return await begin_shared(settings, settings.state_key, state, deps)
    if (state / REPLICA_FILE).exists():
        raise ConfigError(
            "is a copy of the state that control planes share in an etcd: give --state-key FILE, or create a separate state"
            " with `meshd state save`",
            origin=str(state),
        )
    return None


# Requests of the console's pages that the commands do not have.

Query = Mapping[str, str]


def console_handlers(explainer: Callable[[], Explainer]) -> Mapping[str, Callable[[Query], Awaitable[bytes]]]:
    """The functions by path. ``explainer`` may raise Refusal."""

    async def service(query: Query) -> bytes:
        host = query.get("host", "")
        if not host:
            raise Refusal(400, "bad_request", "which service?", mend="add ?host=reviews.default.svc.cluster.local")
        return await explainer().portrait(host, query.get("namespace", ""))

    return {"/debug/service": service, "/debug/advice": finding_help}


async def finding_help(_: Query) -> bytes:
    """The meaning of each finding code, and how to fix it."""
    from meshd.analysis.analyzers.help import FINDING_HELP
    from meshd.config.model.codes import CODES

    known = {
        code: {"name": CODES[code].name, "meaning": each.meaning, "remedy": each.remedy}
        for code, each in FINDING_HELP.items()
    }
    return json.dumps(known).encode()


# ``meshd control``: reads resources, and serves snapshots and certificates.

logger = logging.getLogger(__name__)

KEY_CHECK_INTERVAL = 300.0
"""Maximum seconds between two checks for new signing keys of tokens."""

DELAY_PER_PROXY = 0.001
"""Seconds to wait with the analysis of a change, for each proxy that gets the change."""
MAX_ANALYSIS_DELAY = 3.0
SWITCH_INTERVAL = 0.0005
"""Seconds after which a computing thread lets others run.

Python's default is ten times longer, for each response in the meantime.
"""


@attrs.define(eq=False)
class ControlPlane:
    """The control plane of one store, as a ``Program``.

    Without a ``source`` it watches the directory of its settings.
    """

    settings: ControlSettings
    source: Source | None = None
    on_loaded: Callable[[], None] = lambda: None
    """Called after the first resources are published and analyzed. Most current objects then stay in memory."""
    beside: tuple[Callable[[], Awaitable[None]], ...] = ()
    """Additional tasks that run while the control plane serves."""
    # The whole mutable state: the parts that are created at the start, and the next resources to analyze.
    _components: Components | None = attrs.field(default=None, init=False)
    _merger: SourceMerger | None = attrs.field(default=None, init=False)
    _supervisor: Supervisor | None = attrs.field(default=None, init=False)
    _api_listener: ApiListener | None = attrs.field(default=None, init=False)
    _files: RefreshableSource | None = attrs.field(default=None, init=False)
    _registries: tuple[Source, ...] = attrs.field(default=(), init=False)
    _remotes: RemoteClusters = attrs.field(init=False)
    _merged: Merged = attrs.field(factory=Merged, init=False)
    """The resources as the sources have published them."""
    _declared: Merged = attrs.field(factory=Merged, init=False)
    """The resources of all sources. ``_analysis`` also has the remembered services."""
    _analysis: BackgroundAnalysis = attrs.field(init=False)
    _model_cache: IncrementalCache = attrs.field(factory=IncrementalCache, init=False)
    _sidecar_cache: SidecarMergeCache = attrs.field(factory=SidecarMergeCache, init=False)
    """The input of the last compiled mesh, and the merged resources of its sources."""
    _explainer: Explainer | None = attrs.field(default=None, init=False)
    _changes: Changes = attrs.field(init=False)
    _upstream_ca: Upstream | None = attrs.field(default=None, init=False)
    """The external CA that signs the mesh's CA, if there is one."""
    _shared: SharedState | None = attrs.field(default=None, init=False)
    """The shared state, if there are several control planes."""
    _work: Work = attrs.field(default=runtime.in_thread, init=False)
    _wall_clock: Callable[[], float] = attrs.field(default=float, init=False)
    _published: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set when there is a configuration."""

    @_analysis.default
    def _make_analysis(self) -> BackgroundAnalysis:
        return BackgroundAnalysis(self._delivery_time, self.on_loaded)

    @property
    def components(self) -> Components | None:
        """The parts of the running control plane."""
        return self._components

    @property
    def findings(self) -> tuple[Finding, ...]:
        """All findings.

        They are about single resources, about several resources, about proxies that do not support the configuration,
        and about failed sources.
        """
        domains = () if self._components is None else self._components.domains.findings
        sources = () if self._supervisor is None else self._supervisor.findings
        return (*self._analysis.findings, *self._proxy_findings(), *domains, *sources)

    @property
    def documents(self) -> tuple[Document, ...]:
        """The current resources, including registrations."""
        return self._analysis.merged.documents

    @property
    def registered(self) -> tuple[Document, ...]:
        """The generated resources of all registered workloads."""
        return () if self._components is None else workloads.documents(self._components.nodes.endpoints)

    def found_in(self, documents: tuple[Document, ...]) -> tuple[Finding, ...] | None:
        """The findings across these resources; None if they have not been analyzed yet."""
        return self._analysis.of(documents)

    @property
    def settled(self) -> bool:
        """Whether all changes of the sources are published."""
        looking = self._files is not None and self._files.looking
        return self._merger is not None and not self._merger.pending and not looking

    async def run(self, deps: ProcessDependencies) -> None:
        """Serve until cancelled."""
        state = self.settings.state or state_home(os.environ) / "control"
        with usable_directories(self.settings, state, reads_store=self.source is None):
            await self._run(deps, state)

    async def _run(self, deps: ProcessDependencies, state: Path) -> None:
        settings = self.settings
        self._work, self._wall_clock = deps.work, deps.wall_clock
        opened = open_store(self.source, settings, state, deps)
        self._changes, self._files = opened.changes, opened.files
        self._registries = registries.sources_of(settings, deps)
        self._remotes = kubernetes_store.open_remote_clusters(settings, state, deps)
        try:
            if settings.vault is not None:
                self._upstream_ca = Upstream(settings.vault, settings, state, deps)
                await self._upstream_ca.renewal.begin()
            self._shared = await share_state(settings, state, deps)
            components = self._components = open_components(
                settings,
                state,
                deps,
                explain=self._explain,
                findings=self._analyzed_findings,
                on_forgotten=lambda: self._on_merged(self._merged, Change.CONTENT),
                changing=opened.changes.changing(self, deps, settings.without_certificate),
                remotes=self._remotes,
                agreement=self._shared.replica if self._shared is not None else None,
            )
        except ConfigError as error:
            raise StartError(str(error)) from error
        if settings.acme is not None:
            # Few control planes need the library for its messages.
            from meshd.app.control.acme import open_gateway_certificates

            self.beside = (*self.beside, open_gateway_certificates(settings, components, deps).run)
        self._changes.history.pause = self._delivery_time
        listener = listen(deps, settings.listen, "listen")
        assert listener is not None
        console = listen(deps, settings.console, "console")
        components.node_file.load()
        components.services.load()
        self._sidecar_cache = SidecarMergeCache(components.services.sidecars)
        components.nodes.silent.load()
        components.calls.load()
        components.calls.evaluate = self._evaluate_calls
        components.disconnect_banned()
        components.on_trust.insert(0, components.disconnect_banned)
        found = discovery.runtime_directory(os.environ)
        advertised = ControlPlaneDescriptor(
            components.authority,
            components.secret,
            listener.address,
            console.address if console else None,
            state,
            found,
        )
        if settings.advertise_locally:
            advertised.publish()
            components.on_trust.append(advertised.publish)
        try:
            await self._serve(deps, components, opened.source, listener, console)
        finally:
            advertised.remove()
            components.audit.close()
            if self._shared is not None:
                self._shared.close()

    async def _serve(
        self,
        deps: ProcessDependencies,
        components: Components,
        source: Source,
        listener: Listener,
        console: Listener | None,
    ) -> None:
        settings = self.settings
        webhooks = listen(deps, settings.webhooks, "webhooks")
        # The sources of resources. The store has the security policies, so nothing is published without it.
        sources = (source, *self._registries, ProxySource(components.nodes))
        others = [each.name for each in sources if each is not source]
        merger = self._merger = SourceMerger(self._on_sources, required=(source.name,), expected=others)
        accept = self._remotes.accept
        supervisor = self._supervisor = Supervisor(sources, accept, wall_clock=deps.wall_clock, rng=deps.rng)
        self._remotes.serve(source.name, merger, supervisor, SourceMetrics.of(components.registry, supervisor))
        secure = make_tls_handshaker(
            TlsContexts(components.identity, wall_clock=deps.wall_clock), settings.trust_domain
        )
        self._api_listener = ApiListener(components.api.handle, deps.timers, secure=secure)
        components.rotation.on_root_removed = self._api_listener.end_connections
        # No other machine can reach the network of a mesh inside a test.
        reachable = console.address if console is not None and isinstance(deps.network, SocketNetwork) else None
        self._connect_health(components, supervisor, source.name, reachable)
        # Each loop handles the errors that it expects. Every other failure is a bug and ends the process.
        async with trio.open_nursery() as control_nursery:
            for loop in (*self.beside, *components.loops):
                control_nursery.start_soon(loop)
            control_nursery.start_soon(supervisor.run)
            control_nursery.start_soon(merger.run)
            control_nursery.start_soon(self._changes.history.run)
            control_nursery.start_soon(self._analysis.run, deps.work, self._remotes.is_relevant, deps.wall_clock)
            control_nursery.start_soon(self._watch_proxies, components)
            control_nursery.start_soon(self._watch_keys, components)
            if self._shared is not None:
                control_nursery.start_soon(self._shared.run, components)
            if self._upstream_ca is not None:
                components.rotation.above = self._upstream_ca.problem
                control_nursery.start_soon(self._upstream_ca.run)
            control_nursery.start_soon(self._api_listener.serve, listener)
            control_nursery.start_soon(serve_owner, deps, components.api.handle, components.state)
            control_nursery.start_soon(self._report_ready, deps)
            control_nursery.start_soon(self._serve_cluster, deps, components, webhooks)
            if console is not None:
                operators = OperatorApi(
                    components.api_context,
                    components.api,
                    ready=self._not_ready,
                    metrics=components.registry.render,
                    sources=supervisor.status.values,
                    authority=lambda: components.rotation.report,
                    others=console_handlers(self._get_explainer),
                    private=settings.private_console,
                )
                control_nursery.start_soon(ApiListener(operators.handle, deps.timers).serve, console)
            logger.info(
                "serving",
                extra={
                    "api": f"https://{listener.address}",
                    "console": f"http://{console.address}" if console else "off",
                    "store": as_typed(settings.store),
                    "ca_hash": components.authority.pin,
                },
            )
            if console is not None:
                logger.info("the web console is available", extra={"at": f"http://{console.address}/"})

    def _connect_health(
        self, components: Components, supervisor: Supervisor, store: str, console: Address | None
    ) -> None:
        warnings = tuple(check_console(console, private=self.settings.private_console))
        for line in warnings:
            logger.warning("%s; %s", line.text, line.mend)
        health = Health(
            components.api_context,
            components.rotation,
            components.audit,
            components.domains,
            supervisor,
            store,
            warnings,
        )
        if self._upstream_ca is not None:
            health.vault = self._upstream_ca.probe
        if (shared := self._shared) is not None:
            health.shared_state = lambda: shared.replica.problem
        components.api_context.health.answer = health.answer

    def _on_sources(self, merged: Merged, change: Change) -> None:
        """A newly listed cluster shows which objects were deleted, even if no resource has changed."""
        self._on_merged(merged, Change.CONTENT if self._remotes.note_merge() else change)

    def _on_merged(self, merged: Merged, change: Change) -> None:
        """Publish changes. The analysis follows later."""
        self._merged, documents = merged, self._declared.documents
        if change:
            assert self._components is not None
            documents = self._sidecar_cache.of(merged.documents, (self._components.nodes.home, *own_addresses()))
        self._declared = Merged(documents, merged.findings)
        self._publish(change)

    def _publish(self, change: Change) -> None:
        """The resources of the sources, and the data that must not get lost with them."""
        assert self._components is not None
        services = self._components.services
        documents = services.complete(self._declared.documents, self._remotes.listed()) if change else self.documents
        if change is Change.CONTENT:
            mesh = Mesh.of(
                documents, self._model_cache, jwks=self._components.node_agents.tokens.jwks, home=self._remotes.home
            )
            # Trusted roots come first, because the published configuration may need them.
            self._components.domains.adopt(mesh.config.caCertificates)
            self._components.nodes.follow_pods(documents, self._remotes.home, self._remotes.listed)
            self._components.publisher.publish(mesh)
            self._published.set()
            services.learn(mesh)
            self._changes.hear(self._declared.documents)
        found = (*without_suppressed_findings(self._declared.findings, documents), *services.findings)
        self._analysis.update(Merged(documents, found))

    def _delivery_time(self) -> float:
        """Seconds until all proxies have got a change."""
        proxies = 0 if self._components is None else len(self._components.nodes)
        return min(DELAY_PER_PROXY * proxies, MAX_ANALYSIS_DELAY)

    def _analyzed_findings(self) -> tuple[Finding, ...]:
        """The findings.

        Before the first analysis this raises an error, because an empty list would look like success.
        """
        if self._analysis.across is None:
            unread = self.unread
            reason = self._not_ready() if unread else "the configuration has not been analyzed yet"
            raise Refusal(503, "not_ready", reason, retry_after=0 if unread else 1)
        return self.findings

    def _proxy_findings(self) -> tuple[Finding, ...]:
        components = self._components
        if components is None:
            return ()
        named = ((f"{node.key.name}.{node.workload.namespace}", node.troubles) for node in components.nodes)
        standings = map(components.api_context.standing, components.nodes)
        return (*findings_of(standings), *troubles_of(named), *duplicate_name_findings(components.nodes.twins))

    async def _watch_proxies(self, components: Components) -> None:
        """Log once which settings the proxies of other releases do not support."""
        log = FindingLog()
        while True:
            await components.publisher.wait_standing()
            log.update(self._proxy_findings())

    async def _watch_keys(self, components: Components) -> None:
        """Sign with a new key only after all proxies that verify tokens know it."""
        tokens = components.node_agents.tokens
        while True:
            # The system time may change during this pause.
            await trio.sleep(min(tokens.lasts, KEY_CHECK_INTERVAL))
            mesh = components.publisher.mesh
            if mesh is not None and mesh.jwks != tokens.jwks:
                self._publish(Change.CONTENT)

    def _get_explainer(self) -> Explainer:
        """The explainer for requests and services. Its modules are loaded for the first request."""
        if reason := self._not_ready():
            raise Refusal(503, "not_ready", reason, retry_after=1)
        if self._explainer is None:
            from meshd.app.control.explain import explainer_of

            assert self._components is not None
            self._explainer = explainer_of(self._components, lambda: self.documents, lambda: self.findings, self._work)
        return self._explainer

    async def _explain(self, body: bytes) -> bytes:
        return await self._get_explainer().answer(body)

    async def _evaluate_calls(self, calls: Sequence[RecordedCalls], request: TrafficRequest) -> bytes:
        explainer = self._get_explainer()
        from meshd.app.control.traffic import evaluate

        assert self._components is not None
        silent = tuple(node.scope for node in self._components.nodes if not node.counts_calls)
        return await explainer.evaluate(
            partial(evaluate, calls, silent, request, clock=self._wall_clock, cache=self._model_cache.copy())
        )

    def _not_ready(self) -> str:
        components = self._components
        if components is not None and components.publisher.mesh is not None:
            return ""
        return ": ".join(filter(None, ("the store has not been read yet", self.unread)))

    @property
    def unread(self) -> str:
        """Which source fails, and why; "" when none does.

        Before the first configuration, this is the reason for waiting.
        """
        status = () if self._supervisor is None else self._supervisor.status.values()
        return next((f"{each.name}: {each.problem}" for each in status if each.state is State.FAILING), "")

    async def _serve_cluster(
        self, deps: ProcessDependencies, components: Components, webhooks: Listener | None
    ) -> None:
        """The connections with a Kubernetes cluster: statuses and webhooks."""
        settings = self.settings
        async with trio.open_nursery() as cluster_nursery:
            if webhooks is not None:
                from meshd.app.control.kubernetes.webhooks import serve_webhooks

                serve = partial(serve_webhooks, documents=lambda: self.documents)
                cluster_nursery.start_soon(serve, settings, deps, components, webhooks, self._remotes)
            if kubernetes_store.is_kubernetes(settings.store):
                from meshd.app.control.kubernetes.gateways import serve_gateway_api

                await self._published.wait()
                await serve_gateway_api(settings, components, lambda: self.documents, deps)

    async def _report_ready(self, deps: ProcessDependencies) -> None:
        await self._published.wait()
        deps.on_ready()

    async def drain(self) -> None:
        """See ``Program``: answer waiting requests, and close connections."""
        if self._components is not None and self._api_listener is not None:
            self._components.node_agents.workloads.drain()
            self._components.api.drain()
            self._api_listener.drain()
            # One cycle of the event loop, so that the responses are sent.
            await trio.sleep(0.05)

    def look(self) -> None:
        """Read the store now."""
        if self._files is not None:
            self._files.look()

    def record(self, event: str, **fields: Any) -> None:
        """Write an entry of the audit log. If this fails, reject the action."""
        assert self._components is not None
        self._components.audit.write(event, **fields)

    def reload(self) -> None:
        """See ``Program``: read the store and the trusted roots again."""
        self.look()
        components = self._components
        if components is None:
            return
        try:
            components.audit.reopen()
        except OSError as error:
            logger.warning("the audit log cannot be opened again", extra={"error": error.strerror})
        components.rotation.look(anew=True)


def run(settings: ControlSettings) -> None:
    """Run a control plane until a signal stops it."""
    sys.setswitchinterval(SWITCH_INTERVAL)
    # The garbage collector would scan all resources again and again, and delay all responses.
    program = ControlPlane(settings, on_loaded=gc.freeze, beside=(GarbageCollection().run,))
    runtime.run(Service(program), settings.logging)
