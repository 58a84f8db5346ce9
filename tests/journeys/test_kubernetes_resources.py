"""A control plane with a real API server: labels of running pods, the status of Ingresses, and other controllers' routes."""

from __future__ import annotations

import base64
import json
import socket
import ssl
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest
import yaml

from tests.support.builders.resources import HTTP_GATEWAY, direct_response, manifest
from tests.support.servers.kubernetes import (
    ADMIN,
    GATEWAY_API_DEFAULT,
    PODS,
    Cluster,
    control_account,
    gateway_api_object,
    needs_kubernetes,
    status,
)
from tests.support.system.http import fetch, text_or_status
from tests.support.system.paths import ROOT
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, running, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs_kubernetes]

NETWORKING = "/apis/networking.k8s.io/v1"
INGRESSES = f"{NETWORKING}/namespaces/default/ingresses"
SERVICES = "/api/v1/namespaces/meshd-system/services"
POLICIES = "/apis/security.istio.io/v1/namespaces/default/authorizationpolicies"


@pytest.mark.undisturbed(reason="it changes its cluster until the end; test_restarts_real.py has such restarts")
def test_a_control_plane_follows_the_cluster(cluster: Cluster, tmp_path: Path) -> None:
    cluster.define_kinds("networking.istio.io", "security.istio.io", "extensions.istio.io", "gateway.networking.k8s.io")
    store, port = f"kubernetes://{control_account(cluster)}", free_port()
    with running_control(tmp_path, "--store", store, "--webhooks", f"127.0.0.1:{port}"):
        _follows_labels(cluster, tmp_path)
        _writes_addresses(cluster)
        _admits_foreign_routes(cluster, port, tmp_path / "state")
        _warns_about_closed_traffic(cluster)


def _follows_labels(cluster: Cluster, home: Path) -> None:
    """A gateway's pod gets a label that a DENY policy selects, and loses it again."""
    cluster.apply(yaml.safe_load(HTTP_GATEWAY.replace("istio: ingressgateway", "app: door")))
    cluster.apply(direct_response("open"))
    deny = {"selector": {"matchLabels": {"role": "closed"}}, "action": "DENY", "rules": [{}]}
    cluster.ask("POST", POLICIES, manifest("AuthorizationPolicy", "deny", deny))
    # A pod in the network of its node has the node's hostname, as the gateway of this test has.
    spec = {"hostNetwork": True, "nodeName": socket.gethostname().lower(), "containers": [{"name": "a", "image": "a"}]}
    cluster.ask("POST", PODS, {"metadata": {"name": "door", "labels": {"app": "door"}}, "spec": spec})
    identity = ("--namespace", "default", "--service-account", "default", "--label", "app=door")
    with running(home, "gateway", "--port", "80=127.0.0.1:0", *identity, *QUIET) as gateway:
        url = "http://" + gateway.wait_for(r"0\.0\.0\.0_80=(\S+)")[1]
        until(lambda: text_or_status(url) == "open")
        cluster.ask("PATCH", f"{PODS}/door", {"metadata": {"labels": {"role": "closed"}}})
        until(lambda: text_or_status(url) == "status 403")
        cluster.ask("PATCH", f"{PODS}/door", {"metadata": {"labels": {"role": None}}})
        until(lambda: text_or_status(url) == "open")


def _writes_addresses(cluster: Cluster) -> None:
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    for name, controller in (("a-other", "example.com/other"), ("istio", "istio.io/ingress-controller")):
        cluster.create(f"{NETWORKING}/ingressclasses", name, spec={"controller": controller})
        cluster.create(INGRESSES, name, spec={"ingressClassName": name, "defaultBackend": backend})
    spec = {"type": "LoadBalancer", "selector": {"istio": "ingressgateway"}, "ports": [{"port": 80}]}
    cluster.create(SERVICES, "meshd-gateway", spec=spec)

    def follows(*entries: dict[str, str]) -> None:
        cluster.set_load_balancer(f"{SERVICES}/meshd-gateway", *entries)
        until(lambda: status(cluster, f"{INGRESSES}/istio")["loadBalancer"].get("ingress", []) == list(entries))

    follows({"ip": "192.0.2.7"})
    follows()
    follows({"hostname": "lb.example.com"})
    assert status(cluster, f"{INGRESSES}/a-other") == {"loadBalancer": {}}


def _admits_foreign_routes(cluster: Cluster, port: int, state: Path) -> None:
    listeners = [{"name": "http", "port": 8080, "protocol": "HTTP"}]
    for name, controller in (("other", "example.com/other"), ("meshd", "meshd.dev/gateway-controller")):
        cluster.apply(gateway_api_object("GatewayClass", name, controllerName=controller))
        cluster.apply(gateway_api_object("Gateway", name, gatewayClassName=name, listeners=listeners))
    roots = base64.b64encode((state / "ca" / "root.pem").read_bytes()).decode()
    texts = (ROOT / "deploy/meshd.yaml").read_text().split("\n---\n")
    [text] = [each for each in texts if "\nkind: ValidatingWebhookConfiguration" in each]
    client = {"clientConfig": {"url": f"https://localhost:{port}/validate", "caBundle": roots}, "timeoutSeconds": 30}
    webhooks = [each | client for each in yaml.safe_load(text)["webhooks"]]
    cluster.create("/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", "test", webhooks=webhooks)

    def refusal(parent: str) -> Any:
        rules = [{"matches": [{"path": {"type": "RegularExpression", "value": "/(?!admin).*"}}]}]
        value = gateway_api_object("HTTPRoute", "web", parentRefs=[{"name": parent}], rules=rules)
        try:
            cluster.ask("POST", f"{GATEWAY_API_DEFAULT}/httproutes?dryRun=All", value)
        except HTTPError as error:
            return json.loads(error.read())["message"]
        return ""

    until(lambda: "denied the request: spec.rules[0].matches[0].path" in refusal("meshd"))
    assert refusal("other") == ""


def _warns_about_closed_traffic(cluster: Cluster) -> None:
    def warnings(path: str, value: dict[str, Any]) -> str:
        tls = ssl.create_default_context(cafile=str(cluster.authority))
        headers = {"authorization": f"Bearer {ADMIN}", "content-type": "application/json"}
        response = fetch(f"{cluster.server}{path}?dryRun=All", "POST", value, tls=tls, **headers)
        assert response.status == 201, response.text
        return " ".join(response.headers.get_all("warning", ()))

    plugin = manifest("WasmPlugin", "login", {"url": "oci://a.test/login"}, api="extensions.istio.io/v1alpha1")
    assert "MD0160" in warnings("/apis/extensions.istio.io/v1alpha1/namespaces/default/wasmplugins", plugin)
    metadata = {"name": "login", "annotations": {"nginx.ingress.kubernetes.io/auth-url": "http://a.test"}}
    for name in ("istio", "a-other"):
        spec = {"ingressClassName": name, "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}
        assert ("MD0160" in warnings(INGRESSES, {"metadata": metadata, "spec": spec})) == (name == "istio")
    cluster.create("/api/v1/namespaces", "istio-system")
    settings = {"metadata": {"name": "istio"}, "data": {"mesh": "connectTimeout: soon"}}
    assert "cannot use" in warnings("/api/v1/namespaces/istio-system/configmaps", settings)
