"""A mesh with services of many kinds, and its snapshot for a sidecar with and without packs."""

from __future__ import annotations

from functools import cache
from pathlib import Path

import attrs

from meshd.agent.spool import Spool
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_halves
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import join
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.packer import Packed, PackedHalf, Packer
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.documents import documents


def resource(kind: str, name: str, spec: str, namespace: str = "default") -> str:
    api = "v1" if kind == "Service" else "networking.istio.io/v1"
    return f"---\n{{apiVersion: {api}, kind: {kind}, metadata: {{name: {name}, namespace: {namespace}}}, spec: {{{spec}}}}}\n"


def service(name: str, address: str, ports: str, *hosts: str, namespace: str = "default") -> str:
    """A Service with one workload at each host. They have the versions v1, v2 and so on, and no sidecar."""
    text = resource("Service", name, f"clusterIP: {address}, selector: {{app: {name}}}, ports: [{ports}]", namespace)
    for number, host in enumerate(hosts):
        labels = f"{{app: {name}, version: v{number + 1}, security.istio.io/tlsMode: disabled}}"
        spec = f"address: '{host}', serviceAccount: {name}, labels: {labels}"
        text += resource("WorkloadEntry", f"{name}-{number}", spec, namespace)
    return text


def entry(name: str, host: str, port: int, protocol: str, endpoint: str = "", *, more: str = "") -> str:
    """A ServiceEntry."""
    where = f"resolution: STATIC, endpoints: [{{address: {endpoint}}}]" if endpoint else "resolution: NONE"
    ports = f"[{{number: {port}, name: p, protocol: {protocol}}}]"
    return resource("ServiceEntry", name, f"hosts: ['{host}'], ports: {ports}, {where}{more}")


def route(host: str, destination: str, more: str = "") -> str:
    """A VirtualService with one route."""
    return resource(
        "VirtualService", host, f"hosts: [{host}], http: [{{route: [{{destination: {{{destination}}}}}]{more}}}]"
    )


HTTP = "{port: 80, name: http}"
SUBSETS = "subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]"
PARTS = {
    "web": service("web", "10.96.0.1", HTTP, "10.0.0.1", "10.0.0.2"),
    "web rule": resource("DestinationRule", "web", f"host: web, {SUBSETS}"),
    "web route": route("web", "host: web, subset: v1"),
    "other web": service("web", "10.96.0.2", HTTP, "10.0.0.3", namespace="other"),
    "shop": service("shop", "10.96.0.3", "{port: 8080, name: http}, {port: 8081, name: http-admin}", "10.0.0.4"),
    "detected": service("detected", "10.96.0.4", "{port: 7000, name: any}", "10.0.0.5"),
    "cache": service("cache", "10.96.0.5", "{port: 6379, name: tcp}", "10.0.0.6"),
    "six": service("six", "'fd00::6'", "{port: 6379, name: tcp}", "10.0.0.7"),
    "db": service("db", "None", "{port: 5432, name: tcp}, {port: 80, name: http}", "10.0.0.8", "10.0.0.9"),
    "alias": route("alias.example.com", "host: shop, port: {number: 8080}", ", mirror: {host: web, subset: v2}"),
    "a": entry("a", "a.example.com", 443, "TLS", "10.1.0.1"),
    "b": entry("b", "b.example.com", 443, "TLS", "10.1.0.2"),
    "c": entry("c", "c.example.com", 443, "TLS", "10.1.0.3"),
    "c rule": resource(
        "VirtualService",
        "c",
        "hosts: [c.example.com], tls: [{match: [{sniHosts: [c.example.com]}], route: [{destination: {host: b.example.com}}]}]",
    ),
    "wild tls": entry("wild-tls", "*.tls.example.com", 443, "TLS", "10.1.0.4"),
    "wild": entry("wild", "*.example.org", 80, "HTTP", "10.1.0.5"),
    "one": entry("one", "one.example.com", 3306, "TCP", "10.1.0.6"),
    "two": entry("two", "two.example.com", 3306, "TCP", "10.1.0.7"),
    "range": entry("range", "range.example.com", 3306, "TCP", "10.1.0.8", more=", addresses: [192.168.0.0/16]"),
    "cache rule": resource(
        "VirtualService", "cache", "hosts: [cache], tcp: [{route: [{destination: {host: one.example.com}}]}]"
    ),
}


def mesh_text(**changed: str) -> str:
    """The documents of ``PARTS``. In the names of changed parts, ``_`` stands for a space."""
    return "".join((PARTS | {name.replace("_", " "): text for name, text in changed.items()}).values())


def filler(count: int) -> str:
    """Services that make a mesh large enough for packs."""
    ports = ", ".join(f"{{port: {9000 + number}, name: http-{number}}}" for number in range(10))
    return "".join(service(f"filler{number}", f"10.97.0.{number + 1}", ports) for number in range(count))


@cache
def _mesh(text: str) -> Mesh:
    return Mesh.of(documents(text))


class Sender:
    """A control plane and the spool of a sidecar, without a network."""

    def __init__(self, directory: Path | None = None) -> None:
        self.cache = MeshDataflow()
        self.packer = Packer(self.cache.encoded, min_clusters=0)
        self.spool = Spool(directory)
        self.packed = Packed()

    def send(self, text: str, namespace: str = "default") -> Snapshot:
        """The snapshot with packs, as the sidecar gets it."""
        return self.send_mesh(_mesh(text), ProxyAttributes(namespace=namespace))

    def send_mesh(self, mesh: Mesh, scope: ProxyAttributes) -> Snapshot:
        own, shared = compile_halves(mesh, scope, self.cache)
        assert shared is not None
        half = self.packer.pack(shared)
        assert isinstance(half, PackedHalf)
        self.packed = half.packed
        for digest in self.spool.missing(half.packed.by_digest):
            self.spool.add(half.packed.by_digest[digest].compressed())
        made = join(own, half, self.cache.encoded, FORMAT)
        self._decoded = decode(made.manifest, made.parts.__getitem__)
        return self.spool.attach(self._decoded)

    def whole(self) -> Snapshot:
        """The last snapshot without packs."""
        return attrs.evolve(self.packed.unpack(self._decoded), version="whole")
