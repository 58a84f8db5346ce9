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
from meshd.app.control.changes import Analysis, Changes, without_suppressed_findings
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
    from meshd.app.control.replication import Shared
    from meshd.protocol.messages.calls import RecordedCalls
    from meshd.protocol.messages.evaluation import TrafficRequest


# Decides whether a control plane has its own state, or shares it in an etcd.

COPY: Final = "replica.json"
"""The name of a file in a copy of the shared state (``control/replicas/sync.py``)."""


async def share_state(settings: ControlSettings, state: Path, world: ProcessDependencies) -> Shared | None:
    """Load the shared state into a state directory. None when the state is not shared.

    Raises:
        ConfigError: it cannot be loaded, or the directory is a copy and must not be changed alone.
    """
    if settings.state_key is not None:
        # Most control planes do not share their state.
        from meshd.app.control.replication import begin_shared

        return await begin_shared(settings, settings.state_key, state, world)
    if (state / COPY).exists():
        raise ConfigError(
            "is a copy of the state that control planes share in an etcd: give --state-key FILE, or create a separate state"
            " with `meshd state save`",
            origin=str(state),
        )
    return None


# Requests of the console's pages that the commands do not have.

Query = Mapping[str, str]


def control_api_handlers(explainer: Callable[[], Explainer]) -> Mapping[str, Callable[[Query], Awaitable[bytes]]]:
    """The functions by path. ``explainer`` may raise Refusal."""

    async def service(query: Query) -> bytes:
        host = query.get("host", "")
        if not host:
            raise Refusal(400, "bad_request", "which service?", mend="add ?host=reviews.default.svc.cluster.local")
        return await explainer().portrait(host, query.get("namespace", ""))

    return {"/debug/service": service, "/debug/advice": advice}


async def advice(_: Query) -> bytes:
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

LOOK_AT_KEYS = 300.0
"""Maximum seconds between two checks for new signing keys of tokens."""

