"""The kinds ServiceEntry, WorkloadEntry and WorkloadGroup of `networking.istio.io`. Pure.

Sources: Istio's ``networking/v1alpha3/{service_entry,workload_entry,workload_group}.proto``.
"""

from __future__ import annotations

from enum import StrEnum

import attrs

from meshd.config.kinds.fields import Labels, LabelsSelector, Map, Natural, UInt32, full_names

# ``networking.istio.io`` WorkloadEntry: the address of one workload.


@attrs.frozen
class WorkloadEntry:
    """An endpoint. ``ports`` maps port names to numbers; a ``weight`` of 0 means 1."""

    address: str = ""
    ports: Map[str, UInt32] = Map()
    labels: Labels = Map()
    network: str = ""
    locality: str = ""
    weight: UInt32 = 0
    serviceAccount: str = ""


# ``networking.istio.io`` ServiceEntry: services that are in no registry.


class Location(StrEnum):
    """``ServiceEntry.Location``."""

    MESH_EXTERNAL = "MESH_EXTERNAL"
    MESH_INTERNAL = "MESH_INTERNAL"


class Resolution(StrEnum):
    """``ServiceEntry.Resolution``."""

    NONE = "NONE"
    STATIC = "STATIC"
    DNS = "DNS"
    DNS_ROUND_ROBIN = "DNS_ROUND_ROBIN"
    DYNAMIC_DNS = "DYNAMIC_DNS"


@attrs.frozen
class ServicePort:
    """A port. An empty ``protocol`` means that the proxy detects it, whatever the name is.

    ``targetPort`` 0 means ``number``.
    """

    number: UInt32
    name: str
    protocol: str = ""
    targetPort: UInt32 = 0


@attrs.frozen
class ServiceEntry:
    """Hosts, their ports, and the source of their endpoints."""

    hosts: tuple[str, ...] = attrs.field(converter=full_names)
    addresses: tuple[str, ...] = ()
    ports: tuple[ServicePort, ...] = ()
    location: Location = Location.MESH_EXTERNAL
    resolution: Resolution = Resolution.NONE
    endpoints: tuple[WorkloadEntry, ...] = ()
    workloadSelector: LabelsSelector | None = None
    exportTo: tuple[str, ...] = ()
    subjectAltNames: tuple[str, ...] = ()


# ``networking.istio.io`` WorkloadGroup: common settings of workloads that register themselves.


@attrs.frozen
class ObjectMeta:
    """``WorkloadGroup.ObjectMeta``: the metadata of the entries."""

    labels: Labels = Map()
    annotations: Labels = Map()


@attrs.frozen
class HTTPHeader:
    """A header of a probe."""

    name: str = ""
    value: str = ""


@attrs.frozen
class HTTPHealthCheckConfig:
    """An HTTP probe. It succeeds with a status below 400; an empty ``scheme`` means HTTP."""

    port: UInt32
    path: str = ""
    host: str = ""
    scheme: str = ""
    httpHeaders: tuple[HTTPHeader, ...] = ()


@attrs.frozen
class TCPHealthCheckConfig:
    """A TCP probe. It succeeds if the port accepts a connection; an empty ``host`` means localhost."""

    port: UInt32
    host: str = ""


@attrs.frozen
class ExecHealthCheckConfig:
    """A command as probe. It succeeds with the exit code 0."""

    command: tuple[str, ...]


@attrs.frozen
class GrpcHealthCheckConfig:
    """A probe with the gRPC health service."""

    port: UInt32 = 0
    service: str = ""


@attrs.frozen
class ReadinessProbe:
    """Exactly one of the last four fields.

    The defaults, also for 0, are: every 10 s, a timeout of 1 s, 1 success, 3 failures.
    """

    initialDelaySeconds: Natural = 0
    timeoutSeconds: Natural = 0
    periodSeconds: Natural = 0
    successThreshold: Natural = 0
    failureThreshold: Natural = 0
    httpGet: HTTPHealthCheckConfig | None = None
    tcpSocket: TCPHealthCheckConfig | None = None
    exec: ExecHealthCheckConfig | None = None
    grpc: GrpcHealthCheckConfig | None = None


@attrs.frozen
class WorkloadGroup:
    """``template`` is a WorkloadEntry without an address."""

    template: WorkloadEntry
    metadata: ObjectMeta | None = None
    probe: ReadinessProbe | None = None
