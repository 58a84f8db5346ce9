"""Whether a Gateway gets its own proxies, and its conditions until they serve it."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.config.model.gateway_api.own_proxies import (
    DeploymentFault,
    GatewayDeployments,
    proxies_of_single_gateways,
    with_istio_class,
)
from meshd.config.model.gateway_api.status.conditions import ResourceStatus
from meshd.config.model.gateway_api.status.evaluation import resource_statuses
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from tests.support.builders.documents import documents
from tests.support.builders.gateway_api import CLASS, condition_texts
from tests.support.builders.resources import resource

KEY = frozenset({("default", "web")})
OWN = 'conditions: [{type: meshd.dev/OwnProxies, status: "True"}]'
OTHERS = 'conditions: [{type: meshd.dev/OwnProxies, status: "False", reason: NotDeployed}]'
DISABLED = OTHERS.replace("NotDeployed", "Disabled")
MANUAL = "addresses: [{type: Hostname, value: mine}]"
SERVED = 'conditions: [{type: Programmed, status: "True", message: a gateway serves it}]'
WAS_SHARED = SERVED.replace("]", ', {type: meshd.dev/OwnProxies, status: "False", reason: SharedGateway}]')
BY_ISTIO = 'conditions: [{type: Programmed, status: "True", message: Resource programmed}]'


def gateway(status: str = "", annotations: str = "", more: str = "") -> str:
    spec = f"{{gatewayClassName: meshd, listeners: [{{name: http, port: 80, protocol: HTTP}}], {more}}}"
    metadata = f"generation: 3, annotations: {{{annotations}}}"
    return resource(
        "Gateway", "web", spec, api="gateway.networking.k8s.io/v1", metadata=metadata, status=f"{{{status}}}"
    )


def service(kind: str = "LoadBalancer", status: str = "") -> str:
    return resource(
        "Service", "web-meshd", f"{{type: {kind}, clusterIP: 10.0.0.7, ports: [{{port: 80}}]}}", status=f"{{{status}}}"
    )


def stands(text: str, known: GatewayDeployments, serving: Any = ()) -> ResourceStatus:
    found = documents(CLASS + text)
    made = resource_statuses(found, Mesh.of(found), dict(serving), known)
    return next(each for each in made if each.document.kind == "Gateway")


@pytest.mark.parametrize(
    ("text", "known", "decided"),
    [
        (gateway(), GatewayDeployments(enabled=True), "True Deployed"),
        (gateway(BY_ISTIO), GatewayDeployments(enabled=True), "True Deployed"),
        (gateway(SERVED), GatewayDeployments(enabled=True), "False NotDeployed"),
        (gateway(), GatewayDeployments(enabled=True, others=KEY), "False NotDeployed"),
        (gateway(OWN), GatewayDeployments(enabled=True, others=KEY), "True Deployed"),
        (gateway(OTHERS), GatewayDeployments(enabled=True), "False NotDeployed"),
        (gateway(more=MANUAL), GatewayDeployments(enabled=True), None),
        (gateway(OWN, more=MANUAL), GatewayDeployments(enabled=True), "False OtherAddresses"),
        (gateway(DISABLED), GatewayDeployments(enabled=True), "True Deployed"),
        (gateway(), GatewayDeployments(), None),
        (gateway(OWN), GatewayDeployments(managed=KEY), "True Deployed"),
        (gateway(OWN), GatewayDeployments(), "False Disabled"),
        (gateway(OWN, 'meshd.dev/shared-gateway: "true"'), GatewayDeployments(enabled=True), "False SharedGateway"),
        (gateway(WAS_SHARED), GatewayDeployments(enabled=True), "True Deployed"),
    ],
)
def test_the_decision(text: str, known: GatewayDeployments, decided: str | None) -> None:
    assert condition_texts(stands(text, known).conditions).get("meshd.dev/OwnProxies") == decided


def test_a_gateway_that_worked_without_its_class_does_not_change() -> None:
    def decided(of_gateway: str, of_class: str, serving: Any) -> str:
        made = "creationTimestamp: '2026-01-01T{}:00Z', "
        text = CLASS.replace("{name: meshd", f"{{{made.format(of_class)}name: meshd")
        text += gateway().replace("{name: web", f"{{{made.format(of_gateway)}name: web")
        found = documents(text)
        statuses = resource_statuses(found, Mesh.of(found), dict(serving), GatewayDeployments(enabled=True))
        return condition_texts(statuses[1].conditions)["meshd.dev/OwnProxies"]

    shared = {("default", "web"): ("10.0.0.1",)}
    assert decided("10:00", "12:00", shared) == "False NotDeployed"
    assert decided("10:00", "12:00", {}) == "True Deployed"
    assert decided("12:00", "12:01", shared) == "True Deployed"
    assert decided("12:00", "10:00", shared) == "True Deployed"


def test_from_the_first_object_to_a_served_gateway() -> None:
    starting, running = GatewayDeployments(enabled=True), GatewayDeployments(enabled=True, managed=KEY)
    address = "loadBalancer: {ingress: [{ip: 192.0.2.7}]}"
    for text, known, programmed, addresses in (
        (gateway(), starting, "False AddressNotAssigned", ()),
        (gateway(OWN) + service(), running, "False AddressNotAssigned", ()),
        (gateway(OWN) + service(status=address), starting, "False Pending", ("192.0.2.7",)),
        (gateway(OWN) + service(status=address), running, "True Programmed", ("192.0.2.7",)),
        (gateway(OWN) + service("ClusterIP"), running, "True Programmed", ("web-meshd.default.svc.cluster.local",)),
        (
            gateway(OWN, "networking.istio.io/address-type: IPAddress") + service("ClusterIP"),
            running,
            "True Programmed",
            ("10.0.0.7",),
        ),
        (
            gateway(OWN, more="addresses: [{type: IPAddress, value: 10.0.0.7}]") + service("ClusterIP"),
            running,
            "True Programmed",
            ("10.0.0.7",),
        ),
    ):
        found = stands(text, known, {("default", "web"): ("10.9.9.9",)}.items())
        assert (condition_texts(found.conditions)["Programmed"], found.addresses) == (programmed, addresses)


@pytest.mark.parametrize(
    ("addresses", "accepted", "programmed"),
    [
        ("{type: Hostname, value: web-meshd}", "True Accepted", "True Programmed"),
        ("{type: Hostname, value: web-meshd.default.svc.cluster.local}", "True Accepted", "True Programmed"),
        ("{type: Hostname, value: web-meshd}, {type: Hostname, value: none}", "True Accepted", "False AddressNotUsable"),
        ("{type: Hostname, value: web-meshd}, {type: example.com/own, value: x}", "False UnsupportedAddress", "True Programmed"),
        ("{value: 192.0.2.1}, {value: 192.0.2.2}", "False UnsupportedAddress", "True Programmed"),
    ],
)  # fmt: skip
def test_addresses_of_existing_gateways(addresses: str, accepted: str, programmed: str) -> None:
    text = gateway(more=f"addresses: [{addresses}]") + service()
    serving = {("default", "web"): ("10.0.0.1",)}
    found = condition_texts(stands(text, GatewayDeployments(enabled=True), serving).conditions)
    assert (found["Accepted"], found["Programmed"]) == (accepted, programmed)


def test_faults_are_reported() -> None:
    for fault, condition in (
        (DeploymentFault("NoResources", "exceeded quota"), ("Programmed", "False NoResources")),
        (DeploymentFault("InvalidParameters", "not YAML"), ("Accepted", "False InvalidParameters")),
    ):
        known = GatewayDeployments(enabled=True, faults={("default", "web"): fault})
        found = stands(gateway(OWN), known).conditions
        assert condition_texts(found)[condition[0]] == condition[1]
        assert fault.message in {each.message for each in found}
    text = gateway(OWN) + service(status="loadBalancer: {ingress: [{ip: 192.0.2.7}]}")
    known = GatewayDeployments(
        enabled=True, managed=KEY, faults={("default", "web"): DeploymentFault("NoResources", "exceeded quota")}
    )
    found = stands(text, known).conditions
    assert condition_texts(found)["Programmed"] == "True Programmed", "the proxies still run"
    assert "exceeded quota" in next(each.message for each in found if each.type == "Programmed")


def test_proxies_that_serve_one_gateway() -> None:
    named = ("gateway.networking.k8s.io/gateway-name", "web")
    managed = ("gateway.istio.io/managed", "meshd.dev-gateway-controller")
    by_class = "gateway.networking.k8s.io/gateway-class-name"

    def found(*labels: tuple[str, str], namespace: str = "default") -> tuple[bool, bool]:
        own, others = proxies_of_single_gateways(
            documents(gateway()), [ProxyAttributes("gateway", namespace, labels=labels)]
        )
        return bool(own), bool(others)

    assert found(named, managed, (by_class, "meshd")) == (True, False)
    assert found(named, managed, (by_class, "earlier")) == (False, False)
    assert found(named) == (False, True)
    assert found(named, namespace="shop") == (False, False)
    assert found(("istio", "ingressgateway")) == (False, False)


def test_the_class_istio_gets_proxies_only_without_istio():
    def decisions(more):
        found = with_istio_class(documents(gateway(SERVED).replace("Name: meshd", "Name: istio") + more))
        statuses = resource_statuses(found, Mesh.of(found), {}, GatewayDeployments(enabled=True))
        return [condition_texts(each.conditions)["meshd.dev/OwnProxies"] for each in statuses]

    assert decisions("") == ["True Deployed"]
    assert not decisions(resource("Pod", "istiod", {}, api="v1", labels={"app": "istiod"}))
    assert not decisions(resource("GatewayClass", "istio", {"controllerName": "istio.io/gateway-controller"}))
