"""A Gateway in a real API server gets its own proxy, which joins the mesh and serves it.

There is no controller manager and no kubelet: the test starts the container's command, and gives the Service its address.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest

from tests.support.servers.kubernetes import (
    GATEWAY_API,
    GATEWAY_API_DEFAULT,
    SERVICES,
    Cluster,
    chart_account,
    conditions,
    gateway_api_object,
    needs_kubernetes,
)
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, Program, running, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs_kubernetes]

GATEWAY = f"{GATEWAY_API_DEFAULT}/gateways/web"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"


@contextmanager
def proxy_of(cluster: Cluster, name: str, api: str, home: Path, ports: tuple[int, ...]) -> Iterator[Program]:
    """The container of a Deployment, as a kubelet runs it."""
    pod = cluster.ask("GET", f"{DEPLOYMENTS}/{name}")["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    account = pod["serviceAccountName"]
    (home / "token").write_text(cluster.token(account, "default", audiences=["meshd"]))
    arguments = container["args"]
    # The name of the control plane's Service exists only in the DNS of a cluster.
    arguments[arguments.index("--control") + 1] = api
    changed = {
        "/var/run/secrets/meshd-token/token": str(home / "token"),
        "/var/lib/meshd/proxy": str(home / "proxy"),
        "$(POD_NAMESPACE)": "default",
        "$(SERVICE_ACCOUNT)": account,
        "kubernetes.io/hostname=$(NODE_NAME)": "kubernetes.io/hostname=worker",
    }
    # Only programs of this machine may connect.
    loopback = [part for port in ports for part in ("--port", f"{port}=127.0.0.1:{port}")]
    with running(home, *(changed.get(each, each) for each in arguments), *loopback, *QUIET) as program:
        yield program


def exists(cluster: Cluster, path: str) -> bool:
    try:
        cluster.ask("GET", path)
    except HTTPError as error:
        if error.code != 404:
            raise
        return False
    return True


@pytest.mark.undisturbed(reason="it changes its cluster until the end; test_restarts_real.py has such restarts")
@pytest.mark.long
def test_a_gateway_starts_its_own_proxy(cluster: Cluster, tmp_path: Path) -> None:
    first, second = free_port(), free_port()
    cluster.define_kinds("gateway.networking.k8s.io")
    store = f"kubernetes://{chart_account(cluster)}"
    with running_control(tmp_path, "--store", store, "--proxy-image", "meshd:test") as control:
        api = control.wait_for(r"api=(https://\S+)")[1]
        until(lambda: exists(cluster, f"{GATEWAY_API}/gatewayclasses/meshd"))
        listener = {"name": "http", "port": first, "protocol": "HTTP"}
        gateway = gateway_api_object("Gateway", "web", gatewayClassName="meshd", listeners=[listener])
        until(lambda: cluster.apply(gateway), ignoring=HTTPError)
        redirect = {"type": "RequestRedirect", "requestRedirect": {"hostname": "localhost", "statusCode": 302}}
        route = gateway_api_object("HTTPRoute", "web", parentRefs=[{"name": "web"}], rules=[{"filters": [redirect]}])
        until(lambda: cluster.apply(route), ignoring=HTTPError)
        until(lambda: exists(cluster, f"{DEPLOYMENTS}/web-meshd"))
        until(lambda: _programmed(cluster) == "False AddressNotAssigned")
        cluster.set_load_balancer(f"{SERVICES}/web-meshd", {"ip": "192.0.2.7"})
        until(lambda: _programmed(cluster) == "False Pending")
        with proxy_of(cluster, "web-meshd", api, tmp_path, (first, second)) as proxy:
            proxy.wait_for("INFO ready")
            until(lambda: _programmed(cluster) == "True Programmed")
            said = cluster.ask("GET", GATEWAY)
            assert said["status"]["addresses"] == [{"type": "IPAddress", "value": "192.0.2.7"}]
            until(lambda: _answers(first) == 302)
            _follows_the_gateway(cluster, listener, second)
            until(lambda: _answers(second) == 302)
            _keeps_foreign_fields(cluster)
        _is_restricted(cluster)
        _scales(cluster)
        _changes_the_class(cluster)
        assert control.stop() == 0


def _programmed(cluster: Cluster) -> str:
    return conditions(cluster.ask("GET", GATEWAY).get("status", {})).get("Programmed", "")


def _answers(port: int) -> int:
    """The status of a response; a redirect is not followed."""
    connection = HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request("GET", "/")
        return connection.getresponse().status
    except OSError:
        return 0
    finally:
        connection.close()


def _follows_the_gateway(cluster: Cluster, listener: dict[str, Any], port: int) -> None:
    there = cluster.ask("GET", GATEWAY)
    there["spec"]["listeners"] = [listener, listener | {"name": "more", "port": port}]
    there["spec"]["infrastructure"] = {"labels": {"team": "shop"}}
    cluster.ask("PUT", GATEWAY, there)
    ports = [15021, listener["port"], port]
    until(lambda: [each["port"] for each in cluster.ask("GET", f"{SERVICES}/web-meshd")["spec"]["ports"]] == ports)
    until(lambda: cluster.ask("GET", f"{DEPLOYMENTS}/web-meshd")["metadata"]["labels"].get("team") == "shop")
    (owner,) = cluster.ask("GET", f"{DEPLOYMENTS}/web-meshd")["metadata"]["ownerReferences"]
    assert owner["uid"] == there["metadata"]["uid"], "Kubernetes deletes the objects with the Gateway"


def _keeps_foreign_fields(cluster: Cluster) -> None:
    """An operator scales the Deployment, and deletes the Service by mistake."""
    cluster.ask("PATCH", f"{DEPLOYMENTS}/web-meshd", {"spec": {"replicas": 3}})
    cluster.ask("DELETE", f"{SERVICES}/web-meshd")
    until(lambda: exists(cluster, f"{SERVICES}/web-meshd"))
    assert cluster.ask("GET", f"{DEPLOYMENTS}/web-meshd")["spec"]["replicas"] == 3


def _is_restricted(cluster: Cluster) -> None:
    """The API server admits the pod at the Pod Security level ``restricted``, and refuses it without one setting."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    cluster.ask("POST", "/api/v1/namespaces", {"metadata": {"name": "strict", "labels": labels}})
    pod = cluster.ask("GET", f"{DEPLOYMENTS}/web-meshd")["spec"]["template"]
    pod["metadata"]["name"] = "web"
    cluster.ask("POST", "/api/v1/namespaces/strict/pods?dryRun=All", pod)
    pod["spec"]["containers"][0]["securityContext"]["allowPrivilegeEscalation"] = True
    with pytest.raises(HTTPError, match="403"):
        cluster.ask("POST", "/api/v1/namespaces/strict/pods?dryRun=All", pod)


