"""Does the work of a Kubernetes cluster around the API server, as far as the conformance tests need it.

It replaces the controllers (Deployments, EndpointSlices, namespaces, garbage collection), the kubelet, ``kube-proxy``
and a load balancer. All pods run on this machine: see ``pod_sandbox.py``.
"""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from threading import Event, Thread
from typing import Any
from urllib.error import HTTPError

import attrs

from tests.interop.gateway_api import cluster_objects as objects
from tests.interop.gateway_api.cluster_objects import NODE, Object, key
from tests.interop.gateway_api.kubelet_api import KUBELET_PORT, serve_kubelet_api
from tests.interop.gateway_api.pod_sandbox import NODE_ADDRESS, Sandbox, run
from tests.support.servers.kubernetes import Cluster
from tests.support.system.namespaces import PATH

INTERVAL = 0.5
"""Seconds between two looks at the cluster."""
GRACE = 8.0
"""Seconds that a pod has to stop."""
POOL = "10.98.0."
"""The addresses of the load balancer."""
GATEWAY_API = "/apis/gateway.networking.k8s.io/v1"
LISTS = {
    "Namespace": ("/api/v1", "namespaces"),
    "ServiceAccount": ("/api/v1", "serviceaccounts"),
    "Service": ("/api/v1", "services"),
    "Pod": ("/api/v1", "pods"),
    "ConfigMap": ("/api/v1", "configmaps"),
    "Secret": ("/api/v1", "secrets"),
    "Deployment": ("/apis/apps/v1", "deployments"),
    "EndpointSlice": ("/apis/discovery.k8s.io/v1", "endpointslices"),
    "HorizontalPodAutoscaler": ("/apis/autoscaling/v2", "horizontalpodautoscalers"),
    "PodDisruptionBudget": ("/apis/policy/v1", "poddisruptionbudgets"),
    "Gateway": (GATEWAY_API, "gateways"),
}
OWNERS = ("Deployment", "Service", "Gateway", "ServiceAccount")


def path_of(value: Object, part: str = "") -> str:
    """The path of an object whose kind is in ``LISTS``."""
    base, plural = LISTS[value["kind"]]
    namespace, name = key(value)
    within = f"/namespaces/{namespace}" if namespace else ""
    return f"{base}{within}/{plural}/{name}{part}"


