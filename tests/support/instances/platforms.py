"""The events of the table on virtual time, with real sidecars and a real control plane.

The kubelet is replaced by the statuses that it writes, and the Docker engine by its events and descriptions.
"""

from __future__ import annotations

import json
import signal
from functools import partial
from types import SimpleNamespace

import attrs

from meshd.app.control.program import ControlPlane
from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.start import ProxyProgram
from meshd.app.settings import ListenAddress, Logging, SidecarSettings, Workload
from meshd.certs.authority import Subject
from meshd.certs.spiffe.svid import utc_text
from meshd.config.model.discovery.localities import NODE
from meshd.control.sources.kubernetes.conversion import trim_object
from meshd.features.docker.capture.containers import COMPOSE_SERVICE, INJECT, build_labels
from meshd.features.docker.capture.exits import ExitHistory, record_event
from meshd.features.docker.capture.plan import make_plan
from meshd.features.docker.capture.statuses import Observation, find_statuses
from meshd.net.address import Address
from meshd.protocol.messages.docker import REPORT_PATH, EngineReport
from meshd.protocol.messages.proxy import WORKLOAD_NAME, write
from meshd.testing.processes import API, INBOUND_PORT, OUTBOUND, ProxyProcess
from meshd.testing.topology import PORT
from meshd.testing.workloads import WorkloadSpec
from tests.support.builders.containers import container, state_of
from tests.support.builders.resources import app_service, resource
from tests.support.instances.table import DOCKER, KUBERNETES, PROCESS
from tests.support.mesh.control_client import Client


class Instance:
    """An instance has a method for each row of the table, which causes that event."""

    def __init__(self, platform, version, number):
        self.platform, self.mesh, self.service = platform, platform.mesh, platform.service
        self.version, self.name = version, f"{platform.service}-{number}"

    @property
    def now(self):
        return utc_text(self.mesh.wall_clock())

    async def _add_machine(self, hostname, labels, *, sidecar=True):
        spec = WorkloadSpec(self.service, "default", self.service, tuple(sorted(labels.items())), PORT, sidecar=sidecar)
        self.workload = self.mesh._machines.workload(hostname, 200, spec, self.mesh.control)
        if sidecar:
            await self.workload.proxy.ready()

    async def reboot(self):
        await self.mesh.control.kill()
        await self.workload.proxy.kill()
        await self.mesh.sleep(30)
        await self.mesh.control.restart()
        await self.boot()

    async def killed_sidecar(self):
        await self.workload.proxy.restart()


class Process(Instance):
    """``meshd run``."""

    async def create(self, *, is_ready=True):
        await self._add_machine(self.name, {"version": self.version})
        self._note_child()
        if not is_ready:
            await self.workload.app.stop()

    def _note_child(self, code=0):
        self.workload.proxy.program.proxy.parts.status.instance.note_child(code)

    async def boot(self):
        await self.workload.proxy.restart()
        self._note_child()

    async def _exit(self, code):
        self._note_child(code)
        await self.workload.proxy.stop()

    async def crash(self):
        await self._exit(3)
        await self.boot()

    async def oom_kill(self):
        await self._exit(137)

    async def eviction(self):
        await self.workload.proxy.stop()

    async def re_creation(self):
        await self.eviction()
        await self.boot()

    async def killed_sidecar(self):
        await self.workload.proxy.kill()

    two_killed = killed_sidecar


