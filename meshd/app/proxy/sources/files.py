"""Compiles a proxy's snapshots from configuration files, without a control plane, and watches the files.

Without a control plane there is no certificate. Filter chains that need it are removed: PERMISSIVE ports continue in
plain text, STRICT ports accept nothing.
"""

from __future__ import annotations

import json
import logging
import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

import attrs
import trio

from meshd.analysis.analyzers.differences import ProxyDifferences, reported_findings
from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.analysis.analyzers.meshd.envoy import documents_for_envoy
from meshd.analysis.analyzers.meshd.protections import without_explained
from meshd.analysis.analyzers.meshd.rollouts import without_control_plane
from meshd.app.findings import FindingLog, error_lines, without_applied_trust_domain
from meshd.app.mesh_config import with_settings_of
from meshd.app.proxy.sources.abc import Apply, NoIdentity
from meshd.app.proxy.sources.errors import start_error
from meshd.app.settings import MeshFiles
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import IdentitySource, SecretMaterial
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.origins import Origins
from meshd.config.compiler.policies.selection import policies_in_other_namespaces, protections_of
from meshd.config.compiler.quarantine import Quarantine
from meshd.config.compiler.snapshot import compile_halves, compile_snapshot
from meshd.config.documents.directory import DirectoryStore, unreadable_finding
from meshd.config.documents.merge import EffectiveSourceSet, MergeResult, apply_source_set, combine_sources
from meshd.config.documents.source import Entry, SourceSet, read_entries
from meshd.config.documents.version import Change
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import available_secret_names, find_secret
from meshd.config.yaml.document import PUBLISH_FLAG_FILE, Document
from meshd.config.yaml.loader import Loader
from meshd.control.quotas.counters import QUOTAS_FILE, SharedQuotas
from meshd.control.sources.files import FileSource, Store, make_watcher, wait_until
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.reader import MISSING_TARGET, FileReader
from meshd.control.sources.supervisor import Supervisor
from meshd.errors import ConfigError, ProblemKind, RuntimeProblem
from meshd.net.owners import Contained, Owner, report_resource_bug, run_job
from meshd.protocol.messages.problems import subject_of
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import WORKLOAD
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.server import Action, Page, Query
from meshd.text import first_names

if TYPE_CHECKING:
    from meshd.app.proxy.certs.acme import SnapshotCertificates
    from meshd.app.proxy.identity import NodeAgentIdentity
    from meshd.app.proxy.program import Proxy

logger = logging.getLogger(__name__)
MAX_CHECKED_AT_ONCE = 1000
"""With more resources, a proxy examines its protections only for `meshd check`, because requests wait meanwhile."""
MAX_LOGGED_POLICIES = 5
"""Maximum number of policies in a log line."""


def without_identity(snapshot: Snapshot) -> Snapshot:
    """The snapshot without filter chains that need the workload's own certificate."""
    return attrs.evolve(snapshot, listeners=tuple(_drop_identity_chains(listener) for listener in snapshot.listeners))


def _drop_identity_chains(listener: Listener) -> Listener:
    chains = tuple(chain for chain in listener.chains if not _needs_identity(chain))
    return attrs.evolve(listener, chains=chains) if len(chains) < len(listener.chains) else listener


def _needs_identity(chain: FilterChain) -> bool:
    return chain.tls is not None and chain.tls.certificate == WORKLOAD


@attrs.define(eq=False)
class MeshSecrets(Mapping[str, SecretMaterial]):
    """The secrets of a mesh that is compiled in this process. ``mesh`` is replaced when it changes."""

    scope: ProxyAttributes
    mesh: Mesh | None = None

    def __getitem__(self, name: str) -> SecretMaterial:
        mesh = self.mesh
        secret = None if mesh is None else find_secret(mesh.secrets, self.scope, name, mesh.gateway_secrets)
        if secret is None:
            raise KeyError(name)
        return SecretMaterial(secret.name, secret.version, secret.certificate, secret.key, secret.ca, secret.crl)

    def __iter__(self) -> Iterator[str]:
        if self.mesh is not None:
            yield from available_secret_names(self.scope, self.mesh.secrets, self.mesh.gateway_secrets)

    def __len__(self) -> int:
        return sum(1 for _ in self)


@attrs.frozen(eq=False)
class PublishedStore:
    """A store together with the resources of ``--publish``."""

    store: Store
    entries: tuple[Entry, ...]

    @property
    def name(self) -> str:
        return self.store.name

    def read(self) -> SourceSet:
        sources = self.store.read()
        return attrs.evolve(sources, entries=(*self.entries, *sources.entries))


