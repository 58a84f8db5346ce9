"""An intercept can reach and read no more than its service, in generated meshes."""

from __future__ import annotations

import json
import re
from itertools import count
from random import Random

import attrs
import pytest

from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.discovery.tunnels import MeshTunnels, TunnelRoute
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import find_secret
from meshd.protocol.messages.intercepts import InterceptName
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.documents import documents
from tests.support.seeds import more_seeds

NAMESPACES = ("staging", "billing", "istio-system")
SELECTORS = ({"app": "api"}, {"app": "worker"}, {"version": "v1"}, {"team": "shop"})
TUNNELS = MeshTunnels(route=TunnelRoute((("10.0.0.1", 15009),))).to_document("istio-system")
API = ProxyAttributes(namespace="staging", service_account="api", labels=(("app", "api"),), app_ports=(8080,))
NETWORKING = "networking.istio.io/v1"


def intercept_of(service: ProxyAttributes) -> ProxyAttributes:
    name = str(InterceptName("api", "ann", "a" * 24))
    return attrs.evolve(service, name=name, address="100::1", tunnel=True, intercept=True)


def mesh_of(resources: list[dict]) -> Mesh:
    return Mesh.of((*documents("\n---\n".join(map(json.dumps, resources))), TUNNELS))


class Generator:
    """Writes resources whose secret values are unique, and name their namespace."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.numbers = count()
        self.resources: list[dict] = []
        self.hosts: list[str] = []

    def add(self, kind: str, namespace: str, spec: dict, version: str = NETWORKING, name: str = "") -> None:
        metadata = {"name": name or f"r{self.rng.randrange(100)}-{next(self.numbers)}", "namespace": namespace}
        self.resources.append({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})

    def secret(self, namespace: str) -> str:
        return f"secret-{namespace}-{next(self.numbers)}-end"

    def sometimes(self, **fields: object) -> dict:
        return {name: value for name, value in fields.items() if self.rng.random() < 0.35}

    def export(self) -> dict:
        return self.sometimes(exportTo=[self.rng.choice((".", "staging", "billing"))])

    def add_service(self, namespace: str, name: str) -> None:
        is_external = self.rng.random() < 0.5
        host = f"{name}.example.com" if is_external else f"{name}.{namespace}.svc.cluster.local"
        self.hosts.append(host)
        ports = self.rng.sample(((80, "HTTP"), (9000, "HTTP"), (5432, "TCP")), self.rng.randint(1, 2))
        spec = {
            "hosts": [host],
            "location": "MESH_EXTERNAL" if is_external else "MESH_INTERNAL",
            "resolution": "STATIC",
            "ports": [{"number": number, "name": f"p{number}", "protocol": protocol} for number, protocol in ports],
            "endpoints": [{"address": f"10.1.0.{next(self.numbers)}"}],
        }
        self.add("ServiceEntry", namespace, spec | self.export())

    def route(self, namespace: str) -> dict:
        rng = self.rng
        if rng.random() < 0.2:
            route = {"directResponse": {"status": 403, "body": {"string": self.secret(namespace)}}}
        else:
            destination = {"destination": {"host": rng.choice(self.hosts)}}
            destination |= self.sometimes(headers={"request": {"add": {"x-token": self.secret(namespace)}}})
            route = {"route": [destination], "headers": {"request": {"set": {"x-key": self.secret(namespace)}}}}
        condition = rng.choice(({"sourceLabels": rng.choice(SELECTORS)}, {"port": 80}, {"uri": {"prefix": "/a"}}))
        return route | (self.sometimes(match=[condition]) or self.sometimes(match=[condition]))

    def add_virtual_service(self, namespace: str) -> None:
        hosts = self.rng.sample((*sorted(set(self.hosts)), "*.example.com", "alias.test"), self.rng.randint(1, 2))
        if "*.example.com" in hosts:
            hosts = ["*.example.com"]
        routes = [self.route(namespace) for _ in range(self.rng.randint(1, 2))]
        if self.rng.random() < 0.15:
            owner, name = self.rng.choice(NAMESPACES), f"delegate{next(self.numbers)}"
            self.add("VirtualService", owner, {"http": [self.route(owner)]}, name=name)
            routes = [{"delegate": {"name": name, "namespace": owner}}]
        self.add("VirtualService", namespace, {"hosts": hosts, "http": routes} | self.export())

    def add_destination_rule(self, namespace: str) -> None:
        name = self.secret("key")
        tls = {"mode": "MUTUAL", "credentialName": name, "sni": f"{self.secret('sni')}.test"}
        scope = self.sometimes(workloadSelector={"matchLabels": self.rng.choice(SELECTORS)}) or self.export()
        self.add(
            "DestinationRule", namespace, {"host": self.rng.choice(self.hosts), "trafficPolicy": {"tls": tls}} | scope
        )
        metadata = {"name": name, "namespace": namespace}
        data = {"tls.crt": "certificate", "tls.key": "key"}
        self.resources.append({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data})

    def add_sidecar(self, namespace: str) -> None:
        rng = self.rng

        def imports() -> list[str]:
            one = f"*/{rng.choice(self.hosts)}"
            return rng.choice((["*/*"], ["./*"], ["billing/*", one], [one], ["*/*", f"~{one}"], ["./*", one]))

        egress = [{"hosts": imports()}]
        if rng.random() < 0.3:
            listener = {"port": {"number": 9000, "protocol": "HTTP", "name": "http"}, "hosts": imports()}
            egress.insert(0, listener | rng.choice(({}, {"captureMode": "NONE", "bind": "0.0.0.0"})))
        policy = self.sometimes(outboundTrafficPolicy={"mode": "REGISTRY_ONLY"})
        selector = {"workloadSelector": {"labels": rng.choice(SELECTORS)}} if rng.random() < 0.6 else {}
        self.add("Sidecar", namespace, {"egress": egress} | policy | selector)

    def add_envoy_filter(self, namespace: str) -> None:
        header = {"header": {"key": "x-key", "value": self.secret("filter")}}
        patch = {"operation": "MERGE", "value": {"request_headers_to_add": [header]}}
        patches = [{"applyTo": "VIRTUAL_HOST", "match": {"context": "SIDECAR_OUTBOUND"}, "patch": patch}]
        spec = {"configPatches": patches, "workloadSelector": {"labels": self.rng.choice(SELECTORS)}}
        self.add("EnvoyFilter", namespace, spec, "networking.istio.io/v1alpha3")

    def mesh(self) -> Mesh:
        rng = self.rng
        self.add("WorkloadGroup", "staging", {"metadata": {"labels": {"team": "shop"}}, "template": {}}, name="api")
        for name in ("db", "pay", "mail", "pay", "cache"):
            self.add_service(rng.choice(("staging", *NAMESPACES)), name)
        for add, most in (
            (self.add_virtual_service, 7),
            (self.add_destination_rule, 3),
            (self.add_sidecar, 3),
            (self.add_envoy_filter, 1),
        ):
            for _ in range(rng.randint(most // 3, most)):
                add(rng.choice(("staging", *NAMESPACES)))
        return mesh_of(self.resources)

    def service(self) -> ProxyAttributes:
        labels = {"app": "api"} | self.sometimes(version="v1")
        return attrs.evolve(API, labels=labels.items(), **self.sometimes(group="api"))


def secrets_in(value: object) -> set[str]:
    return set(re.findall(r"secret-[\w-]+?-end", repr(value)))


def routes_of(snapshot: Snapshot) -> dict[tuple[str, str], list[tuple]]:
    """The rules and conditions of each outbound virtual host."""
    tables = (table for table in snapshot.route_tables if "inbound" not in table.name)
    hosts = ((table.name, host) for table in tables for host in table.virtual_hosts)
    return {(table, host.name): [(route.origin, route.match) for route in host.routes] for table, host in hosts}


def services_of(snapshot: Snapshot) -> set[tuple[str, str]]:
    return {(each.service_namespace, each.name) for each in snapshot.clusters if each.service and not each.inbound}


def sockets_of(snapshot: Snapshot) -> set[str]:
    return {listener.name for listener in snapshot.listeners if listener.bound}


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize("seed", [*range(20), *more_seeds()])
def test_an_intercept_has_at_most_the_rights_of_its_service(seed):
    generator, flow = Generator(seed), MeshDataflow()
    mesh, service = generator.mesh(), generator.service()
    intercept = intercept_of(service)
    # One resource arrives while the intercept runs.
    late = generator.rng.choice(generator.resources[1:])
    compile_snapshot(mesh_of([each for each in generator.resources if each is not late]), intercept, flow)
    real, laptop = (compile_snapshot(mesh, scope, flow) for scope in (service, intercept))
    assert laptop == compile_snapshot(mesh, intercept)

    assert secrets_in(laptop) <= secrets_in(real)
    assert not [each for each in secrets_in(laptop) if "billing" in each or "istio-system" in each]
    assert set(laptop.secrets) <= set(real.secrets)
    for secret in laptop.secrets:
        found = find_secret(mesh.secrets, intercept, secret.name)
        assert found is None or not found.key

    assert services_of(laptop) <= {each for each in services_of(real) if each[0] == "staging"}
    clusters = {cluster.name: cluster for cluster in real.clusters}
    for cluster in laptop.clusters:
        assert cluster.inbound or (cluster.name in clusters and cluster.tls == clusters[cluster.name].tls)
    real_routes = routes_of(real)
    names = {"alias.test", "allow_any", "block_all", *(cluster.service for cluster in laptop.clusters)}
    for (table, host), routes in routes_of(laptop).items():
        if host.partition(":")[0] in names:
            assert routes == real_routes[table, host]
    assert sockets_of(laptop) <= {"virtualInbound", "virtualOutbound"}

    # It does get the services of the namespace that its service can call by name.
    called = {host.service for table in real.route_tables for host in table.virtual_hosts}
    wanted = {each for each in services_of(real) if each[0] == "staging" and each[1].rpartition("|")[2] in called}
    assert wanted <= services_of(laptop)


PAYMENTS = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: pay, namespace: staging}
spec: {hosts: [pay.example.com], resolution: DNS, ports: [{number: 80, name: http, protocol: HTTP}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: pay, namespace: staging}
spec:
  hosts: [pay.example.com]
  http:
  - match: [{sourceLabels: {app: api}}]
    headers: {request: {set: {x-key: secret-of-api-end}}}
    route: [{destination: {host: pay.example.com}}]
  - headers: {request: {set: {x-key: secret-of-others-end}}}
    route: [{destination: {host: pay.example.com}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: pay, namespace: staging}
spec:
  host: pay.example.com
  workloadSelector: {matchLabels: {app: api}}
  trafficPolicy: {tls: {mode: MUTUAL, credentialName: client}}
---
apiVersion: v1
kind: Secret
metadata: {name: client, namespace: staging}
stringData: {tls.crt: certificate, tls.key: key, ca.crt: root}
"""


def test_an_intercept_gets_the_headers_of_its_service_but_no_private_key():
    mesh, intercept = Mesh.of(documents(PAYMENTS)), intercept_of(API)
    assert secrets_in(compile_snapshot(mesh, intercept)) == {"secret-of-api-end"}
    assert find_secret(mesh.secrets, API, "kubernetes://client").key == "key"
    assert find_secret(mesh.secrets, intercept, "kubernetes://client").key == ""


def test_an_intercept_whose_instance_is_unknown_can_call_nothing():
    snapshot = compile_snapshot(Mesh.of(documents(PAYMENTS)), intercept_of(attrs.evolve(API, labels=())))
    assert (services_of(snapshot), secrets_in(snapshot)) == (set(), set())