class Container(Instance):
    """Its sidecar has the name and the labels that the agent gives it."""

    async def create(self, *, is_ready=True):
        labels = {INJECT: "true", COMPOSE_SERVICE: self.service, "version": self.version}
        self.history = ExitHistory()
        self.container = container(self.name, labels, image=self.version, created_at=self.now, started_at=self.now)
        labels = {"version": self.version} | build_labels(self.container, self.service, "")
        await self._add_machine(f"{self.name}.{Engine.machine}", {key: text for key, text in labels.items() if text})
        if not is_ready:
            self._change(health="unhealthy", health_failure="exit code 1: no database")
            await self.workload.app.stop()

    def _change(self, **fields):
        self.container = attrs.evolve(self.container, **fields)

    def _send(self, action, **attributes):
        event = {"Action": action, "Actor": {"Attributes": {key: str(value) for key, value in attributes.items()}}}
        self.history = record_event(self.history, self.container, event, self.mesh.wall_clock())

    async def _exit(self, code):
        self._send("die", exitCode=code)
        self._change(pid=0, exit_code=code, finished_at=self.now)
        await self.platform.publish()
        await self.workload.proxy.stop()

    async def _start(self, restarts):
        self._send("start")
        self._change(pid=1, exit_code=0, is_restarting=False, restarts=restarts, started_at=self.now)
        await self.platform.publish()
        await self.workload.proxy.restart()

    async def boot(self):
        self.history = ExitHistory()
        self._change(finished_at=self.now)
        await self._start(0)

    async def crash(self):
        self._change(is_restarting=True, restarts=self.container.restarts + 1)
        await self._exit(3)
        await self._start(self.container.restarts)

    async def oom_kill(self):
        self._send("oom")
        self._change(is_out_of_memory=True)
        await self._exit(137)

    async def eviction(self):
        self._send("kill", signal=signal.SIGTERM.value)
        await self._exit(143)
        self._send("stop")

    async def re_creation(self):
        await self.eviction()
        await self.create()

    async def two_killed(self):
        self._send("kill", signal=signal.SIGKILL.value)
        await self._exit(137)


