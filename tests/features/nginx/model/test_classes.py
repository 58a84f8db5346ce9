"""The controller, the ConfigMap and the gateway of each class."""

from __future__ import annotations

import json

import pytest

from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.mesh.nginx import config_map, ingress

LIST = {"whitelist-source-range": "10.0.0.0/8"}
OLD_CLASS = '"annotations": {"kubernetes.io/ingress.class": "%s"'


def setting(**fields) -> str:
    return config_map({"mesh": json.dumps({"ingressNginx": fields})}, "istio", "istio-system")


def labels(instance: str) -> dict[str, str]:
    return {"app.kubernetes.io/name": "ingress-nginx", "app.kubernetes.io/instance": instance}


def ingress_class(name: str, **metadata) -> str:
    return resource("IngressClass", name, {"controller": f"k8s.io/{name}"}, **metadata)


@pytest.mark.slow
async def test_two_controllers_are_two_gateways(mesh) -> None:
    mesh.service("web")
    public, internal = mesh.gateway(), mesh.gateway("inside", labels={"istio": "ingressgateway-internal"})
    await mesh.apply(
        setting(otherControllers=[{"className": "internal"}]),
        ingress_class("nginx", labels=labels("a")) + config_map({}, "a", labels=labels("a")),
        ingress_class("internal", labels=labels("b")) + config_map({"block-user-agents": "b"}, "b", labels=labels("b")),
        ingress(),
        ingress(name="admin", host="admin.test", ingressClassName="internal").replace(
            '"annotations": {', OLD_CLASS % "nginx"
        ),
    )
    for gateway, host, agent, status in (
        (public, "a", "b", 200),
        (public, "admin", "a", 404),
        (internal, "a", "a", 404),
        (internal, "admin", "a", 200),
        (internal, "admin", "b", 403),
    ):
        assert (await gateway.call(f"GET http://{host}.test/", headers={"user-agent": agent})).status == status


def test_the_choice_of_the_class() -> None:
    def is_served(*texts: str) -> bool:
        return bool(Mesh.of(documents("".join(texts))).nginx.unsupported)

    without = ingress().replace('"ingressClassName": "nginx", ', "")
    stored = without.replace('"annotations"', '"creationTimestamp": "2026-01-01T00:00:00Z", "annotations"')
    default = ingress_class("nginx", annotations={"ingressclass.kubernetes.io/is-default-class": "true"})
    assert is_served(setting(), without.replace('"annotations": {', OLD_CLASS % "nginx"))
    assert is_served(setting(), default, without)
    assert is_served(setting(watchIngressWithoutClass=True), stored)
    assert not is_served(setting(), without)
    assert not is_served(setting(), default, stored)


@pytest.mark.parametrize(
    ("fields", "maps", "allowed"),
    [
        ({}, config_map(LIST) + config_map({}, "internal-ingress-nginx-controller"), None),
        (
            {"className": "public"},
            config_map(LIST, "ingress-nginx-public-controller") + config_map({}),
            ("10.0.0.0/8",),
        ),
        ({"configMap": "edge/own"}, config_map(LIST, "own", "edge") + config_map({}), ("10.0.0.0/8",)),
        ({"configMap": "edge/deleted"}, config_map({}), None),
        ({}, config_map(LIST, namespace="tenant"), ()),
    ],
    ids=["ambiguous", "by its name", "by the setting", "missing", "of a tenant"],
)
def test_the_choice_of_the_configmap(fields, maps: str, allowed) -> None:
    """``allowed`` is None for a closed Ingress."""
    mesh = Mesh.of(documents(setting(**fields) + maps + ingress(ingressClassName=fields.get("className", "nginx"))))
    closed = any(part.protects for part in mesh.nginx.unsupported["default", "web"])
    assert (None if closed else mesh.virtual_services[0].http_additions[0].filters[-1].allowed) == allowed


def balancer(name: str, namespace: str, annotations: dict[str, str], selector: dict[str, str]) -> str:
    spec = {"type": "LoadBalancer", "selector": selector, "ports": [{"port": 80}]}
    return resource("Service", name, spec, namespace=namespace, annotations=annotations)


AZURE = {"service.beta.kubernetes.io/azure-load-balancer-internal": "true"}
GOOGLE = {"networking.gke.io/load-balancer-type": "Internal"}
PUBLIC = {"service.beta.kubernetes.io/aws-load-balancer-internal": "false"}


@pytest.mark.parametrize(
    ("controller", "gateway", "protects"),
    [(AZURE, {}, [True]), (GOOGLE, None, [False]), (GOOGLE, AZURE, []), (PUBLIC, {}, [])],
)
def test_a_public_gateway_does_not_serve_the_class_of_an_internal_load_balancer(controller, gateway, protects) -> None:
    text = setting() + ingress() + balancer("ingress-nginx-controller", "ingress-nginx", controller, {"app": "nginx"})
    text += "" if gateway is None else balancer("meshd-gateway", "meshd-system", gateway, {"istio": "ingressgateway"})
    assert [each.protects for each in Mesh.of(documents(text)).nginx.unsupported["default", "web"]] == protects
