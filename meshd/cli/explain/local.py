"""``meshd explain`` with configuration files: reads the resources and reports those that have no effect."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

from meshd.analysis.analyzers.context import findings_of
from meshd.analysis.analyzers.meshd.policies import selector_of
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.hops import Explanation
from meshd.analysis.repository.lists import with_lists
from meshd.config.documents.input import STDIN, standard_input
from meshd.config.documents.offline import LoadedConfig, load
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, FIELD_WITHOUT_EFFECT, KIND_NOT_SUPPORTED
from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.replacement import (
    selects_labels,
)
from meshd.config.yaml.document import Document
from meshd.errors import UNUSABLE, StartError

NO_EFFECT_CODES = frozenset({FIELD_NOT_SUPPORTED, KIND_NOT_SUPPORTED, FIELD_WITHOUT_EFFECT})
"""Codes of findings about fields and kinds without effect."""


def load_mesh_configuration(
    paths: Sequence[Path], mesh_config: Path | None, mesh_networks: Path | None
) -> tuple[MeshConfiguration, tuple[Finding, ...]]:
    """The configuration of the files, and its findings.

    Raises:
        StartError: the files have no usable configuration (exit code 65).
    """
    stdin = standard_input() if any(str(path) == STDIN for path in paths) else None
    loaded = load(paths, mesh_config, mesh_networks, stdin)
    return MeshConfiguration.of(usable_documents(loaded)), loaded.findings


def usable_documents(loaded: LoadedConfig) -> tuple[Document, ...]:
    """The resources of such a configuration, from files that are already read."""
    if not loaded.documents and loaded.errors:
        raise StartError("; ".join(str(finding) for finding in loaded.errors[:5]), exit_code=UNUSABLE)
    return with_lists(loaded.documents)


def relevant_findings(
    findings: Iterable[Finding], explanation: Explanation, config: MeshConfiguration
) -> list[Finding]:
    """Findings about unsupported parts that could change this explanation. The proxy ignores these parts.

    They are in the resources that the explanation names, and in whole resources for its workloads.
    """
    resources = {step.resource for hop in explanation.all_hops for step in hop.decision.steps}
    resources |= {hop.decision.mtls.resource for hop in explanation.all_hops}
    scopes = [hop.view.scope for hop in explanation.all_hops]
    unsupported = [each.resource for each in config.mesh.envoy_filters if not each.translated]
    patched = (each for each in unsupported if any(_selects_proxy(config, each, scope) for scope in scopes))
    return [finding for each in patched for finding in _unsupported_patches(config, each)] + [
        each
        for each in findings
        if (each.code in NO_EFFECT_CODES and each.resource and each.resource in resources)
        or (each.code == KIND_NOT_SUPPORTED and any(_selects_proxy(config, each.resource, scope) for scope in scopes))
    ]


def _unsupported_patches(config: MeshConfiguration, resource: str) -> Iterable[Finding]:
    """The parts of an EnvoyFilter that have no effect."""
    from meshd.analysis.analyzers.meshd.unsupported import unsupported_problem
    from meshd.config.model.patches.translation import translate

    document = config.places.document(resource)
    if document is None:
        return ()
    return findings_of(document, (unsupported_problem(document, each) for each in translate(document).unsupported))


def _selects_proxy(config: MeshConfiguration, resource: str, scope: ProxyAttributes) -> bool:
    """Whether a resource selects a proxy's workload, in its namespace or from the root namespace."""
    document = config.places.document(resource)
    selector = selector_of(document) if document is not None else None
    return (
        document is not None
        and selector is not None
        and document.namespace in {scope.namespace, config.mesh.root_namespace}
        and selects_labels(selector.items(), dict(scope.labels))
    )
