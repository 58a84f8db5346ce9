"""Which Ingresses get which addresses."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshd.config.kinds.mesh.config import IngressNginx, IngressNginxController, MeshConfig
from meshd.config.model.routing.ingress_status import ingress_statuses
from tests.support.builders.documents import documents
from tests.support.builders.resources import manifest

GATEWAY = {"istio": "ingressgateway", "app": "door"}


def service(namespace: str, name: str, address: str, **spec: Any) -> dict[str, Any]:
    status = {"loadBalancer": {"ingress": [{"ip": address}] if address else []}}
    return manifest("Service", name, {"ports": [{"port": 80}], **spec}, namespace=namespace) | {"status": status}


def pod(namespace: str, labels: dict[str, str] = GATEWAY) -> dict[str, Any]:
    status = {"phase": "Running"}
    return manifest("Pod", "one", {"nodeName": "worker"}, namespace=namespace, labels=labels) | {"status": status}


INGRESSES = (
    manifest("IngressClass", "istio", {"controller": "istio.io/ingress-controller"}),
    manifest("IngressClass", "nginx", {"controller": "k8s.io/ingress-nginx"}),
    manifest("Ingress", "ours", {"ingressClassName": "istio"}),
    manifest("Ingress", "other", {"ingressClassName": "nginx"}),
    manifest("Ingress", "none", {}),
    manifest("Ingress", "next", {"ingressClassName": "istio"}, labels={"istio.io/rev": "next"}),
)
CHART = service("meshd-system", "meshd-gateway", "192.0.2.1", selector=GATEWAY)
TEAM = service("shop", "door", "192.0.2.9", selector=GATEWAY)


def written(*others: dict[str, Any], config: MeshConfig = MeshConfig()) -> dict[str, Any]:
    found = documents("\n---\n".join(map(json.dumps, (*INGRESSES, *others))))
    statuses = ingress_statuses(found, config, "meshd-system", "default")
    return {each.document.name: each.written({}, "")["loadBalancer"].get("ingress", []) for each in statuses}


@pytest.mark.parametrize(
    ("others", "addresses"),
    [
        ([CHART], ["192.0.2.1"]),
        ([CHART, TEAM, pod("shop")], ["192.0.2.1"]),
        ([TEAM, pod("shop")], ["192.0.2.9"]),
        ([service("meshd-system", "door", "192.0.2.2", selector={"app": "door"}), pod("meshd-system")], ["192.0.2.2"]),
        ([CHART, service("istio-system", "istio-ingressgateway", "192.0.2.3")], ["192.0.2.3"]),
        ([service("meshd-system", "door", "", selector=GATEWAY, externalIPs=["192.0.2.4"])], ["192.0.2.4"]),
        ([service("meshd-system", "door", "", selector=GATEWAY)], []),
        ([{**CHART, "status": {"loadBalancer": {"ingress": [{"ports": [{"port": 80}]}]}}}], []),
    ],
)
def test_the_addresses_of_the_service(others: list[dict[str, Any]], addresses: list[str]) -> None:
    assert written(*others) == {"ours": [{"ip": each} for each in addresses]}


def test_a_name_is_a_hostname() -> None:
    alias = service("istio-system", "istio-ingressgateway", "", type="ExternalName", externalName="lb.example.com.")
    assert written(alias) == {"ours": [{"hostname": "lb.example.com"}]}


def test_without_a_service_name_the_nodes_count() -> None:
    addresses = [{"type": "InternalIP", "address": "10.0.0.1"}, {"type": "ExternalIP", "address": "192.0.2.5"}]
    node = manifest("Node", "worker") | {"status": {"addresses": addresses}}
    found = written(CHART, node, pod("meshd-system"), config=MeshConfig(ingressService=""))
    assert found == {"ours": [{"ip": "192.0.2.5"}]}


def test_nothing_is_written_without_a_gateway_or_beside_istio() -> None:
    assert written(TEAM) == {}
    assert written(CHART, pod("istio-system", {"app": "istiod"})) == {}


def test_the_class_of_ingress_nginx_gets_a_status_when_that_controller_is_gone() -> None:
    config = MeshConfig(ingressNginx=IngressNginx())
    controller = pod("ingress-nginx", {"app.kubernetes.io/name": "ingress-nginx"})
    assert set(written(CHART, controller, config=config)) == {"ours"}
    assert set(written(CHART, config=config)) == {"ours", "other"}


def test_an_internal_class_gets_only_the_address_of_its_own_gateway() -> None:
    config = MeshConfig(ingressNginx=IngressNginx("", otherControllers=(IngressNginxController("nginx", "inside"),)))
    assert set(written(CHART, config=config)) == {"ours"}
    internal = service("meshd-system", "meshd-internal-gateway", "10.0.0.1", selector={"istio": "inside"})
    assert written(CHART, internal, config=config) == {"ours": [{"ip": "192.0.2.1"}], "other": [{"ip": "10.0.0.1"}]}
