"""Compiles and analyzes the resources of a proxy without a control plane, and applies the resulting snapshot.

Without a control plane or a node agent there is no certificate. Filter chains that need it are removed: PERMISSIVE
ports continue in plain text, STRICT ports accept nothing.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

import attrs

from meshd.analysis.analyzers.differences import ProxyDifferences, reported_findings
from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.analysis.analyzers.meshd.envoy import documents_for_envoy
from meshd.analysis.analyzers.meshd.protections import FAILED_ANALYSIS, without_explained
from meshd.app.findings import FindingLog, error_lines, without_applied_trust_domain
from meshd.app.proxy.status import Diagnostics
from meshd.certs.spiffe.svid import IdentitySource, SecretMaterial
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.origins import Origins
from meshd.config.compiler.policies.selection import policies_in_other_namespaces, protections_of
from meshd.config.compiler.quarantine import Quarantine
from meshd.config.compiler.snapshot import compile_halves, compile_snapshot
from meshd.config.documents.merge import MergeResult
from meshd.config.documents.version import Change
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh, MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import available_secret_names, find_secret
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError, ProblemKind, RuntimeProblem
from meshd.features import FEATURES, load_part
from meshd.net.owners import Contained, Owner, report_resource_bug
from meshd.protocol.messages.problems import subject_of
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import WORKLOAD
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.server import Page
from meshd.text import first_names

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


@attrs.define(eq=False, kw_only=True)
class LocalCompiler:
    """Does for one proxy what a control plane does for all. Created and called by ``StaticSource``."""

    _scope: ProxyAttributes
    _apply: Callable[[Snapshot], None]
    _secrets: MeshSecrets
    _identity: IdentitySource
    _diagnostics: Diagnostics
    _has_node_agent: bool
    _findings: FindingLog
    running: MergeResult
    """The resources of the snapshot that the proxy runs, or will run after ``start``."""
    _version: str = attrs.field(default="", init=False)
    _mesh_builder: MeshBuilder = attrs.field(factory=MeshBuilder, init=False)
    _analysis: IncrementalAnalysis = attrs.field(factory=IncrementalAnalysis, init=False)
    _flow: MeshDataflow = attrs.field(factory=MeshDataflow, init=False)
    _quarantine: Quarantine = attrs.field(init=False)
    _source_findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _cross_findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _protection_findings: tuple[Finding, ...] = attrs.field(default=(), init=False)
    _unchecked: tuple[Sequence[Document], Mesh] | None = attrs.field(default=None, init=False)
    _selecting: tuple[str, ...] = attrs.field(default=(), init=False)
    _missed: tuple[str, ...] = attrs.field(default=(), init=False)
    _apply_error: str = attrs.field(default="", init=False)

    @_quarantine.default
    def _make_quarantine(self) -> Quarantine:
        return Quarantine(report_resource_bug, self._forget_results)

    def start(self) -> None:
        """Apply the first resources.

        Raises:
            ConfigError: they cannot run.
        """
        self._quarantine.follow(self.running.documents)
        self._update(self.running, self._mesh_builder.build(self._quarantine.documents), Change.CONTENT)

    def change(self, merged: MergeResult, change: Change) -> bool:
        """Apply changed resources. Returns False if they are rejected; the old ones then stay in use."""
        try:
            self._update(merged, self._build_isolated(merged.documents), change)
        except ConfigError as error:
            self._apply_error = f"the new configuration is rejected, and the old one stays in use: {error}"
            logger.error("%s", self._apply_error)  # noqa: TRY400 - no bug
            return False
        return True

    def use_trust_domain(self, domain: str) -> None:
        """The proxy has got an identity. The next change adds the filter chains that need a certificate."""
        self._scope = attrs.evolve(self._scope, trust_domain=domain)
        self._version = ""

    def errors(self) -> list[str]:
        """The errors for which a part of the resources is not in use."""
        errors = list(error_lines(self._source_findings))
        if self._apply_error:
            errors.append(self._apply_error)
        for name, problem in self._named_problems():
            if problem.kind is ProblemKind.NOT_APPLIED:
                errors.append(f"{name}: {problem.text}")
        return errors

    def findings_page(self, unread: Iterable[Finding]) -> Page:
        """The findings in the format of `meshd analyze`. ``unread``: those about files that cannot be read."""
        differences = ProxyDifferences("", self._scope, self._diagnostics.differences)
        of_envoy = reported_findings([differences], self._origins())
        self._check_protections()
        findings = (*self._source_findings, *self._cross_findings, *self._protection_findings, *unread, *of_envoy)
        rows = [finding.to_json() for finding in findings if finding.level is not Level.INFO]
        if self._apply_error:
            rows.append({"code": "", "level": "Error", "origin": "", "message": self._apply_error})
        for name, problem in self._named_problems():
            rows.append({"code": "", "level": "Error", "origin": name, "message": problem.text, "kind": problem.kind})
        return Page(json.dumps(rows).encode(), content_type="application/json")

    def selecting_policies(self) -> tuple[str, ...]:
        """The names of the policies that select this proxy."""
        self._check_protections()
        return self._selecting

    def _origins(self) -> Origins:
        return Origins(self._secrets.mesh or Mesh(), self.running.documents)

    def _named_problems(self) -> list[tuple[str, RuntimeProblem]]:
        origins = self._origins()
        problems = self._diagnostics.problems
        return [(origins.of_report(subject_of(problem), self._scope), problem) for problem in problems]

    def _forget_results(self) -> None:
        self._mesh_builder = MeshBuilder()
        self._flow = MeshDataflow()

    def _build_isolated(self, declared: Sequence[Document]) -> Mesh:
        """The mesh without the resources that make the compiler fail."""
        quarantine = self._quarantine
        scope = self._scope

        def attempt() -> Mesh:
            mesh = self._mesh_builder.build(quarantine.documents)
            compile_halves(mesh, scope, self._flow)
            return mesh

        quarantine.follow(declared)
        # The caller gets the same error after it has updated the findings.
        with suppress(ConfigError):
            return quarantine.run(attempt, lambda some: compile_halves(Mesh.of(some), scope, MeshDataflow()), scope)
        return self._mesh_builder.build(quarantine.documents)

    def _update(self, merged: MergeResult, mesh: Mesh, change: Change) -> None:
        documents = self._quarantine.documents
        with Contained(Owner.JOB, "analysis") as analysis:
            if change and self._scope.envoy:
                self._cross_findings = self._analysis.update(documents_for_envoy(documents))
            elif change:
                self._cross_findings = self._analysis.update(documents, published=mesh)
        if analysis.error is not None:
            self._analysis = IncrementalAnalysis()
        findings = without_applied_trust_domain(merged.findings, mesh.config.trustDomain, self._scope.trust_domain)
        self._source_findings = (*findings, *self._quarantine.findings)
        if "rollouts" in FEATURES:
            self._source_findings += tuple(load_part("rollouts", "without_control_plane")(documents))
        self._apply_error = ""
        try:
            if change is Change.CONTENT:
                self._apply_mesh(merged, mesh)
        finally:
            if change:
                self._unchecked = (documents, mesh)
                self._protection_findings = ()
                self._selecting = ()
            if len(documents) <= MAX_CHECKED_AT_ONCE:
                self._check_protections()
            self._findings.update((*self._source_findings, *self._cross_findings, *self._protection_findings))

    def _check_protections(self) -> None:
        if self._unchecked is None:
            return
        documents, mesh = self._unchecked
        self._unchecked = None
        if not protections_of(mesh):
            return
        from meshd.analysis.protections.findings import standalone_findings

        with Contained(Owner.JOB, "analysis") as analysis:
            findings, self._selecting = standalone_findings(
                documents, mesh, self._scope, has_identity=self._has_node_agent
            )
            self._protection_findings = without_explained(findings, self._cross_findings)
        if analysis.error is not None:
            self._protection_findings = (FAILED_ANALYSIS,)

    def _apply_mesh(self, merged: MergeResult, mesh: Mesh) -> None:
        snapshot = compile_snapshot(mesh, self._scope, self._flow)
        # A snapshot is prepared with its secrets. If it is rejected, the old secrets must return.
        before = self._secrets.mesh
        self._secrets.mesh = mesh
        if snapshot.version != self._version:
            try:
                self._apply(without_identity(snapshot) if self._identity.current is None else snapshot)
            except ConfigError:
                self._secrets.mesh = before
                raise
            self._version = snapshot.version
        self.running = merged
        self._log_other_namespaces(policies_in_other_namespaces(mesh, self._scope))

    def _log_other_namespaces(self, missed: tuple[str, ...]) -> None:
        """Log policies in the files that are not for this proxy, because the operator may expect their protection."""
        if missed and missed != self._missed:
            logger.warning(
                "not for this proxy, which is in namespace %s: %s; change --namespace or the namespace of the policy to use it",
                self._scope.namespace,
                first_names(missed, MAX_LOGGED_POLICIES),
            )
        self._missed = missed
