"""Workloads as each source reports them: pods, registered sidecars, containers and instances."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
import trio

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node, NodeKey
from meshd.control.sources.instances import CONSUL, Instance, Registry, service_documents
from meshd.control.sources.sidecars import workloads
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.control.sources.sidecars.workloads import Workload
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.protocol.messages.proxy import ContainerPort, Registration
from meshd.protocol.snapshot.cluster import Endpoint
from tests.support.builders.resources import app_service

HOST = "reviews.default.svc.cluster.local"

SERVICE = app_service("reviews", "{port: 80, name: http, targetPort: web}, {port: 81, name: tcp, targetPort: 9090}")


def pod(name: str, address: str, *, labels: str = "", account: str = "reviews", ready: bool = True) -> str:
    return f"""
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: reviews{labels}}}}}
spec:
  serviceAccountName: {account}
  nodeName: worker
  containers: [{{name: app, image: reviews, ports: [{{name: web, containerPort: 9080}}]}}]
status: {{phase: Running, podIP: {address}, conditions: [{{type: Ready, status: "{ready}"}}]}}
---
"""


def endpoint_slice(*endpoints: str, family: str = "IPv4") -> str:
    return f"""
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: reviews-{family.lower()}, labels: {{kubernetes.io/service-name: reviews}}}}
addressType: {family}
endpoints: [{", ".join(endpoints)}]
ports: [{{name: http, port: 9080}}, {{name: tcp, port: 9090}}]
---
"""


def endpoint(address: str, name: str = "", conditions: str = "ready: true") -> str:
    target = f", targetRef: {{kind: Pod, name: {name}, namespace: default}}" if name else ""
    return f'{{addresses: ["{address}"], conditions: {{{conditions}}}{target}}}'


def workload(node: str = "n1", account: str = "reviews", **content: object) -> Workload:
    settings: dict[str, object] = {
        "service": "reviews",
        "address": "10.0.0.5",
        "inbound_port": 15006,
        "app_port": 9080,
        **content,
    }
    return Workload("default", account, node, Registration(**settings))  # type: ignore[arg-type]


def endpoints(made: tuple[Document, ...], cluster: str) -> tuple[Endpoint, ...]:
    snapshot = compile_snapshot(Mesh.of(made), ProxyAttributes(service_account="someone"))
    return next(group.endpoints for group in snapshot.endpoints if group.cluster == cluster)


def container(service="reviews", *sites, ports=(ContainerPort(8080),)):
    return workload(service, service, service=service, app_port=0, ports=ports, sites=sites)


def servers(sites, *workloads):
    (gateway,) = (each.document for each in sites.entries(workloads) if each.document.kind == "Gateway")
    return {each.port.name: each.hosts for each in gateway.resource.servers}


ONE = Instance("reviews", "one", "a", "10.0.0.1", 9080, "dc1", meta=(("protocol", "http"),))
TWO = attrs.evolve(ONE, id="two", node="b", address="10.0.0.2", port=21007)


def registered(address: str, port: int, namespace: str = "default", **fields: Any) -> tuple[Document, ...]:
    content = Registration(service="reviews", address=address, inbound_port=15006, app_port=port, **fields)
    workload = Workload(namespace, "reviews", f"reviews.{address}.{port}", content, home="10.0.0.9")
    return workloads.documents([workload])


DOMAIN = "cluster.local"
V1, V2 = "1" * 64, "2" * 64


def node_key(name: str = "n1", account: str = "reviews") -> NodeKey:
    return NodeKey(f"spiffe://{DOMAIN}/ns/default/sa/{account}", name)


def register(nodes: Nodes, name: str = "n1", account: str = "reviews", **content: object) -> Node:
    return nodes.register(node_key(name, account), workload(name, account, **content), DOMAIN, 7.0)


FIRST, SECOND = registered("10.0.0.1", 9080), registered("10.0.0.2", 21007)[:1]


class SidecarPipeline:
    """The parts of a control plane between its sources and its mesh."""

    def __init__(self, state: Path, registry: Registry = CONSUL) -> None:
        self.registry, self.host = registry, registry.host_of("reviews")
        self.memory = ServiceMemory(state / "services.json")
        self.memory.load()
        self._cache = SidecarMergeCache(self.memory.sidecars)
        self.mesh = Mesh()

    def publish(self, documents: tuple[Document, ...], host: str) -> set[str]:
        """The endpoints of port 80."""
        self.mesh = Mesh.of(self.memory.complete(self._cache.of(documents, ())))
        self.memory.learn(self.mesh)
        # A remembered service has its own name as an endpoint, which the compiler leaves out.
        backends = (each for each in dict(self.mesh.backends[host, "default"])[80] if each.host != host)
        return {f"{'mtls' if each.mtls else 'plain'} {each.host}:{each.port}" for each in backends}

    def called(self, instances: tuple[Instance, ...], *sidecars: Document) -> set[str]:
        documents = service_documents(self.registry, f"{self.registry.name}://", instances)
        return self.publish((*documents, *sidecars), self.host)

    @property
    def findings(self) -> list[str]:
        return [each.message for each in self.memory.findings if self.host in each.resource]

    async def save_after(self, change: Callable[[], object]) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.memory.run)
            await trio.sleep(1)
            change()
            await trio.sleep(1)
            nursery.cancel_scope.cancel()
