"""Ingresses whose IngressClass does not exist. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.registry import INGRESS
from meshd.config.model.codes import Code
from meshd.config.model.routing.ingress import CLASS, CONTROLLER, controllers, serves_ingress
from meshd.config.yaml.document import Document

NO_CLASS: Final = Code(
    "MD0071",
    "IngressClassNotFound",
    Level.WARNING,
    "The IngressClass of an Ingress does not exist, so no gateway serves the Ingress. The level is Info if the files "
    "contain no IngressClass, because it may be in the cluster.",
    "Correct ingressClassName, or create the IngressClass with the controller istio.io/ingress-controller.",
)


@analyzer("meshd.IngressClasses", "the classes of Ingresses exist", NO_CLASS)
@for_each("Ingress")
def missing_classes(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds Ingresses that no gateway serves, because their class does not exist."""
    if document.key.group != INGRESS or context.has_unreadable("IngressClass") or CLASS in document.annotations:
        return
    classes = controllers(context.kind("IngressClass", INGRESS))
    name = str(document.resource.get("spec", "ingressClassName") or "")
    if not name or name in classes.controllers or serves_ingress(document, classes, context.mesh.config):
        return
    meshd_classes = sorted(each for each, controller in classes.controllers.items() if controller == CONTROLLER)
    hint = f"use {' or '.join(meshd_classes)}" if meshd_classes else f"create it with the controller {CONTROLLER}"
    if name == "nginx":
        hint = "set ingressNginx: {className: nginx} in MeshConfig"
    message = (
        f"the IngressClass {name} does not exist, so the gateways of this mesh do not serve this Ingress: if they "
        f"should, {hint}"
    )
    # Without any class in the files, the classes of other controllers are probably in the cluster.
    level = None if classes.controllers else Level.INFO
    yield NO_CLASS.problem(("spec", "ingressClassName"), message, at_value=True, level=level)
