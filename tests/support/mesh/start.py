"""All that a start computes from the resources, in one thread, so that its work can be counted."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.analysis.analyzers.registry import run
from meshd.analysis.protections.changes import next_report
from meshd.app.envoy.translation import SecretTranslator, SnapshotTranslator
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.documents.source import Entry, SourceSet
from meshd.config.model.gateway_api.status.evaluation import resource_statuses
from meshd.config.model.mesh import MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import encode
from meshd.protocol.snapshot.root import Snapshot
from tests.support.mesh.engine import RunningProxy


def start(
    entries: Sequence[Entry], proxies: Mapping[ProxyAttributes, RunningProxy], *, protections: bool = False
) -> list[tuple[Snapshot, SnapshotTranslator]]:
    """Analyze the resources, and configure each proxy and its Envoy.

    ``protections`` adds the checks that compare each policy of a proxy with the others.
    """
    now = datetime.now(UTC)
    documents = combine_sources([apply_source_set({}, SourceSet("files", entries))]).documents
    mesh = MeshBuilder().build(documents)
    IncrementalAnalysis().update(documents, now, mesh)
    run(AnalyzerContext.of(documents, now=now))
    if protections:
        next_report(None, tuple(documents), mesh, tuple(proxies))
    resource_statuses(documents, mesh, {})
    results = []
    for scope, proxy in proxies.items():
        sent = encode(compile_snapshot(mesh, scope))
        snapshot = decode(sent.manifest, sent.parts.__getitem__)
        proxy.apply(snapshot)
        translator = SnapshotTranslator(EnvoySockets("/run"), EnvoyLimits(), "")
        resources = translator.translate(snapshot, proxy.engine.addresses, None, isolate=True)
        SecretTranslator().translate(resources.secrets, None, {})
        results.append((snapshot, translator))
    return results
