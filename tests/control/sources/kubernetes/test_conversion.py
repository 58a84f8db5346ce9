"""Objects of a cluster as texts that can be kept and compared."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.documents.source import REGISTRY_RANK
from meshd.config.documents.text import LAST_APPLIED
from meshd.config.kinds.registry import GATEWAY_API, NETWORKING
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Key
from meshd.control.sources.kubernetes.cache import Objects
from meshd.control.sources.kubernetes.conversion import address_of, author_of, key_at, text_of, trim_object
from meshd.control.sources.kubernetes.kinds import Resource


@pytest.mark.parametrize(
    ("key", "address"),
    [
        (Key(NETWORKING, "Gateway", "default", "door"), "kubernetes://default/Gateway/door"),
        (Key(GATEWAY_API, "Gateway", "default", "door"), f"kubernetes://default/Gateway.{GATEWAY_API}/door"),
        (Key(GATEWAY_API, "GatewayClass", "", "istio"), "kubernetes://GatewayClass/istio"),
    ],
)
def test_no_two_objects_are_at_one_place(key: Key, address: str) -> None:
    assert (address_of(key), key_at(address)) == (address, key)


def test_what_somebody_has_written_is_kept_and_nothing_else() -> None:
    metadata = {"name": "a", "uid": "1", "generation": 2, "labels": {}, "annotations": {LAST_APPLIED: "{}", "b": "c"}}
    value = {"kind": "X", "metadata": metadata, "spec": {"d": 1}, "status": {"e": 1}}
    assert json.loads(text_of(value)) == {
        "kind": "X",
        "metadata": {"name": "a", "annotations": {"b": "c"}},
        "spec": {"d": 1},
    }


def test_who_did_it_last() -> None:
    entries = [
        {"manager": "kubectl-edit", "time": "2026-01-02T00:00:00Z"},
        {"manager": "helm", "time": "2026-01-01T00:00:00Z"},
        {"manager": "istiod", "time": "2026-01-03T00:00:00Z", "subresource": "status"},
    ]
    assert (author_of({"managedFields": entries}), author_of({})) == ("kubectl", "")


SERVICE = Resource("", "v1", "services", "Service")
SLICES = Resource("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice")
PODS, NODES = Resource("", "v1", "pods", "Pod"), Resource("", "v1", "nodes", "Node")

POD: dict[str, Any] = {
    "metadata": {
        "name": "web-0",
        "namespace": "default",
        "uid": "u",
        "resourceVersion": "7",
        "labels": {"app": "web"},
        "annotations": {"sidecar.istio.io/inject": "true", "checksum/config": "x" * 64},
        "ownerReferences": [{"kind": "StatefulSet", "name": "web"}],
    },
    "spec": {
        "serviceAccountName": "web",
        "nodeName": "worker",
        "tolerations": [{"key": "x"}],
        "containers": [
            {
                "name": "web",
                "image": "web",
                "env": [{"name": "PASSWORD", "value": "secret"}],
                "ports": [{"containerPort": 80}],
                "securityContext": {"runAsUser": 1337, "privileged": False},
            }
        ],
    },
    "status": {
        "podIP": "10.0.0.1",
        "phase": "Running",
        "conditions": [
            {"type": "Ready", "status": "True", "lastProbeTime": "now"},
            {"type": "PodScheduled", "status": "True"},
        ],
    },
}


def test_a_pod_is_kept_with_what_is_read_of_it() -> None:
    kept = trim_object("Pod", POD)
    assert kept == {
        "metadata": {
            "name": "web-0",
            "namespace": "default",
            "labels": {"app": "web"},
            "annotations": {"sidecar.istio.io/inject": "true"},
        },
        "spec": {
            "serviceAccountName": "web",
            "nodeName": "worker",
            "containers": [
                {
                    "name": "web",
                    "image": "web",
                    "ports": [{"containerPort": 80}],
                    "securityContext": {"runAsUser": 1337},
                }
            ],
        },
        "status": {"phase": "Running", "podIP": "10.0.0.1", "conditions": [{"type": "Ready", "status": "True"}]},
    }


def test_a_pod_that_is_deleted_is_not_ready() -> None:
    going = POD | {"metadata": POD["metadata"] | {"deletionTimestamp": "now"}}
    assert trim_object("Pod", going)["status"]["conditions"] == []


def test_a_node_is_where_it_is() -> None:
    labels = {"topology.kubernetes.io/zone": "z", "kubernetes.io/os": "linux"}
    metadata, addresses = {"name": "worker", "labels": labels}, [{"type": "InternalIP", "address": "10.0.0.9"}]
    node = {"metadata": metadata | {"uid": "u"}, "status": {"images": ["many"], "addresses": addresses}}
    assert trim_object("Node", node) == {"metadata": metadata, "status": {"addresses": addresses}}
    (entry,) = Objects().make(NODES, node)[1].entries
    assert entry.document is not None
    assert entry.document.status["addresses"][0]["address"] == "10.0.0.9"


def test_other_kinds_are_read_whole() -> None:
    service = {"metadata": {"name": "web"}, "spec": {"ports": []}}
    assert trim_object("Service", service) is service


def test_two_clusters_may_have_pods_of_one_name() -> None:
    """Their services are one service, with the endpoints of both."""
    service = {"metadata": {"name": "db", "namespace": "default"}, "spec": {"ports": [{"name": "tcp", "port": 5432}]}}
    parts = []
    for mark, address in (("", "10.0.0.1"), ("a1b2c3", "10.1.0.1")):
        objects = Objects(f"kubernetes://{mark}", rank=REGISTRY_RANK, mark=mark)
        target = {"kind": "Pod", "namespace": "default", "name": "db-0"}
        labels = {"kubernetes.io/service-name": "db"}
        listed = {
            "metadata": {"name": "db-x", "namespace": "default", "labels": labels},
            "addressType": "IPv4",
            "endpoints": [{"addresses": [address], "targetRef": target}],
            "ports": [{"name": "tcp", "port": 5432}],
        }
        pod = {
            "metadata": {"name": "db-0", "namespace": "default", "labels": {"controller-revision-hash": "x"}},
            "spec": {"serviceAccountName": f"db{mark}", "nodeName": "worker"},
            "status": {"podIP": address},
        }
        place = {"topology.kubernetes.io/zone": f"zone{mark}"}
        objects.put(SERVICE, service)
        objects.put(SLICES, listed)
        objects.put(PODS, pod)
        objects.put(NODES, {"metadata": {"name": "worker", "labels": place}})
        parts.append(apply_source_set({}, objects.read()))
    merged = combine_sources(parts)
    assert merged.findings == ()
    backends = dict(Mesh.of(merged.documents).backends["db.default.svc.cluster.local", "default"])[5432]
    assert [(each.host, each.service_account, each.name, each.locality) for each in backends] == [
        ("10.0.0.1", "db", "db", "/zone"),
        ("10.1.0.1", "dba1b2c3", "db", "/zonea1b2c3"),
    ]


def test_a_service_keeps_its_long_polls() -> None:
    metadata = {"name": "web", "namespace": "default", "annotations": {"meshd.dev/long-polls": "/poll,/events"}}
    (entry,) = Objects().make(SERVICE, {"metadata": metadata, "spec": {"ports": [{"port": 80}]}})[1].entries
    assert Mesh.of((entry.document,)).services[0].long_polls == ("/poll", "/events")
