"""Finds the services that an operator names for a proposal, and their workloads. Pure."""

from __future__ import annotations

from collections.abc import Callable

from meshd.analysis.explain.config import MeshConfiguration, named_ports
from meshd.config.kinds.conversion import suggestion
from meshd.config.model.discovery.services import Service
from meshd.config.model.mesh import Mesh
from meshd.errors import ConfigError


def selected_services(name: str, mesh: Mesh) -> tuple[Callable[[Service], bool], bool]:
    """The services that a user names, and whether they are all services of their namespaces.

    A name without a dot is first a service of the namespace ``default``, then a namespace.

    Raises:
        ConfigError: There is no such service or namespace.
    """
    if not name:
        return (lambda _service: True), True
    namespace, _, short = name.rpartition("/")
    named = {short or name, f"{short}.{namespace}" if namespace else f"{name}.default"}
    hosts = {service.host for service in mesh.services if _service_names(service) & named}
    if hosts:
        return (lambda service: service.host in hosts), False
    if any(service.namespace == name for service in mesh.services):
        return (lambda service: service.namespace == name), True
    known = {each for service in mesh.services for each in (service.name, service.namespace)}
    raise ConfigError(f"there is no service and no namespace {name!r}{suggestion(name, known)}")


def hosts_sharing_workloads(config: MeshConfiguration, hosts: frozenset[str]) -> frozenset[str]:
    """These hosts, and those of all services that share a workload with one of them."""
    users: dict[object, set[str]] = {}
    shared: dict[str, list[object]] = {}
    for service in config.mesh.services:
        for key in ((service.namespace, service.selector), *config.workloads_of(service)) if service.selector else ():
            users.setdefault(key, set()).add(service.host)
            shared.setdefault(service.host, []).append(key)
    reached, waiting = set(hosts), list(hosts)
    while waiting:
        for key in shared.get(waiting.pop(), ()):
            new = users.pop(key, set()) - reached
            reached |= new
            waiting += new
    return frozenset(reached)


def target_ports(config: MeshConfiguration, service: Service, number: int) -> frozenset[int]:
    """The ports of the workloads behind a port of a service. Policies compare these."""
    port = service.port(number)
    if port is None:
        return frozenset()
    backends = config.mesh.backends_at(service, number)
    if backends:
        return frozenset(each.app_port for each in backends)
    if isinstance(port.target, int):
        return frozenset({port.target})
    return frozenset(each for workload in config.workloads_of(service) for each in named_ports(workload, port.target))


def _service_names(service: Service) -> set[str]:
    return {service.host, f"{service.name}.{service.namespace}"}
