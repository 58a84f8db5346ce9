"""Deployments with the default strategy that get the same updates, with or without a Rollout."""

from __future__ import annotations

import itertools
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import attrs

from meshd import __version__
from tests.support.servers.node import Node, blocks

VISITOR = Path(__file__).with_name("visitor.py")
PATIENCE = 600
SITE = """
{apiVersion: v1, kind: Namespace, metadata: {name: NAME, labels: {istio-injection: enabled}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: NAME},
 spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: http}]}}
---
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: web, namespace: NAME},
 spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: [NAME.test]}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: web, namespace: NAME},
 spec: {hosts: [NAME.test], gateways: [web], http: [{route: [{destination: {host: web}}]}]}}
---
{apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: {name: default, namespace: NAME},
 spec: {egress: [{hosts: ["~/*"]}]}}
"""
SERVER = r"""
cd /tmp; mkdir cgi-bin; touch ready
printf '#!/bin/sh\nprintf "HTTP/1.0 %s Done\\r\\n\\r\\n%s %s"\n' $STATUS $TAG $HOSTNAME >cgi-bin/order
chmod +x cgi-bin/order; trap exit TERM; httpd -f -p 8080 & wait
"""


def install_mesh(node, *more_values):
    node.run(blocks("install", "2. Install the mesh")[0])
    values = ",".join((f"image=meshd:{__version__},control.replicas=1,gateway.replicas=1", *more_values))
    node.run(f"helm install meshd meshd-chart-{__version__}.tgz -n meshd-system --set {values}")
    node.until("kubectl -n meshd-system rollout status deployment,daemonset")


@attrs.frozen
class Site:
    """One Deployment in a namespace of its own."""

    replicas: int
    has_rollout: bool

    @property
    def name(self):
        return f"{'with' if self.has_rollout else 'without'}-{self.replicas}"

    def object(self, version, kind, spec):
        return {"apiVersion": version, "kind": kind, "metadata": {"name": "web", "namespace": self.name}, "spec": spec}

    def deployment(self, tag, status=200):
        web = {
            "name": "web",
            "image": f"busybox:{tag}",
            "imagePullPolicy": "Never",
            "command": ["sh", "-c", SERVER],
            "env": [{"name": "TAG", "value": tag}, {"name": "STATUS", "value": str(status)}],
            "ports": [{"name": "http", "containerPort": 8080}],
            "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}, "periodSeconds": 3, "timeoutSeconds": 10},
            "lifecycle": {"preStop": {"sleep": {"seconds": 5}}},
        }
        metadata = {"labels": {"app": "web"}, "annotations": {"sidecar.istio.io/proxyCPU": "30m"}}
        template = {"metadata": metadata, "spec": {"containers": [web]}}
        spec = {"replicas": self.replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template}
        return self.object("apps/v1", "Deployment", spec)


@attrs.define
class Fleet:
    """Each method acts on all sites."""

    node: Node
    sites: list[Site]
    tag: str = ""
    """That of the last complete update."""
    numbers: itertools.count = attrs.field(factory=itertools.count)

    @property
    def released(self):
        return [site for site in self.sites if site.has_rollout]

    def install(self):
        self.node.run("kubectl apply -f -", "---".join(SITE.replace("NAME", site.name) for site in self.sites))
        self.set_step("5s")
        tag = self.deploy()
        with self.load():
            self.wait_complete(tag)

    def apply(self, objects):
        if items := list(objects):
            self.node.run("kubectl apply -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def kubectl(self, arguments):
        self.node.run("\n".join(f"kubectl -n {site.name} {arguments}" for site in self.sites))

    def set_step(self, duration):
        # A busy machine delays one pod more than another.
        spec = {"steps": [50], "stepDuration": duration, "maxErrorIncrease": 30, "maxLatencyFactor": 1000}
        self.apply(site.object("meshd.dev/v1", "Rollout", spec) for site in self.released)

    def deploy(self, status=200, *, has_image=True):
        """Start the update to a new tag, and return it."""
        tag = f"1.{next(self.numbers)}"
        if has_image:
            self.node.run(f"ctr -n k8s.io images tag --force docker.io/library/busybox:{{local,{tag}}}")
        self.apply(site.deployment(tag, status) for site in self.sites)
        return tag

    def pods(self, site):
        """The pods that are not terminating, the oldest first."""
        pods = self.node.get(f"pods -n {site.name} --sort-by=.metadata.creationTimestamp")["items"]
        return [pod for pod in pods if not pod["metadata"].get("deletionTimestamp")]

    def calls(self, site):
        return self._log(site).read_text().splitlines()

    def _log(self, site):
        return self.node.directory / f"{site.name}.calls"

    @contextmanager
    def load(self):
        gateway = self.node.get("service meshd-gateway -n meshd-system")["spec"]["clusterIP"]
        with ThreadPoolExecutor(len(self.sites)) as pool:
            for site in self.sites:
                self._log(site).write_text("")
                command = f"{sys.executable} {VISITOR} {gateway} {site.name}.test {self._log(site)}"
                pool.submit(self.node.attempt, command, timeout=5 * PATIENCE)
            try:
                yield
            finally:
                for site in self.sites:
                    self._log(site).unlink()

    def wait(self, condition):
        """Wait until a function has returned true for each site."""
        deadline = time.monotonic() + PATIENCE
        for site in self.sites:
            while not condition(site):
                assert time.monotonic() < deadline, f"{site.name}: {self.calls(site)[-5:]}\n{self.node.state()}"
                time.sleep(3)

    def wait_calls(self, count, tag=""):
        """Wait for further calls, or for further responses of one tag."""
        before = {site: len(self.calls(site)) for site in self.sites}
        text = f" {tag} " if tag else ""
        self.wait(lambda site: sum(text in call for call in self.calls(site)[before[site] :]) >= count)

    def wait_complete(self, tag):
        for site in self.sites:
            done = self.node.attempt(f"kubectl -n {site.name} rollout status deployment/web", timeout=PATIENCE)
            assert not done.returncode, done.stdout + done.stderr + self.node.state()
        self.wait(lambda site: len(self.node.get(f"pods -n {site.name}")["items"]) == site.replicas)
        self.wait_calls(5, tag)
        self.wait_status("stable", tag)
        self.tag = tag

    def wait_status(self, field, value):
        for site in self.released:
            command = f"kubectl -n {site.name} get rollouts.meshd.dev web -o jsonpath='{{.status.{field}}}'"
            self.node.until(command, rf"\A{value}\Z")

    def assert_held(self):
        """With a Rollout, only the pods of the last complete update are ready."""
        for site in self.released:
            images = {pod["spec"]["containers"][0]["image"] for pod in self.pods(site) if is_ready(pod)}
            assert images == {f"busybox:{self.tag}"}, self.node.state()


def is_ready(pod):
    conditions = pod["status"].get("conditions", ())
    return any((condition["type"], condition["status"]) == ("Ready", "True") for condition in conditions)
