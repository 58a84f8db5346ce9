"""The kinds ServiceEntry, WorkloadEntry and WorkloadGroup of `networking.istio.io`. Pure.

Sources: Istio's ``networking/v1alpha3/{service_entry,workload_entry,workload_group}.proto``.
"""

from __future__ import annotations

from enum import StrEnum

import attrs

from meshd.config.kinds.fields import Labels, LabelsSelector, Map, Natural, UInt32, full_names


@attrs.frozen
class WorkloadEntry:
    """Adds one server, such as a virtual machine, to the services that select its labels.

    The endpoints of a ServiceEntry and the template of a WorkloadGroup have the same fields.
    """

    address: str = ""
    """The server's IP address, or its DNS name if the ServiceEntry resolves names."""
    ports: Map[str, UInt32] = Map()
    """The server's port for each port name of the service, as in ``{http: 8080}``. The default is the service's
    ``targetPort``."""
    labels: Labels = Map()
    """The labels by which services and subsets select the server, such as ``{app: reviews, version: v1}``."""
    network: str = ""
    """The server's network in a mesh with several. Callers in other networks reach it through that network's gateway.
    """
    locality: str = ""
    """Where the server runs, as ``region/zone/subzone``, such as ``europe/a``."""
    weight: UInt32 = 0
    """The server's share of the traffic, relative to the other endpoints. 0 means 1."""
    serviceAccount: str = ""
    """The service account of the server's sidecar, in this namespace. Callers then use mutual TLS, so leave it out for
    a server without a sidecar."""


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
    """A port of a ServiceEntry."""

    number: UInt32
    """The port that clients call."""
    name: str
    """A unique name for the port, such as ``https``. It does not declare the protocol."""
    protocol: str = ""
    """``HTTP``, ``HTTP2``, ``GRPC``, ``HTTPS``, ``TLS`` or ``TCP``, as the client sends it. Without it, ports 25, 53,
    3306 and 27017 are TCP, and on others the proxy detects the protocol."""
    targetPort: UInt32 = 0
    """The port on which the endpoints listen, where 0 means the same as ``number``. It has no effect with ``resolution:
    NONE``."""


@attrs.frozen
class ServiceEntry:
    """Adds a service that meshd does not discover, such as an external API or a database, so that rules can name it."""

    hosts: tuple[str, ...] = attrs.field(converter=full_names)
    """The names that clients call, such as ``api.example.com`` or ``*.example.com``."""
    addresses: tuple[str, ...] = ()
    """The IP addresses or CIDR ranges that clients call. They identify the service for plain TCP, which carries no host
    name."""
    ports: tuple[ServicePort, ...] = ()
    """The ports that clients call."""
    location: Location = Location.MESH_EXTERNAL
    """With ``MESH_INTERNAL``, callers use mutual TLS with the endpoints that support it. ``MESH_EXTERNAL`` is for
    servers outside the mesh."""
    resolution: Resolution = Resolution.NONE
    """Where connections go: to the address that the client called (``NONE``), to the endpoints' IP addresses
    (``STATIC``), or to the addresses of their names (``DNS``). ``DNS_ROUND_ROBIN`` treats one name as a single
    endpoint, and ``DYNAMIC_DNS`` resolves each request's host under a wildcard."""
    endpoints: tuple[WorkloadEntry, ...] = ()
    """The servers of the service. With ``resolution: DNS``, the default is the host itself."""
    workloadSelector: LabelsSelector | None = None
    """Instead of ``endpoints``: uses the workloads of this namespace that have these labels. Set ``resolution: STATIC``
    with it."""
    exportTo: tuple[str, ...] = ()
    """The namespaces that can see the service: names, ``.`` for this one, or ``*`` for all. The default is MeshConfig's
    ``defaultServiceExportTo``, which is all."""
    subjectAltNames: tuple[str, ...] = ()
    """When a proxy opens TLS to the service, the server's certificate must have one of these names or SPIFFE IDs."""


@attrs.frozen
class ObjectMeta:
    """The labels and annotations that each workload of a group gets."""

    labels: Labels = Map()
    """Labels for services and policies to select, such as ``{app: reviews}``. A sidecar's own ``--label`` takes
    precedence."""
    annotations: Labels = Map()
    """Annotations for the WorkloadEntry of each sidecar in the group."""


@attrs.frozen
class HTTPHeader:
    """A request header of a probe."""

    name: str = ""
    """The header's name."""
    value: str = ""
    """The header's value."""


@attrs.frozen
class HTTPHealthCheckConfig:
    """Probes with an HTTP GET request, which succeeds with a status below 400."""

    port: UInt32
    """The application's port to call."""
    path: str = ""
    """The path to request, such as ``/health``. The default is ``/``."""
    host: str = ""
    """The address to connect to. The default is that of the application."""
    scheme: str = ""
    """``HTTP`` (the default) or ``HTTPS``."""
    httpHeaders: tuple[HTTPHeader, ...] = ()
    """Headers to send with the request."""


@attrs.frozen
class TCPHealthCheckConfig:
    """Probes whether a port accepts TCP connections."""

    port: UInt32
    """The application's port to connect to."""
    host: str = ""
    """The address to connect to. The default is that of the application."""


@attrs.frozen
class ExecHealthCheckConfig:
    """Probes with a command, which succeeds with exit code 0. The sidecar needs ``--exec-probes``."""

    command: tuple[str, ...]
    """The program and its arguments, such as ``[pg_isready, -q]``. It runs without a shell."""


@attrs.frozen
class GrpcHealthCheckConfig:
    """Probes with gRPC's standard health service."""

    port: UInt32 = 0
    """The port to call. 0 means that of the sidecar's ``--upstream``."""
    service: str = ""
    """The service name to ask about. Without it, the probe asks about the whole server."""


@attrs.frozen
class ReadinessProbe:
    """A health check that a sidecar runs on its application, which gets traffic only while it is healthy.

    Set exactly one of ``httpGet``, ``tcpSocket``, ``exec`` and ``grpc``.
    """

    initialDelaySeconds: Natural = 0
    """The seconds to wait before the first probe."""
    timeoutSeconds: Natural = 0
    """The seconds after which a probe counts as failed. 0 means 1."""
    periodSeconds: Natural = 0
    """The seconds between two probes. 0 means 10."""
    successThreshold: Natural = 0
    """The number of consecutive successes that make the workload healthy. 0 means 1."""
    failureThreshold: Natural = 0
    """The number of consecutive failures that make the workload unhealthy. 0 means 3."""
    httpGet: HTTPHealthCheckConfig | None = None
    tcpSocket: TCPHealthCheckConfig | None = None
    exec: ExecHealthCheckConfig | None = None
    grpc: GrpcHealthCheckConfig | None = None


@attrs.frozen
class WorkloadGroup:
    """Gives labels, a service account and a health check to the sidecars that start with ``--group NAME``."""

    template: WorkloadEntry
    """The ports, network, locality and weight of each workload, without an address. If it has a ``serviceAccount``,
    only sidecars with that account can join."""
    metadata: ObjectMeta | None = None
    probe: ReadinessProbe | None = None
    """The health check that each sidecar runs on its application. The default is MeshConfig's
    ``defaultConfig.readinessProbe``."""
