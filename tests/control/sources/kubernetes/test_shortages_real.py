"""What the controllers and the schemas of a real Kubernetes mean to the control plane."""

import os
import shutil
from urllib.error import HTTPError

import attrs
import pytest
import trio

from meshd.app.control.kubernetes.store import read_service
from meshd.app.process.runtime import open_dependencies
from meshd.certs.tls.clients import client_context
from meshd.config.kinds.kubernetes import Service, ServicePort
from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.control.sources.kubernetes.kinds import REGISTRY_KINDS
from meshd.control.sources.kubernetes.shortages import CONTROLLERS, FAILED_CREATE
from meshd.control.sources.kubernetes.source import KubernetesSource
from tests.support.servers.kubernetes import chart_account, kubernetes, needs_kubernetes
from tests.support.system.programs import ServerProcess, until

MANAGER = shutil.which("kube-controller-manager")
pytestmark = [pytest.mark.slow, pytest.mark.timeout(400), needs_kubernetes]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with kubernetes(tmp_path_factory.mktemp("cluster")) as running:
        # A new server creates its default roles a little later.
        until(
            lambda: running.ask("GET", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/system:discovery"),
            ignoring=HTTPError,
        )
        yield running


@pytest.mark.parametrize(("name", "resource"), [("ServiceSpec", Service), ("ServicePort", ServicePort)])
def test_every_field_of_a_service_is_classified(cluster, name, resource):
    schema = cluster.ask("GET", "/openapi/v3/api/v1")["components"]["schemas"][f"io.k8s.api.core.v1.{name}"]
    assert schema["properties"].keys() <= {*attrs.fields_dict(resource), *getattr(resource, "IRRELEVANT", ())}


def controller(kind, name, **spec):
    labels = {"app": name}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "app", "image": "app"}]}}
    spec |= {"selector": {"matchLabels": labels}, "template": template}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def kinds_with_failures(cluster):
    events = cluster.ask("GET", f"/api/v1/events?fieldSelector=reason={FAILED_CREATE}")["items"]
    return {event["involvedObject"]["kind"] for event in events}


def reason_of(shortage, details):
    events = details.events.of("", shortage.namespace, shortage.uid) or ()
    return shortage.problem or next((event.message for event in events if event.reason == FAILED_CREATE), "")


@pytest.mark.skipif(not MANAGER, reason="needs kube-controller-manager")
async def test_the_role_of_the_chart_shows_why_each_controller_lacks_pods(cluster, tmp_path):
    account, details = str(chart_account(cluster)), ClusterDetails()
    quotas, no_pods = "/api/v1/namespaces/default/resourcequotas", {"pods": "0"}
    cluster.create(quotas, "no-pods", spec={"hard": no_pods})
    # A quota applies only once it has a status, and its controller could be too late.
    cluster.ask("PATCH", f"{quotas}/no-pods/status", {"status": {"hard": no_pods, "used": no_pods}})
    cluster.create("/api/v1/nodes", "worker")
    cluster.ask("PATCH", "/api/v1/nodes/worker", {"spec": {"taints": None}})
    cluster.apply(controller("Deployment", "stopped", replicas=0))
    for kind in CONTROLLERS:
        cluster.apply(controller(kind, kind.lower()))
    command = [MANAGER, f"--kubeconfig={cluster.kubeconfig()}", "--leader-elect=false", "--secure-port=0"]
    command.append("--controllers=deployment,replicaset,statefulset,daemonset")
    with ServerProcess(command, tmp_path / "manager.log", lambda: True):
        # The source reads the events of an object only every 30 seconds.
        until(lambda: kinds_with_failures(cluster) >= {"StatefulSet", "DaemonSet"})
        async with open_dependencies() as outside, trio.open_nursery() as nursery:
            source = KubernetesSource(
                lambda: read_service(account, os.environ),
                client_context(outside),
                watched=REGISTRY_KINDS,
                details=details,
            )
            nursery.start_soon(source.run, lambda _sources: None)
            explained = set()
            nursery.cancel_scope.relative_deadline = 120
            while len(explained) < len(CONTROLLERS):
                await trio.sleep(0.2)
                explained = {each.name for each in details.shortages() if "no-pods" in reason_of(each, details)}
            nursery.cancel_scope.cancel()
    assert {each.name for each in details.shortages()} == explained == {kind.lower() for kind in CONTROLLERS}
