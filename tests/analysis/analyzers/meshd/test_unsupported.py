"""The findings for configuration that meshd cannot carry out."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.unsupported import check_ambient_mode, unenforced
from tests.support.builders.documents import documents
from tests.support.builders.envoy_filters import (
    ACCEPTED,
    EXTENSION,
    PLAIN,
    ROUTES,
    SIDECAR_CASES,
    attached,
    guard,
    ingress,
    security,
)
from tests.support.builders.resources import kubernetes_gateway

WAYPOINT = kubernetes_gateway("waypoint", "{name: mesh, port: 15008, protocol: HBONE}", class_name="istio-waypoint")
EXPERIMENTAL = {"rules": [{"when": [{"key": "experimental.envoy.filters.a[b]", "values": ["c"]}]}]}
AMBIENT = {"istio.io/dataplane-mode": "ambient"}


def namespace(labels: dict[str, str], **metadata: Any) -> str:
    return guard("v1", "Namespace", {}, labels=labels, **metadata)


def deployment(labels: dict[str, str]) -> str:
    return guard("apps/v1", "Deployment", {"template": {"metadata": {"labels": labels}}})


@pytest.mark.fast_sample(7)
@pytest.mark.parametrize(
    ("text", "found"),
    [
        (SIDECAR_CASES["inbound"][0], "Error MD0160"),
        (SIDECAR_CASES["accepted"][0], "Info MD0161"),
        (SIDECAR_CASES["wasm"][0], "Error MD0160"),
        (SIDECAR_CASES["waypoint"][0], "Error MD0160"),
        (SIDECAR_CASES["waypoint, audit"][0], ""),
        (SIDECAR_CASES["old rbac"][0], "Error MD0160"),
        (
            WAYPOINT + attached("AuthorizationPolicy", "Gateway", "waypoint", "security.istio.io/v1"),
            "Error MD0160",
        ),
        (security("AuthorizationPolicy", EXPERIMENTAL), "Error MD0160"),
        (ROUTES % ("", EXTENSION), "Error MD0160"),
        (PLAIN + attached("SecurityPolicy", "Gateway", "site"), "Error MD0160"),
        (PLAIN + attached("BackendTrafficPolicy", "Gateway", "site"), "Warning MD0002"),
        (ingress("guard", "/", auth_url="http://login"), "Error MD0160"),
        (ingress("guard", "/", auth_url="http://login").replace('"istio"', '"nginx"'), ""),
        (ingress("guard", "/", rewrite_target="/"), "Warning MD0002"),
        (namespace(AMBIENT), "Error MD0162"),
        (namespace(AMBIENT, annotations=ACCEPTED), "Info MD0161"),
        (namespace({**AMBIENT, "istio-injection": "enabled"}), ""),
        (deployment(AMBIENT), "Error MD0162"),
        (deployment(AMBIENT) + namespace({"istio-injection": "enabled"}, name="default"), ""),
    ],
    ids=lambda value: value if len(value) < 20 else "resource",
)
def test_findings(text: str, found: str) -> None:
    context_of = AnalyzerContext(documents(text))
    assert (
        ", ".join(f"{each.level} {each.code}" for each in (*unenforced(context_of), *check_ambient_mode(context_of)))
        == found
    )
