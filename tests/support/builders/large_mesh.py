"""Meshes of any size, for the tests and benchmarks of the cost of a change."""

from __future__ import annotations

import hashlib
import math
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import attrs
import yaml

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_halves
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.merge import IncrementalMerge
from meshd.config.documents.source import GeneratedEntries, SourceSet, read_entries
from meshd.config.model.mesh import MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader
from meshd.control.registry.pods import PodIndex
from meshd.control.sources.instances import CONSUL, Instance, service_documents
from meshd.control.sources.kubernetes.cache import Objects
from meshd.control.sources.kubernetes.kinds import Resource
from meshd.control.sources.sidecars import workloads
from meshd.control.sources.sidecars.merge import SidecarMergeCache
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.protocol.messages.proxy import Registration
from meshd.protocol.snapshot.encoder import join
from meshd.protocol.snapshot.formats import FORMAT

SERVICE = """
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{clusterIP: {address}, selector: {{app: {name}}}, ports: [{{port: {port}, name: http}}]}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: {name}}}
spec:
  host: {name}
  trafficPolicy: {{connectionPool: {{http: {{http2MaxRequests: 500}}}}, outlierDetection: {{consecutive5xxErrors: 7}}}}
  subsets: [{{name: v1, labels: {{version: v1}}}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: {name}}}
spec:
  hosts: [{name}]
  http: [{{timeout: 10s, retries: {{attempts: 2}}, route: [{{destination: {{host: {name}, subset: v1}}}}]}}]
"""
ENDPOINT = """---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {{name: {name}-{at}}}
spec:
  address: {address}
  ports: {{http: {port}}}
  serviceAccount: {name}
  labels: {{app: {name}, version: v1, security.istio.io/tlsMode: {tls}}}
"""

CALLED = 4
"""The first services are those that answer. The next one is the service whose endpoint moves."""


def name_of(number: int) -> str:
    """The name of a service. Real names differ in more than a number, which matters for compression."""
    return f"s{hashlib.sha256(b'%d' % number).hexdigest()[:6]}-{number}"


def port_of(number: int) -> int:
    """The port of a service: half of them have the same one."""
    return 8080 if number % 2 == 0 else 9000 + number % 200


def service_text(number: int, applications: list[int], moved: int = 0) -> str:
    """One service. ``moved`` selects the address of its first endpoint."""
    name, low = name_of(number), f"{number // 250}.{number % 250 + 1}"
    places = [(f"10.{at + 1}.{low}", 8080) for at in range(3)]
    if number < CALLED:
        places = [("127.0.0.1", port) for port in applications]
    elif moved:
        places[0] = (f"10.200.{moved // 250}.{moved % 250 + 1}", 8080)
    # The applications that answer have no sidecar.
    tls = "disabled" if number < CALLED else "istio"
    endpoints = (
        ENDPOINT.format(name=name, at=at, address=host, port=port, tls=tls) for at, (host, port) in enumerate(places)
    )
    return SERVICE.format(name=name, address=f"10.96.{low}", port=port_of(number)) + "".join(endpoints)


UNUSED_PORTS = [1, 2, 3]
VIRTUAL_SERVICE = re.compile(r"apiVersion: \S+\nkind: VirtualService\n.*?(?=---)", re.DOTALL)
NAMESPACE_SIZE = 30
"""The number of services in each namespace, where a Sidecar limits the hosts."""

GATEWAY = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]}
"""
GATEWAY_ROUTE = """apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: {name}}}
spec:
  hosts: [{name}.example.com]
  gateways: [edge]
  http: [{{timeout: 10s, route: [{{destination: {{host: {name}, subset: v1}}}}]}}]
"""
API_GATEWAY = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}
"""
API_ROUTE = """apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: {name}}}
spec:
  parentRefs: [{{name: edge}}]
  hostnames: [{name}.example.com]
  rules: [{{timeouts: {{request: 10s}}, backendRefs: [{{name: {name}, port: {port}}}]}}]
"""
INGRESS_CLASS = """
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: istio}
spec: {controller: istio.io/ingress-controller}
"""
INGRESS = """apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: {name}}}
spec:
  ingressClassName: istio
  rules:
  - host: {name}.example.com
    http: {{paths: [{{path: /10s, pathType: Prefix, backend: {{service: {{name: {name}, port: {{name: http}}}}}}}}]}}
"""

