"""Converts the instances of a service registry (Consul, Nomad) to ServiceEntry and WorkloadEntry resources. Pure.

A service becomes a ``ServiceEntry``, and an instance becomes a ``WorkloadEntry`` that the service selects. Manually
written selectors can therefore select instances, too. The conventions are those of Istio 1.4's Consul registry: tags
of the form ``KEY|VALUE`` are labels, the metadata ``protocol`` is the protocol of a port, and ``external`` marks a
service outside the mesh.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeVar

import attrs

from meshd.config.kinds.fields import LabelsSelector, Map
from meshd.config.kinds.networking.entries import Location, Resolution, ServiceEntry, ServicePort, WorkloadEntry
from meshd.config.model.discovery.services import ADDED_PORT, HTTP_PORT
from meshd.config.model.discovery.workloads import APP_PORT, HEALTH_CHECKED
from meshd.config.model.hosts import is_ip
from meshd.config.yaml.document import Document, Origin
from meshd.control.sources.sidecars.workloads import unhealthy_status
from meshd.errors import ConfigError
from meshd.protocol.messages.long_polls import long_polls_annotation
from meshd.protocol.messages.proxy import WORKLOAD_NAME

MAX_SERVICES: Final = 10_000
"""The highest number of names in a catalog."""
MAX_INSTANCES: Final = 20_000
"""The highest number of instances of one service. Consul's own largest test has 172,000 instances in total."""

T = TypeVar("T")

PROTOCOL, EXTERNAL = "protocol", "external"
NAMED_PORT: Final = ".port-"
"""Joins the names of a service and of one of its ports to the name of that port's own service."""
LONG_POLLS_KEY: Final = "meshd-long-polls"
"""The metadata for the annotation ``meshd.dev/long-polls``. Consul allows no dot or slash in a key."""
SUPPRESSION: Final = Map({"galley.istio.io/analyze-suppress": "IST0134"})
"""The annotation of every service. It disables a finding about missing addresses, which a registry cannot store."""
_HTTP_PROTOCOLS: Final = frozenset({"", "http", "http2", "grpc", "grpc-web"})


@attrs.frozen
class Registry:
    """A kind of registry. ``label``: every instance has this label, with the name of its service."""

    name: str
    label: str

    def host_of(self, service: str) -> str:
        """Return the host name of a service in the mesh. It is the same as in Consul's DNS."""
        name, _, port = service.lower().partition(NAMED_PORT)
        return f"{name}.service.{port}.port.{self.name}" if port else f"{name}.service.{self.name}"


CONSUL: Final = Registry("consul", "meshd.dev/consul-service")
NOMAD: Final = Registry("nomad", "meshd.dev/nomad-service")
_REGISTRIES: Final = {f"{each.name}://": each for each in (CONSUL, NOMAD)}
_SCHEMES: Final = tuple(_REGISTRIES)


@attrs.frozen
class Instance:
    """One instance of a service, from the catalog and its health checks."""

    service: str
    id: str
    node: str
    address: str
    port: int
    datacenter: str = ""
    tags: tuple[str, ...] = ()
    meta: tuple[tuple[str, str], ...] = ()
    weight: int = 1
    """Its weight among the instances of its service, in its present state."""
    kind: str = ""
    """The type of a special instance, such as Consul's own proxies; "" for an application."""
    problem: str = ""
    """The critical check; "" if the instance may receive requests."""
    named_ports: tuple[tuple[str, int], ...] = ()
    """All ports of an instance with several. ``port`` is its default one."""


def expect_type(kind: type[T], value: Any, expected: str) -> T:
    """Return the value if it has this type, or raise ``ConfigError``."""
    if type(value) is not kind:
        raise ConfigError(f"expected {expected}, found {type(value).__name__}")
    return value


def get_member(value: Mapping[str, Any], name: str, kind: type[T]) -> T:
    """Return a member of an object, as ``expect_type`` does. A missing one has the empty value of its type."""
    found = value.get(name)
    return kind() if found is None else expect_type(kind, found, f"{name} to be {kind.__name__}")


