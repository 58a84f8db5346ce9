"""Reports configuration that meshd cannot carry out (``config/model/losses``), and workloads in ambient mode. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.istio.injection import AMBIENT, DATAPLANE_MODE, in_mesh, is_ambient_namespace
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, Problem
from meshd.config.kinds.registry import INGRESS
from meshd.config.kinds.security import AuthorizationPolicy
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.http_routes import route_losses
from meshd.config.model.losses.ingress import ingress_losses
from meshd.config.model.losses.loss import ACCEPT, Loss, accepts
from meshd.config.model.losses.policies import can_refuse, pseudo_header_losses
from meshd.config.model.losses.search import losses_of
from meshd.config.model.losses.targets import Targets
from meshd.config.model.routing.ingress import controllers, is_ours
from meshd.config.yaml.document import Document, Path

NOT_ENFORCED: Final = "MD0160"
ACCEPTED: Final = "MD0161"
AMBIENT_MODE: Final = "MD0162"

_ACCEPT: Final = f'add the annotation {ACCEPT}: "true"'


def unenforced(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds the losses of all resources."""
    config = facts.mesh.config
    targets = Targets(facts.kind, config)
    classes = controllers(facts.kind("IngressClass", INGRESS))
    for document in facts.documents:
        losses = losses_of(document, targets)
        if (document.key.group, document.kind) == (INGRESS, "Ingress") and is_ours(document, classes, config):
            losses = ingress_losses(document)
        elif isinstance(document.resource, VirtualService):
            losses = pseudo_header_losses(document)
        elif document.kind in ("HTTPRoute", "GRPCRoute"):
            served = (document.kind, document.namespace, document.name) in targets.served_routes
            losses = route_losses(document) if served else ()
        yield from findings_of(document, (loss_problem(document, each) for each in losses))
    for document in facts.all(AuthorizationPolicy):
        yield from findings_of(document, _experimental_conditions(document) if can_refuse(document) else ())


def loss_problem(document: Document, loss: Loss) -> Problem:
    """The finding for a loss."""
    lost = f"meshd cannot carry out {loss.what}"
    if not loss.protects:
        return meshd_problem(FIELD_NOT_SUPPORTED, loss.path, f"{lost}: it has no effect")
    if accepts(document):
        return meshd_problem(ACCEPTED, loss.path, f"{lost}, and serves the traffic without it, as {ACCEPT} allows")
    return meshd_problem(
        NOT_ENFORCED,
        loss.path,
        f"{lost}, which could refuse requests, so the proxies refuse all traffic that it selects: "
        f"{f'replace it by {loss.instead}' if loss.instead else 'remove it'}, or {_ACCEPT} to serve this traffic "
        "without it",
    )


def _experimental_conditions(document: Document) -> Iterator[Problem]:
    """The compiler already makes the rules with such conditions refuse more."""
    for index, rule in enumerate(document.resource.rules):
        for at, condition in enumerate(rule.when):
            if condition.key.startswith("experimental."):
                yield meshd_problem(
                    ACCEPTED if accepts(document) else NOT_ENFORCED,
                    ("spec", "rules", index, "when", at, "key"),
                    f"meshd cannot evaluate {condition.key}, so this rule refuses every request that it might refuse",
                )


def ambient(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds namespaces and pods that rely on ambient mode, and therefore have no proxy."""
    for document in facts.kind("Namespace"):
        if is_ambient_namespace(document):
            yield from findings_of(document, [_without_proxy(document, ("metadata",), "the pods of this namespace")])
    for known in facts.pods.everything:
        namespace = facts.namespaces.get(known.namespace)
        if known.document is None or known.labels.get(DATAPLANE_MODE) != AMBIENT or is_ambient_namespace(namespace):
            continue
        if not known.has_proxy and (namespace is None or not in_mesh(known, facts)):
            metadata = (*known.path[:-1], "metadata")
            yield from findings_of(known.document, [_without_proxy(known.document, metadata, "these pods")])


def _without_proxy(document: Document, metadata: Path, pods: str) -> Problem:
    path = (*metadata, "labels", DATAPLANE_MODE)
    lost = f"meshd has no ambient mode, so {pods} have no proxy, and no policy protects them"
    if accepts(document):
        return meshd_problem(ACCEPTED, path, f"{lost}, as {ACCEPT} allows")
    return meshd_problem(
        AMBIENT_MODE,
        path,
        f"{lost}: give the namespace the label istio-injection=enabled and restart them, or {_ACCEPT}",
    )
