"""Finds the unsupported parts of one resource while a cluster admits it, so that `kubectl apply` names them. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.envoy import ENVOY_ANNOTATION
from meshd.analysis.analyzers.meshd.unsupported import may_be_unsupported, unenforced
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.findings import Finding
from meshd.config.model.unsupported.search import ENVOY_KINDS
from meshd.config.yaml.document import Document


def unsupported_findings(document: Document, cluster: Sequence[Document]) -> list[Finding]:
    """The warnings and errors. The API server waits, so the analysis gets only the resources that decide them."""
    if not may_be_unsupported(document):
        return []
    kinds, local_kinds = {"ConfigMap", "GatewayClass", "IngressClass"}, {"Gateway", "Service", "ServiceEntry"}
    if document.kind == "Ingress":
        local_kinds = {"Secret", "Service"}
    elif document.key.group == GATEWAY_API:
        kinds |= {"Gateway", "ListenerSet"}
    elif (document.key.group, document.kind) in ENVOY_KINDS and any(
        ENVOY_ANNOTATION in each.annotations for each in cluster
    ):
        kinds.add("Pod")
    related = (
        each
        for each in cluster
        if each.kind in kinds
        or (each.kind in local_kinds and each.namespace == document.namespace)
        or (each.kind, each.name) == ("Namespace", document.namespace)
    )
    context = AnalyzerContext.of([*(each for each in related if each.key != document.key), document], in_files=False)
    return [each for each in unenforced(context) if each.resource == str(document.key) and each.level is not Level.INFO]