def service_documents(registry: Registry, url: str, instances: Iterable[Instance]) -> tuple[Document, ...]:
    """Return the resources of one service; none without an instance that has an address and a port.

    The origin of every resource begins with ``url``, the address of the registry.
    """
    reachable = [each for each in instances if each.port and each.address]
    if not reachable:
        return ()
    return (_service_entry(registry, url, reachable), *(_workload_entry(registry, url, each) for each in reachable))


def is_instance(document: Document) -> bool:
    """Whether the resource is an instance from a registry."""
    return document.kind == "WorkloadEntry" and document.origin.file.startswith(_SCHEMES)


def host_of(instance: Document) -> str:
    """Return the host name of an instance's service."""
    registry = next(each for scheme, each in _REGISTRIES.items() if instance.origin.file.startswith(scheme))
    return registry.host_of(instance.resource.labels[registry.label])


def protocol_of(instance: Instance) -> str:
    """Return the protocol of an instance's port; "" if it is unknown."""
    return dict(instance.meta).get(PROTOCOL, "").lower()


def labels_of(registry: Registry, instance: Instance) -> Map[str, str]:
    """Return the labels: the tags with a key, and the metadata without another meaning."""
    tagged = dict(tag.split("|")[:2] for tag in instance.tags if "|" in tag)
    metadata = {key: value for key, value in instance.meta if key not in (PROTOCOL, EXTERNAL, LONG_POLLS_KEY)}
    labels = {"app": instance.service, **metadata, **tagged, registry.label: instance.service}
    version = labels.get("version", "")
    return Map({WORKLOAD_NAME: f"{instance.service}-{version}" if version else instance.service} | labels)


def _service_entry(registry: Registry, url: str, instances: list[Instance]) -> Document:
    first = instances[0]
    external = any(dict(each.meta).get(EXTERNAL) for each in instances)
    has_host_names = any(not is_ip(each.address) for each in instances)
    entry = ServiceEntry(
        hosts=(registry.host_of(first.service),),
        ports=_ports(instances),
        location=Location.MESH_EXTERNAL if external else Location.MESH_INTERNAL,
        resolution=Resolution.DNS if has_host_names else Resolution.STATIC,
        workloadSelector=LabelsSelector(Map({registry.label: first.service})),
    )
    # Consul's names have no suffix, because annotations and scripts of users may contain them.
    name = f"{first.service}.{first.datacenter if registry is CONSUL else registry.name}"
    annotations = {**SUPPRESSION, ADDED_PORT: "true"} if _speak_http(instances) else dict(SUPPRESSION)
    annotations |= long_polls_annotation(dict(each.meta).get(LONG_POLLS_KEY, "") for each in instances)
    return Document.of(entry, name, origin=Origin(f"{url}/{first.service}"), annotations=Map(annotations))


def _speak_http(instances: list[Instance]) -> bool:
    return {protocol_of(each) for each in instances} <= _HTTP_PROTOCOLS


def _ports(instances: list[Instance]) -> tuple[ServicePort, ...]:
    """Return the instances' ports, and port 80 for HTTP, because schedulers give each instance a different port."""
    ports = {each.port: ServicePort(each.port, _port_name(each), protocol_of(each)) for each in instances}
    if _speak_http(instances):
        declared = {port.protocol for port in ports.values()} - {""}
        ports[HTTP_PORT] = ServicePort(HTTP_PORT, "http", declared.pop() if len(declared) == 1 else "http")
    return tuple(port for _, port in sorted(ports.items()))


def _port_name(instance: Instance) -> str:
    return f"{protocol_of(instance) or 'app'}-{instance.port}"


def _workload_entry(registry: Registry, url: str, instance: Instance) -> Document:
    annotations = {APP_PORT: str(instance.port)}
    status: Map[str, Any] = Map()
    if instance.problem:
        annotations[HEALTH_CHECKED] = "true"
        status = unhealthy_status(instance.problem)
    entry = WorkloadEntry(
        address=instance.address,
        ports=Map({_port_name(instance): instance.port, "http": instance.port}),
        labels=labels_of(registry, instance),
        locality=instance.datacenter,
        weight=instance.weight,
    )
    return Document.of(
        entry,
        f"{instance.id}.{instance.node}.{instance.datacenter}",
        annotations=Map(annotations),
        status=status,
        origin=Origin(f"{url}/{instance.service}/{instance.node}/{instance.id}"),
    )
