"""The API server believes the control plane's webhooks, and pods that were there before them are made anew."""

from __future__ import annotations

import base64
from typing import Any

import pytest

from meshd.control.kubernetes.admission.ca_bundle import UninjectedPods, WebhookCaBundleUpdater
from tests.support.fakes.objects import FakeCluster

WEBHOOKS = "apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/meshd"
PODS = "api/v1/namespaces/meshd-system/pods"


@pytest.fixture
def cluster() -> FakeCluster:
    cluster = FakeCluster()
    cluster.put(WEBHOOKS, {"webhooks": [{}]}, creationTimestamp="2026-01-01T12:00:00Z")
    return cluster


def add_gateway(cluster: FakeCluster, name: str, image: str = "auto", **metadata: Any) -> None:
    usual = {"creationTimestamp": "2026-01-01T11:59:59Z", "ownerReferences": [{"kind": "ReplicaSet"}]}
    pod = {"spec": {"containers": [{"name": "istio-proxy", "image": image}]}}
    cluster.put(f"{PODS}/{name}", pod, labels={"sidecar.istio.io/inject": "true"}, **usual | metadata)


def bundles(cluster: FakeCluster) -> WebhookCaBundleUpdater:
    return WebhookCaBundleUpdater(cluster, "meshd", lambda: "root", UninjectedPods(cluster, "meshd-system"))


async def test_pods_older_than_the_webhook_are_made_anew(cluster: FakeCluster) -> None:
    add_gateway(cluster, "waits")
    add_gateway(cluster, "missed", creationTimestamp="2026-01-01T12:00:05Z")
    add_gateway(cluster, "younger", creationTimestamp="2026-01-01T12:00:06Z")
    add_gateway(cluster, "filled", image="meshd:1")
    add_gateway(cluster, "goes", deletionTimestamp="2026-01-01T12:00:00Z")
    add_gateway(cluster, "alone", ownerReferences=[])
    await bundles(cluster).refresh()
    assert cluster.objects[WEBHOOKS]["webhooks"][0]["clientConfig"]["caBundle"] == base64.b64encode(b"root").decode()
    deletions = sorted(each for each in cluster.served if "DELETE" in each)
    assert deletions == [f"DELETE {PODS}/missed", f"DELETE {PODS}/waits"]


async def test_control_planes_with_the_same_roots_do_not_overwrite_each_other(cluster: FakeCluster) -> None:
    for roots, written in (("a\n", "a\n"), ("a\nb\n", "a\nb\n"), ("b\na\n", "a\nb\n"), ("b\n", "b\n")):
        updater = bundles(cluster)
        updater.roots = roots.format
        await updater.refresh()
        assert (
            base64.b64decode(cluster.objects[WEBHOOKS]["webhooks"][0]["clientConfig"]["caBundle"]).decode() == written
        )


async def test_without_the_right_to_it_this_is_said_once(
    cluster: FakeCluster, caplog: pytest.LogCaptureFixture
) -> None:
    add_gateway(cluster, "waits")
    cluster.refuse[PODS] = (403, {})
    looking = bundles(cluster)
    await looking.refresh()
    await looking.refresh()
    assert [each.getMessage() for each in caplog.records if each.levelname == "WARNING"] == [
        "pods without a proxy cannot be recreated"
    ]
