"""The controller against a cluster in memory: what it writes, what it leaves alone, and what it reports."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from random import Random
from types import SimpleNamespace
from typing import Any, cast
from urllib.parse import parse_qsl

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.control.kubernetes.election import Election
from meshd.control.kubernetes.gateways.controller import GatewayClassCreator, GatewayDeployer
from meshd.control.kubernetes.gateways.plan import DeploymentPlan, deployment_plan
from meshd.control.sources.kubernetes.client import ApiServer
from meshd.net.clients.service import ServiceError
from tests.support.builders.documents import documents
from tests.support.builders.gateway_api import CLASS, PROXY_TEMPLATE, deployed_gateway

SERVICE = "api/v1/namespaces/default/services/web-meshd"
DEPLOYMENT = "apis/apps/v1/namespaces/default/deployments/web-meshd"
ACCOUNT = "api/v1/namespaces/default/serviceaccounts/web-meshd"
GATEWAY = "apis/gateway.networking.k8s.io/v1/namespaces/default/gateways/web"


@attrs.define
class Cluster:
    """Objects by path; lists with selectors, server-side apply and deletion, as an API server does them."""

    objects: dict[str, dict[str, Any]] = attrs.field(factory=dict)
    refuse: dict[str, tuple[int, str]] = attrs.field(factory=dict)
    reads: list[str] = attrs.field(factory=list)
    writes: list[str] = attrs.field(factory=list)

    async def exchange(self, method: str, path: str, value: Any = None, kind: str = "") -> dict[str, Any]:
        await trio.lowlevel.checkpoint()
        for part, (status, message) in self.refuse.items():
            if part in f"{method} {path}":
                body = message if message.startswith("{") else json.dumps({"message": message})
                raise ServiceError("the API server", "refuses", status=status, body=body.encode())
        path, _, query = path.partition("?")
        if method == "GET":
            self.reads.append(path)
            return {"items": [each for each in self._listed(path) if _is_selected(each, dict(parse_qsl(query)))]}
        self.writes.append(f"{method} {path}")
        if method == "DELETE":
            return self.objects.pop(path)
        if method == "PATCH":
            # A server changes the format of some values.
            value = json.loads(json.dumps(value).replace('"100m"', '"0.1"'))
        there = self.objects.get(path, {})
        metadata = {"uid": f"uid-{len(self.writes)}"} | there.get("metadata", {}) | value["metadata"]
        self.objects[path] = {**there, **value, "metadata": metadata}
        return self.objects[path]

    def _listed(self, path: str) -> list[dict[str, Any]]:
        head, _, plural = path.rpartition("/")
        found = [each for at, each in self.objects.items() if at.startswith(head) and at.split("/")[-2] == plural]
        return [{name: field for name, field in each.items() if name not in {"apiVersion", "kind"}} for each in found]


def _is_selected(value: Mapping[str, Any], query: Mapping[str, str]) -> bool:
    label, _, wanted = query.get("labelSelector", "").partition("=")
    field = query.get("fieldSelector", "").removeprefix("metadata.name=")
    metadata = value["metadata"]
    return (not label or metadata.get("labels", {}).get(label) == wanted) and field in {"", metadata["name"]}


@attrs.define
class RunningController:
    """A controller whose resources a test changes."""

    nursery: trio.Nursery
    text: str = deployed_gateway()
    cluster: Cluster = attrs.field(factory=Cluster)
    elected: bool = True
    controller: GatewayDeployer = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.add_gateway("web")
        election = cast("Election", self)
        server = cast("ApiServer", self.cluster)
        self.controller = GatewayDeployer(server, election, self.plan, trio.sleep_forever, Random(1))

    def add_gateway(self, name: str) -> None:
        metadata = {"name": name, "namespace": "default", "uid": f"{name}-uid", "generation": 2}
        self.cluster.objects[GATEWAY.replace("web", name)] = {"metadata": metadata}

    async def run_for(self, seconds: float) -> None:
        """Start the controller, and let time pass."""
        self.nursery.start_soon(self.controller.run)
        await trio.sleep(seconds)

    async def plan(self) -> DeploymentPlan:
        return deployment_plan(documents(CLASS + self.text), PROXY_TEMPLATE)


@pytest.fixture
def harness(nursery: trio.Nursery) -> RunningController:
    return RunningController(nursery)


async def test_the_objects_are_written_once(harness: RunningController, autojump_clock: MockClock) -> None:
    await harness.run_for(200)
    assert harness.cluster.writes == [f"PATCH {each}" for each in (ACCOUNT, SERVICE, DEPLOYMENT)]
    (owner,) = harness.cluster.objects[SERVICE]["metadata"]["ownerReferences"]
    assert (owner["kind"], owner["name"], owner["uid"]) == ("Gateway", "web", "web-uid")


async def test_only_the_elected_control_plane_writes(harness: RunningController, autojump_clock: MockClock) -> None:
    harness.elected = False
    await harness.run_for(100)
    assert not harness.cluster.writes
    harness.elected = True
    await trio.sleep(2)
    assert len(harness.cluster.writes) == 3


async def test_a_control_plane_that_is_not_elected_any_more_stops_writing(
    harness: RunningController, autojump_clock: MockClock
) -> None:
    harness.text = deployed_gateway() + deployed_gateway().replace("name: web", "name: other")
    harness.add_gateway("other")
    exchange = harness.cluster.exchange

    async def lose(method: str, *others: Any) -> dict[str, Any]:
        harness.elected = harness.elected and method != "PATCH"
        return await exchange(method, *others)

    harness.controller.server = cast("ApiServer", SimpleNamespace(exchange=lose))
    await harness.run_for(100)
    assert harness.cluster.writes == [f"PATCH {each}" for each in (ACCOUNT, SERVICE, DEPLOYMENT)]
    harness.controller.server = cast("ApiServer", harness.cluster)
    harness.elected = True
    await trio.sleep(2)
    assert DEPLOYMENT.replace("web", "other") in harness.cluster.objects


async def test_a_cluster_without_gateways_gets_no_requests(
    harness: RunningController, autojump_clock: MockClock
) -> None:
    harness.text = ""
    await harness.run_for(100)
    assert not harness.cluster.reads


async def test_a_gateway_that_is_being_deleted_gets_no_objects(
    harness: RunningController, autojump_clock: MockClock
) -> None:
    """A finalizer can delay the deletion for a long time."""
    harness.cluster.objects[GATEWAY]["metadata"]["deletionTimestamp"] = "2026-01-02T03:04:05Z"
    await harness.run_for(100)
    assert not harness.cluster.writes
    assert len(harness.cluster.reads) <= 30, "six lists in 30 seconds"


async def test_a_namespace_that_is_being_deleted_is_no_fault(
    harness: RunningController, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    cause = {"reason": "NamespaceTerminating", "field": "metadata.namespace"}
    harness.cluster.refuse["PATCH"] = (403, json.dumps({"message": "forbidden", "details": {"causes": [cause]}}))
    await harness.run_for(100)
    assert not harness.controller.faults
    assert not caplog.records


async def test_changed_and_deleted_objects_are_restored(harness: RunningController, autojump_clock: MockClock) -> None:
    await harness.run_for(2)
    del harness.cluster.objects[DEPLOYMENT]
    harness.cluster.objects[SERVICE]["spec"]["type"] = "ClusterIP"
    harness.cluster.objects[ACCOUNT]["secrets"] = [{"name": "of somebody else"}]
    await trio.sleep(40)
    assert harness.cluster.writes[3:] == [f"PATCH {SERVICE}", f"PATCH {DEPLOYMENT}"]


async def test_objects_of_others_do_not_change(harness: RunningController, autojump_clock: MockClock) -> None:
    own = {"metadata": {"name": "web-meshd", "namespace": "default"}}
    harness.cluster.objects |= {ACCOUNT: own, DEPLOYMENT: own}
    await harness.run_for(100)
    assert harness.cluster.writes == [f"PATCH {SERVICE}"], "an account of the operator is used as it is"
    (fault,) = harness.controller.faults.values()
    assert fault.message.startswith("the Deployment default/web-meshd exists, but does not belong to this Gateway")


async def test_gateways_do_not_compete_for_one_name(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    shared = deployed_gateway().replace("labels: {}", "annotations: {gateway.istio.io/service-account: both}")
    override = deployed_gateway().replace("labels: {}", "annotations: {gateway.istio.io/name-override: web-meshd}")
    harness = RunningController(nursery)
    harness.text = shared + shared.replace("name: web", "name: other") + override.replace("name: web,", "name: third,")
    for name in ("other", "third"):
        harness.add_gateway(name)
    await harness.run_for(200)
    assert len(harness.cluster.writes) == len(set(harness.cluster.writes)), "each object is written once"
    assert set(harness.controller.faults) == {("default", "third")}
    assert harness.cluster.objects[SERVICE]["metadata"]["ownerReferences"][0]["name"] == "web"


@pytest.mark.parametrize(
    ("status", "message", "reason", "words"),
    [
        (
            403,
            'User "x" cannot patch resource "deployments" in API group "apps" in the namespace "default"',
            "NoResources",
            "no permission to patch deployments of apps in the namespace default: use the permissions of the Helm chart",
        ),
        (
            403,
            "exceeded quota: small",
            "NoResources",
            "the cluster rejects an object of this Gateway: exceeded quota: small",
        ),
        (422, "spec.x: Invalid value", "Invalid", "spec.x: Invalid value"),
    ],
)
async def test_a_rejected_object_has_a_reason(
    harness: RunningController,
    autojump_clock: MockClock,
    caplog: pytest.LogCaptureFixture,
    status: int,
    message: str,
    reason: str,
    words: str,
) -> None:
    harness.text = deployed_gateway() + deployed_gateway().replace("name: web", "name: other")
    harness.add_gateway("other")
    harness.cluster.refuse[f"PATCH {DEPLOYMENT}"] = (status, message)
    await harness.run_for(100)
    fault = harness.controller.faults["default", "web"]
    assert (fault.reason, words in fault.message) == (reason, True), fault
    assert DEPLOYMENT.replace("web", "other") in harness.cluster.objects, "other Gateways are not affected"
    warnings = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert len(warnings) == 1, "one message for one problem"
    harness.cluster.refuse.clear()
    await trio.sleep(40)
    assert not harness.controller.faults
    assert DEPLOYMENT in harness.cluster.objects


async def test_a_missing_right_for_unused_kinds_does_not_matter(
    harness: RunningController, autojump_clock: MockClock
) -> None:
    harness.cluster.refuse["GET apis/autoscaling"] = (403, "forbidden")
    await harness.run_for(5)
    assert DEPLOYMENT in harness.cluster.objects
    assert not harness.controller.faults


async def test_a_busy_server_gets_few_requests(harness: RunningController, autojump_clock: MockClock) -> None:
    harness.cluster.refuse["PATCH"] = (429, "too many requests")
    asked = []
    exchange = harness.cluster.exchange

    async def counted(method: str, *others: Any) -> dict[str, Any]:
        asked.append(method)
        return await exchange(method, *others)

    harness.controller.server = cast("ApiServer", SimpleNamespace(exchange=counted))
    await harness.run_for(150)
    assert 5 <= asked.count("PATCH") <= 15
    harness.cluster.refuse.clear()
    await trio.sleep(31)
    assert DEPLOYMENT in harness.cluster.objects


async def test_a_conflict_delays_only_one_object(harness: RunningController, autojump_clock: MockClock) -> None:
    harness.cluster.refuse[f"PATCH {SERVICE}"] = (409, "the object has been modified")
    await harness.run_for(1)
    assert DEPLOYMENT in harness.cluster.objects
    harness.cluster.refuse.clear()
    await trio.sleep(3)
    assert SERVICE in harness.cluster.objects


async def test_objects_of_the_earlier_class_are_deleted(harness: RunningController, autojump_clock: MockClock) -> None:
    await harness.run_for(2)
    harness.text = CLASS.replace("name: meshd", "name: other") + deployed_gateway(kind="other")
    await trio.sleep(60)
    assert {each.rpartition("/")[2] for each in harness.cluster.objects} == {"web", "web-other"}


async def test_a_refused_removal_is_tried_again(harness: RunningController, autojump_clock: MockClock) -> None:
    """The cluster has all wanted fields and one more, so only the controller knows that something is left to do."""
    harness.text = deployed_gateway(more="infrastructure: {labels: {team: shop}}")
    await harness.run_for(2)
    harness.cluster.refuse["PATCH"] = (403, "exceeded quota")
    harness.text = deployed_gateway()
    await trio.sleep(40)
    harness.cluster.refuse.clear()
    harness.cluster.writes.clear()
    await trio.sleep(40)
    assert f"PATCH {SERVICE}" in harness.cluster.writes


async def test_a_missing_right_to_delete_is_reported_once(
    harness: RunningController, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    await harness.run_for(2)
    harness.cluster.refuse["DELETE"] = (403, "not permitted")
    harness.text = CLASS.replace("name: meshd", "name: other") + deployed_gateway(kind="other")
    await trio.sleep(100)
    (content,) = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert "not permitted" in content.__dict__["error"]


async def test_the_class_is_created_if_it_does_not_exist(
    nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = Cluster(refuse={"gatewayclasses": (404, "the Gateway API is not installed")})
    creator = GatewayClassCreator(cast("ApiServer", cluster), lambda: bool(cluster.objects))
    nursery.start_soon(creator.run)
    await trio.sleep(100)
    assert not caplog.records
    cluster.refuse.clear()
    await trio.sleep(100)
    assert len(cluster.writes) == 1
    (made,) = cluster.objects.values()
    assert made["spec"] == {"controllerName": "meshd.dev/gateway-controller"}


async def test_the_replicas_of_a_patch_do_not_undo_scaling(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    patch = '{apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {deployment: "spec: {replicas: 2}"}}'
    harness = RunningController(nursery)
    harness.text = (
        deployed_gateway(more='infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: web}}') + patch
    )
    await harness.run_for(100)
    assert harness.cluster.writes.count(f"PATCH {DEPLOYMENT}") == 1
    spec = harness.cluster.objects[DEPLOYMENT]["spec"]
    assert spec["replicas"] == 2
    spec["replicas"] = 5
    await trio.sleep(100)
    assert "replicas" not in harness.cluster.objects[DEPLOYMENT]["spec"], (
        "the applied object leaves the field to others"
    )
    assert harness.cluster.writes.count(f"PATCH {DEPLOYMENT}") == 2
