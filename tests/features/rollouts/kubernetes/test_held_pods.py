"""Pods that their sidecar keeps unready for a Rollout."""

from __future__ import annotations

import json

import attrs
import pytest

from meshd.config.model.discovery.split import Split
from meshd.config.model.mesh import Mesh
from meshd.control.sources.kubernetes.conversion import trim_object
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, resource

BUILDS = ((("", "a"), "1.0"), (("", "b"), "1.1"))
HOLDING = Split("1.0", "1.1", 10, builds=BUILDS, withheld=("1.1",), withholds_unnamed=True)
PROMOTED = Split("1.1", builds=BUILDS, withholds_unnamed=True)
CREATED, STARTED, LATER = (f"2026-01-01T00:00:0{second}Z" for second in range(3))


def pod(*, web=(), sidecar=(), since=CREATED, ready=False, **metadata):
    proxy = {"name": "istio-proxy", "started": True, "ready": ready, "state": {"running": {"startedAt": STARTED}}}
    status = {
        "phase": "Running",
        "podIP": "10.0.0.2",
        "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": since}],
        "initContainerStatuses": [proxy | dict(sidecar)],
        "containerStatuses": [{"name": "web", "ready": True} | dict(web)],
    }
    metadata |= {"name": "shop-b-x2x5q", "labels": {"app": "shop", "pod-template-hash": "b"}}
    value = {"metadata": metadata, "spec": {"nodeName": "one"}, "status": status}
    return {"apiVersion": "v1", "kind": "Pod"} | trim_object("Pod", value)


@pytest.mark.parametrize(
    ("split", "changes", "serves"),
    [
        (HOLDING, {}, True),
        (HOLDING, {"since": LATER}, True),
        (HOLDING, {"web": {"ready": False}}, False),
        (HOLDING, {"sidecar": {"started": False}}, False),
        (HOLDING, {"deletionTimestamp": LATER}, False),
        pytest.param(HOLDING, {"sidecar": {"ready": True}}, False, id="a readiness gate"),
        pytest.param(PROMOTED, {}, True, id="before the next probe"),
        pytest.param(PROMOTED, {"ready": True}, True, id="before the next EndpointSlice"),
        pytest.param(PROMOTED, {"since": LATER}, False, id="a hung sidecar"),
        (None, {}, False),
    ],
)
def test_which_unready_endpoints_serve(split, changes, serves):
    assert unready_flags(split, pod(**changes)) == [False] * serves


@pytest.mark.parametrize(("ready", "serves"), [("True", True), ("Unknown", False), ("False", False)])
def test_a_held_pod_serves_only_on_a_ready_node(ready, serves):
    conditions = [{"type": "DiskPressure", "status": "False"}, {"type": "Ready", "status": ready}]
    node = trim_object("Node", {"metadata": {"name": "one"}, "status": {"conditions": conditions}})
    assert unready_flags(HOLDING, pod(), {"apiVersion": "v1", "kind": "Node"} | node) == [False] * serves


def unready_flags(split, *objects):
    endpoint = {"addresses": ["10.0.0.2"], "conditions": {"ready": False}}
    endpoint["targetRef"] = {"kind": "Pod", "name": "shop-b-x2x5q"}
    listed = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4"}
    listed["metadata"] = {"name": "shop", "labels": {"kubernetes.io/service-name": "shop"}}
    listed |= {"endpoints": [endpoint], "ports": [{"name": "http", "port": 80}]}
    service = app_service("shop", "{name: http, port: 80}")
    found = list(documents("\n---\n".join((service, json.dumps(listed), *map(json.dumps, objects)))))
    if split is not None:
        (rollout,) = documents(resource("Rollout", "shop", "{}"))
        found.append(attrs.evolve(rollout, status=split.to_status()))
    ((_, backends),) = Mesh.of(found).backends["shop.default.svc.cluster.local", "default"]
    return [backend.unready for backend in backends]


@pytest.mark.parametrize(
    ("labels", "is_held"),
    [
        ({"pod-template-hash": "a"}, False),
        ({"pod-template-hash": "b"}, True),
        ({"pod-template-hash": "unnamed"}, True),
        ({"controller-revision-hash": "c", "version": "1.1"}, False),
    ],
)
def test_which_pods_are_held(labels, is_held):
    assert bool(HOLDING.unready_reason(labels)) == is_held
