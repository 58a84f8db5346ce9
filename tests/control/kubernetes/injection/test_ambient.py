"""A pod in ambient mode has all its traffic captured, whatever its settings for sidecars say."""

from __future__ import annotations

import base64
import json

import pytest

from meshd.control.kubernetes.admission.reviews import AdmissionRequest, admit_pod
from meshd.control.kubernetes.injection.pod import Sidecar

AMBIENT = {"istio.io/dataplane-mode": "ambient"}
INJECT = "sidecar.istio.io/inject"


def containers(namespace, labels=None, annotations=None, *, ambient=True, **mesh):
    """The added containers as text."""
    metadata = {"name": "a", "labels": labels or {}, "annotations": annotations or {}}
    pod = {"metadata": metadata, "spec": {"containers": [{"name": "a", "image": "a"}]}}
    sidecar = Sidecar(
        "meshd:1", "https://control:15012", "sha256:0", ambient=ambient, namespace_labels=namespace, **mesh
    )
    response = json.loads(admit_pod(AdmissionRequest("1", "CREATE", "shop", pod), sidecar))["response"]
    patch = json.loads(base64.b64decode(response.get("patch", "W10=")))
    return "".join(json.dumps(each["value"]["initContainers"]) for each in patch if each["path"] == "/spec")


@pytest.mark.parametrize(
    "annotations",
    [
        {"traffic.sidecar.istio.io/excludeInboundPorts": "9000"},
        {"traffic.sidecar.istio.io/includeInboundPorts": ""},
        {"traffic.sidecar.istio.io/excludeOutboundIPRanges": "10.0.0.0/8"},
        {"sidecar.istio.io/interceptionMode": "NONE"},
        {"proxy.istio.io/config": "interceptionMode: NONE"},
        {INJECT: "false"},
    ],
)
def test_annotations_for_sidecars_are_ignored(annotations):
    assert containers(AMBIENT, {}, annotations) == containers(AMBIENT)
    assert containers(AMBIENT, {}, annotations, ambient=False) != containers(AMBIENT, ambient=False)


@pytest.mark.parametrize(
    ("namespace", "labels", "is_ambient"),
    [
        ({}, AMBIENT, True),
        (AMBIENT | {"istio.io/rev": "other"}, {}, True),
        (AMBIENT | {"istio-injection": "enabled"}, {INJECT: "false"}, True),
        (AMBIENT | {"istio-injection": "enabled"}, {}, False),
        (AMBIENT, {INJECT: "true"}, False),
    ],
)
def test_dns_is_captured_in_ambient_mode(namespace, labels, is_ambient):
    assert ("15053" in containers(namespace, labels)) is is_ambient
    assert "15053" not in containers(namespace, labels, {"ambient.istio.io/dns-capture": "false"})


@pytest.mark.parametrize("capture", ["init", "node"])
@pytest.mark.parametrize(
    ("namespace", "annotations", "mesh_default", "is_tproxy"),
    [
        (AMBIENT, {}, False, True),
        (AMBIENT, {"sidecar.istio.io/interceptionMode": "REDIRECT"}, False, False),
        ({}, {}, False, False),
        ({}, {}, True, True),
        ({}, {"sidecar.istio.io/interceptionMode": "TPROXY"}, False, True),
        ({}, {"proxy.istio.io/config": "interceptionMode: TPROXY"}, False, True),
        ({}, {"proxy.istio.io/config": "interceptionMode: REDIRECT"}, True, False),
    ],
)
def test_which_pods_see_their_callers(capture, namespace, annotations, mesh_default, is_tproxy):
    added = containers(namespace, {}, annotations, capture=capture, is_tproxy=mesh_default)
    assert ("TPROXY" in added) is is_tproxy
    assert ("NET_ADMIN" in added) is (capture == "init")