@attrs.define(eq=False)
class Controllers:
    """Compares the objects of the cluster with what runs, again and again.

    Args:
        cluster: The API server.
        directory: For the files of the pods.
        injected: How the names of the namespaces begin whose pods get sidecars.
    """

    cluster: Cluster
    directory: Path
    injected: str
    _sandboxes: dict[str, Sandbox] = attrs.field(factory=dict, init=False)
    """The running pods by their UIDs."""
    _starting: set[str] = attrs.field(factory=set, init=False)
    _starters: ThreadPoolExecutor = attrs.field(factory=lambda: ThreadPoolExecutor(4), init=False)
    _reported: set[str] = attrs.field(factory=set, init=False)
    _ending: dict[str, float] = attrs.field(factory=dict, init=False)
    """When a pod that somebody has deleted must have stopped."""
    _rules: str = attrs.field(default="", init=False)
    _numbers: Iterator[int] = attrs.field(factory=lambda: count(2), init=False)
    _balancers: Iterator[int] = attrs.field(factory=lambda: count(1), init=False)
    _stop: Event = attrs.field(factory=Event, init=False)

    def run(self) -> None:
        """Work until ``stop`` is called."""
        self._prepare_machine()
        try:
            while not self._stop.wait(INTERVAL):
                try:
                    self.step()
                except (OSError, RuntimeError) as error:
                    self._report(repr(error))
        finally:
            self._starters.shutdown(cancel_futures=True)
            for each in self._sandboxes.values():
                each.remove()

    def stop(self) -> None:
        """End ``run``, and with it all pods."""
        self._stop.set()

    def _report(self, problem: str) -> None:
        """Print a problem once, as most of them end by themselves."""
        if problem not in self._reported:
            self._reported.add(problem)
            print(f"controllers: {problem}", flush=True)

    def _prepare_machine(self) -> None:
        run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        run("ip", "route", "replace", f"{POOL}0/24", "dev", "lo", "src", NODE_ADDRESS)
        run("ip", "route", "replace", "10.96.0.0/16", "dev", "lo", "src", NODE_ADDRESS)
        for table, chains in (("nat", ("PREROUTING", "OUTPUT")), ("filter", ("FORWARD", "OUTPUT"))):
            run("iptables", "-t", table, "-N", "SERVICES")
            for chain in chains:
                run("iptables", "-t", table, "-A", chain, "-j", "SERVICES")
        node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": NODE}}
        made = self.cluster.ask("POST", "/api/v1/nodes", node)
        made["status"] = {
            "addresses": [{"type": "InternalIP", "address": NODE_ADDRESS}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": KUBELET_PORT}},
            "conditions": [{"type": "Ready", "status": "True", "reason": "Lab", "message": ""}],
        }
        self.cluster.ask("PUT", f"/api/v1/nodes/{NODE}/status", made)
        certificates = self.cluster.directory / "certs"
        Thread(target=serve_kubelet_api, args=(certificates, self._find), daemon=True).start()

    def step(self) -> None:
        """Do once what each controller does."""
        found = {kind: list(self._listed(kind)) for kind in LISTS}
        self._keep_namespaces(found)
        for each in objects.orphans((value for values in found.values() for value in values), OWNERS):
            self._delete(each)
        self._write_hosts(found)
        prepared = {namespace["metadata"]["name"] for namespace in found["Namespace"]}
        for deployment in found["Deployment"]:
            if key(deployment)[0] not in prepared:
                continue
            own = [pod for pod in found["Pod"] if _owner(pod) == deployment["metadata"]["uid"]]
            self._keep_deployment(deployment, own)
        for pod in found["Pod"]:
            self._keep_pod(pod)
        present = {pod["metadata"]["uid"] for pod in found["Pod"]}
        for uid in [each for each in [*self._sandboxes] if each not in present]:
            self._sandboxes.pop(uid).remove()
        self._keep_services(found["Service"], found["Pod"], found["EndpointSlice"])

    def _listed(self, kind: str) -> Iterator[dict[str, Any]]:
        base, plural = LISTS[kind]
        answer = self.cluster.ask("GET", f"{base}/{plural}")
        for each in answer["items"]:
            yield each | {"kind": kind, "apiVersion": answer["apiVersion"]}

    def _delete(self, value: Object, grace: str = "") -> None:
        try:
            self.cluster.ask("DELETE", f"{path_of(value)}{grace}")
        except HTTPError as error:
            if error.code != 404:
                raise

    def _patch(self, value: Object, part: str, change: object) -> None:
        try:
            self.cluster.ask("PATCH", path_of(value, part), change)
        except HTTPError as error:
            if error.code != 404:
                raise

    # Namespaces

    def _keep_namespaces(self, found: dict[str, list[dict[str, Any]]]) -> None:
        accounts = set(map(key, found["ServiceAccount"]))
        for namespace in found["Namespace"]:
            name = namespace["metadata"]["name"]
            if objects.is_terminating(namespace):
                self._empty_namespace(
                    namespace, [each for kind in found.values() for each in kind if key(each)[0] == name]
                )
                continue
            if name.startswith(self.injected) and "istio-injection" not in namespace["metadata"]["labels"]:
                self._patch(namespace, "", {"metadata": {"labels": {"istio-injection": "enabled"}}})
            if (name, "default") not in accounts:
                self.cluster.create(f"/api/v1/namespaces/{name}/serviceaccounts", "default")

    def _empty_namespace(self, namespace: dict[str, Any], inside: Iterable[Object]) -> None:
        rest = [each for each in inside if not objects.is_terminating(each)]
        for each in rest:
            self._delete(each)
        for plural in ("httproutes", "grpcroutes", "tlsroutes", "tcproutes", "referencegrants", "listenersets"):
            try:
                self.cluster.ask("DELETE", f"{GATEWAY_API}/namespaces/{namespace['metadata']['name']}/{plural}")
            except HTTPError as error:
                if error.code != 404:
                    raise
        if not rest:
            self.cluster.ask("PUT", path_of(namespace, "/finalize"), namespace | {"spec": {"finalizers": []}})

    # Deployments and their pods

    def _keep_deployment(self, deployment: Object, pods: list[dict[str, Any]]) -> None:
        version = objects.template_hash(deployment)
        wanted = 0 if objects.is_terminating(deployment) else deployment["spec"].get("replicas", 1)
        present = [each for each in pods if not objects.is_terminating(each)]
        current = [each for each in present if each["metadata"]["labels"].get("pod-template-hash") == version]
        for _ in range(wanted - len(current)):
            namespace = deployment["metadata"]["namespace"]
            pod = objects.pod_of(deployment, secrets.token_hex(3)[:5])
            try:
                self.cluster.ask("POST", f"/api/v1/namespaces/{namespace}/pods", pod)
            except HTTPError as error:
                # The control plane, which adds the proxy, may still be starting.
                self._report(f"no pod for {namespace}/{deployment['metadata']['name']}: {error.read()[:300]!r}")
        if sum(map(objects.is_ready, current)) >= wanted:
            for each in [*(each for each in present if each not in current), *current[wanted:]]:
                self._delete(each)
        status = objects.deployment_status(deployment, current)
        known = deployment.get("status", {})
        if any(known.get(name, 0) != value for name, value in status.items() if name != "conditions"):
            self._patch(deployment, "/status", {"status": status})

    def _keep_pod(self, pod: dict[str, Any]) -> None:
        uid = pod["metadata"]["uid"]
        sandbox = self._sandboxes.get(uid)
        if objects.is_terminating(pod):
            self._end_pod(pod, sandbox)
        elif sandbox is None:
            self._start_pod(pod)
        elif not objects.is_ready(pod) and sandbox.is_ready():
            self._patch(pod, "/status", {"status": {"conditions": [{"type": "Ready", "status": "True"}]}})
        elif objects.is_ready(pod) and not sandbox.runs():
            self._patch(pod, "/status", {"status": {"conditions": [{"type": "Ready", "status": "False"}]}})

    def _start_pod(self, pod: dict[str, Any]) -> None:
        """Start a pod in a thread of its own, as one may take seconds."""
        uid, (namespace, name) = pod["metadata"]["uid"], key(pod)
        if uid in self._starting:
            return
        number = next(self._numbers)
        directory = self.directory / "pods" / f"{namespace}_{name}"
        address = f"10.99.{number // 250}.{number % 250 + 2}"
        # The connection of the controllers is only for their own thread.
        cluster = Cluster(self.cluster.server, self.cluster.directory)
        sandbox = Sandbox(cluster, pod, address, directory, self._hosts(namespace))

        def start() -> None:
            try:
                sandbox.start()
                status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "hostIP": NODE_ADDRESS}
                self._sandboxes[uid] = sandbox
                cluster.ask("PATCH", path_of(pod, "/status"), {"status": status})
            except (OSError, RuntimeError, AssertionError) as error:
                self._report(f"the pod {namespace}/{name} does not start yet: {error!r}")
                self._sandboxes.pop(uid, None)
                sandbox.remove()
                shutil.rmtree(directory, ignore_errors=True)
            finally:
                self._starting.discard(uid)

        self._starting.add(uid)
        self._starters.submit(start)

    def _end_pod(self, pod: dict[str, Any], sandbox: Sandbox | None) -> None:
        uid = pod["metadata"]["uid"]
        if sandbox is not None and uid not in self._ending:
            self._ending[uid] = time.monotonic() + GRACE
            sandbox.terminate()
        elif sandbox is None or sandbox.has_ended() or time.monotonic() > self._ending[uid]:
            if sandbox is not None:
                self._sandboxes.pop(uid).remove()
            self._delete(pod, "?gracePeriodSeconds=0")

    # Services

    def _hosts(self, namespace: str) -> Path:
        return self.directory / f"hosts-{namespace}"

    def _write_hosts(self, found: dict[str, list[dict[str, Any]]]) -> None:
        for namespace in found["Namespace"]:
            name = namespace["metadata"]["name"]
            # The pods see the same file, so it must not be replaced.
            self._hosts(name).write_text(objects.hosts_file(name, found["Service"]))

    def _keep_services(self, services: list[dict[str, Any]], pods: list[Object], slices: list[dict[str, Any]]) -> None:
        by_key = {key(each): each for each in slices}
        for service in services:
            if service["spec"].get("type") == "LoadBalancer" and not service["status"].get("loadBalancer"):
                address = service["spec"].get("loadBalancerIP") or f"{POOL}{next(self._balancers)}"
                if address.startswith(POOL):
                    self._patch(service, "/status", {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}})
            if service["spec"].get("selector"):
                wanted = objects.endpoint_slice(service, pods)
                known = by_key.get(key(wanted))
                if known is None:
                    namespace = wanted["metadata"]["namespace"]
                    base, plural = LISTS["EndpointSlice"]
                    self.cluster.ask("POST", f"{base}/namespaces/{namespace}/{plural}", wanted)
                elif any((known.get(part) or []) != wanted[part] for part in ("endpoints", "ports")):
                    self._patch(wanted, "", {part: wanted[part] for part in ("endpoints", "ports")})
        rules = objects.service_rules(services, slices)
        if rules != self._rules:
            self._rules = rules
            environment = {**os.environ, "PATH": PATH}
            subprocess.run(["iptables-restore", "--noflush"], input=rules, text=True, check=True, env=environment)

    def _find(self, namespace: str, name: str) -> Sandbox | None:
        return next((each for each in [*self._sandboxes.values()] if key(each.pod) == (namespace, name)), None)


def _owner(value: Object) -> str:
    return next((str(each["uid"]) for each in value["metadata"].get("ownerReferences", ())), "")
