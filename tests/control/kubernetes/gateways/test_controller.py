"""The controller against a cluster in memory: what it writes, what it leaves alone, and what it reports."""

from __future__ import annotations

import json
import logging
from random import Random

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.control.kubernetes.gateways.controller import GatewayClassCreator, GatewayDeployer
from meshd.control.kubernetes.gateways.plan import DeploymentPlan, deployment_plan
from tests.support.builders.documents import documents
from tests.support.builders.gateway_api import CLASS, PROXY_TEMPLATE, deployed_gateway
from tests.support.fakes.objects import FakeCluster

SERVICE = "api/v1/namespaces/default/services/web-meshd"
DEPLOYMENT = "apis/apps/v1/namespaces/default/deployments/web-meshd"
ACCOUNT = "api/v1/namespaces/default/serviceaccounts/web-meshd"
GATEWAY = "apis/gateway.networking.k8s.io/v1/namespaces/default/gateways/web"


@attrs.define
class ControlPlane:
    """A control plane with only the controller, whose resources a test changes."""

    nursery: trio.Nursery
    text: str = deployed_gateway()
    cluster: FakeCluster = attrs.field(factory=FakeCluster)
    elected: bool = True
    controller: GatewayDeployer = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.add_gateway("web")
        # A server changes the format of some values.
        self.cluster.admit = lambda value: json.loads(json.dumps(value).replace('"100m"', '"0.1"'))
        self.controller = GatewayDeployer(self.cluster, self, self.plan, trio.sleep_forever, Random(1))

    def add_gateway(self, name: str) -> None:
        self.cluster.put(GATEWAY.replace("web", name), uid=f"{name}-uid", generation=2)

    @property
    def writes(self) -> list[str]:
        return [each for each in self.cluster.served if not each.startswith("GET")]

    async def run_for(self, seconds: float) -> None:
        """Start the controller, and let time pass."""
        self.nursery.start_soon(self.controller.run)
        await trio.sleep(seconds)

    async def plan(self) -> DeploymentPlan:
        return deployment_plan(documents(CLASS + self.text), PROXY_TEMPLATE)


@pytest.fixture
def control(nursery: trio.Nursery) -> ControlPlane:
    return ControlPlane(nursery)


async def test_the_objects_are_written_once(control: ControlPlane, autojump_clock: MockClock) -> None:
    await control.run_for(200)
    assert control.writes == [f"PATCH {each}" for each in (ACCOUNT, SERVICE, DEPLOYMENT)]
    (owner,) = control.cluster.objects[SERVICE]["metadata"]["ownerReferences"]
    assert (owner["kind"], owner["name"], owner["uid"]) == ("Gateway", "web", "web-uid")


async def test_only_the_elected_control_plane_writes(control: ControlPlane, autojump_clock: MockClock) -> None:
    control.elected = False
    await control.run_for(100)
    assert not control.writes
    control.elected = True
    await trio.sleep(2)
    assert len(control.writes) == 3


async def test_a_control_plane_that_is_not_elected_any_more_stops_writing(
    control: ControlPlane, autojump_clock: MockClock
) -> None:
    control.text = deployed_gateway() + deployed_gateway().replace("name: web", "name: other")
    control.add_gateway("other")
    control.cluster.on_request = lambda method, *_: method == "PATCH" and setattr(control, "elected", False)
    await control.run_for(100)
    assert control.writes == [f"PATCH {each}" for each in (ACCOUNT, SERVICE, DEPLOYMENT)]
    control.cluster.on_request = lambda *_: None
    control.elected = True
    await trio.sleep(2)
    assert DEPLOYMENT.replace("web", "other") in control.cluster.objects


async def test_a_cluster_without_gateways_gets_no_requests(control: ControlPlane, autojump_clock: MockClock) -> None:
    control.text = ""
    await control.run_for(100)
    assert not control.cluster.served


async def test_a_gateway_that_is_being_deleted_gets_no_objects(
    control: ControlPlane, autojump_clock: MockClock
) -> None:
    """A finalizer can delay the deletion for a long time."""
    control.cluster.objects[GATEWAY]["metadata"]["deletionTimestamp"] = "2026-01-02T03:04:05Z"
    await control.run_for(100)
    assert not control.writes
    assert len(control.cluster.served) <= 30, "six lists in 30 seconds"


