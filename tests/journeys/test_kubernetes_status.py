"""Control planes tell a real API server how the objects of the Gateway API stand; one of them writes."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from urllib.error import HTTPError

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
    needs_kubernetes,
    status,
)
from tests.support.system.programs import QUIET, running, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_kubernetes]

CLASS = f"{GATEWAY_API}/gatewayclasses/meshd"
GATEWAY, ROUTE = f"{GATEWAY_API_DEFAULT}/gateways/door", f"{GATEWAY_API_DEFAULT}/httproutes/web"
THEN = "2020-01-01T00:00:00Z"


@pytest.mark.corpus
@pytest.mark.undisturbed(reason="it changes its cluster until the end; test_restarts_real.py has such restarts")
@pytest.mark.long
def test_the_status_of_a_gateway_and_its_routes(cluster: Cluster, tmp_path: Path) -> None:
    for name in ("gatewayclasses", "gateways", "httproutes"):
        apply_file(cluster, corpus_path(f"gateway-api/config/crd/standard/gateway.networking.k8s.io_{name}.yaml"))
    meshd = gateway_api_object("GatewayClass", "meshd", controllerName="meshd.dev/gateway-controller")
    until(lambda: cluster.apply(meshd), ignoring=HTTPError)
    listeners = [
        {"name": "http", "port": 80, "protocol": "HTTP", "hostname": "*.example.com"},
        {"name": "other", "port": 90, "protocol": "example.com/own"},
    ]
    door = gateway_api_object("Gateway", "door", gatewayClassName="meshd", listeners=listeners)
    until(lambda: cluster.apply(door), ignoring=HTTPError)
    backends = [{"backendRefs": [{"name": "web", "port": 80}]}]
    route = {"parentRefs": [{"name": "door"}], "hostnames": ["web.example.com"], "rules": backends}
    until(lambda: cluster.apply(gateway_api_object("HTTPRoute", "web", **route)), ignoring=HTTPError)
    store = f"kubernetes://{control_account(cluster)}"
    with running_control(tmp_path, "--store", store) as control:
        until(lambda: conditions(status(cluster, CLASS)) == {"Accepted": "True Accepted"})
        until(lambda: conditions(status(cluster, GATEWAY)).get("Programmed") == "False NoResources")
        with running(tmp_path, "gateway", "--port", "80=127.0.0.1:0", *QUIET) as gateway:
            gateway.wait_for("INFO ready")
            until(lambda: conditions(status(cluster, GATEWAY))["Programmed"] == "True Programmed")
            said = status(cluster, GATEWAY)
            assert conditions(said)["Accepted"] == "True ListenersNotValid"
            _has_the_balancers_address(cluster)
            http, other = said["listeners"]
            assert http["attachedRoutes"] == 1
            assert conditions(other)["Accepted"] == "False UnsupportedProtocol"
            _follows_changes(cluster, route)
            before = cluster.ask("GET", GATEWAY)["metadata"]["resourceVersion"]
            with running_control(tmp_path, "--store", store, "--state", "second") as other_control:
                # The second one sees the same and knows no gateway, which it may say when the first has gone.
                cluster.create("/api/v1/namespaces/default/services", "later", spec={"ports": [{"port": 80}]})
                assert control.text.count("now writes the status") == 1
                assert "now writes the status" not in other_control.text
                assert cluster.ask("GET", GATEWAY)["metadata"]["resourceVersion"] == before
                assert control.stop() == 0
                other_control.wait_for("now writes the status")


def _has_the_balancers_address(cluster: Cluster) -> None:
    """A gateway is reached through the Service before it."""
    cluster.create("/api/v1/namespaces", "istio-system")
    services = "/api/v1/namespaces/istio-system/services"
    spec = {"type": "LoadBalancer", "selector": {"istio": "ingressgateway"}, "ports": [{"port": 80}]}
    cluster.create(services, "gateway", spec=spec)
    cluster.set_load_balancer(f"{services}/gateway", {"ip": "10.7.7.7"})
    until(lambda: status(cluster, GATEWAY)["addresses"] == [{"type": "IPAddress", "value": "10.7.7.7"}])


def _follows_changes(cluster: Cluster, route: dict[str, Any]) -> None:
    """What another controller has written stays, and a change is answered for its own generation."""

    def parent() -> Any:
        found = [
            each
            for each in status(cluster, ROUTE).get("parents", ())
            if each["controllerName"] == "meshd.dev/gateway-controller"
        ]
        return found[0] if found else {}

    until(lambda: conditions(parent()) == {"Accepted": "True Accepted", "ResolvedRefs": "False BackendNotFound"})
    there = cluster.ask("GET", ROUTE)
    said = {"type": "Accepted", "status": "True", "reason": "Accepted", "message": "", "lastTransitionTime": THEN}
    foreign = {"controllerName": "example.com/other", "parentRef": {"name": "door"}, "conditions": [said]}
    there["status"]["parents"].append(foreign)
    cluster.ask("PUT", f"{ROUTE}/status", there)
    cluster.create("/api/v1/namespaces/default/services", "web", spec={"ports": [{"port": 80}]})
    until(lambda: conditions(parent())["ResolvedRefs"] == "True ResolvedRefs")
    there = cluster.ask("GET", ROUTE)
    assert {each["controllerName"] for each in there["status"]["parents"]} > {"example.com/other"}
    cluster.ask("PUT", ROUTE, there | {"spec": route | {"hostnames": ["example.org"]}})
    # The listener that nobody serves has every host, and takes no routes.
    until(lambda: conditions(parent())["Accepted"] == "False NotAllowedByListeners")
    assert {each["observedGeneration"] for each in parent()["conditions"]} == {2}
