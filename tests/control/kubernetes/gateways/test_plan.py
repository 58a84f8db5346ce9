"""Which Gateways get their own proxies, and which objects are not needed any more."""

from __future__ import annotations

import pytest

from meshd.control.kubernetes.gateways.objects import AUTOSCALER, DEPLOYMENT
from meshd.control.kubernetes.gateways.plan import (
    DeploymentPlan,
    ExistingObject,
    common_fields,
    deployment_plan,
    unneeded_objects,
)
from tests.support.builders.documents import documents
from tests.support.builders.gateway_api import CLASS, PROXY_TEMPLATE, deployed_gateway

OTHER = CLASS.replace("name: meshd}", "name: istio}").replace("meshd.dev/gateway", "istio.io/gateway")


def plan_of(text: str) -> DeploymentPlan:
    return deployment_plan(documents(CLASS + OTHER + text), PROXY_TEMPLATE)


@pytest.mark.parametrize(
    ("text", "planned", "served"),
    [
        (deployed_gateway(), True, True),
        (deployed_gateway(decided='"False"'), False, False),
        (deployed_gateway(kind="istio"), False, True),
        (deployed_gateway(kind="unknown"), False, False),
        (deployed_gateway(more="addresses: [{type: Hostname, value: my-gateway}]"), False, False),
        (deployed_gateway(labels="istio.io/rev: default"), True, True),
        (deployed_gateway(labels="istio.io/rev: next"), False, False),
        ("", False, False),
    ],
)
def test_who_gets_proxies(text: str, planned: bool, served: bool) -> None:
    plan = plan_of(text)
    assert (bool(plan.gateways), bool(plan.served)) == (planned, served)


def test_proxies_have_a_user_of_their_namespace() -> None:
    namespace = "{apiVersion: v1, kind: Namespace, metadata: {name: default, annotations: {openshift.io/sa.scc.uid-range: 5000/10}}}"
    (plan,) = plan_of(deployed_gateway() + namespace).gateways
    assert "'runAsUser': 5009" in str(plan.objects)


def test_a_long_name_has_a_reason() -> None:
    (plan,) = plan_of(deployed_gateway().replace("name: web", f"name: {'a' * 64}")).gateways
    assert plan.fault is not None
    assert "more than 63 characters" in plan.fault.message


def test_each_gateway_name_has_a_possible_service_name() -> None:
    names = ["a" * 60, "a" * 61, "shop.example", "shop-example"]
    plans = plan_of("".join(deployed_gateway().replace("name: web", f"name: {name}") for name in names)).gateways
    services = [plan.objects[1].name for plan in plans]
    assert all(len(name) <= 63 and "." not in name for name in services)
    assert len(set(services)) == 4
    assert services[3] == "shop-example-meshd"


@pytest.mark.parametrize(("kind", "field"), [("LoadBalancer", "loadBalancerIP"), ("ClusterIP", "clusterIP")])
def test_the_service_has_the_address_of_the_gateway(kind: str, field: str) -> None:
    text = deployed_gateway(more="addresses: [{type: IPAddress, value: 192.0.2.7}]")
    text = text.replace("labels: {}", f"annotations: {{networking.istio.io/service-type: {kind}}}")
    (plan,) = plan_of(text).gateways
    assert plan.objects[1].value["spec"][field] == "192.0.2.7"


def test_a_new_gateway_with_the_name_of_a_deleted_one_changes_the_plan() -> None:
    first, second = (
        plan_of(deployed_gateway().replace("name: web", f"name: web, creationTimestamp: '2026-01-02T03:04:0{second}Z'"))
        for second in (5, 6)
    )
    assert first != second


def test_gateways_of_one_name_in_different_namespaces() -> None:
    plan = plan_of(deployed_gateway() + deployed_gateway().replace("{name: web", "{name: web, namespace: shop"))
    assert [each.name for each in plan.gateways] == [("default", "web"), ("shop", "web")]
    assert {each.namespace for each in plan.gateways[1].objects} == {"shop"}


def test_objects_of_an_earlier_class_or_parameter_are_not_needed() -> None:
    labels = {"gateway.networking.k8s.io/gateway-name": "web"}
    there = [
        ExistingObject(kind, {"metadata": {"name": name, "namespace": space, "labels": labels}})
        for kind, name, space in (
            (DEPLOYMENT, "web-meshd", "default"),
            (DEPLOYMENT, "web-old", "default"),
            (AUTOSCALER, "web-meshd", "default"),
            (DEPLOYMENT, "web-meshd", "shop"),
        )
    ]
    unneeded = unneeded_objects(plan_of(deployed_gateway()), there)
    assert [each.key for each in unneeded] == [
        ("Deployment", "default", "web-old"),
        ("HorizontalPodAutoscaler", "default", "web-meshd"),
    ], "nobody knows the Gateway of the namespace shop, so Kubernetes deletes its objects"
    changed = deployed_gateway(kind="istio")
    assert len(list(unneeded_objects(plan_of(changed), there))) == 3, "another controller serves the Gateway"
    waiting = changed.replace("observedGeneration: 2", "observedGeneration: 1")
    assert not list(unneeded_objects(plan_of(waiting), there)), "the new proxies do not run yet"
    reference = "infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: none}}"
    assert not list(unneeded_objects(plan_of(deployed_gateway(more=reference)), there)), (
        "the wanted objects are unknown"
    )


def test_only_wanted_fields_are_compared() -> None:
    wanted = {"spec": {"ports": [{"port": 80}], "type": "NodePort"}}
    there = {"spec": {"ports": [{"port": 80, "nodePort": 30000}], "type": "NodePort"}, "status": {}}
    assert common_fields(wanted, there) == wanted
    longer = {"spec": {"ports": [{"port": 80}, {"port": 81}], "type": "NodePort"}}
    assert common_fields(wanted, longer) == longer
    assert common_fields(wanted, {}) == {"spec": None}