async def test_a_namespace_that_is_being_deleted_is_no_fault(
    control: ControlPlane, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    cause = {"reason": "NamespaceTerminating", "field": "metadata.namespace"}
    control.cluster.refuse["PATCH"] = (403, {"message": "forbidden", "details": {"causes": [cause]}})
    await control.run_for(100)
    assert not control.controller.faults
    assert not caplog.records


async def test_changed_and_deleted_objects_are_restored(control: ControlPlane, autojump_clock: MockClock) -> None:
    await control.run_for(2)
    del control.cluster.objects[DEPLOYMENT]
    control.cluster.objects[SERVICE]["spec"]["type"] = "ClusterIP"
    control.cluster.objects[ACCOUNT]["secrets"] = [{"name": "of somebody else"}]
    await trio.sleep(40)
    assert control.writes[3:] == [f"PATCH {SERVICE}", f"PATCH {DEPLOYMENT}"]


async def test_objects_of_others_do_not_change(control: ControlPlane, autojump_clock: MockClock) -> None:
    own = {"metadata": {"name": "web-meshd", "namespace": "default"}}
    control.cluster.objects |= {ACCOUNT: own, DEPLOYMENT: own}
    await control.run_for(100)
    assert control.writes == [f"PATCH {SERVICE}"], "an account of the operator is used as it is"
    (fault,) = control.controller.faults.values()
    assert fault.message.startswith("the Deployment default/web-meshd exists, but does not belong to this Gateway")


async def test_gateways_do_not_compete_for_one_name(control: ControlPlane, autojump_clock: MockClock) -> None:
    shared = deployed_gateway().replace("labels: {}", "annotations: {gateway.istio.io/service-account: both}")
    override = deployed_gateway().replace("labels: {}", "annotations: {gateway.istio.io/name-override: web-meshd}")
    control.text = shared + shared.replace("name: web", "name: other") + override.replace("name: web,", "name: third,")
    for name in ("other", "third"):
        control.add_gateway(name)
    await control.run_for(200)
    assert len(control.writes) == len(set(control.writes)), "each object is written once"
    assert set(control.controller.faults) == {("default", "third")}
    assert control.cluster.objects[SERVICE]["metadata"]["ownerReferences"][0]["name"] == "web"


@pytest.mark.fast_sample(1)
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
    control: ControlPlane,
    autojump_clock: MockClock,
    caplog: pytest.LogCaptureFixture,
    status: int,
    message: str,
    reason: str,
    words: str,
) -> None:
    control.text = deployed_gateway() + deployed_gateway().replace("name: web", "name: other")
    control.add_gateway("other")
    control.cluster.refuse[f"PATCH {DEPLOYMENT}"] = (status, {"message": message})
    await control.run_for(100)
    fault = control.controller.faults["default", "web"]
    assert (fault.reason, words in fault.message) == (reason, True), fault
    assert DEPLOYMENT.replace("web", "other") in control.cluster.objects, "other Gateways are not affected"
    warnings = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert len(warnings) == 1, "one message for one problem"
    control.cluster.refuse.clear()
    await trio.sleep(40)
    assert not control.controller.faults
    assert DEPLOYMENT in control.cluster.objects


async def test_a_missing_right_for_unused_kinds_does_not_matter(
    control: ControlPlane, autojump_clock: MockClock
) -> None:
    control.cluster.refuse["GET apis/autoscaling"] = (403, {"message": "forbidden"})
    await control.run_for(5)
    assert DEPLOYMENT in control.cluster.objects
    assert not control.controller.faults


async def test_a_busy_server_gets_few_requests(control: ControlPlane, autojump_clock: MockClock) -> None:
    control.cluster.refuse["PATCH"] = (429, {"message": "too many requests"})
    asked = []
    control.cluster.on_request = lambda method, *_: asked.append(method)
    await control.run_for(150)
    assert 5 <= asked.count("PATCH") <= 15
    control.cluster.refuse.clear()
    await trio.sleep(31)
    assert DEPLOYMENT in control.cluster.objects


async def test_a_conflict_delays_only_one_object(control: ControlPlane, autojump_clock: MockClock) -> None:
    control.cluster.refuse[f"PATCH {SERVICE}"] = (409, {"message": "the object has been modified"})
    await control.run_for(1)
    assert DEPLOYMENT in control.cluster.objects
    control.cluster.refuse.clear()
    await trio.sleep(3)
    assert SERVICE in control.cluster.objects


async def test_objects_of_the_earlier_class_are_deleted(control: ControlPlane, autojump_clock: MockClock) -> None:
    await control.run_for(2)
    control.text = CLASS.replace("name: meshd", "name: other") + deployed_gateway(kind="other")
    await trio.sleep(60)
    assert {each.rpartition("/")[2] for each in control.cluster.objects} == {"web", "web-other"}


async def test_a_refused_removal_is_tried_again(control: ControlPlane, autojump_clock: MockClock) -> None:
    """The cluster has all wanted fields and one more, so only the controller knows that something is left to do."""
    control.text = deployed_gateway(more="infrastructure: {labels: {team: shop}}")
    await control.run_for(2)
    control.cluster.refuse["PATCH"] = (403, {"message": "exceeded quota"})
    control.text = deployed_gateway()
    await trio.sleep(40)
    control.cluster.refuse.clear()
    control.cluster.served.clear()
    await trio.sleep(40)
    assert f"PATCH {SERVICE}" in control.writes


async def test_a_missing_right_to_delete_is_reported_once(
    control: ControlPlane, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    await control.run_for(2)
    control.cluster.refuse["DELETE"] = (403, {"message": "not permitted"})
    control.text = CLASS.replace("name: meshd", "name: other") + deployed_gateway(kind="other")
    await trio.sleep(100)
    (content,) = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert "not permitted" in content.__dict__["error"]


async def test_the_class_is_created_if_it_does_not_exist(
    nursery: trio.Nursery, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = FakeCluster()
    cluster.refuse["gatewayclasses"] = (404, {"message": "the Gateway API is not installed"})
    creator = GatewayClassCreator(cluster, lambda: bool(cluster.objects))
    nursery.start_soon(creator.run)
    await trio.sleep(100)
    assert not caplog.records
    cluster.refuse.clear()
    await trio.sleep(100)
    assert len(cluster.writes) == 1
    (made,) = cluster.objects.values()
    assert made["spec"] == {"controllerName": "meshd.dev/gateway-controller"}


async def test_the_replicas_of_a_patch_do_not_undo_scaling(control: ControlPlane, autojump_clock: MockClock) -> None:
    patch = '{apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {deployment: "spec: {replicas: 2}"}}'
    control.text = (
        deployed_gateway(more='infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: web}}') + patch
    )
    await control.run_for(100)
    assert control.writes.count(f"PATCH {DEPLOYMENT}") == 1
    spec = control.cluster.objects[DEPLOYMENT]["spec"]
    assert spec["replicas"] == 2
    spec["replicas"] = 5
    await trio.sleep(100)
    assert "replicas" not in control.cluster.objects[DEPLOYMENT]["spec"], (
        "the applied object leaves the field to others"
    )
    assert control.writes.count(f"PATCH {DEPLOYMENT}") == 2