NGINX = """
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data: {mesh: "ingressNginx: {className: istio}"}
"""
SIDECAR = """
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: default, namespace: istio-system}
spec: {egress: [{hosts: ["./*", "istio-system/*"]}]}
"""


@attrs.frozen
class Layout:
    """A way to write the routes of a mesh."""

    common: str = ""
    """The resources that exist once."""
    published: str = ""
    """The route of a service at a gateway, in place of that for sidecars."""
    has_namespaces: bool = False

    def documents(self, number: int, *, is_new: bool = False) -> str:
        """The file of a service. The first services and the new ones are in the proxy's namespace."""
        text = service_text(number, UNUSED_PORTS)
        if self.published:
            text = VIRTUAL_SERVICE.sub(self.published.format(name=name_of(number), port=port_of(number)), text)
        if self.has_namespaces and number >= NAMESPACE_SIZE and not is_new:
            text = text.replace("metadata: {", f"metadata: {{namespace: n{number // NAMESPACE_SIZE}, ")
        return text


LAYOUTS = {
    "sidecars": Layout(),
    "egress": Layout(SIDECAR, has_namespaces=True),
    "gateway": Layout(GATEWAY, GATEWAY_ROUTE),
    "gateway-api": Layout(API_GATEWAY, API_ROUTE),
    "ingress": Layout(INGRESS_CLASS, INGRESS),
    "ingress-nginx": Layout(NGINX, INGRESS),
}


def changed_route(layout: Layout, _services: int, number: int) -> tuple[int, str]:
    """The number of a service, and its file with another timeout or path."""
    service = CALLED + number % (NAMESPACE_SIZE - CALLED)
    return service, layout.documents(service).replace("10s", f"{11 + number}s")


def new_service(layout: Layout, services: int, number: int) -> tuple[int, str]:
    """The number of a new service, and its file with endpoints, a route and a rule."""
    return services + number, layout.documents(services + number, is_new=True)


Result = TypeVar("Result")

SCOPES = (
    ProxyAttributes(namespace="default", labels=(("app", "client"),), address="10.250.0.1"),
    ProxyAttributes("gateway", "default", labels=(("istio", "ingressgateway"),)),
)
ISTIO = "networking.istio.io/v1"
MOVED = 1
"""The service whose endpoint moves."""


def resource(api: str, kind: str, name: str, labels: dict[str, str] | None = None, **body: Any) -> dict[str, Any]:
    """An object."""
    return {
        "apiVersion": api,
        "kind": kind,
        "metadata": {"name": name, "namespace": "default", "labels": labels or {}},
        **body,
    }


def addresses(service: int, move: int = -1) -> list[str]:
    """The endpoints of a service after a move."""
    found = [f"10.{at}.{service // 250}.{service % 250 + 1}" for at in range(3)]
    return found if move < 0 else found[:2] if move % 3 == 1 else [*found[:2], f"10.200.0.{move % 250 + 1}"]


def text_of(values: list[dict[str, Any]]) -> str:
    """The objects as YAML."""
    return "".join(f"---\n{yaml.dump(each, Dumper=yaml.CSafeDumper)}" for each in values)


