"""Pods as workloads: who they are, and that a pod with a registered sidecar is one workload."""

from __future__ import annotations

import pytest

from meshd.config.kinds.fields import Map
from meshd.config.model.discovery.kubernetes import controller_of
from meshd.config.model.discovery.workloads import Backend
from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.builders.workloads import HOST, SERVICE, endpoint, endpoint_slice, pod

NODE = resource("Node", "worker", {}, labels="{topology.kubernetes.io/region: r, topology.kubernetes.io/zone: z}")


def registration(address: str, account: str = "reviews", labels: str = "app: reviews") -> str:
    return resource(
        "WorkloadEntry",
        f"reviews.{account}",
        f"{{address: {address}, serviceAccount: {account}}}",
        labels=f"{{{labels}, security.istio.io/tlsMode: istio}}",
        annotations='{meshd.dev/inbound-port: "15006", meshd.dev/app-port: "9080"}',
    )


def backends(text: str, port: int = 80, host: str = HOST) -> tuple[Backend, ...]:
    return dict(Mesh.of(documents(text)).backends[host, "default"])[port]


def test_an_endpoint_is_its_pod() -> None:
    beside = ', "security.istio.io/tlsMode": istio, version: v1, pod-template-hash: 7d4b9c'
    text = (
        NODE + SERVICE + endpoint_slice(endpoint("10.0.0.1", "reviews-v1-7d4b9c-x2x5q"), endpoint("10.0.0.2", "plain"))
    )
    text += pod("reviews-v1-7d4b9c-x2x5q", "10.0.0.1", labels=beside) + pod("plain", "10.0.0.2", account="default")
    first, second = backends(text)
    assert (first.host, first.port, first.app_port, first.name) == ("10.0.0.1", 9080, 9080, "reviews-v1")
    assert (first.service_account, first.mtls, first.locality, first.node) == ("reviews", True, "r/z", "worker")
    assert first.labels["version"] == "v1"
    assert (second.service_account, second.mtls) == ("default", False), "without a sidecar it is called in plain text"


def test_an_endpoint_whose_pod_is_not_known_yet_waits_for_it() -> None:
    text = SERVICE + endpoint_slice(endpoint("10.0.0.1", "new"), endpoint("10.0.0.9"))
    assert [each.host for each in backends(text)] == ["10.0.0.1", "10.0.0.9"], "who may not see pods has endpoints"
    assert [each.host for each in backends(text + pod("old", "10.0.0.3"))] == ["10.0.0.9"]


def test_a_registered_pod_is_one_workload() -> None:
    text = SERVICE + endpoint_slice(endpoint("10.0.0.1", "a")) + pod("a", "10.0.0.1") + registration("10.0.0.1")
    (http,) = backends(text)
    assert (http.host, http.port, http.app_port, http.mtls) == ("10.0.0.1", 15006, 9080, True)
    (tcp,) = backends(text, 81)
    assert (tcp.port, tcp.mtls) == (9090, False), "the sidecar takes one port's calls"
    assert backends(text.replace("ready: true", "ready: false")) == (), "the cluster says whether it is called"


def test_nobody_takes_a_pods_calls_under_another_account() -> None:
    text = (
        SERVICE + endpoint_slice(endpoint("10.0.0.1", "a")) + pod("a", "10.0.0.1") + registration("10.0.0.1", "thief")
    )
    (found,) = backends(text)
    assert (found.port, found.mtls, found.service_account) == (9080, False, "reviews")


def test_a_machine_serves_beside_pods_under_their_account() -> None:
    text = SERVICE.replace("web", "9080") + endpoint_slice(endpoint("10.0.0.1", "a")) + pod("a", "10.0.0.1")
    assert len(backends(text + registration("10.9.0.1"))) == 2
    other = Mesh.of(documents(text + registration("10.9.0.1", "other")))
    assert [each.host for each in dict(other.backends[HOST, "default"])[80]] == ["10.0.0.1"]
    message = other.restrictions.refusal("default", "other", {"app": "reviews"})
    assert "Pod default/a names reviews" in message


def test_a_pod_is_reached_by_the_name_its_sidecar_gives() -> None:
    made = SERVICE.replace("selector: {app: reviews}", "selector: {meshd.dev/service: own}")
    text = made + pod("a", "10.0.0.1") + registration("10.0.0.1", labels="meshd.dev/service: own")
    assert [(each.host, each.port) for each in backends(text)] == [("10.0.0.1", 15006)]


def test_a_service_entry_selects_ready_pods() -> None:
    text = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: reviews}
spec:
  hosts: [reviews.example.com]
  ports: [{number: 80, name: web, protocol: HTTP}]
  location: MESH_INTERNAL
  resolution: STATIC
  workloadSelector: {labels: {app: reviews}}
---
"""
    text += pod("a", "10.0.0.1") + pod("b", "10.0.0.2", ready=False) + pod("c", '""')
    assert [(each.host, each.port) for each in backends(text, 80, "reviews.example.com")] == [("10.0.0.1", 9080)]


def test_pods_that_leave_serve_while_there_are_no_others() -> None:
    leaving = "ready: false, serving: true, terminating: true"
    ended = "ready: false, serving: false, terminating: true"
    last = SERVICE + endpoint_slice(endpoint("10.0.0.1", conditions=leaving), endpoint("10.0.0.2", conditions=ended))
    assert [each.host for each in backends(last)] == ["10.0.0.1"]
    more = endpoint_slice(endpoint("10.0.0.1", conditions=leaving), endpoint("10.0.0.3"))
    assert [each.host for each in backends(SERVICE + more)] == ["10.0.0.3"]


@pytest.mark.parametrize(("own", "host"), [("10.96.0.1", "10.0.0.1"), ('"fd00::9"', "fd00::1")])
def test_a_pod_with_two_families_is_one_endpoint(own: str, host: str) -> None:
    service = SERVICE.replace("spec: {", f"spec: {{clusterIP: {own}, ")
    both = endpoint_slice(endpoint("10.0.0.1", "a")) + endpoint_slice(
        endpoint("fd00::1", "a"), endpoint("fd00::2", "b"), family="IPv6"
    )
    found = backends(service + both + pod("a", "10.0.0.1") + pod("b", '"fd00::2"'))
    assert [each.host for each in found] == [host, "fd00::2"]


@pytest.mark.parametrize(
    ("name", "labels", "controller"),
    [
        ("reviews-v1-7d4b9c-x2x5q", {"pod-template-hash": "7d4b9c"}, "reviews-v1"),
        ("db-0", {"controller-revision-hash": "db-5c", "apps.kubernetes.io/pod-index": "0"}, "db"),
        ("log-x2x5q", {"controller-revision-hash": "5c"}, "log"),
        ("load-29-x2x5q", {"job-name": "load-29"}, "load-29"),
        ("report-29373573-x2x5q", {"job-name": "report-29373573"}, "report"),
        ("alone", {}, "alone"),
    ],
)
def test_a_workload_has_the_name_of_what_made_it(name: str, labels: dict[str, str], controller: str) -> None:
    assert controller_of(name, Map(labels)) == controller


def test_a_headless_service_keeps_both_addresses_of_a_pod() -> None:
    service = SERVICE.replace("spec: {", "spec: {clusterIP: None, ")
    both = endpoint_slice(endpoint("10.0.0.1", "a")) + endpoint_slice(endpoint("fd00::1", "a"), family="IPv6")
    assert [each.host for each in backends(service + both + pod("a", "10.0.0.1"))] == ["10.0.0.1", "fd00::1"]
