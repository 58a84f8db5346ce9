"""The way of the configuration through the control plane.

::

    sources (the store, registries, registered proxies, other clusters)
    └ SourceMerger     one set of resources
      └ Mesh           the model, with the remembered services
        ├ Publisher    a snapshot for each proxy
        └ analysis     findings, in the background
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import Any

import attrs
import trio

from meshd.analysis.analyzers.differences import ProxyDifferences, reported_findings
from meshd.analysis.analyzers.suppression import suppressions_from_annotations, without_suppressed_findings
from meshd.app.control.changes import (
    BackgroundAnalysis,
    only_new_addresses,
)
from meshd.app.control.components import Components
from meshd.app.control.delayed import DelayedFindings
from meshd.app.control.envoy import EnvoyWarnings
from meshd.app.control.kubernetes.intents import assess
from meshd.app.control.kubernetes.remotes import RemoteClusters, SourceMetrics
from meshd.app.control.mesh_flags import FlagSettings
from meshd.app.control.protections import ProtectionFindings
from meshd.app.control.settings import ControlSettings
from meshd.app.control.stores import OpenStore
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
from meshd.control.kubernetes.rollouts import RolloutReporter
from meshd.control.registry.proxies import REGISTRATIONS, ProxySource
from meshd.control.registry.status import deviation_findings, duplicate_name_findings, named_problems, problem_findings
from meshd.control.releases.rollouts import Rollouts
from meshd.control.sources.files import wait_until
from meshd.control.sources.kubernetes.client import ApiServer
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.sidecars import workloads
from meshd.control.sources.sidecars.merge import SidecarMergeCache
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
READ_ONLY = "the store of this control plane is read-only for operators"


@attrs.define(eq=False)
class ConfigPipeline:
    """Reads the sources, and publishes their resources.

    The components of the control plane call it, and it calls them. So it is created first, and gets them by ``attach``.
    """

    store: OpenStore
    registries: tuple[Source, ...]
    remotes: RemoteClusters
    on_loaded: Callable[[], None]
    """Called after the first analysis."""
    flags: FlagSettings = attrs.field(factory=FlagSettings)
    published: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set when there is a configuration."""
    mesh_builder: MeshBuilder = attrs.field(factory=MeshBuilder, init=False)
    _quarantine: Quarantine = attrs.field(factory=lambda: Quarantine(report_resource_bug), init=False)
    """The resources from which no mesh can be built."""
    _merged: MergeResult = attrs.field(factory=MergeResult, init=False)
    """The resources as the sources have published them."""
    _declared: MergeResult = attrs.field(factory=MergeResult, init=False)
    """The same, with the merged registrations of sidecars. ``_analysis`` also has the remembered services."""
    _configuration: Sequence[Document] = attrs.field(default=(), init=False)
    _source_findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _unsuppressed: tuple[Finding, ...] = attrs.field(default=(), init=False)
    """The findings of the sources, without those that annotations suppress."""
    _ordered_certificates: OrderedCertificates | None = attrs.field(default=None, init=False)
    _automatic_hosts: tuple[object, Collection[str]] = attrs.field(default=(None, ()), init=False)
    """The Gateways of the last mesh, and their hosts without a certificate."""
    _read_version: StoreVersion = attrs.field(factory=StoreVersion, init=False)
    """The version of the store's last set."""
    _published_version: str = attrs.field(default="", init=False)
    _stale_reason: str = attrs.field(default="", init=False)
    _deployment_findings: Callable[[], tuple[Finding, ...]] = attrs.field(default=tuple, init=False)
    # ``attach`` sets the other fields.
    supervisor: Supervisor = attrs.field(init=False)
    store_copy: Copy = attrs.field(init=False)
    delayed: DelayedFindings = attrs.field(init=False)
    _rollouts: Rollouts = attrs.field(init=False)
    _components: Components = attrs.field(init=False)
    _merger: SourceMerger = attrs.field(init=False)
    _sidecar_cache: SidecarMergeCache = attrs.field(init=False)
    _analysis: BackgroundAnalysis = attrs.field(init=False)
    _protections: ProtectionFindings = attrs.field(init=False)
    _envoy_warnings: EnvoyWarnings = attrs.field(init=False)
    _trust_changed: trio.Event = attrs.field(factory=trio.Event, init=False)

    def attach(self, components: Components, rollouts: Rollouts, deps: ProcessDependencies) -> None:
        """Connect the sources with the components, which have loaded their files."""
        self._components, self._rollouts = components, rollouts
        components.on_trust.append(self._on_trust_changed)
        self._sidecar_cache = SidecarMergeCache(components.services.sidecars)
        self._analysis = BackgroundAnalysis(self._delivery_time, self.on_loaded)
        self._envoy_warnings = EnvoyWarnings(components, deps.wall_clock)
        self._protections = ProtectionFindings(components, self._analysis, deps.work)
        self.delayed = DelayedFindings(components, self._analysis, deps.work, self._protections)
        self.store.changes.history.pause = self._delivery_time
        store, others = self.store.source, (*self.registries, ProxySource(components.nodes))
        # The store has the security policies, so nothing is published without it.
        self._merger = SourceMerger(self._on_sources, required=(store.name,), expected=[each.name for each in others])
        self.supervisor = Supervisor((store, *others), self._accept, wall_clock=deps.wall_clock, rng=deps.rng)
        self.store_copy = Copy(
            lambda: self._published_version, self._catch_up, self._store_problem, deps.wall_clock, self.store.seen
        )
        metrics = SourceMetrics(components.registry, self.supervisor)
        deps.reload_checks.append(self._check_reload)
        self.remotes.serve(store.name, self._merger, self.supervisor, metrics)

    def tasks(self, deps: ProcessDependencies) -> tuple[Callable[[], Awaitable[None]], ...]:
        """The tasks that run while the control plane serves."""
        return (
            self.supervisor.run,
            self._merge_sources,
            partial(self._components.publisher.run, deps.work),
            self.store.changes.history.run,
            partial(self._analysis.run, deps.work, self.remotes.is_relevant, deps.wall_clock),
            self.delayed.run,
            self._watch_proxies,
            self._watch_keys,
            self._rollouts.run,
            self._run_local_ca,
        )

    async def report_rollouts(self, server: ApiServer, wall_clock: Callable[[], float]) -> None:
        """Show the state of Rollouts in the cluster that is the store, until cancelled."""
        await self.published.wait()
        rollouts = self._rollouts
        reporter = RolloutReporter(
            server,
            rollouts.summaries,
            rollouts.may_decide,
            assess,
            rollouts.set_intents,
            wall_clock,
            self.cross_findings,
        )
        self._deployment_findings = reporter.findings
        await reporter.run()

    def rollout_findings(self) -> tuple[Finding, ...]:
        """The findings that the status of a Rollout may show."""
        return (*self.cross_findings(), *self._deployment_findings())

    def cross_findings(self) -> tuple[Finding, ...]:
        """The results of the last analysis of all resources."""
        return self._analysis.cross_findings or ()

    async def _merge_sources(self) -> None:
        await self._components.required_state.wait_loaded()
        await self._merger.run()

    def _accept(self, incoming: SourceSet) -> None:
        self.remotes.accept(incoming)
        if incoming.name == self.store.source.name:
            self._read_version.update(self._merger.changed_documents(incoming.name))
            self._stale_reason = incoming.stale
            if incoming.hold != self._components.nodes.sites.hold:
                self._components.nodes.set_hold(incoming.hold)
                # A start must not publish the hosts of containers from before the hold was known.
                self._merger.expect(REGISTRATIONS)

    async def _catch_up(self) -> None:
        """Wait until all that the store holds now is published."""
        if self.store.files is not None:
            await self.store.files.catch_up()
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

    def on_forgotten(self) -> None:
        """Publish again, because an operator has removed a remembered service."""
        # Before the store has been read, this would publish a mesh without policies.
        if self.published.is_set():
            self._update(self._merged, Change.CONTENT)

    def on_rollout(self) -> None:
        """Publish again, because the state of a Rollout has changed."""
        if self.published.is_set():
            self._publish(Change.CONTENT)

    def on_certificates(self, certificates: OrderedCertificates) -> None:
        """Publish these automatic certificates from now on. The resources and their findings stay the same."""
        if certificates != self._ordered_certificates:
            self._ordered_certificates = certificates
            self._publish_certificates()

    async def _run_local_ca(self) -> None:
        write = partial(self._components.authority.agreement.settle, only_files=True)
        await self._components.local_ca.run(write, self._publish_certificates)

    def _publish_certificates(self) -> None:
        publisher = self._components.publisher
        if publisher.mesh is not None:
            publisher.publish(self._with_certificates(publisher.mesh))

    def _with_certificates(self, mesh: Mesh) -> Mesh:
        """The mesh with the ordered certificates, and with those of the local CA."""
        certificates, local_ca = self._ordered_certificates, self._components.local_ca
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
            documents = self._sidecar_cache.of(merged.documents, (self._components.nodes.home, *own_addresses()))
        self._declared = MergeResult(documents, merged.findings)
        self._publish(change)

    def _publish(self, change: Change) -> None:
        """Publish the declared resources and the remembered services. The analysis follows later."""
        components, remotes, services = self._components, self.remotes, self._components.services
        before, quarantine = self._analysis.merged.documents, self._quarantine
        if change:
            complete = services.complete(self._declared.documents, remotes.listed())
            quarantine.follow(self._rollouts.with_status(self.flags(complete)))
        documents = quarantine.documents
        if change is Change.CONTENT:
            build = partial(self.mesh_builder.build, jwks=components.node_agents.tokens.jwks, home=remotes.home)
            mesh = quarantine.run(lambda: build(quarantine.documents), partial(Mesh.of, home=remotes.home))
            documents = quarantine.documents
            mesh = self._with_certificates(mesh)
            # Trusted roots come first, because the published configuration may need them.
            components.domains.adopt(mesh.config.caCertificates)
            components.nodes.follow_pods(documents, remotes.home, remotes.listed)
            components.compiler.documents = documents
            components.publisher.publish(mesh)
            self.published.set()
            services.learn(mesh)
            self.store.changes.record(self._declared.documents)
        removed, added = difference(before, documents)
        moved = self._analysis.cross_findings is not None and changes_only_endpoints(removed, added)
        if not moved or any(map(may_be_gateway_pod, (*removed, *added))):
            self._configuration = documents
        findings = self._declared.findings
        if components.publisher.mesh is not None:
            configured = components.publisher.mesh.config.trustDomain
            findings = without_applied_trust_domain(findings, configured, components.authority.trust_domain)
        has_other_suppressions = suppressions_from_annotations(removed) != suppressions_from_annotations(added)
        if findings != self._source_findings or has_other_suppressions:
            self._source_findings, self._unsuppressed = findings, without_suppressed_findings(findings, documents)
        current = MergeResult(documents, (*self._unsuppressed, *quarantine.findings, *services.findings))
        self._analysis.update(current, components.publisher.mesh, moved=moved)

    def _delivery_time(self) -> float:
        """Seconds until all proxies have got a change."""
        return min(DELAY_PER_PROXY * len(self._components.nodes), MAX_ANALYSIS_DELAY)

    def _on_trust_changed(self) -> None:
        """The forced removal of a root also replaces the keys for tokens."""
        self._trust_changed.set()

    async def _watch_keys(self) -> None:
        """Sign with a new key only after all proxies that verify tokens know it."""
        tokens = self._components.node_agents.tokens
        while True:
            with clock_jumps.move_on_after(min(tokens.time_to_rotation, KEY_CHECK_INTERVAL)):
                await self._trust_changed.wait()
            self._trust_changed = trio.Event()
            tokens.reload()
            mesh = self._components.publisher.mesh
            if mesh is not None and mesh.jwks != tokens.jwks:
                self._publish(Change.CONTENT)

    async def _watch_proxies(self) -> None:
        """Log once which settings the proxies of other releases do not support."""
        log = FindingLog()
        while True:
            await self._components.publisher.wait_deviation()
            log.update(self._proxy_findings())

    def refresh(self) -> None:
        """Read the store now."""
        if self.store.files is not None:
            self.store.files.refresh()

    async def _check_reload(self) -> list[str]:
        """The errors for which a part of the store is not in use."""
        await wait_until(lambda: (self.settled and self.store.pending() is None) or bool(self._source_problem()))
        await self._components.publisher.catch_up(node.scope for node in self._components.nodes)
        return error_lines((*self._store_errors(), *self.supervisor.findings))

    def _store_errors(self) -> list[Finding]:
        findings = (*self._merged.findings, *self._quarantine.findings, *self._compiler_findings())
        return [finding for finding in findings if finding.level is Level.ERROR]

    def _compiler_findings(self) -> tuple[Finding, ...]:
        return self._components.compiler.findings(node.scope for node in self._components.nodes)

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
        if self._components.publisher.mesh is not None:
            return ""
        if problem := self._components.required_state.problem:
            return problem
        return ": ".join(filter(None, ("the store has not been read yet", self._source_problem())))

    def _source_problem(self) -> str:
        """Which source or required state file fails, and why; "" when none does."""
        if problem := self._components.required_state.problem:
            return problem
        status = self.supervisor.status.values()
        return next((f"{each.name}: {each.problem}" for each in status if each.state is State.FAILING), "")

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The findings about resources, proxies, other trust domains, machines and failed sources."""
        components = self._components
        others = (*self.delayed.findings, *components.domains.findings, *components.node_agents.workloads.findings)
        others += self._deployment_findings()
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
                await self._components.publisher.catch_up(node.scope for node in self._components.nodes)
                return self.findings
            return self.analyzed_findings()
        return (*self.findings, *self._analysis.notes(is_urgent=True))

    def _proxy_findings(self) -> tuple[Finding, ...]:
        nodes = self._components.nodes
        origins = Origins(self._components.publisher.mesh or Mesh(), self._analysis.merged.documents)
        named = ((node.full_name, named_problems(node, origins.of_report)) for node in nodes)
        deviations = (self._components.api_context.publisher.deviation(node.scope) for node in nodes)
        reports = (ProxyDifferences(node.full_name, node.scope, node.differences.differences()) for node in nodes)
        differences = reported_findings(reports, origins)
        return (
            *deviation_findings(deviations),
            *problem_findings(named),
            *differences,
            *duplicate_name_findings(nodes.duplicates),
        )

    def create_changer(self, settings: ControlSettings, work: Work) -> ConfigurationChanger:
        """The functions with which operators change the store."""
        changes = self.store.changes
        deps = ChangeDependencies(
            writable=changes.writable,
            read_only_reason=READ_ONLY,
            content=changes.content,
            name_of=changes.name_of,
            notes=changes.notes,
            documents=lambda: self._analysis.merged.documents,
            analyze=self._findings_of_change,
            warn=partial(self._warnings_of_change, work),
            refresh=self.store.read_written or self.refresh,
            rescan=self.refresh,
            settled=lambda: self.settled,
            record=self._audit,
            work=work,
            validating=changes.validating,
            registered=lambda: workloads.documents(self._components.nodes.endpoints),
            source_problem=self._source_problem,
            without_certificate=settings.without_certificate,
            catch_up=trio.lowlevel.checkpoint if self.store.files is None else self.store.files.catch_up,
            errors=self._store_errors,
            accept_loss=lambda name: self.supervisor.accept_loss(name),  # noqa: PLW0108 - `attach` creates it later
            pending=self.store.pending,
            definitions=lambda: self._merger.in_force(self.store.source.name),
        )
        if (reader := self.store.reader) is not None:
            deps = attrs.evolve(deps, kept=reader.kept, drop=reader.drop)
        return ConfigurationChanger(deps, changes.history)

    def _findings_of_change(self, before: tuple[Document, ...], after: tuple[Document, ...]) -> tuple[Finding, ...]:
        removed, added = difference(before, after)
        mesh, existing = self._components.publisher.mesh, self._analysis.cross_findings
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

    def _audit(self, event: str, **fields: Any) -> None:
        self._components.audit.write(event, **fields)
