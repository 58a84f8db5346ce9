"""Ingresses of a class that does not exist."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.ingress import missing_classes
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource

CLASS = resource("IngressClass", "mesh", "{controller: istio.io/ingress-controller}")
INGRESS = resource("Ingress", "shop", "{%s}", annotations="{%s}")


@pytest.mark.parametrize(
    ("before", "annotations", "spec", "found"),
    [
        (CLASS, "", "ingressClassName: mash", "Warning: use mesh"),
        ("", "", "ingressClassName: mash", "Info: create it with the controller istio.io/ingress-controller"),
        (CLASS, "", "ingressClassName: mesh", ""),
        (CLASS, "kubernetes.io/ingress.class: nginx", "ingressClassName: mash", ""),
        (CLASS, "", "", ""),
        ("", "", "ingressClassName: nginx", "Info: set ingressNginx: {className: nginx} in MeshConfig"),
    ],
)
def test_a_class_that_does_not_exist(before: str, annotations: str, spec: str, found: str) -> None:
    findings = [*missing_classes(AnalyzerContext(documents(before + INGRESS % (annotations, spec))))]
    assert [f"{each.level.value}: {each.message.rpartition('should, ')[2]}" for each in findings] == (
        [found] if found else []
    )