def _scales(cluster: Cluster) -> None:
    """The replicas of a patch count when they change. An autoscaler decides in between."""
    path, maps = f"{DEPLOYMENTS}/web-meshd", "/api/v1/namespaces/default/configmaps"

    def replicas_after(step: int, **spec: int) -> int:
        patch = {"spec": {"minReadySeconds": step, **spec}}
        cluster.ask("PATCH", f"{maps}/web", {"data": {"deployment": json.dumps(patch)}})
        until(lambda: cluster.ask("GET", path)["spec"].get("minReadySeconds") == step)
        return int(cluster.ask("GET", path)["spec"]["replicas"])

    cluster.create(maps, "web")
    reference = {"group": "", "kind": "ConfigMap", "name": "web"}
    cluster.ask("PATCH", GATEWAY, {"spec": {"infrastructure": {"parametersRef": reference}}})
    assert replicas_after(1, replicas=2) == 2
    cluster.ask("PATCH", f"{path}/scale", {"spec": {"replicas": 5}})
    assert replicas_after(2, replicas=2) == 5
    assert replicas_after(3, replicas=4) == 4
    assert replicas_after(4) == 4


def _changes_the_class(cluster: Cluster) -> None:
    """The old objects stay until the new ones serve the Gateway."""
    controller = "meshd.dev/gateway-controller"
    cluster.apply(gateway_api_object("GatewayClass", "other", controllerName=controller))
    cluster.ask("PATCH", GATEWAY, {"spec": {"gatewayClassName": "other"}})
    until(lambda: exists(cluster, f"{DEPLOYMENTS}/web-other"))
    assert exists(cluster, f"{DEPLOYMENTS}/web-meshd")
    cluster.set_load_balancer(f"{SERVICES}/web-other", {"ip": "192.0.2.8"})
    labels = cluster.ask("GET", f"{DEPLOYMENTS}/web-other")["spec"]["template"]["metadata"]["labels"]
    cluster.run_pod("web-other-1", "192.0.2.9", **labels)
    until(lambda: not exists(cluster, f"{DEPLOYMENTS}/web-meshd"))
    assert not exists(cluster, f"{SERVICES}/web-meshd")
    assert exists(cluster, f"{SERVICES}/web-other")