class Pod(Instance):
    """Its sidecar registers as an injected one. The network has no capture, so calls go directly to the application."""

    async def create(self, *, is_ready=True):
        self.name += "x"
        self.labels = {"app": self.service, "version": self.version, "pod-template-hash": self.version}
        await self._add_machine(self.name, {}, sidecar=False)
        self.created = self.sandbox_since = self.ready_changed = self.now
        self.proxy, self.app = ({"name": name, "restartCount": -1} for name in ("istio-proxy", "app"))
        self.is_deleted, self.conditions = False, []
        self._run(self.proxy)
        self._run(self.app, is_ready=is_ready)
        await self.platform.publish()
        self._add_sidecar()
        await self.workload.proxy.restart()

    def _add_sidecar(self):
        mesh, ip = self.mesh, self.workload.ip
        labels = self.labels | {NODE: "node1", WORKLOAD_NAME: self.service}
        settings = SidecarSettings(
            captured=True,
            inbound=ListenAddress(Address("", INBOUND_PORT), explicit=True),
            outbound=ListenAddress(Address(ip, OUTBOUND.port), explicit=True),
            advertise=Address(ip, 0),
            workload=Workload("default", "default", "", tuple(sorted(labels.items()))),
            state=mesh.directory / self.name,
            logging=Logging(access_log="off"),
        )

        def program(_observer):
            joining = attrs.evolve(settings, control=mesh.control.access("default", "default"))
            return ProxyProgram(joining, partial(SidecarRole, joining, follows_interception=False))

        self.workload.sidecar = ProxyProcess(self.name, program, mesh._machines.host(ip, self.name))

    def _run(self, status, *, is_ready=True):
        status |= {"lastState": status.get("state", {}), "state": {"running": {"startedAt": self.now}}}
        status |= {"restartCount": status["restartCount"] + 1, "ready": is_ready, "started": True}
        self.ready_changed = self.now

    async def _end(self, status, code, reason="Error"):
        end = {"exitCode": code, "reason": reason, "finishedAt": self.now, **status["state"]["running"]}
        status |= {"state": {"terminated": end}, "ready": False, "started": False}
        self.ready_changed = self.now
        await self.platform.publish()
        await self.mesh.sleep(2)

    @property
    def is_ready(self):
        return self.app["ready"] and self.proxy["ready"] and not self.is_deleted

    def document(self):
        owner = {"kind": "ReplicaSet", "name": f"{self.service}-{self.version}-{self.version}", "controller": True}
        metadata = {"name": self.name, "uid": self.name, "creationTimestamp": self.created, "labels": self.labels}
        metadata |= {"ownerReferences": [owner], "deletionTimestamp": self.now if self.is_deleted else None}
        spec = {"initContainers": [{"name": "istio-proxy", "restartPolicy": "Always"}], "containers": [{"name": "app"}]}
        conditions = [
            {"type": "PodReadyToStartContainers", "status": "True", "lastTransitionTime": self.sandbox_since},
            {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": self.ready_changed},
        ]
        status = {"phase": "Running", "podIP": self.workload.ip, "conditions": conditions + self.conditions}
        status |= {"initContainerStatuses": [self.proxy], "containerStatuses": [self.app]}
        pod = trim_object("Pod", {"metadata": metadata, "spec": spec, "status": status})
        return {"apiVersion": "v1", "kind": "Pod", **pod}

    async def boot(self):
        for status in (self.proxy, self.app):
            end = {"exitCode": 255, "reason": "Unknown", "finishedAt": self.now, **status["state"]["running"]}
            status["state"] = {"terminated": end}
            self._run(status)
        self.sandbox_since = self.now
        await self.platform.publish()
        await self.workload.proxy.restart()

    async def crash(self, code=3, reason="Error"):
        await self._end(self.app, code, reason)
        self._run(self.app)

    async def oom_kill(self, reason="OOMKilled"):
        for _ in range(2):
            await self.crash(137, reason)
            await self.mesh.sleep(1)
        await self._end(self.app, 137, reason)
        self.app |= {"lastState": self.app["state"], "state": {"waiting": {"reason": "CrashLoopBackOff"}}}

    async def two_killed(self):
        await self.oom_kill("Error")

    async def eviction(self):
        self.conditions = [{"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"}]
        await self.re_creation()

    async def re_creation(self):
        self.is_deleted = True
        await self._end(self.app, 143)
        await self.workload.proxy.stop()
        await self.create()

    async def killed_sidecar(self):
        await self.workload.proxy.kill()
        await self._end(self.proxy, 137)
        self._run(self.proxy)
        await self.workload.proxy.restart()


class Machines:
    """The instances of one service."""

    instance_type = Process

    def __init__(self, mesh, service):
        self.mesh, self.service, self.instances = mesh, service, []

    async def start(self):
        self.mesh.put(resource("Rollout", self.service, "{stepDuration: 1h}"))

    async def add(self, version, *, is_ready=True):
        instance = self.instance_type(self, version, len(self.instances) + 1)
        self.instances.append(instance)
        await instance.create(is_ready=is_ready)
        return instance

    async def publish(self):
        """Tell the control plane what the platform knows."""


class Engine(Machines):
    instance_type, machine = Container, "docker-1"

    async def start(self):
        mesh = self.mesh
        settings = attrs.evolve(mesh.control.program.settings, docker_nodes=(self.machine,))
        mesh.control._make = partial(ControlPlane, settings, mesh.store)
        await mesh.control.restart()
        await super().start()

    async def publish(self):
        mesh, state = self.mesh, state_of(*(each.container for each in self.instances), project="")
        seen = {
            each.name: Observation(each.history, has_sidecar=each.workload.proxy.running) for each in self.instances
        }
        statuses = find_statuses(state, make_plan(state), seen, "", mesh.wall_clock())
        authority = mesh.control.components.authority
        identity = authority.make_identity(Subject(f"spiffe://cluster.local/meshd/node/{self.machine}"))
        control = SimpleNamespace(clock=mesh.wall_clock, authority=authority, network=mesh.network.machine("10.0.0.2"))
        report = EngineReport().with_statuses(statuses)
        assert (await Client(control, identity, address=API).ask("PUT", REPORT_PATH, write(report))).status == 204


class Cluster(Machines):
    instance_type = Pod

    async def start(self):
        self.mesh.put(app_service(self.service, f"{{name: http, port: {PORT}}}"))
        plain = {"host": self.service, "trafficPolicy": {"tls": {"mode": "DISABLE"}}}
        self.mesh.put(resource("DestinationRule", self.service, plain))
        await super().start()

    async def publish(self):
        listed = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4"}
        listed["metadata"] = {"name": self.service, "labels": {"kubernetes.io/service-name": self.service}}
        listed["ports"] = [{"name": "http", "port": PORT}]
        listed["endpoints"] = [
            {"addresses": [pod.workload.ip], "targetRef": {"kind": "Pod", "name": pod.name}}
            for pod in self.instances
            if pod.is_ready
        ]
        objects = (listed, *(pod.document() for pod in self.instances))
        assert not self.mesh.put("\n---\n".join(map(json.dumps, objects)), "cluster")


SIMULATIONS = {KUBERNETES: Cluster, DOCKER: Engine, PROCESS: Machines}
