"""Reads and watches the files of ``--config``, for a proxy without a control plane. ``compiler.py`` applies them."""

from __future__ import annotations

import json
import logging
import os
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

import attrs
import trio

from meshd.app.findings import FindingLog
from meshd.app.mesh_config import with_settings_of
from meshd.app.proxy.sources.compiler import LocalCompiler, MeshSecrets
from meshd.app.proxy.sources.errors import start_error
from meshd.app.settings import MeshFiles
from meshd.certs.spiffe.id import SpiffeId
from meshd.config.documents.directory import DirectoryStore, unreadable_finding
from meshd.config.documents.hold import Misplaced
from meshd.config.documents.merge import MergeResult, apply_source_set, combine_sources
from meshd.config.documents.source import Entry, SourceSet, read_entries
from meshd.config.documents.version import Change
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import HELD_BACK, Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import PUBLISH_FLAG_FILE, Document
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.protections import PROTECTION_KINDS
from meshd.control.quotas.counters import QUOTAS_FILE, SharedQuotas
from meshd.control.sources.files import FileSource, Store, make_watcher, wait_until
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.reader import MISSING_TARGET, FileReader
from meshd.control.sources.supervisor import Supervisor
from meshd.errors import ConfigError
from meshd.net.owners import report_resource_bug, run_job
from meshd.proxy.admin.server import Action, Page, Query

if TYPE_CHECKING:
    from meshd.agent.uploader import FetchPage
    from meshd.app.proxy.certs.automatic import CertificateSettings, SnapshotCertificates
    from meshd.app.proxy.identity import NodeAgentIdentity
    from meshd.app.proxy.parts import ProxyParts

logger = logging.getLogger(__name__)


@attrs.frozen
class StaticConfig:
    """The flags for a proxy's files."""

    paths: tuple[str, ...]
    state: Path
    """The directory for automatic certificates and the usage of quotas."""
    mesh_files: MeshFiles = MeshFiles()
    published: str = ""
    """The resources of ``--publish`` as YAML."""
    certificates: CertificateSettings | None = None
    """For the servers that name no certificate; None for a sidecar."""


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


class ReadingClock:
    """The time by which a reader decides that a writer has finished.

    The first read blocks the event loop, so its time is the sum of its pauses. Later reads use trio's clock.
    """

    def __init__(self) -> None:
        self._waited = 0.0
        self._now: Callable[[], float] = lambda: self._waited

    def now(self) -> float:
        """Threads can call it, too."""
        return self._now()

    def block(self, seconds: float) -> None:
        """Pause the whole process."""
        time.sleep(seconds)  # noqa: TID251 - no other task runs yet
        self._waited += seconds

    def follow_trio(self) -> None:
        """The first read is over."""
        self._now = trio.lowlevel.current_clock().current_time


