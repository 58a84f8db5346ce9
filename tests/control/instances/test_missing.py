"""A controller that cannot create its pods is not healthy. The statuses are those of Kubernetes 1.34."""

import pytest
import trio

from meshd.config.model.hosts import service_host
from meshd.config.model.mesh import Mesh
from meshd.control.graph.builder import CallReports
from meshd.control.health.instances import check_instances
from meshd.control.instances.missing import CREATION_TIME, gets_proxy
from meshd.control.instances.summary import summarize
from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.control.sources.kubernetes.shortages import find_shortage
from tests.support.builders.control_parts import make_nodes
from tests.support.builders.documents import documents
from tests.support.builders.instances import inventory_of
from tests.support.builders.resources import app_service
from tests.support.fakes.kubernetes import make_source

SHOP = service_host("shop", "default")
QUOTA = 'pods "shop-0" is forbidden: exceeded quota: pods'
FAILS = {"conditions": [{"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": QUOTA}]}
NO_REPLICA_SET = {"conditions": [{"type": "Progressing", "status": "False", "reason": "ReplicaSetCreateError"}]}
INJECTED = {"sidecar.istio.io/inject": "true"}


def controller(status, labels=INJECTED, pod=None, **spec):
    pod = {"containers": [{"name": "app"}]} | (pod or {})
    template = {"metadata": {"labels": {"app": "shop", **labels}}, "spec": pod}
    return {"spec": {"replicas": 3, "template": template, **spec}, "status": status}


def shortage_of(kind, value, **metadata):
    return find_shortage(kind, "", {"metadata": {"name": "shop", "namespace": "default", **metadata}, **value})


def counts(existing, available, updated=0):
    return {"replicas": existing, "availableReplicas": available, "updatedReplicas": updated}


@pytest.mark.parametrize(
    ("kind", "status", "spec", "missing"),
    [
        pytest.param("Deployment", FAILS, {}, 3, id="no pod"),
        pytest.param("Deployment", FAILS | counts(2, 1, 2), {}, 1, id="too few pods"),
        pytest.param("Deployment", NO_REPLICA_SET, {}, 3, id="no ReplicaSet"),
        pytest.param("Deployment", FAILS | counts(3, 3), {}, 0, id="an update cannot begin"),
        pytest.param("Deployment", FAILS | counts(3, 2, 1), {}, None, id="an update goes on under a quota"),
        pytest.param("Deployment", FAILS, {"replicas": 0}, None, id="scaled to zero"),
        pytest.param("Deployment", {}, {"strategy": {"type": "Recreate"}}, None, id="old pods still stop"),
        pytest.param("ReplicaSet", FAILS, {}, 3, id="a ReplicaSet alone"),
        pytest.param("StatefulSet", counts(1, 1), {}, 2, id="the next pod is due"),
        pytest.param("StatefulSet", counts(1, 0), {}, None, id="the first pod starts"),
        pytest.param("StatefulSet", counts(1, 0), {"podManagementPolicy": "Parallel"}, 2, id="all pods are due"),
        pytest.param("StatefulSet", counts(3, 3), {}, None, id="complete"),
        pytest.param("DaemonSet", {"desiredNumberScheduled": 2, "currentNumberScheduled": 1}, {}, 1, id="a node"),
        pytest.param("DaemonSet", {"desiredNumberScheduled": 0}, {}, None, id="no node matches"),
    ],
)
def test_which_pods_are_missing(kind, status, spec, missing):
    shortage = shortage_of(kind, controller(status, **spec))
    assert (None if shortage is None else shortage.missing) == missing


@pytest.mark.parametrize(
    "metadata",
    [{"deletionTimestamp": "2027-01-05T16:51:00Z"}, {"ownerReferences": [{"kind": "Deployment", "controller": True}]}],
)
def test_a_replica_set_that_is_deleted_or_has_a_deployment_does_not_count(metadata):
    assert shortage_of("ReplicaSet", controller(FAILS), **metadata) is None


@pytest.mark.parametrize(
    ("labels", "pod", "namespace", "is_in_mesh"),
    [
        ({}, {}, {}, False),
        ({}, {}, {"istio-injection": "enabled"}, True),
        ({"sidecar.istio.io/inject": "false"}, {}, {"istio-injection": "enabled"}, False),
        ({}, {"hostNetwork": True}, {"istio-injection": "enabled"}, False),
        ({}, {"containers": [{"name": "istio-proxy"}]}, {}, True),
    ],
)
def test_only_pods_that_would_have_a_proxy_are_judged(labels, pod, namespace, is_in_mesh):
    assert gets_proxy(shortage_of("Deployment", controller(FAILS, labels, pod)), namespace, None) is is_in_mesh


async def start(nursery):
    details, mesh = ClusterDetails(), Mesh.of(documents(app_service("shop", "{name: http, port: 80}")))
    source = await make_source(nursery, details=details)
    await source.start()
    nodes = make_nodes(trio.current_time)
    return source, inventory_of(nodes, CallReports(), trio.current_time, mesh=lambda: mesh, clusters=details)


async def lines_after(seconds, inventory):
    for _ in range(int(seconds / 10)):
        await trio.sleep(10)
        inventory.all()
    return [(line.state, line.text, *line.details) for line in check_instances(inventory, {}, ())]


async def test_missing_pods_fail_after_their_controller_has_stalled(nursery, autojump_clock):
    source, inventory = await start(nursery)
    source.server.put("Deployment", "shop", **controller(FAILS))
    early = (
        "ok",
        "shop: 3 of 3 instances are not ready",
        f"Deployment shop: it has not yet created 3 of 3 pods: {QUOTA}",
    )
    assert await lines_after(CREATION_TIME - 10, inventory) == [early]
    source.server.put("Deployment", "shop", **controller(FAILS | counts(1, 1, 1)))
    assert (await lines_after(CREATION_TIME - 10, inventory))[0][0] == "ok"
    ((state, _, detail),) = await lines_after(30, inventory)
    assert (state, detail) == ("warning", f"Deployment shop: it cannot create 2 of 3 pods: {QUOTA}")
    assert summarize(SHOP, inventory.of(SHOP)).text == "no instance works"
    assert inventory.with_crashed(SHOP) == ()
    source.server.put("Deployment", "shop", **controller(counts(3, 3, 3)))
    assert await lines_after(10, inventory) == []


async def test_a_role_of_an_earlier_release_causes_a_note_and_no_alarm(nursery, autojump_clock):
    source, inventory = await start(nursery)
    source.server.refuse["statefulsets"] = 403
    source.server.end_watches("statefulsets")
    ((state, text, detail),) = await lines_after(60, inventory)
    assert (state, detail, source.sets[-1].findings) == ("ok", "statefulsets.apps", ())
    assert text.startswith("missing pods are not reported")
    source.server.refuse.clear()
    assert await lines_after(30, inventory) == []
