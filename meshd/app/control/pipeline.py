"""The way of the configuration through the control plane.

::

    sources (the store, registries, registered proxies, other clusters)
    └ SourceMerger     one set of resources
      └ Mesh           the model, with the remembered services
        ├ Publisher    a snapshot for each proxy
        └ analysis     findings, in the background
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial

import attrs
import trio

from meshd.analysis.analyzers.differences import ProxyDifferences, reported_findings
from meshd.analysis.analyzers.suppression import suppressions_from_annotations, without_suppressed_findings
from meshd.app.control.ca import Ca
from meshd.app.control.changes import (
    BackgroundAnalysis,
    only_new_addresses,
)
from meshd.app.control.delayed import DelayedFindings
from meshd.app.control.envoy import EnvoyWarnings
from meshd.app.control.exposure import ContainerPorts, may_close_ports
from meshd.app.control.kubernetes.remotes import SourceMetrics, Sources
from meshd.app.control.kubernetes.store import open_remote_clusters
from meshd.app.control.mesh_flags import FlagSettings
from meshd.app.control.placement import MisplacedProtections
from meshd.app.control.protections import ProtectionFindings
from meshd.app.control.proxies import ProxyRegistry
from meshd.app.control.settings import ControlSettings
from meshd.app.control.startup import Startup, Task
from meshd.app.control.state import OpenState
from meshd.app.control.store_change import ChangedStore
from meshd.app.findings import FindingLog, error_lines, without_applied_trust_domain
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.acme.snapshot import OrderedCertificates
from meshd.config.compiler.origins import Origins
from meshd.config.compiler.quarantine import Quarantine
from meshd.config.documents.merge import MergeResult
from meshd.config.documents.source import Source, SourceSet
from meshd.config.documents.version import Change, changes_only_endpoints
from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.kubernetes import may_be_gateway_pod
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.model.secrets import automatic_hosts
from meshd.config.yaml.document import Document
from meshd.control.api.requests import Refusal
from meshd.control.audit import AuditLog
from meshd.control.registry.proxies import REGISTRATIONS, ProxySource
from meshd.control.registry.status import deviation_findings, duplicate_name_findings, named_problems, problem_findings
from meshd.control.sources.files import wait_until
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.sidecars import workloads
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.control.sources.sidecars.workloads import Workload
from meshd.control.sources.supervisor import State, Supervisor
from meshd.control.staleness.copies import Copy
from meshd.control.staleness.stamps import StoreVersion
from meshd.control.store.apply import ChangeDependencies, ConfigurationChanger
from meshd.incremental.persistent import as_tuple, difference
from meshd.net import clock_jumps
from meshd.net.abc import Work
from meshd.net.linux import own_addresses
from meshd.net.owners import report_resource_bug

KEY_CHECK_INTERVAL = 300.0
"""Maximum seconds between two checks for new signing keys of tokens."""
DELAY_PER_PROXY = 0.001
"""Seconds to wait with the analysis of a change, for each proxy that gets the change."""
MAX_ANALYSIS_DELAY = 3.0
ANALYSIS_TIMEOUT = 15.0
"""Seconds that a command waits for current findings: half of its limit for a response."""


class ConfigPipeline:
    """Reads the sources, and publishes their resources. ``on_loaded`` is called after the first analysis."""

    def __init__(
        self, startup: Startup, state: OpenState, ca: Ca, registry: ProxyRegistry, on_loaded: Callable[[], None]
    ) -> None:
        settings, deps = startup.settings, startup.deps
        self.store, self._required = state.store, state.required
        self._compiler, self._publisher = state.compiler, state.publisher
        self._authority, self._jwt, self._domains, self._local_ca = ca.authority, ca.jwt, ca.domains, ca.local
        self._nodes, self._services, self._agents = registry.nodes, registry.services, registry.agents
        self.flags = FlagSettings(
            settings.ambient_on_sidecars,
            settings.ingress_nginx_class,
            settings.webhook_service.namespace,
            settings.ingress_nginx_internal_class,
        )
        self.status_writers: list[Callable[[Sequence[Document]], Sequence[Document]]] = []
        """Later parts add their decisions to the resources before each mesh is built."""
        self.finding_sources: list[Callable[[], tuple[Finding, ...]]] = []
        """They also add their findings."""
        self.published = trio.Event()
        """Set when there is a configuration."""
        self.mesh_builder = MeshBuilder()
        self._quarantine = Quarantine(report_resource_bug)
        """The resources from which no mesh can be built."""
        self._merged = MergeResult()
        """The resources as the sources have published them."""
        self._declared = MergeResult()
        """The same, with the merged registrations of sidecars. ``_analysis`` also has the remembered services."""
        self._configuration: Sequence[Document] = ()
        self._source_findings: tuple[Finding, ...] = ()
        self._unsuppressed: tuple[Finding, ...] = ()
        """The findings of the sources, without those that annotations suppress."""
        self._ordered_certificates: OrderedCertificates | None = None
        self._automatic_hosts: tuple[object, Collection[str]] = None, ()
        """The Gateways of the last mesh, and their hosts without a certificate."""
        self._read_version = StoreVersion()
        """The version of the store's last set."""
        self._published_version = self._stale_reason = ""
        self._trust_changed = trio.Event()
        self._sidecar_cache = SidecarMergeCache(self._services.sidecars)
        self._analysis = BackgroundAnalysis(self._delivery_time, on_loaded, self.mesh_builder.copy)
        self._envoy_warnings = EnvoyWarnings(self._publisher, self._nodes, deps.wall_clock)
        self._protections = ProtectionFindings(self._publisher, self._nodes, self._analysis, deps.work)
        misplaced = MisplacedProtections(self._analysis, self._nodes, self.store.route_hold, deps.wall_clock())
        self.delayed = DelayedFindings(
            self._publisher, self._nodes, self._analysis, deps.work, self._protections, misplaced
        )
        self._container_ports = ContainerPorts(self._nodes)
        self._announced: trio.Event | None = None
        """``Nodes.changed`` when the merger last got the registrations. Each change replaces that event."""
        sources = self._open_sources(startup, (*state.registries, ProxySource(self._nodes)))
        self._merger, self.supervisor = sources.merger, sources.supervisor
        self.remotes = open_remote_clusters(settings, deps, sources, startup.cluster_details)
        self.store_copy = Copy(
            lambda: self._published_version, self._catch_up, self._store_problem, deps.wall_clock, self.store.seen
        )
        self.changer = self._create_changer(settings, state.audit, deps.work)
        ca.on_trust.add(self._on_trust_changed)
        self._services.on_forgotten.add(self._on_forgotten)
        deps.reload_checks.append(self._check_reload)
        startup.add_jobs(*self._jobs(deps))

    def _open_sources(self, startup: Startup, others: Sequence[Source]) -> Sources:
        store, deps = self.store.source, startup.deps
        if self.store.change is not None:
            store = ChangedStore(store, self.store.change, self._nodes)
        # The store has the security policies, so nothing is published without it.
        merger = SourceMerger(self._on_sources, required=(store.name,), expected=[each.name for each in others])
        supervisor = Supervisor((store, *others), self._accept, wall_clock=deps.wall_clock, rng=deps.rng)
        return Sources(store.name, merger, supervisor, SourceMetrics(startup.metrics, supervisor))

    def _jobs(self, deps: ProcessDependencies) -> Iterator[Task]:
        yield from (self.supervisor.run, self._merge_sources, self.delayed.run)
        yield from (self._watch_proxies, self._watch_keys, self._run_local_ca)
        yield partial(self.store.history.run, self._delivery_time)
        yield partial(self._analysis.run, deps.work, self.remotes.is_relevant, deps.wall_clock)

    async def after_publishing(self, job: Task) -> None:
        """Run a job once there is a configuration."""
        await self.published.wait()
        await job()

    def added_findings(self) -> tuple[Finding, ...]:
        """The findings of ``finding_sources``."""
        return tuple(finding for find in self.finding_sources for finding in find())

    def cross_findings(self) -> tuple[Finding, ...]:
        """The results of the last analysis of all resources."""
        return self._analysis.cross_findings or ()

    async def _merge_sources(self) -> None:
        await self._required.wait_loaded()
        await self._merger.run()

    def _accept(self, incoming: SourceSet) -> None:
        self.remotes.accept(incoming)
        if incoming.name == REGISTRATIONS:
            self._announced = self._nodes.changed
        if incoming.name == self.store.source.name:
            changed = self._merger.changed_documents(incoming.name)
            self._read_version.update(changed)
            self._stale_reason = incoming.stale
            sites = self._nodes.sites
            if sites.follow_store(changed) or incoming.hold != sites.hold or sites.findings:
                self._nodes.set_hold(incoming.hold)
                # A start must not publish the hosts of containers from before the hold was known.
                self._merger.expect(REGISTRATIONS)

    async def _catch_up(self) -> None:
        """Wait until all that the store holds now is published."""
        if self.store.files is not None:
            await self.store.files.catch_up()
        await self._wait_merged()

    async def wait_ports_decided(self, workload: Workload) -> None:
        """Wait until a new container's registration is published, if a gateway's protection may then close its ports."""
        mesh, announced = self._publisher.mesh, self._announced
        if mesh is None or not (workload.registration.ports and may_close_ports(mesh)):
            return
        await wait_until(lambda: self._announced is not announced or announced is self._nodes.changed)
        await self._wait_merged()

    async def _wait_merged(self) -> None:
        # Other sources may never leave the merger idle.
        before = self._merged
        await wait_until(lambda: not self._merger.pending or self._merged is not before)

    def _store_problem(self) -> str:
        """Why changes of the store do not arrive; "" if no reason is known."""
        status = self.supervisor.status[self.store.source.name]
        return status.problem if status.state is State.FAILING else self._stale_reason

    def has_stale_source(self) -> bool:
        """Whether any source fails, or has not responded yet."""
        return any(status.state is not State.WORKING for status in self.supervisor.status.values())

    def _on_sources(self, merged: MergeResult, change: Change) -> None:
        # A newly listed cluster shows which objects were deleted, even if no resource has changed.
        self._update(merged, Change.CONTENT if self.remotes.note_merge() else change)
        self._published_version = self._read_version.value
        self.store_copy.record_version()

    def _on_forgotten(self) -> None:
        """Publish again, because an operator has removed a remembered service."""
        # Before the store has been read, this would publish a mesh without policies.
        if self.published.is_set():
            self._update(self._merged, Change.CONTENT)

    def on_status(self) -> None:
        """Publish again, because one of the ``status_writers`` has a new decision."""
        if self.published.is_set():
            self._publish(Change.CONTENT)

    def on_certificates(self, certificates: OrderedCertificates) -> None:
        """Publish these automatic certificates from now on. The resources and their findings stay the same."""
        if certificates != self._ordered_certificates:
            self._ordered_certificates = certificates
            self._publish_certificates()

    async def _run_local_ca(self) -> None:
        write = partial(self._authority.agreement.settle, only_files=True)
        await self._local_ca.run(write, self._publish_certificates)

    def _publish_certificates(self) -> None:
        publisher = self._publisher
        if publisher.mesh is not None:
            publisher.publish(self._with_certificates(publisher.mesh))

    def _with_certificates(self, mesh: Mesh) -> Mesh:
        """The mesh with the ordered certificates, and with those of the local CA."""
        certificates, local_ca = self._ordered_certificates, self._local_ca
        if self._automatic_hosts[0] is not mesh.gateways:
            self._automatic_hosts = mesh.gateways, automatic_hosts(mesh.gateways)
        ordered = certificates or OrderedCertificates()
        local_ca.set_hosts(self._automatic_hosts[1], ordered.secrets)
        # Before the root exists, the hosts must already wait for an automatic certificate, and not look for files.
        if local_ca.hosts:
            certificates = attrs.evolve(ordered, secrets={**ordered.secrets, **local_ca.secrets})
        return attrs.evolve(mesh, ordered_certificates=certificates)

    def _update(self, merged: MergeResult, change: Change) -> None:
        self._merged, documents = merged, self._declared.documents
        if change:
            documents = self._sidecar_cache.of(merged.documents, (self._nodes.home, *own_addresses()))
        self._declared = MergeResult(documents, merged.findings)
        self._publish(change)

    def _publish(self, change: Change) -> None:
        """Publish the declared resources and the remembered services. The analysis follows later."""
        remotes, services = self.remotes, self._services
        before, quarantine = self._analysis.merged.documents, self._quarantine
        if change:
            documents = self.flags(services.complete(self._declared.documents, remotes.listed()))
            for with_status in self.status_writers:
                documents = with_status(documents)
            quarantine.follow(documents)
        documents = quarantine.documents
        if change is Change.CONTENT:
            build = partial(self.mesh_builder.build, jwks=self._jwt.jwks, home=remotes.home)
            mesh = quarantine.run(lambda: build(quarantine.documents), partial(Mesh.of, home=remotes.home))
            documents = quarantine.documents
            mesh = self._container_ports.close(self._with_certificates(mesh), documents)
            # Trusted roots come first, because the published configuration may need them.
            self._domains.adopt(mesh.config.caCertificates)
            self._nodes.follow_pods(documents, remotes.home, remotes.listed)
            self._compiler.follow(documents)
            self._publisher.publish(mesh)
            self.published.set()
            services.learn(mesh)
            self.store.history.update(self._declared.documents, self.store.content().digests)
        removed, added = difference(before, documents)
        moved = self._analysis.cross_findings is not None and changes_only_endpoints(removed, added)
        if not moved or any(map(may_be_gateway_pod, (*removed, *added))):
            self._configuration = documents
        findings = self._declared.findings
        if self._publisher.mesh is not None:
            configured = self._publisher.mesh.config.trustDomain
            findings = without_applied_trust_domain(findings, configured, self._authority.trust_domain)
        has_other_suppressions = suppressions_from_annotations(removed) != suppressions_from_annotations(added)
        if findings != self._source_findings or has_other_suppressions:
            self._source_findings, self._unsuppressed = findings, without_suppressed_findings(findings, documents)
        current = MergeResult(documents, (*self._unsuppressed, *quarantine.findings, *services.findings))
        self._analysis.update(current, self._publisher.mesh, moved=moved)

    def _delivery_time(self) -> float:
        """Seconds until all proxies have got a change."""
        return min(DELAY_PER_PROXY * len(self._nodes), MAX_ANALYSIS_DELAY)

    def _on_trust_changed(self) -> None:
        """The forced removal of a root also replaces the keys for tokens."""
        self._trust_changed.set()

    async def _watch_keys(self) -> None:
        """Sign with a new key only after all proxies that verify tokens know it."""
        tokens = self._jwt
        while True:
            with clock_jumps.move_on_after(min(tokens.time_to_rotation, KEY_CHECK_INTERVAL)):
                await self._trust_changed.wait()
            self._trust_changed = trio.Event()
            tokens.reload()
            mesh = self._publisher.mesh
            if mesh is not None and mesh.jwks != tokens.jwks:
                self._publish(Change.CONTENT)

    async def _watch_proxies(self) -> None:
        """Log once which settings the proxies of other releases do not support."""
        log = FindingLog()
        while True:
            await self._publisher.wait_deviation()
            log.update(self._proxy_findings())

    def refresh(self) -> None:
        """Read the store now."""
        if self.store.files is not None:
            self.store.files.refresh()

    async def _check_reload(self) -> list[str]:
        """The errors for which a part of the store is not in use."""
        await wait_until(lambda: (self.settled and self.store.pending() is None) or bool(self._source_problem()))
        await self._publisher.catch_up(node.scope for node in self._nodes)
        return error_lines((*self._store_errors(), *self.supervisor.findings))

    def _store_errors(self) -> list[Finding]:
        findings = (*self._merged.findings, *self._quarantine.findings, *self._compiler_findings())
        return [finding for finding in findings if finding.level is Level.ERROR]

    def _compiler_findings(self) -> tuple[Finding, ...]:
        return self._compiler.findings(node.scope for node in self._nodes)

    @property
    def documents(self) -> tuple[Document, ...]:
        """The current resources, including registrations."""
        return as_tuple(self._analysis.merged.documents)

    @property
    def configuration(self) -> tuple[Document, ...]:
        """The same for the statuses in a cluster. Moved endpoints do not change it, unless they are pods of gateways."""
        return as_tuple(self._configuration)

    @property
    def settled(self) -> bool:
        """Whether all changes of the sources are published."""
        reading = self.store.files is not None and self.store.files.refreshing
        return not self._merger.pending and not reading

    def unready_reason(self) -> str:
        """Why there is no configuration yet; "" when there is one."""
        if self._publisher.mesh is not None:
            return ""
        if problem := self._required.problem:
            return problem
        return ": ".join(filter(None, ("the store has not been read yet", self._source_problem())))

    def _source_problem(self) -> str:
        """Which source or required state file fails, and why; "" when none does."""
        if problem := self._required.problem:
            return problem
        status = self.supervisor.status.values()
        return next((f"{each.name}: {each.problem}" for each in status if each.state is State.FAILING), "")

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The findings about resources, proxies, other trust domains, machines and failed sources."""
        others = (*self.delayed.findings, *self._domains.findings, *self._agents.findings)
        others += self.added_findings()
        rejected = self._compiler_findings()
        return (*self._analysis.findings, *rejected, *self._proxy_findings(), *others, *self.supervisor.findings)

    def analyzed_findings(self) -> tuple[Finding, ...]:
        """The findings for an operator.

        Raises:
            Refusal: there was no analysis yet, and an empty list would look like success.
        """
        if self._analysis.cross_findings is None:
            problem = self._source_problem()
            reason = self.unready_reason() if problem else "the configuration has not been analyzed yet"
            raise Refusal(503, "not_ready", reason, retry_after=0 if problem else 1)
        return (*self.findings, *self._analysis.notes(is_urgent=False))

    async def current_findings(self) -> tuple[Finding, ...]:
        """The same, after the analysis of all changes so far. If this takes too long, a warning says so."""
        with trio.move_on_after(ANALYSIS_TIMEOUT):
            if self._analysis.cross_findings is not None:
                await self._analysis.catch_up()
                await self.delayed.catch_up()
                await self._publisher.catch_up(node.scope for node in self._nodes)
                return self.findings
            return self.analyzed_findings()
        return (*self.findings, *self._analysis.notes(is_urgent=True))

    def _proxy_findings(self) -> tuple[Finding, ...]:
        nodes = self._nodes
        origins = Origins(self._publisher.mesh or Mesh(), self._analysis.merged.documents)
        named = ((node.full_name, named_problems(node, origins.of_report)) for node in nodes)
        deviations = (self._publisher.deviation(node.scope) for node in nodes)
        reports = (ProxyDifferences(node.full_name, node.scope, node.differences.differences()) for node in nodes)
        differences = reported_findings(reports, origins)
        return (
            *deviation_findings(deviations),
            *problem_findings(named),
            *differences,
            *duplicate_name_findings(nodes.duplicates),
        )

    def _create_changer(self, settings: ControlSettings, audit: AuditLog, work: Work) -> ConfigurationChanger:
        """The functions with which operators change the store."""
        store, reader = self.store, self.store.reader
        deps = ChangeDependencies(
            writable=store.writable,
            content=store.content,
            layout=store.layout,
            notes=store.notes,
            documents=lambda: self._analysis.merged.documents,
            analyze=self._findings_of_change,
            warn=partial(self._warnings_of_change, work),
            refresh=self.store.read_written or self.refresh,
            rescan=self.refresh,
            settled=lambda: self.settled,
            record=audit.write,
            work=work,
            validating=store.validating,
            registered=lambda: workloads.documents(self._nodes.endpoints),
            source_problem=self._source_problem,
            without_certificate=settings.without_certificate,
            catch_up=trio.lowlevel.checkpoint if self.store.files is None else self.store.files.catch_up,
            errors=self._store_errors,
            accept_loss=self.supervisor.accept_loss,
            pending=self.store.pending,
            definitions=lambda: self._merger.in_force(self.store.source.name),
            kept=tuple if reader is None else reader.kept,
            drop=(lambda _keys: None) if reader is None else reader.drop,
        )
        return ConfigurationChanger(deps, store.history)

    def _findings_of_change(self, before: tuple[Document, ...], after: tuple[Document, ...]) -> tuple[Finding, ...]:
        removed, added = difference(before, after)
        mesh, existing = self._publisher.mesh, self._analysis.cross_findings
        if mesh is not None and existing is not None and only_new_addresses(removed, added, mesh):
            changed = {str(each.key) for each in added}
            return tuple(each for each in existing if each.resource in changed)
        return self._analysis.check_plan(before, after)

    async def _warnings_of_change(
        self, work: Work, before: tuple[Document, ...], after: tuple[Document, ...], known: tuple[Finding, ...]
    ) -> tuple[Finding, ...]:
        """The findings that need compiled proxies. They refuse nothing, so the write does not wait for them."""
        meshes = self._analysis.take_planned_meshes(after)
        if meshes is None:
            return ()
        differences = await work(partial(self._envoy_warnings.of_change, before, after))
        return (*differences, *await self._protections.of_change(before, meshes, (*known, *differences)))
