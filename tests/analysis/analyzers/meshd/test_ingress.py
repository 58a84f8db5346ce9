"""Ingresses of a class that does not exist, or with other problems."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.ingress import (
    missing_backends,
    missing_classes,
)
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.mesh.nginx import SETTING

CLASS = resource("IngressClass", "mesh", "{controller: istio.io/ingress-controller}")
INGRESS = resource("Ingress", "shop", "{%s}", annotations="{%s}")


@pytest.mark.parametrize(
    ("before", "annotations", "spec", "found"),
    [
        (CLASS, "", "ingressClassName: mash", "Warning: use mesh"),
        ("", "", "ingressClassName: mash", "Warning: create it with the controller istio.io/ingress-controller"),
        (CLASS, "", "ingressClassName: mesh", ""),
        (CLASS, "kubernetes.io/ingress.class: nginx", "ingressClassName: mash", ""),
        (CLASS, "", "", ""),
        ("", "", "ingressClassName: nginx", "Warning: set ingressNginx: {className: nginx} in MeshConfig"),
    ],
)
def test_a_class_that_does_not_exist(before: str, annotations: str, spec: str, found: str) -> None:
    findings = [*missing_classes(AnalyzerContext(documents(before + INGRESS % (annotations, spec))))]
    assert [f"{each.level.value}: {each.message.rpartition('should, ')[2]}" for each in findings] == (
        [found] if found else []
    )


def backend_findings(class_name: str, port: str, service: str = "ports: [{name: http, port: 80, targetPort: 8080}]"):
    backend = f"defaultBackend: {{service: {{name: web, port: {{{port}}}}}}}"
    text = CLASS + SETTING + resource("Service", "web", f"{{{service}}}")
    text += INGRESS % ("", f"ingressClassName: {class_name}, {backend}")
    return [each.level.value for each in missing_backends(AnalyzerContext(documents(text), in_files=False))]


@pytest.mark.parametrize(
    ("class_name", "port", "levels"),
    [
        ("nginx", "number: 81", ["Error"]),
        ("nginx", "name: web", ["Error"]),
        ("nginx", "name: http", []),
        ("nginx", "number: 8080", []),
        ("mesh", "number: 8080", ["Error"]),
        ("other", "number: 8080", ["Info"]),
        ("alb", "name: use-annotation", []),
        ("other", "number: '${PORT}'", []),
    ],
)
def test_the_port_of_a_backend_in_a_running_mesh(class_name, port, levels) -> None:
    assert backend_findings(class_name, port) == levels


def test_an_external_name_has_all_ports() -> None:
    assert backend_findings("nginx", "number: 81", "type: ExternalName, externalName: a.test") == []