class StaticSource:
    """The ``SnapshotSource`` of a proxy with files."""

    def __init__(
        self, config: StaticConfig, scope: ProxyAttributes, parts: ProxyParts, node_agent: NodeAgentIdentity | None
    ) -> None:
        """Read the files. ``node_agent`` provides the identity; without it, the proxy supports no mutual TLS.

        Raises:
            StartError: there is no resource, or an invalid one (exit code 65).
        """
        wall_clock = parts.deps.wall_clock
        self._paths = config.paths
        self._parts = parts
        self._node_agent = node_agent

        clock = ReadingClock()
        directory, self._reader, store = _open_store(config, wall_clock, clock)
        if scope.kind == "gateway":
            self._reader.route_hold.searches.append(partial(_find_misplaced, scope))
        sources = _read_first(store, clock)
        settled = {sources.name: apply_source_set({}, sources)}
        first = combine_sources(settled.values())
        findings = FindingLog()
        # An unreadable file stops the start, so the routes that it holds back would only hide the cause.
        causes = tuple(finding for finding in first.findings if finding.code != HELD_BACK)
        findings.update(causes)
        errors = _start_errors(causes, self._reader)
        if errors or not first.documents:
            raise start_error(config.paths, sources, errors, is_gateway=scope.kind == "gateway")

        secrets = MeshSecrets(scope)
        self._certificates = _create_certificates(config, parts, secrets)
        self._quotas = SharedQuotas(config.state / QUOTAS_FILE, wall_clock)
        parts.credentials.secrets.current = (
            secrets if self._certificates is None else self._certificates.with_secrets(secrets)
        )
        parts.lease_store.current = self._quotas
        self._compiler = LocalCompiler(
            scope=scope,
            apply=parts.applier.apply if self._certificates is None else self._certificates.apply,
            secrets=secrets,
            identity=parts.credentials.identity,
            diagnostics=parts.status.diagnostics,
            has_node_agent=node_agent is not None,
            findings=findings,
            running=MergeResult(first.documents, first.findings),
        )

        self._merger = SourceMerger(self._on_change, delivered=self._compiler.running, settled=settled)
        self._files = FileSource(
            store, lambda: make_watcher(config.paths), directory=directory, accept_loss=self._reader.accept_loss
        )
        # Only this proxy reads the files, so the pauses between attempts need no random part.
        self._supervisor = Supervisor((self._files,), self._merger.accept, wall_clock=wall_clock, rng=Random(0))

    def load(self) -> None:
        self._compiler.start()

    async def run(self, fetch_page: FetchPage) -> None:  # noqa: ARG002 - the interface has it
        """Watch the files. An invalid change is logged and has no effect."""
        async with trio.open_nursery() as files_nursery:
            files_nursery.start_soon(run_job, self._merger.run)
            files_nursery.start_soon(run_job, self._supervisor.run)
            files_nursery.start_soon(run_job, self._quotas.run)
            if self._certificates is not None:
                files_nursery.start_soon(run_job, self._certificates.run)
            if self._node_agent is not None:
                holder = self._parts.credentials.identity
                close_revoked = self._parts.data_plane.close_revoked
                files_nursery.start_soon(run_job, self._node_agent.run, holder, self._use_identity, close_revoked)

    def _on_change(self, merged: MergeResult, change: Change) -> None:
        if not self._compiler.change(merged, change):
            # The same files must be tried again after a reload.
            self._merger.forget()

    def _use_identity(self) -> None:
        """The proxy now runs the filter chains that need a certificate, for the mesh of this identity."""
        identity = self._parts.credentials.identity.current
        assert identity is not None
        domain = SpiffeId.parse(identity.spiffe_id).trust_domain
        self._compiler.use_trust_domain(domain)
        logger.info("mutual TLS is available from now on", extra={"trust_domain": domain})
        self._on_change(self._compiler.running, Change.CONTENT)

    def pages(self) -> Mapping[str, Action]:
        pages = {
            "/findings": Action(lambda _query: self._compiler.findings_page(self._supervisor.findings)),
            "/policies": Action(self._policies_page),
            "/accept_loss": Action(self._accept_loss, changes=True),
        }
        return pages if self._certificates is None else pages | self._certificates.pages()

    def _policies_page(self, _query: Query) -> Page:
        """With this, `meshd check` knows that a policy in shared files is for another proxy."""
        paths = [os.path.realpath(path) for path in self._paths]
        content = {"paths": paths, "resources": self._compiler.selecting_policies()}
        return Page(json.dumps(content).encode(), content_type="application/json")

    async def _accept_loss(self, query: Query) -> Page:
        try:
            await self._supervisor.accept_loss(query.get("source", self._reader.name))
        except ConfigError as error:
            return Page(f"{error}\n".encode(), 400)
        return Page(b"OK\n")

    def waiting_for(self) -> str:
        return ""

    def agent_status(self) -> None:
        """There is no control plane."""

    def reload(self) -> None:
        self._files.refresh()
        if self._certificates is not None:
            self._certificates.try_again()

    async def check_reload(self) -> Sequence[str]:
        await wait_until(lambda: not (self._files.refreshing or self._files.pending or self._merger.pending))
        return self._compiler.errors()

    async def leave(self) -> None:
        """No control plane knows this proxy."""

    async def send_last_reports(self) -> None:
        """Nobody would receive them."""

    def close(self) -> None:
        """There is nothing to close."""


def _start_errors(findings: Iterable[Finding], reader: FileReader) -> list[Finding]:
    errors = [finding for finding in findings if finding.level is Level.ERROR]
    # The policies of a linked directory must not be left out because its volume is not mounted yet.
    errors += [unreadable_finding(link, MISSING_TARGET) for link in reader.dangling_links if not Path(link).suffix]
    return errors


def _create_certificates(config: StaticConfig, parts: ProxyParts, secrets: MeshSecrets) -> SnapshotCertificates | None:
    if config.certificates is None:
        return None
    from meshd.app.proxy.certs.automatic import SnapshotCertificates

    return SnapshotCertificates(config.certificates, config.state, parts, lambda: secrets.mesh)


def _open_store(
    config: StaticConfig, wall_clock: Callable[[], float], clock: ReadingClock
) -> tuple[DirectoryStore, FileReader, Store]:
    """The files of ``--config``, their reader, and the store that adds the resources of the other flags."""
    has_acme = config.certificates is not None and config.certificates.acme is not None
    loader = Loader(without_certificate=None if has_acme else Level.ERROR, on_bug=report_resource_bug)
    directory = DirectoryStore(config.paths, loader, wall_clock=wall_clock)
    reader = FileReader(directory, clock.now, accept_flags=("--proxy", str(os.getpid())))
    store: Store = reader
    if config.published:
        store = PublishedStore(store, read_entries(loader, config.published, PUBLISH_FLAG_FILE))
    return directory, reader, with_settings_of(store, config.mesh_files, clock.now)


def _find_misplaced(scope: ProxyAttributes, documents: Sequence[Document]) -> Sequence[Misplaced]:
    """The protections that are meant for this gateway, and do not select it."""
    if not any(document.kind in PROTECTION_KINDS for document in documents):
        return ()
    from meshd.analysis.protections.placement import find_misplaced

    return [found for found in find_misplaced(documents, documents, (scope,)) if found.namespaces is None]


def _read_first(store: Store, clock: ReadingClock) -> SourceSet:
    """Wait for a running writer. This can block, because the proxy does not serve anything yet."""
    while (sources := store.read()).pending is not None:
        clock.block(sources.pending.delay)
    clock.follow_trio()
    return sources