FOR_EACH_PROXY = 0.001
"""Seconds to wait with the analysis of a change, for each proxy that gets the change."""
LONGEST_BEFORE_ANALYSIS = 3.0
SWITCH = 0.0005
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
    _office: Components | None = attrs.field(default=None, init=False)
    _ingest: SourceMerger | None = attrs.field(default=None, init=False)
    _supervisor: Supervisor | None = attrs.field(default=None, init=False)
    _https: ApiListener | None = attrs.field(default=None, init=False)
    _files: RefreshableSource | None = attrs.field(default=None, init=False)
    _registries: tuple[Source, ...] = attrs.field(default=(), init=False)
    _clusters: RemoteClusters = attrs.field(init=False)
    _merged: Merged = attrs.field(factory=Merged, init=False)
    """The resources as the sources have published them."""
    _declared: Merged = attrs.field(factory=Merged, init=False)
    """The resources of all sources. ``_analysis`` also has the remembered services."""
    _analysis: Analysis = attrs.field(init=False)
    _kept: IncrementalCache = attrs.field(factory=IncrementalCache, init=False)
    _joined: SidecarMergeCache = attrs.field(factory=SidecarMergeCache, init=False)
    """The input of the last compiled mesh, and the merged resources of its sources."""
    _explainer: Explainer | None = attrs.field(default=None, init=False)
    _changes: Changes = attrs.field(init=False)
    _upstream: Upstream | None = attrs.field(default=None, init=False)
    """The external CA that signs the mesh's CA, if there is one."""
    _shared: Shared | None = attrs.field(default=None, init=False)
    """The shared state, if there are several control planes."""
    _work: Work = attrs.field(default=runtime.in_thread, init=False)
    _wall_clock: Callable[[], float] = attrs.field(default=float, init=False)
    _published: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set when there is a configuration."""

    @_analysis.default
    def _make_analysis(self) -> Analysis:
        return Analysis(self._until_told, self.on_loaded)

    @property
    def office(self) -> Components | None:
        """The parts of the running control plane."""
        return self._office

    @property
    def findings(self) -> tuple[Finding, ...]:
        """All findings.

        They are about single resources, about several resources, about proxies that do not support the configuration,
        and about failed sources.
        """
        domains = () if self._office is None else self._office.domains.findings
        sources = () if self._supervisor is None else self._supervisor.findings
        return (*self._analysis.findings, *self._of_proxies(), *domains, *sources)

    @property
    def documents(self) -> tuple[Document, ...]:
        """The current resources, including registrations."""
        return self._analysis.merged.documents

    @property
    def registered(self) -> tuple[Document, ...]:
        """The generated resources of all registered workloads."""
        return () if self._office is None else workloads.documents(self._office.nodes.endpoints)

    def found_in(self, documents: tuple[Document, ...]) -> tuple[Finding, ...] | None:
        """The findings across these resources; None if they have not been analyzed yet."""
        return self._analysis.of(documents)

    @property
    def settled(self) -> bool:
        """Whether all changes of the sources are published."""
        looking = self._files is not None and self._files.looking
        return self._ingest is not None and not self._ingest.pending and not looking

    async def run(self, world: ProcessDependencies) -> None:
        """Serve until cancelled."""
        state = self.settings.state or state_home(os.environ) / "control"
        with usable_directories(self.settings, state, reads_store=self.source is None):
            await self._run(world, state)

    async def _run(self, world: ProcessDependencies, state: Path) -> None:
        settings = self.settings
        self._work, self._wall_clock = world.work, world.wall_clock
        opened = open_store(self.source, settings, state, world)
        self._changes, self._files = opened.changes, opened.files
        self._registries = registries.sources_of(settings, world)
        self._clusters = kubernetes_store.joined_of(settings, state, world)
        try:
            if settings.vault is not None:
                self._upstream = Upstream(settings.vault, settings, state, world)
                await self._upstream.renewal.begin()
            self._shared = await share_state(settings, state, world)
            office = self._office = open_components(
                settings,
                state,
                world,
                explain=self._explain,
                findings=self._tell_findings,
                on_forgotten=lambda: self._on_merged(self._merged, Change.CONTENT),
                changing=opened.changes.changing(self, world, settings.without_certificate),
                joined=self._clusters,
                agreement=self._shared.replica if self._shared is not None else None,
            )
        except ConfigError as error:
            raise StartError(str(error)) from error
        if settings.acme is not None:
            # Few control planes need the library for its messages.
            from meshd.app.control.acme import open_gateway_certificates

            self.beside = (*self.beside, open_gateway_certificates(settings, office, world).run)
        self._changes.chronicle.pause = self._until_told
        listener = listen(world, settings.listen, "listen")
        assert listener is not None
        console = listen(world, settings.console, "console")
        office.node_file.load()
        office.services.load()
        self._joined = SidecarMergeCache(office.services.sidecars)
        office.nodes.silent.load()
        office.calls.load()
        office.calls.evaluate = self._evaluate_calls
        office.let_banned_go()
        office.on_trust.insert(0, office.let_banned_go)
        found = discovery.runtime_directory(os.environ)
        advertised = ControlPlaneDescriptor(
            office.authority, office.secret, listener.address, console.address if console else None, state, found
        )
        if settings.advertise_locally:
            advertised.put_up()
            office.on_trust.append(advertised.put_up)
        try:
            await self._serve(world, office, opened.source, listener, console)
        finally:
            advertised.take_down()
            office.audit.close()
            if self._shared is not None:
                self._shared.close()

    async def _serve(
        self,
        world: ProcessDependencies,
        office: Components,
        source: Source,
        listener: Listener,
        console: Listener | None,
    ) -> None:
        settings = self.settings
        webhooks = listen(world, settings.webhooks, "webhooks")
        # The sources of resources. The store has the security policies, so nothing is published without it.
        sources = (source, *self._registries, ProxySource(office.nodes))
        others = [each.name for each in sources if each is not source]
        ingest = self._ingest = SourceMerger(self._on_sources, required=(source.name,), expected=others)
        accept = self._clusters.accept
        supervisor = self._supervisor = Supervisor(sources, accept, wall_clock=world.wall_clock, rng=world.rng)
        self._clusters.serve(source.name, ingest, supervisor, SourceMetrics.of(office.registry, supervisor))
        secure = make_tls_handshaker(TlsContexts(office.identity, wall_clock=world.wall_clock), settings.trust_domain)
        self._https = ApiListener(office.api.handle, world.timers, secure=secure)
        office.keeper.on_root_removed = self._https.end_connections
        # No other machine can reach the network of a mesh inside a test.
        reachable = console.address if console is not None and isinstance(world.network, SocketNetwork) else None
        self._offer_health(office, supervisor, source.name, reachable)
        # Each loop handles the errors that it expects. Every other failure is a bug and ends the process.
        async with trio.open_nursery() as control_nursery:
            for loop in (*self.beside, *office.loops):
                control_nursery.start_soon(loop)
            control_nursery.start_soon(supervisor.run)
            control_nursery.start_soon(ingest.run)
            control_nursery.start_soon(self._changes.chronicle.run)
            control_nursery.start_soon(self._analysis.run, world.work, self._clusters.unknown, world.wall_clock)
            control_nursery.start_soon(self._watch_proxies, office)
            control_nursery.start_soon(self._watch_keys, office)
            if self._shared is not None:
                control_nursery.start_soon(self._shared.run, office)
            if self._upstream is not None:
                office.keeper.above = self._upstream.problem
                control_nursery.start_soon(self._upstream.run)
            control_nursery.start_soon(self._https.serve, listener)
            control_nursery.start_soon(serve_owner, world, office.api.handle, office.state)
            control_nursery.start_soon(self._tell_ready, world)
            control_nursery.start_soon(self._serve_cluster, world, office, webhooks)
            if console is not None:
                operators = OperatorApi(
                    office.parts,
                    office.api,
                    ready=self._not_ready,
                    metrics=office.registry.render,
                    sources=supervisor.status.values,
                    authority=lambda: office.keeper.report,
                    others=control_api_handlers(self._answering),
                    private=settings.private_console,
                )
                control_nursery.start_soon(ApiListener(operators.handle, world.timers).serve, console)
            logger.info(
                "serving",
                extra={
                    "api": f"https://{listener.address}",
                    "console": f"http://{console.address}" if console else "off",
                    "store": as_typed(settings.store),
                    "ca_hash": office.authority.pin,
                },
            )
            if console is not None:
                logger.info("the web console is available", extra={"at": f"http://{console.address}/"})

    def _offer_health(self, office: Components, supervisor: Supervisor, store: str, console: Address | None) -> None:
        warnings = tuple(check_console(console, private=self.settings.private_console))
        for line in warnings:
            logger.warning("%s; %s", line.text, line.mend)
        health = Health(office.parts, office.keeper, office.audit, office.domains, supervisor, store, warnings)
        if self._upstream is not None:
            health.vault = self._upstream.probe
        if (shared := self._shared) is not None:
            health.shared_state = lambda: shared.replica.problem
        office.parts.health.answer = health.answer

    def _on_sources(self, merged: Merged, change: Change) -> None:
        """A newly listed cluster shows which objects were deleted, even if no resource has changed."""
        self._on_merged(merged, Change.CONTENT if self._clusters.note_merge() else change)

    def _on_merged(self, merged: Merged, change: Change) -> None:
        """Publish changes. The analysis follows later."""
        self._merged, documents = merged, self._declared.documents
        if change:
            assert self._office is not None
            documents = self._joined.of(merged.documents, (self._office.nodes.home, *own_addresses()))
        self._declared = Merged(documents, merged.findings)
        self._put_in_force(change)

    def _put_in_force(self, change: Change) -> None:
        """The resources of the sources, and the data that must not get lost with them."""
        assert self._office is not None
        services = self._office.services
        documents = services.complete(self._declared.documents, self._clusters.listed()) if change else self.documents
        if change is Change.CONTENT:
            mesh = Mesh.of(documents, self._kept, jwks=self._office.machines.tokens.jwks, home=self._clusters.home)
            # Trusted roots come first, because the published configuration may need them.
            self._office.domains.adopt(mesh.config.caCertificates)
            self._office.nodes.follow_pods(documents, self._clusters.home, self._clusters.listed)
            self._office.publisher.publish(mesh)
            self._published.set()
            services.learn(mesh)
            self._changes.hear(self._declared.documents)
        found = (*without_suppressed_findings(self._declared.findings, documents), *services.findings)
        self._analysis.look_at(Merged(documents, found))

    def _until_told(self) -> float:
        """Seconds until all proxies have got a change."""
        proxies = 0 if self._office is None else len(self._office.nodes)
        return min(FOR_EACH_PROXY * proxies, LONGEST_BEFORE_ANALYSIS)

    def _tell_findings(self) -> tuple[Finding, ...]:
        """The findings.

        Before the first analysis this raises an error, because an empty list would look like success.
        """
        if self._analysis.across is None:
            unread = self.unread
            reason = self._not_ready() if unread else "the configuration has not been analyzed yet"
            raise Refusal(503, "not_ready", reason, retry_after=0 if unread else 1)
        return self.findings

    def _of_proxies(self) -> tuple[Finding, ...]:
        office = self._office
        if office is None:
            return ()
        named = ((f"{node.key.name}.{node.workload.namespace}", node.troubles) for node in office.nodes)
        standings = map(office.parts.standing, office.nodes)
        return (*findings_of(standings), *troubles_of(named), *duplicate_name_findings(office.nodes.twins))

    async def _watch_proxies(self, office: Components) -> None:
        """Log once which settings the proxies of other releases do not support."""
        log = FindingLog()
        while True:
            await office.publisher.wait_standing()
            log.tell(self._of_proxies())

    async def _watch_keys(self, office: Components) -> None:
        """Sign with a new key only after all proxies that verify tokens know it."""
        tokens = office.machines.tokens
        while True:
            # The system time may change during this pause.
            await trio.sleep(min(tokens.lasts, LOOK_AT_KEYS))
            mesh = office.publisher.mesh
            if mesh is not None and mesh.jwks != tokens.jwks:
                self._put_in_force(Change.CONTENT)

    def _answering(self) -> Explainer:
        """The explainer for requests and services. Its modules are loaded for the first request."""
        if reason := self._not_ready():
            raise Refusal(503, "not_ready", reason, retry_after=1)
        if self._explainer is None:
            from meshd.app.control.explain import explainer_of

            assert self._office is not None
            self._explainer = explainer_of(self._office, lambda: self.documents, lambda: self.findings, self._work)
        return self._explainer

    async def _explain(self, body: bytes) -> bytes:
        return await self._answering().answer(body)

    async def _evaluate_calls(self, calls: Sequence[RecordedCalls], asked: TrafficRequest) -> bytes:
        explainer = self._answering()
        from meshd.app.control.traffic import evaluate

        assert self._office is not None
        silent = tuple(node.scope for node in self._office.nodes if not node.counts_calls)
        return await explainer.evaluate(
            partial(evaluate, calls, silent, asked, clock=self._wall_clock, kept=self._kept.copy())
        )

    def _not_ready(self) -> str:
        office = self._office
        if office is not None and office.publisher.mesh is not None:
            return ""
        return ": ".join(filter(None, ("the store has not been read yet", self.unread)))

    @property
    def unread(self) -> str:
        """Which source fails, and why; "" when none does.

        Before the first configuration, this is the reason for waiting.
        """
        status = () if self._supervisor is None else self._supervisor.status.values()
        return next((f"{each.name}: {each.problem}" for each in status if each.state is State.FAILING), "")

    async def _serve_cluster(self, world: ProcessDependencies, office: Components, webhooks: Listener | None) -> None:
        """The connections with a Kubernetes cluster: statuses and webhooks."""
        settings = self.settings
        async with trio.open_nursery() as cluster_nursery:
            if webhooks is not None:
                from meshd.app.control.kubernetes.webhooks import serve_webhooks

                serve = partial(serve_webhooks, documents=lambda: self.documents)
                cluster_nursery.start_soon(serve, settings, world, office, webhooks, self._clusters)
            if kubernetes_store.is_kubernetes(settings.store):
                from meshd.app.control.kubernetes.gateways import serve_gateway_api

                await self._published.wait()
                await serve_gateway_api(settings, office, lambda: self.documents, world)

    async def _tell_ready(self, world: ProcessDependencies) -> None:
        await self._published.wait()
        world.on_ready()

    async def drain(self) -> None:
        """See ``Program``: answer waiting requests, and close connections."""
        if self._office is not None and self._https is not None:
            self._office.machines.workloads.drain()
            self._office.api.drain()
            self._https.drain()
            # One cycle of the event loop, so that the responses are sent.
            await trio.sleep(0.05)

    def look(self) -> None:
        """Read the store now."""
        if self._files is not None:
            self._files.look()

    def record(self, event: str, **fields: Any) -> None:
        """Write an entry of the audit log. If this fails, reject the action."""
        assert self._office is not None
        self._office.audit.write(event, **fields)

    def reload(self) -> None:
        """See ``Program``: read the store and the trusted roots again."""
        self.look()
        office = self._office
        if office is None:
            return
        try:
            office.audit.reopen()
        except OSError as error:
            logger.warning("the audit log cannot be opened again", extra={"error": error.strerror})
        office.keeper.look(anew=True)


def run(settings: ControlSettings) -> None:
    """Run a control plane until a signal stops it."""
    sys.setswitchinterval(SWITCH)
    # The garbage collector would scan all resources again and again, and delay all responses.
    program = ControlPlane(settings, on_loaded=gc.freeze, beside=(GarbageCollection().run,))
    runtime.run(Service(program), settings.logging)
