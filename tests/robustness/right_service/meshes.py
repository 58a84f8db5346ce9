"""Small meshes in which many services share few names and ports. ``generate(NUMBER)`` repeats one."""

from __future__ import annotations

import random
from functools import lru_cache

import attrs

from meshd.control.sources.instances import CONSUL, NOMAD, Instance, service_documents
from meshd.protocol.messages.docker import service_address
from tests.support.builders.documents import documents
from tests.support.builders.packed import resource

NAMES, NAMESPACES, PORTS = ("db", "api", "web"), ("default", "other"), (80, 5432)
PROTOCOLS = ("tcp", "tcp", "mysql", "tls", "http", "auto")
REGISTRIES = {"consul": CONSUL, "nomad": NOMAD}
SERVICE_SOURCES = ("registered", "registered", "kubernetes", "headless", "docker")
SOURCES = (*SERVICE_SOURCES, "entry", "entry", "entry with address", *REGISTRIES)
OUTSIDE = "203.0.113.7"
"""A server that the mesh does not know."""

parsed = lru_cache(maxsize=20_000)(documents)


@attrs.frozen
class Member:
    """A service. With a ``rule``, it also has an instance that must get no call."""

    number: int
    source: str
    name: str
    namespace: str
    ports: tuple[tuple[int, str], ...]
    rule: bool

    @property
    def host(self):
        if self.source in REGISTRIES:
            return REGISTRIES[self.source].host_of(self.name)
        return f"{self.name}.{self.namespace}.{'svc.cluster.local' if self.source in SERVICE_SOURCES else 'example'}"

    @property
    def names(self):
        """Its names for a caller in the namespace ``default``."""
        if self.source not in SERVICE_SOURCES:
            return (self.host,)
        return (self.host, f"{self.name}.{self.namespace}", *[self.name] * (self.namespace == "default"))

    @property
    def server(self):
        return f"10.1.{self.number}.1"

    @property
    def instances(self):
        return {"primary": self.server} | ({"replica": f"10.1.{self.number}.2"} if self.rule else {})

    @property
    def address(self):
        """The address that a caller knows without the sidecar's DNS."""
        if self.source in {"kubernetes", "entry with address"}:
            return f"10.96.0.{self.number + 1}"
        return {"docker": service_address(self.host), "headless": self.server}.get(self.source, "")

    def documents(self):
        return (*self._service(), *(self._rules() if self.rule else ()))

    def _service(self):
        if self.source in REGISTRIES:
            instances = (
                Instance(
                    self.name,
                    f"{role}{self.number}",
                    "node",
                    ip,
                    port,
                    "dc",
                    meta=(("protocol", protocol.replace("auto", "")), ("role", role)),
                )
                for role, ip in self.instances.items()
                for port, protocol in self.ports
            )
            return service_documents(REGISTRIES[self.source], f"{self.source}://registry", instances)
        app = f"app: app{self.number}"
        if self.source in SERVICE_SOURCES:
            ports = ", ".join(f"{{port: {port}, name: {protocol}-{port}}}" for port, protocol in self.ports)
            address = "None" if self.source == "headless" else self.address
            kind, spec = "Service", f"clusterIP: '{address}', selector: {{{app}}}"
        else:
            ports = ", ".join(_entry_port(*each) for each in self.ports)
            kind, spec = "ServiceEntry", f"hosts: [{self.host}], addresses: [{self.address}], resolution: STATIC"
            spec += f", workloadSelector: {{labels: {{{app}}}}}"
        texts = [resource(kind, self.name, f"{spec}, ports: [{ports}]", self.namespace)]
        for role, ip in self.instances.items():
            spec = f"address: {ip}, labels: {{{app}, role: {role}, security.istio.io/tlsMode: disabled}}"
            texts.append(resource("WorkloadEntry", f"{role}{self.number}", spec, self.namespace))
        return [each for text in texts for each in parsed(text)]

    def _rules(self):
        host, route = self.host, f"route: [{{destination: {{host: {self.host}, subset: primary}}}}]"
        tls = f"match: [{{sniHosts: [{host}]}}], {route}"
        subsets = "subsets: [{name: primary, labels: {role: primary}}]"
        routes = f"hosts: [{host}], http: [{{{route}}}], tcp: [{{{route}}}], tls: [{{{tls}}}]"
        return parsed(
            resource("DestinationRule", host, f"host: {host}, {subsets}", self.namespace)
            + resource("VirtualService", host, routes, self.namespace)
        )


def _entry_port(port, protocol):
    return f"{{number: {port}, name: p{port}, protocol: '{protocol.replace('auto', '').upper()}'}}"


@attrs.frozen
class Private:
    """A resource for the host of a member, which only a third namespace sees."""

    kind: str
    member: Member

    def documents(self):
        host, route = self.member.host, "[{route: [{destination: {host: elsewhere.example}}]}]"
        ports = ", ".join(_entry_port(port, "tcp") for port in PORTS)
        spec = {
            "ServiceEntry": f"hosts: [{host}], ports: [{ports}], resolution: STATIC, endpoints: [{{address: {OUTSIDE}}}]",
            "VirtualService": f"hosts: [{host}], http: {route}, tcp: {route}",
            "DestinationRule": f"host: {host}, subsets: [{{name: primary, labels: {{role: replica}}}}]",
        }[self.kind]
        return parsed(resource(self.kind, "a-private", f"{spec}, exportTo: [.]", "a-team"))


@attrs.frozen
class Case:
    """A mesh, the settings of its caller, and a part that is unrelated to the ``members``."""

    members: tuple[Member, ...]
    unrelated: Member | Private
    removes: bool
    dns: bool
    packs: bool
    registry_only: bool

    @property
    def services(self):
        return (*self.members, self.unrelated) if isinstance(self.unrelated, Member) else self.members

    def documents(self, *, unrelated):
        policy = resource("Sidecar", "default", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}")
        without = (*(one for each in self.members for one in each.documents()), *parsed(policy * self.registry_only))
        return (*without, *self.unrelated.documents()) if unrelated else without

    def is_taken(self, port, protocols=("tcp", "mysql", "auto")):
        """Whether a ServiceEntry takes the whole port. This is the exception of the guarantee."""
        entries = (dict(each.ports).get(port) for each in self.services if each.source == "entry")
        return not self.dns and any(each in protocols for each in entries)


def generate(seed):
    rng, members = random.Random(seed), {}
    count = rng.randint(2, 6)
    while len(members) < count:
        source = rng.choice(SOURCES)
        # An instance of a registry has one port, and 80 is HTTP there.
        numbers = rng.sample(PORTS, 1 if source in REGISTRIES else rng.choice((1, 1, 2)))
        ports = tuple((port, rng.choice(PROTOCOLS)) for port in sorted(numbers))
        if source in REGISTRIES and ports == ((80, "auto"),):
            continue
        namespace = "default" if source in REGISTRIES else rng.choice(NAMESPACES)
        rule = source != "headless" and rng.random() < 0.5
        member = Member(len(members), source, rng.choice(NAMES), namespace, ports, rule)
        members.setdefault(member.host, member)
    *stable, unrelated = members.values()
    if rng.random() < 0.25:
        unrelated = Private(rng.choice(("ServiceEntry", "VirtualService", "DestinationRule")), rng.choice(stable))
    return Case(tuple(stable), unrelated, *(rng.random() < share for share in (0.5, 0.6, 0.25, 0.25)))
