"""Builds, and a Rollout over the pods of a cluster."""

from __future__ import annotations

import json

import trio

from meshd.certs.spiffe.svid import utc_text
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.graph.builder import MIN_REPORT_INTERVAL, CallReports
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Platform
from meshd.control.replicas.agreement import SingleControlPlane
from meshd.control.sources.kubernetes.conversion import trim_object
from meshd.features.rollouts.releases.files import ProgressFiles
from meshd.features.rollouts.releases.naming import follow_builds
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.rollouts import RolloutDependencies, Rollouts
from meshd.protocol.messages.builds import RESTARTED_AT
from tests.support.builders import instances as builders
from tests.support.builders.compiled import compiled
from tests.support.builders.control_parts import make_nodes
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, resource

KEY = ("shop.default.svc.cluster.local", "default")
NEW = Progress(*KEY)


def instance(build_id, tag="latest", label="", owner="web", created=200, **more):
    build = Build(label, build_id, tag, owner, is_of_deployment=True, **more)
    return builders.instance(
        build_id, Platform.KUBERNETES if build_id else Platform.DOCKER, build=build, created=created
    )


def stable(*instances, progress=NEW):
    progress = follow_builds(progress, instances, 100)
    if progress.stable is None:
        progress = progress.with_stable(progress.builds[0].version, 100)
    return follow_builds(progress, instances, 100)


class Cluster:
    """A control plane with Deployments that have one pod of each template."""

    def __init__(self, directory, port="{name: http, port: 80}"):
        self.pods, self.mesh, self.files = {}, None, ProgressFiles(directory)
        self.written = (
            *documents(app_service("shop", port)),
            *documents(resource("Rollout", "shop", "{}")),
        )
        self.nodes = make_nodes(self.time)
        inventory = builders.inventory_of(self.nodes, CallReports(), self.time, mesh=lambda: self.mesh)
        deps = RolloutDependencies(
            files=self.files,
            agreement=SingleControlPlane(),
            audit=lambda *_, **__: None,
            wall_clock=self.time,
            mesh=lambda: self.mesh,
            publish=self.publish,
            may_decide=lambda: True,
            instances=inventory.of,
            callers=lambda _host: set(),
            report_interval=lambda: MIN_REPORT_INTERVAL,
        )
        self.rollouts = Rollouts(deps)

    def time(self):
        return 1000 + trio.current_time()

    def add(self, template, tag, *, ready=True, digest="1", restarted="", env=(), owner="shop", port="other", **state):
        name = f"{owner}-{template}-"[:58] + "x2x5q"
        metadata = {"name": name, "creationTimestamp": utc_text(1000 + trio.current_time())}
        metadata["ownerReferences"] = [{"kind": "ReplicaSet", "name": f"{owner}-{template}", "controller": True}]
        metadata["labels"] = {"app": "shop", "pod-template-hash": template}
        metadata["annotations"] = {RESTARTED_AT: restarted}
        sidecar = {"name": "istio-proxy", "image": "meshd:1", "args": [template]}
        web = {"name": "web", "image": f"shop:{tag}", "env": env, "ports": [{"name": port, "containerPort": 80}]}
        spec = {"containers": [sidecar, web]}
        status = {"phase": "Running", "podIP": f"10.0.1.{ord(template)}"}
        status["conditions"] = [{"type": "Ready", "status": str(ready)}]
        status["containerStatuses"] = [{"name": "web", "imageID": digest, "state": state}]
        self.pods[template] = trim_object("Pod", {"metadata": metadata, "spec": spec, "status": status})

    def publish(self):
        self.documents = tuple(self.rollouts.with_status((*self.written, *self.objects)))
        self.mesh = Mesh.of(self.documents)
        self.nodes.follow_pods(self.documents)

    async def run(self, seconds=2):
        rows = [
            {"addresses": [pod["status"]["podIP"]], "targetRef": {"kind": "Pod", "name": pod["metadata"]["name"]}}
            for pod in self.pods.values()
            if pod["status"]["conditions"][0]["status"] == "True"
        ]
        listed = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4"}
        listed["metadata"] = {"name": "shop", "labels": {"kubernetes.io/service-name": "shop"}}
        listed |= {"endpoints": rows, "ports": [{"name": "http", "port": 80}]}
        objects = (listed, *({"apiVersion": "v1", "kind": "Pod", **each} for each in self.pods.values()))
        self.objects = documents("\n---\n".join(map(json.dumps, objects)))
        self.publish()
        with trio.move_on_after(seconds):
            await self.rollouts.run()
        return self.rollouts.rows()[0]

    def is_withheld(self, template):
        scope = ProxyAttributes(labels=self.pods[template]["metadata"]["labels"].items())
        process = compiled(self.documents, scope).process
        return bool(process and process.unready_reason)