@attrs.define(eq=False)
class StaticFeed:
    """Reads files and creates snapshots (a ``Feed``)."""

    paths: tuple[str, ...]
    scope: ProxyAttributes
    apply: Apply
    wall_clock: Callable[[], float]
    mesh_files: MeshFiles = MeshFiles()
    agent_identity: NodeAgentIdentity | None = None
    """Gets the identity of the proxy; None: it has none, and does not support mutual TLS."""
    state: Path | None = None
    """The directory for the usage of quotas, so that it survives the process; None: nowhere."""
    acme: SnapshotCertificates | None = None
    """Orders the certificates of servers that name none; None: they need one."""
    published: str = ""
    """The resources of ``--publish`` as YAML."""
    identity: IdentitySource = attrs.field(init=False)
    _secrets: MeshSecrets = attrs.field(init=False)
    _quotas: SharedQuotas = attrs.field(init=False)
    _findings: FindingLog = attrs.field(factory=FindingLog, init=False)
    _initial: dict[str, EffectiveSourceSet] = attrs.field(factory=dict, init=False)
    _mesh_builder: MeshBuilder = attrs.field(factory=MeshBuilder, init=False)
    _analysis: IncrementalAnalysis = attrs.field(factory=IncrementalAnalysis, init=False)
    _flow: MeshDataflow = attrs.field(factory=MeshDataflow, init=False)
    _quarantine: Quarantine = attrs.field(init=False)
    _version: str = attrs.field(default="", init=False)
    _running: MergeResult = attrs.field(factory=MergeResult, init=False)
    _cross_findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _protection_findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _unchecked: tuple[Sequence[Document], Mesh] | None = attrs.field(default=None, init=False)
    _selecting: tuple[str, ...] = attrs.field(default=(), init=False)
    _missed: tuple[str, ...] = attrs.field(default=(), init=False)
    _reader: FileReader = attrs.field(init=False)
    _store: Store = attrs.field(init=False)
    _clock: Callable[[], float] = attrs.field(init=False)
    _files: FileSource | None = attrs.field(default=None, init=False)
    _merger: SourceMerger | None = attrs.field(default=None, init=False)
    _supervisor: Supervisor | None = attrs.field(default=None, init=False)
    _all_findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _source_findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _apply_error: str = attrs.field(default="", init=False)
    _problems: dict[tuple[ProblemKind, str, str], RuntimeProblem] = attrs.field(factory=dict, init=False)

    def __attrs_post_init__(self) -> None:
        self.identity = self.agent_identity.identity if self.agent_identity is not None else NoIdentity()
        self._secrets = MeshSecrets(self.scope)
        self._quarantine = Quarantine(report_resource_bug, self._forget_results)
        self._quotas = SharedQuotas(self.state / QUOTAS_FILE if self.state is not None else None, self.wall_clock)

    @property
    def secrets(self) -> Mapping[str, SecretMaterial]:
        return self._secrets if self.acme is None else self.acme.with_secrets(self._secrets)

    @property
    def mesh(self) -> Mesh | None:
        """The resources in use."""
        return self._secrets.mesh

    def attach(self, proxy: Proxy) -> StaticFeed:
        """Show the problems of the files at the proxy's page ``/findings``, for `meshd check`. Returns this feed."""
        proxy.pages = {
            **proxy.pages,
            "/findings": Action(lambda _query: self._page(proxy.differences)),
            "/policies": Action(self._policies_page),
            "/accept_loss": Action(self._accept_loss, changes=True),
        }
        proxy.report_problem = self._report_problem
        proxy.reload_check = self._check_reload
        return self

    def _report_problem(self, problem: RuntimeProblem) -> None:
        self._problems.pop(problem.key, None)
        if problem.text:
            self._problems[problem.key] = problem

    async def _check_reload(self) -> list[str]:
        """The errors for which a part of the files is not in use."""
        await wait_until(
            lambda: (
                self._files is not None
                and self._merger is not None
                and not (self._files.refreshing or self._files.pending or self._merger.pending)
            )
        )
        failed = (
            f"{name}: {problem.text}"
            for name, problem in self._named_problems()
            if problem.kind is ProblemKind.NOT_APPLIED
        )
        return [*error_lines(self._source_findings), *filter(None, (self._apply_error,)), *failed]

    def _origins(self) -> Origins:
        return Origins(self.mesh or Mesh(), self._running.documents)

    def _named_problems(self) -> list[tuple[str, RuntimeProblem]]:
        origins = self._origins()
        return [(origins.of_report(subject_of(problem), self.scope), problem) for problem in self._problems.values()]

    def _page(self, differences: Iterable[Difference]) -> Page:
        """The findings in the format of `meshd analyze`."""
        unread = self._supervisor.findings if self._supervisor is not None else ()
        of_envoy = reported_findings([ProxyDifferences("", self.scope, differences)], self._origins())
        self._check_protections()
        findings = (*self._all_findings, *self._protection_findings, *unread, *of_envoy)
        rows = [each.to_json() for each in findings if each.level is not Level.INFO]
        if self._apply_error:
            rows.append({"code": "", "level": "Error", "origin": "", "message": self._apply_error})
        for name, problem in self._named_problems():
            rows.append({"code": "", "level": "Error", "origin": name, "message": problem.text, "kind": problem.kind})
        return Page(json.dumps(rows).encode(), content_type="application/json")

    async def _accept_loss(self, query: Query) -> Page:
        if self._supervisor is None:
            return Page(b"the proxy has not read its files yet\n", 503)
        try:
            await self._supervisor.accept_loss(query.get("source", self._reader.name))
        except ConfigError as error:
            return Page(f"{error}\n".encode(), 400)
        return Page(b"OK\n")

    def begin(self) -> None:
        """Read and apply the files. The proxy does not start with an invalid configuration.

        Raises:
            StartError: a resource is not valid (exit code 65), or the result cannot run.
        """
        sources = self._read_first()
        self._initial = {sources.name: apply_source_set({}, sources)}
        merged = combine_sources(self._initial.values())
        documents, findings = merged.documents, merged.findings
        errors = [finding for finding in findings if finding.level is Level.ERROR]
        # The policies of a linked directory must not be left out because its volume is not mounted yet.
        errors += [
            unreadable_finding(link, MISSING_TARGET) for link in self._reader.dangling_links if not Path(link).suffix
        ]
        self._findings.update(findings)
        if errors or not documents:
            raise start_error(self.paths, sources, errors, is_gateway=self.scope.kind == "gateway")
        self._update(MergeResult(documents, findings), Change.CONTENT)

    async def run(self) -> None:
        """Watch the files. An invalid change is logged and has no effect."""
        merger = self._merger = SourceMerger(self._on_change, delivered=self._running, settled=self._initial)
        self._clock = trio.lowlevel.current_clock().current_time
        self._files = FileSource(self._store, lambda: make_watcher(self.paths), accept_loss=self._reader.accept_loss)
        # Only this proxy reads the files, so the pauses between attempts need no random part.
        supervisor = Supervisor((self._files,), merger.accept, wall_clock=self.wall_clock, rng=Random(0))
        self._supervisor = supervisor
        async with trio.open_nursery() as feed_nursery:
            feed_nursery.start_soon(run_job, merger.run)
            feed_nursery.start_soon(run_job, supervisor.run)
            feed_nursery.start_soon(run_job, self._quotas.run)
            if self.acme is not None:
                feed_nursery.start_soon(run_job, self.acme.run)
            if self.agent_identity is not None:
                feed_nursery.start_soon(run_job, self.agent_identity.run, self._use_identity)

    def _use_identity(self) -> None:
        """The proxy has got an identity.

        It now runs filter chains that need a certificate, for the mesh of this identity.
        """
        assert self.identity.current is not None
        domain = SpiffeId.parse(self.identity.current.spiffe_id).trust_domain
        self.scope, self._version = attrs.evolve(self.scope, trust_domain=domain), ""
        logger.info("mutual TLS is available from now on", extra={"trust_domain": domain})
        self._on_change(self._running, Change.CONTENT)

    def _read_first(self) -> SourceSet:
        """Wait for a running writer. This can block, because the proxy does not serve anything yet."""
        waited = 0.0
        self._clock = lambda: waited
        self._store = self._open_store()
        while (sources := self._store.read()).pending is not None:
            time.sleep(sources.pending.delay)  # noqa: TID251 - no other task runs yet
            waited += sources.pending.delay
        return sources

    def _now(self) -> float:
        return self._clock()

    def _open_store(self) -> Store:
        loader = Loader(without_certificate=Level.ERROR if self.acme is None else None, on_bug=report_resource_bug)
        directory = DirectoryStore(self.paths, loader, wall_clock=self.wall_clock)
        self._reader = FileReader(directory, self._now, accept_flags=("--proxy", str(os.getpid())))
        store: Store = self._reader
        if self.published:
            store = PublishedStore(store, read_entries(loader, self.published, PUBLISH_FLAG_FILE))
        return with_settings_of(store, self.mesh_files, self._now)

    def _on_change(self, merged: MergeResult, change: Change) -> None:
        try:
            self._update(merged, change)
        except ConfigError as error:
            if self._merger is not None:
                self._merger.forget()
            self._apply_error = f"the new configuration is rejected, and the old one stays in use: {error}"
            logger.error("%s", self._apply_error)  # noqa: TRY400 - no bug

    def _forget_results(self) -> None:
        self._mesh_builder, self._flow = MeshBuilder(), MeshDataflow()

    def _build_mesh(self, declared: Sequence[Document]) -> Mesh:
        """The mesh without the resources that make the compiler fail. At the start, such a failure ends the proxy."""
        quarantine, scope = self._quarantine, self.scope

        def attempt() -> Mesh:
            mesh = self._mesh_builder.build(quarantine.documents)
            compile_halves(mesh, scope, self._flow)
            return mesh

        quarantine.follow(declared)
        if self._merger is not None:
            # The caller gets the same error after it has updated the findings.
            with suppress(ConfigError):
                return quarantine.run(attempt, lambda some: compile_halves(Mesh.of(some), scope, MeshDataflow()), scope)
        return self._mesh_builder.build(quarantine.documents)

    def _update(self, merged: MergeResult, change: Change) -> None:
        mesh = self._build_mesh(merged.documents)
        documents = self._quarantine.documents
        with Contained(Owner.JOB, "analysis") as analysis:
            if change and self.scope.envoy:
                self._cross_findings = self._analysis.update(documents_for_envoy(documents))
            elif change:
                self._cross_findings = self._analysis.update(documents, published=mesh)
        if analysis.error is not None:
            self._analysis = IncrementalAnalysis()
        findings = without_applied_trust_domain(merged.findings, mesh.config.trustDomain, self.scope.trust_domain)
        self._source_findings = (*findings, *self._quarantine.findings, *without_control_plane(documents))
        self._all_findings, self._apply_error = (*self._source_findings, *self._cross_findings), ""
        try:
            if change is Change.CONTENT:
                self._apply_mesh(merged, mesh)
        finally:
            if change:
                self._unchecked, self._protection_findings, self._selecting = (documents, mesh), (), ()
            if len(documents) <= MAX_CHECKED_AT_ONCE:
                self._check_protections()
            self._findings.update((*self._all_findings, *self._protection_findings))

    def _check_protections(self) -> None:
        if self._unchecked is None:
            return
        (documents, mesh), self._unchecked = self._unchecked, None
        if not protections_of(mesh):
            return
        from meshd.analysis.protections.findings import standalone_findings

        with Contained(Owner.JOB, "analysis"):
            findings, self._selecting = standalone_findings(
                documents, mesh, self.scope, has_identity=self.agent_identity is not None
            )
            self._protection_findings = without_explained(findings, self._cross_findings)

    def _policies_page(self, _query: Query) -> Page:
        """With this, `meshd check` knows that a policy in shared files is for another proxy."""
        self._check_protections()
        content = {"paths": [os.path.realpath(path) for path in self.paths], "resources": self._selecting}
        return Page(json.dumps(content).encode(), content_type="application/json")

    def _apply_mesh(self, merged: MergeResult, mesh: Mesh) -> None:
        before, snapshot = self._secrets.mesh, compile_snapshot(mesh, self.scope, self._flow)
        # A snapshot is prepared with its secrets. If it is rejected, the old secrets must return.
        self._secrets.mesh = mesh
        if snapshot.version != self._version:
            try:
                self.apply(without_identity(snapshot) if self.identity.current is None else snapshot)
            except ConfigError:
                self._secrets.mesh = before
                raise
            self._version = snapshot.version
        self._running = merged
        self._log_other_namespaces(policies_in_other_namespaces(mesh, self.scope))

    def _log_other_namespaces(self, missed: tuple[str, ...]) -> None:
        """Log policies in the files that are not for this proxy, because the operator may expect their protection."""
        if missed and missed != self._missed:
            logger.warning(
                "not for this proxy, which is in namespace %s: %s; change --namespace or the namespace of the policy to use it",
                self.scope.namespace,
                first_names(missed, MAX_LOGGED_POLICIES),
            )
        self._missed = missed

    def waiting_for(self) -> str:
        return ""

    def reload(self) -> None:
        if self._files is not None:
            self._files.refresh()
        if self.acme is not None:
            self.acme.certificates.try_again()

    async def leave(self) -> None:
        """No control plane knows this proxy."""

    def close(self) -> None:
        """There is nothing to close."""

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        """This proxy counts alone."""
        return await self._quotas.request_leases(allowance, reports)
