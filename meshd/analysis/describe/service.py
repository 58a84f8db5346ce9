"""The description of one service that the console shows (`GET /debug/service`). Pure."""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from meshd.analysis.describe.format import (
    DETECTED_PROTOCOL,
    Description,
    DestinationLine,
    EndpointLine,
    MtlsLine,
    PortLine,
    RouteLine,
    WorkloadLine,
)
from meshd.analysis.describe.subject import describe_gateway, describe_service
from meshd.analysis.describe.workloads import index_proxies
from meshd.analysis.explain.config import MeshConfiguration
from meshd.config.model.proxy import GATEWAY
from meshd.protocol.messages.proxy import NodeStatus

CALLERS = "callers"


@attrs.frozen
class ServedPort:
    """A port of the service."""

    number: int
    name: str
    protocol: str
    target: str = ""


@attrs.frozen
class AppliedResource:
    """A resource that applies, and to whom: ``callers``, or the names of endpoints."""

    resource: str
    file: str
    whom: tuple[str, ...]
    does: str = ""
    everybody: bool = True
    """Whether it applies to all workloads of the service."""


@attrs.frozen
class ServiceView:
    """The response of ``GET /debug/service``."""

    host: str
    namespace: str
    ports: tuple[ServedPort, ...]
    endpoints: tuple[EndpointLine, ...]
    routes: tuple[RouteLine, ...]
    policies: tuple[AppliedResource, ...]
    kind: str = ""
    file: str = ""
    surprises: tuple[str, ...] = ()
    workloads: tuple[WorkloadLine, ...] = ()
    destinations: tuple[DestinationLine, ...] = ()
    mutual_tls: tuple[MtlsLine, ...] = ()


def service_view(
    config: MeshConfiguration, host: str, namespace: str = "", nodes: Iterable[NodeStatus] = ()
) -> ServiceView | None:
    """The description of a service by its host, or of a running gateway by its workload.

    If several services have the host, it is the one of the namespace, else the first. None: there is none.
    """
    services = config.mesh.by_host.get(host, ())
    service = next((each for each in services if each.namespace == namespace), next(iter(services), None))
    if service is not None:
        return _view_of(describe_service(config, service, index_proxies(nodes)), host)
    gateways = (scope for scope in config.proxies if scope.kind == GATEWAY)
    gateway = next((each for each in gateways if (each.name, each.namespace) == (host, namespace)), None)
    return None if gateway is None else _view_of(describe_gateway(config, gateway, index_proxies(nodes)), host)


def _view_of(description: Description, host: str) -> ServiceView:
    rules = (AppliedResource(each.resource, each.file, (CALLERS,)) for each in description.destinations)
    policies = (*description.authentications, *description.policies)
    return ServiceView(
        host=host,
        namespace=description.namespace,
        ports=tuple(_served_port(each) for each in description.ports),
        endpoints=description.endpoints,
        routes=description.routes,
        policies=(
            *rules,
            *(
                AppliedResource(each.resource, each.file, each.whom, each.does, everybody=not each.only)
                for each in policies
            ),
        ),
        kind=description.kind,
        file=description.file,
        surprises=description.surprises,
        workloads=description.workloads,
        destinations=description.destinations,
        mutual_tls=description.mutual_tls,
    )


def _served_port(line: PortLine) -> ServedPort:
    protocol = "AUTO" if line.protocol == DETECTED_PROTOCOL else line.protocol
    return ServedPort(line.port, line.name, protocol, line.target)
