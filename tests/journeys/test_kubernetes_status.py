"""Control planes tell a real API server how the objects of the Gateway API stand; one of them writes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.builders.corpus import corpus_path
from tests.support.servers.kubernetes import (
    GATEWAY_API,
    GATEWAY_API_DEFAULT,
    Cluster,
    apply_file,
    conditions,
    control_account,
    gateway_api_object,
    kubernetes,
    needs_kubernetes,
    status,
    try_create,
)
from tests.support.system.programs import QUIET, running, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_kubernetes]

THEN = "2020-01-01T00:00:00Z"


def test_the_status_of_a_gateway_and_its_routes(tmp_path: Path) -> None:
    (tmp_path / "kubernetes").mkdir()
    with kubernetes(tmp_path / "kubernetes") as cluster:
        for name in ("gatewayclasses", "gateways", "httproutes"):
            apply_file(cluster, corpus_path(f"gateway-api/config/crd/standard/gateway.networking.k8s.io_{name}.yaml"))
        meshd = gateway_api_object("GatewayClass", "meshd", controllerName="meshd.dev/gateway-controller")
        until(lambda: try_create(cluster, f"{GATEWAY_API}/gatewayclasses", meshd))
        listeners = [
            {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "*.example.com"},
            {"name": "other", "port": 90, "protocol": "example.com/own"},
        ]
        door = gateway_api_object("Gateway", "door", gatewayClassName="meshd", listeners=listeners)
        until(lambda: try_create(cluster, f"{GATEWAY_API_DEFAULT}/gateways", door))
        backends = [{"backendRefs": [{"name": "web", "port": 80}]}]
        route = {"parentRefs": [{"name": "door"}], "hostnames": ["web.example.com"], "rules": backends}
        until(
            lambda: try_create(
                cluster, f"{GATEWAY_API_DEFAULT}/httproutes", gateway_api_object("HTTPRoute", "web", **route)
            )
        )
        store = f"kubernetes://{control_account(cluster)}"
        where = ("--listen", "127.0.0.1:0", "--console", "off")
        with running(tmp_path, "control", "--store", store, "--state", "state", *where) as control:
            control.wait_for("INFO serving")
            until(
                lambda: (
                    conditions(status(cluster, f"{GATEWAY_API}/gatewayclasses/meshd")) == {"Accepted": "True Accepted"}
                )
            )
            until(
                lambda: (
                    conditions(status(cluster, f"{GATEWAY_API_DEFAULT}/gateways/door")).get("Programmed")
                    == "False NoResources"
                )
            )
            with running(tmp_path, "gateway", "--port", "80=127.0.0.1:0", *QUIET) as gateway:
                gateway.wait_for("ready")
                until(
                    lambda: (
                        conditions(status(cluster, f"{GATEWAY_API_DEFAULT}/gateways/door"))["Programmed"]
                        == "True Programmed"
                    )
                )
                said = status(cluster, f"{GATEWAY_API_DEFAULT}/gateways/door")
                assert conditions(said)["Accepted"] == "True ListenersNotValid"
                _has_the_balancers_address(cluster)
                http, other = said["listeners"]
                assert http["attachedRoutes"] == 1
                assert conditions(other)["Accepted"] == "False UnsupportedProtocol"
                _follows_changes(cluster, route)
                before = cluster.ask("GET", f"{GATEWAY_API_DEFAULT}/gateways/door")["metadata"]["resourceVersion"]
                second = ("control", "--store", store, "--state", "second", *where)
                with running(tmp_path, *second) as other_control:
                    other_control.wait_for("INFO serving")
                    # The second one sees the same and knows no gateway, which it may say when the first has gone.
                    cluster.create("/api/v1/namespaces/default/services", "later", spec={"ports": [{"port": 80}]})
                    assert control.text.count("now writes the status") == 1
                    assert "now writes the status" not in other_control.text
                    assert (
                        cluster.ask("GET", f"{GATEWAY_API_DEFAULT}/gateways/door")["metadata"]["resourceVersion"]
                        == before
                    )
                    assert control.stop() == 0
                    other_control.wait_for("now writes the status")
        assert "Traceback" not in control.text


def _has_the_balancers_address(cluster: Cluster) -> None:
    """A gateway is reached through the Service before it."""
    cluster.create("/api/v1/namespaces", "istio-system")
    services = "/api/v1/namespaces/istio-system/services"
    spec = {"type": "LoadBalancer", "selector": {"istio": "ingressgateway"}, "ports": [{"port": 80}]}
    made = cluster.create(services, "gateway", spec=spec)
    cluster.ask(
        "PUT", f"{services}/gateway/status", made | {"status": {"loadBalancer": {"ingress": [{"ip": "10.7.7.7"}]}}}
    )
    until(
        lambda: (
            status(cluster, f"{GATEWAY_API_DEFAULT}/gateways/door")["addresses"]
            == [{"type": "IPAddress", "value": "10.7.7.7"}]
        )
    )


def _follows_changes(cluster: Cluster, route: dict[str, Any]) -> None:
    """What another controller has written stays, and a change is answered for its own generation."""

    def parent() -> Any:
        found = [
            each
            for each in status(cluster, f"{GATEWAY_API_DEFAULT}/httproutes/web").get("parents", ())
            if each["controllerName"] == "meshd.dev/gateway-controller"
        ]
        return found[0] if found else {}

    until(lambda: conditions(parent()) == {"Accepted": "True Accepted", "ResolvedRefs": "False BackendNotFound"})
    there = cluster.ask("GET", f"{GATEWAY_API_DEFAULT}/httproutes/web")
    said = {"type": "Accepted", "status": "True", "reason": "Accepted", "message": "", "lastTransitionTime": THEN}
    foreign = {"controllerName": "example.com/other", "parentRef": {"name": "door"}, "conditions": [said]}
    there["status"]["parents"].append(foreign)
    cluster.ask("PUT", f"{GATEWAY_API_DEFAULT}/httproutes/web/status", there)
    cluster.create("/api/v1/namespaces/default/services", "web", spec={"ports": [{"port": 80}]})
    until(lambda: conditions(parent())["ResolvedRefs"] == "True ResolvedRefs")
    there = cluster.ask("GET", f"{GATEWAY_API_DEFAULT}/httproutes/web")
    assert {each["controllerName"] for each in there["status"]["parents"]} > {"example.com/other"}
    cluster.ask(
        "PUT", f"{GATEWAY_API_DEFAULT}/httproutes/web", there | {"spec": route | {"hostnames": ["example.org"]}}
    )
    # The listener that nobody serves has every host, and takes no routes.
    until(lambda: conditions(parent())["Accepted"] == "False NotAllowedByListeners")
    assert {each["observedGeneration"] for each in parent()["conditions"]} == {2}
