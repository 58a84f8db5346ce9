"""The pods of the tests, and what the tests read from the mesh."""

from __future__ import annotations

import json
import re
from pathlib import Path

from tests.support.servers.node import IMAGE, blocks

APPLICATION = Path(__file__).with_name("application.py")
CONTROL = "kubectl -n meshd-system exec deployment/meshd-control --"
PROGRAM = ["python", "/application/application.py"]


def container(name, *arguments, **fields):
    return {
        "name": name,
        "image": IMAGE,
        "command": [*PROGRAM, *arguments],
        "resources": {"requests": {"cpu": "1m"}, "limits": {"cpu": "1", "memory": "256Mi"}},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "application", "mountPath": "/application"}],
        **fields,
    }


def server(version=""):
    return container(
        "web",
        "serve",
        env=[{"name": "VERSION", "value": version}],
        ports=[{"name": "http", "containerPort": 8080}],
        readinessProbe={"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 1, "timeoutSeconds": 10},
        livenessProbe={"tcpSocket": {"port": 8080}, "timeoutSeconds": 10, "failureThreshold": 6},
        lifecycle={"preStop": {"httpGet": {"path": "/drain", "port": 8080}}},
    )


def template(labels, *containers, annotations=None, **spec):
    """A pod that passes the Pod Security level `restricted`."""
    context = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    volumes = [{"name": "application", "configMap": {"name": "application"}}]
    # The node has two processors for all pods.
    annotations = {"sidecar.istio.io/proxyCPU": "10m", **(annotations or {})}
    return {
        "metadata": {"labels": labels, "annotations": annotations},
        "spec": {"securityContext": context, "containers": list(containers), "volumes": volumes, **spec},
    }


def workload(kind, name, pod, **spec):
    if kind == "Pod":
        return json.dumps({"apiVersion": "v1", "kind": kind, **pod, "metadata": pod["metadata"] | {"name": name}})
    selector = {} if kind == "Job" else {"selector": {"matchLabels": pod["metadata"]["labels"]}}
    version = "batch/v1" if kind == "Job" else "apps/v1"
    spec = {"template": pod, **selector, **spec}
    return json.dumps({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})


def deployment(name, script, replicas=1, **fields):
    container = {"name": "app", "image": "busybox:local", "command": ["sh", "-c", script], **fields}
    container["volumeMounts"] = [{"name": "tmp", "mountPath": "/tmp"}]
    pod = {
        "metadata": {"labels": {"app": name}, "annotations": {"sidecar.istio.io/proxyCPU": "10m"}},
        "spec": {"containers": [container], "volumes": [{"name": "tmp", "emptyDir": {}}]},
    }
    return workload("Deployment", name, pod, replicas=replicas)


def install(node, **control):
    values = {"image": IMAGE, "control": {"replicas": 1, **control}, "gateway": {"replicas": 1}}
    (node.directory / "meshd-values.yaml").write_text(json.dumps(values))
    for step in blocks("install", "2. Install the mesh"):
        node.run(step)
    node.run("kubectl label namespace default istio-injection=enabled")


def root_hash(node):
    return re.findall(r"sha256:[0-9a-f]{64}", node.until(f"{CONTROL} meshd ca show", "sha256:"))[0]


def wait_replaced(node, namespace):
    """Wait until the old pods of all workloads have ended."""
    # The command fails if a workload is deleted meanwhile.
    node.until(f"kubectl -n {namespace} rollout status deployment,statefulset,daemonset")
    node.until(f"kubectl -n {namespace} get pods -o jsonpath='{{..deletionTimestamp}}'", r"\A\Z")


def images(node, namespace):
    found = node.get(f"pods -n {namespace} -l 'app in (reviews, meshd-control, meshd-gateway, meshd-node)'")["items"]
    containers = [each for pod in found for each in pod["spec"]["containers"] + pod["spec"].get("initContainers", [])]
    return {each["image"] for each in containers if each["name"] != "web"}