class Source:
    """A source of endpoints."""

    host = "s{}.default.svc.cluster.local"

    def __init__(self, folder: Path, services: int) -> None:
        self.folder, self.services = folder, services
        folder.mkdir(parents=True)
        self.prepare()
        for service in range(services):
            self.put(service, addresses(service))

    def prepare(self) -> None:
        """Create an empty source."""

    def put(self, service: int, endpoints: list[str]) -> None:
        """Set the endpoints of a service."""
        raise NotImplementedError

    def read(self) -> SourceSet:
        """The work of the control plane to get the present set."""
        raise NotImplementedError

    def move(self, number: int) -> None:
        """Move an endpoint."""
        self.put(MOVED, addresses(MOVED, number))

    def rules(self) -> Iterator[dict[str, Any]]:
        """The gateway, and the route and the rule of each service."""
        server = {"port": {"number": 80, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
        yield resource(ISTIO, "Gateway", "g", spec={"selector": {"istio": "ingressgateway"}, "servers": [server]})
        for service in range(self.services):
            host = self.host.format(service)
            policy = {"outlierDetection": {"consecutive5xxErrors": 7}}
            yield resource(ISTIO, "DestinationRule", f"s{service}", spec={"host": host, "trafficPolicy": policy})
            routes = [{"timeout": "10s", "route": [{"destination": {"host": host}}]}]
            yield resource(
                ISTIO,
                "VirtualService",
                f"s{service}",
                spec={"hosts": [host], "gateways": ["mesh", "g"], "http": routes},
            )


def kubernetes_service(service: int) -> dict[str, Any]:
    """A Service that selects the workloads of its name."""
    address = f"10.96.{service // 250}.{service % 250 + 1}"
    spec = {"clusterIP": address, "selector": {"app": f"s{service}"}, "ports": [{"port": 8080, "name": "http"}]}
    return resource("v1", "Service", f"s{service}", spec=spec)


class WorkloadEntries(Source):
    """A file for each service, with a Service and WorkloadEntries."""

    def prepare(self) -> None:
        self.store = DirectoryStore([self.folder], Loader(), wall_clock=lambda: math.inf)

    def objects(self, service: int, endpoints: list[str]) -> list[dict[str, Any]]:
        """The content of a file."""
        common = {"labels": {"app": f"s{service}"}, "serviceAccount": f"s{service}"}
        entries = (
            resource(ISTIO, "WorkloadEntry", f"s{service}-{at}", spec={"address": each, **common})
            for at, each in enumerate(endpoints)
        )
        return [kubernetes_service(service), *entries]

    def put(self, service: int, endpoints: list[str]) -> None:
        self.write(f"{service}.yaml", text_of(self.objects(service, endpoints)))

    def write(self, name: str, text: str) -> None:
        """Replace a file, and tell the store as a notification does."""
        (self.folder / ".new").write_text(text, encoding="utf-8")
        (self.folder / name).unlink(missing_ok=True)
        (self.folder / ".new").rename(self.folder / name)
        self.store.expect([str(self.folder / name)])

    def read(self) -> SourceSet:
        return self.store.read()


class ServiceEntries(WorkloadEntries):
    """A file for each service, with a ServiceEntry that lists the endpoints."""

    def objects(self, service: int, endpoints: list[str]) -> list[dict[str, Any]]:
        spec = {
            "hosts": [self.host.format(service)],
            "ports": [{"number": 8080, "name": "http", "protocol": "HTTP"}],
            "resolution": "STATIC",
            "endpoints": [{"address": each} for each in endpoints],
        }
        return [resource(ISTIO, "ServiceEntry", f"s{service}", spec=spec)]


class OneFile(ServiceEntries):
    """All ServiceEntries in one file."""

    def prepare(self) -> None:
        super().prepare()
        self.texts: dict[int, str] = {}

    def put(self, service: int, endpoints: list[str]) -> None:
        self.texts[service] = text_of(self.objects(service, endpoints))
        if len(self.texts) == self.services:
            self.write("all.yaml", "".join(self.texts.values()))


class Kubernetes(Source):
    """Services with EndpointSlices and Pods."""

    def prepare(self) -> None:
        self.objects, self.version = Objects(), 0
        self.events: list[tuple[bool, dict[str, Any]]] = []

    def put(self, service: int, endpoints: list[str]) -> None:
        name, ready = f"s{service}", [{"type": "Ready", "status": "True"}]
        labels = {"app": name, "security.istio.io/tlsMode": "istio"}
        pods = [
            resource(
                "v1",
                "Pod",
                f"{name}-{at}",
                labels,
                spec={"serviceAccountName": name},
                status={"podIP": each, "conditions": ready},
            )
            for at, each in enumerate(endpoints)
        ]
        body = {
            "addressType": "IPv4",
            "ports": [{"port": 8080, "name": "http"}],
            "endpoints": [
                {"addresses": [each], "targetRef": {"kind": "Pod", "name": f"{name}-{at}"}}
                for at, each in enumerate(endpoints)
            ],
        }
        part = resource("discovery.k8s.io/v1", "EndpointSlice", name, {"kubernetes.io/service-name": name}, **body)
        self.events += [
            (True, each) for each in ((*pods[2:], part) if self.version else (kubernetes_service(service), *pods, part))
        ]
        if len(pods) < 3:
            self.events.append((False, resource("v1", "Pod", f"{name}-2")))

    def read(self) -> SourceSet:
        for exists, value in self.events:
            self.version += 1
            value["metadata"]["resourceVersion"] = str(self.version)
            group, _, version = value["apiVersion"].rpartition("/")
            kind = Resource(group=group, version=version, kind=value["kind"], name="")
            (self.objects.put if exists else self.objects.remove)(kind, value)
        self.events = []
        return self.objects.read()


class Registrations(Source):
    """Three sidecars for each service. The third one moves, becomes unhealthy, and returns."""

    def prepare(self) -> None:
        self.sidecars: dict[tuple[int, int], workloads.Workload] = {}
        self.entries = workloads.RegisteredEntries()

    def put(self, service: int, endpoints: list[str]) -> None:
        for at, address in enumerate((*endpoints, "10.201.0.1")[:3]):
            problem = "" if at < len(endpoints) else "its probe fails"
            registration = Registration(
                service=f"s{service}",
                address=address,
                inbound_port=15006,
                app_port=8080,
                healthy=not problem,
                problem=problem,
            )
            self.sidecars[service, at] = workloads.Workload(
                "default", f"s{service}", f"s{service}.h{at}.1", registration
            )

    def read(self) -> SourceSet:
        return SourceSet("registrations", self.entries.of(self.sidecars.values()))


class Instances(Source):
    """The instances of Consul or Nomad, without the requests for them."""

    host = "s{}.service.consul"

    def prepare(self) -> None:
        self.instances: dict[int, list[Instance]] = {}
        self.entries = GeneratedEntries(partial(service_documents, CONSUL, "consul://here"))

    def put(self, service: int, endpoints: list[str]) -> None:
        instances = [Instance(f"s{service}", f"s{service}-{at}", "n", each, 8080) for at, each in enumerate(endpoints)]
        self.instances[service] = instances

    def read(self) -> SourceSet:
        return SourceSet("consul", self.entries.of({**self.instances}))


SOURCES: dict[str, type[Source]] = {
    each.__name__: each for each in (WorkloadEntries, ServiceEntries, OneFile, Kubernetes, Registrations, Instances)
}


class Plane:
    """The steps of a control plane, one after the other, with a clock on each."""

    def __init__(self, source: Source) -> None:
        self.source = source
        self.took: Counter[str] = Counter()
        self._merge, self._memory, self._pods = IncrementalMerge(), ServiceMemory(source.folder / "unused"), PodIndex()
        self._sidecars = SidecarMergeCache(self._memory.sidecars)
        self._mesh_builder, self._results = MeshBuilder(), MeshDataflow()
        self._merge.accept(SourceSet("rules", read_entries(Loader(), text_of(list(source.rules())), "rules.yaml")))
        self.versions: list[str] = []
        self.update()

    def _timed(self, step: str, work: Callable[..., Result], *arguments: Any) -> Result:
        began = time.process_time()
        result = work(*arguments)
        self.took[step] += (time.process_time() - began) * 1000  # type: ignore[assignment]
        return result

    def update(self) -> None:
        """Read the source, and compute the snapshots."""
        self._timed("merge", self._merge.accept, self._timed("read", self.source.read))
        documents = self._timed("merge", self._merge.result).documents
        documents = self._timed("sidecars", self._sidecars.of, documents, ())
        documents = self._timed("sidecars", self._memory.complete, documents)
        self._pods = self._timed("sidecars", self._pods.updated, documents, "")
        mesh = self._timed("model", self._mesh_builder.build, documents)
        self._timed("model", self._memory.learn, mesh)
        for scope in SCOPES:
            halves = self._timed("compile", compile_halves, mesh, scope, self._results)
            self.versions.append(self._timed("encode", join, *halves, self._results.encoded, FORMAT).version)
