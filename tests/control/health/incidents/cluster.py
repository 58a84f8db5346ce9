"""One service with pods, containers or processes, and the real inventory and rules for its downtimes."""

import json
from datetime import UTC, datetime

from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.loader import ObjectLoader
from meshd.control.graph.builder import CallReports
from meshd.control.graph.routes import RouteReports
from meshd.control.health.incidents.changes import ChangeScopes
from meshd.control.health.incidents.downtime_entries import (
    covered_services,
)
from meshd.control.health.incidents.downtime_watch import DowntimeWatch
from meshd.control.health.incidents.watch import IncidentWatch
from meshd.control.health.instances import check_instances
from meshd.control.registry.status import NodeKey, workload_of
from meshd.control.sources.kubernetes.conversion import trim_object
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.docker import ContainerStatus
from meshd.protocol.messages.graph import Signals
from meshd.protocol.messages.proxy import ContainerPort, Registration
from tests.control.health.incidents.simulation import START, host_of
from tests.support.builders.control_parts import make_nodes
from tests.support.builders.documents import documents
from tests.support.builders.instances import activity_of, containers_of, inventory_of
from tests.support.builders.resources import app_service

DB = host_of("db")
SERVICE = documents(app_service("db", "{port: 80, name: http}"))


def read_object(version, kind, value):
    text = json.dumps({"apiVersion": version, "kind": kind, **trim_object(kind, value)})
    (entry,) = read_entries(ObjectLoader(), text, "")
    return entry.document


class Cluster:
    """The service db. ``changes`` has each begin and end of its incident, as a notification would."""

    def __init__(self, clock):
        self.clock = clock
        self.nodes, self.reports = make_nodes(self.time), CallReports()
        self.containers, self.mesh, self.gone = [], None, []
        self.inventory = inventory_of(
            self.nodes,
            self.reports,
            self.time,
            containers=containers_of(lambda: {"host": self.containers}),
            mesh=lambda: self.mesh,
            gone=lambda: self.gone,
        )
        self.activity = activity_of(self.nodes, self.reports, self.inventory, self.time)
        self.downtimes = DowntimeWatch(self.inventory, self.reports, self.time)
        self.watch = IncidentWatch(
            self.reports,
            RouteReports(),
            self.activity,
            self.time,
            self.downtimes,
            long_polls=tuple,
            scopes=ChangeScopes(),
            mesh=lambda: None,
        )
        self.changes = []

    def time(self):
        return START + self.clock.current_time()

    def wait(self, seconds):
        for _ in range(seconds // 5):
            self.clock.jump(5)
            continuing = [entry for entry in self.watch.entries() if not entry.has_ended]
            assert len(continuing) <= 1
            if bool(continuing) != len(self.changes) % 2:
                self.changes.append("begin" if continuing else "end")

    def text(self):
        (entry,) = self.watch.entries()
        return "\n".join((f"{entry.state} {entry.text}", *entry.details))

    def warnings(self):
        covered = covered_services(self.watch.entries())
        lines = check_instances(self.inventory, {}, covered)
        return [(line.text, *line.details) for line in lines if line.state != "ok"]

    def register(self, name="db-1", *, is_container=False, **fields):
        ports = {"ports": (ContainerPort(80),)} if is_container else {"app_port": 80}
        registration = Registration(service="db", address="10.0.0.1", inbound_port=15006, **ports, **fields)
        key = NodeKey("spiffe://cluster.local/ns/default/sa/db", f"db.{name}.host.80")
        return self.nodes.register(key, Workload("default", "db", key.name, registration), "cluster.local", 0)

    def report(self, node, starts):
        self.reports.add(node.key, workload_of(node), Signals(5, (), starts=starts), self.time())

    def set_container(self, condition, **fields):
        self.containers = [ContainerStatus(DB, "db-1", condition, **fields)]

    def set_pods(self, *pods):
        ready = [pod for pod in pods if {"type": "Ready", "status": "True"} in map(dict, pod.status["conditions"])]
        endpoints = [{"addresses": [pod.status["podIP"]]} for pod in ready]
        metadata = {"name": "db", "labels": {"kubernetes.io/service-name": "db"}}
        value = {"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}
        value["ports"] = [{"name": "http", "port": 80}]
        self.mesh = Mesh.of((*SERVICE, *pods, read_object("discovery.k8s.io/v1", "EndpointSlice", value)))
        self.nodes.follow_pods(pods)

    def stamp(self, seconds_ago=0):
        return datetime.fromtimestamp(self.time() - seconds_ago, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

    def pod(self, name="db-1", *, proxy="istio-proxy", metadata=(), conditions=(), unready_for=3600, **container):
        ready = {"type": "Ready", "status": str(container.get("ready", False))}
        ready["lastTransitionTime"] = self.stamp(unready_for)
        value = {
            "metadata": {"name": name, "labels": {"app": "db"}, "creationTimestamp": self.stamp(), **dict(metadata)},
            "spec": {"containers": [{"name": "app"}, {"name": proxy}]},
            "status": {
                "podIP": f"10.1.0.{name[-1]}",
                "conditions": [ready, *conditions],
                "containerStatuses": [{"name": container.pop("container_name", "app"), **container}],
            },
        }
        return read_object("v1", "Pod", value)

    def running(self, name="db-2", **fields):
        return self.pod(name, **{"ready": True, "state": {"running": {"startedAt": self.stamp()}}, **fields})


NO_IMAGE = {"waiting": {"reason": "ImagePullBackOff"}}
NO_NODE = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}
