"""Ingresses whose IngressClass does not exist. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import INGRESS
from meshd.config.model.findings import Finding
from meshd.config.model.routing.ingress import CLASS, CONTROLLER, controllers, is_ours

NO_CLASS: Final = "MD0071"


def missing_classes(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds Ingresses that no gateway serves, because their class does not exist."""
    if facts.lost("IngressClass"):
        return
    classes = controllers(facts.kind("IngressClass", INGRESS))
    own = sorted(name for name, controller in classes.items() if controller == CONTROLLER)
    for document in facts.kind("Ingress", INGRESS):
        name = str(document.resource.get("spec", "ingressClassName") or "")
        if (
            not name
            or name in classes
            or CLASS in document.annotations
            or is_ours(document, classes, facts.mesh.config)
        ):
            continue
        mend = f"use {' or '.join(own)}" if own else f"create it with the controller {CONTROLLER}"
        message = (
            f"the IngressClass {name} does not exist, so the gateways of this mesh do not serve this Ingress: if they "
            f"should, {mend}"
        )
        found = meshd_problem(NO_CLASS, ("spec", "ingressClassName"), message, at_value=True)
        # Without any class in the files, the classes of other controllers are probably in the cluster.
        yield from findings_of(document, [found if classes else attrs.evolve(found, level=Level.INFO)])
