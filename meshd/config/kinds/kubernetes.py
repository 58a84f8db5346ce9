"""The kinds of Kubernetes that meshd reads, such as Service, EndpointSlice, Secret and ConfigMap. Pure values.

``Service`` has the fields of its ``spec``. The other kinds have no ``spec``; their classes have the fields beside
``metadata``.
"""

from __future__ import annotations

from typing import ClassVar, Final

import attrs

from meshd.config.kinds.fields import Base64, IntOrString, Labels, Map
from meshd.config.kinds.mesh.config import MeshConfig, MeshNetworks

_FROM_OUTSIDE: Final = "only Kubernetes applies it, to the Service's load balancer and node ports"
_FAMILIES: Final = "proxies use the addresses in clusterIPs, which Kubernetes assigns by it"


@attrs.frozen
class ServicePort:
    """A port of a Service."""

    port: int
    """The port that clients call."""
    name: str = ""
    """The port's name, which you need if there are several. Its start declares the protocol, as in ``http``,
    ``grpc-orders`` or ``tcp-db``; otherwise the proxy detects it."""
    protocol: str = "TCP"
    """The transport protocol. Proxies handle only ``TCP`` ports, and ignore ``UDP`` and ``SCTP``."""
    appProtocol: str = ""
    """Declares the protocol instead of ``name``, such as ``http``, ``http2``, ``grpc``, ``tls`` or ``tcp``."""
    targetPort: IntOrString | None = None
    """The port on which the workloads listen, as a number or as the name of their port. The default is ``port``."""
    nodePort: int = 0
    """The port on each Kubernetes node. meshd uses it only to reach a gateway between networks that has no load
    balancer."""


@attrs.frozen
class Service:
    """Gives a group of workloads a name and ports that others can call, in Kubernetes or outside it.

    A sidecar with ``--service`` needs no Service. Write one to declare several ports, or to select workloads by other
    labels.
    """

    ports: tuple[ServicePort, ...] = ()
    """The ports that clients call."""
    selector: Labels = Map()
    """The labels of the workloads in this namespace that serve it. Without it, list their addresses in an
    EndpointSlice."""
    clusterIP: str = ""
    """The service's virtual IP address, which Kubernetes assigns. ``None`` makes the service headless, so that clients
    can call each workload by its own name or address."""
    clusterIPs: tuple[str, ...] = ()
    """All virtual IP addresses of a service that has both IPv4 and IPv6."""
    type: str = "ClusterIP"
    """``ExternalName`` makes the service an alias for ``externalName``. Callers in the mesh treat ``NodePort`` and
    ``LoadBalancer`` like ``ClusterIP``."""
    externalName: str = ""
    """With ``type: ExternalName``, the host that gets the calls, such as ``db.example.com``."""
    externalIPs: tuple[str, ...] = ()
    """Addresses of the service outside the cluster. meshd uses them only to reach a gateway between networks."""
    publishNotReadyAddresses: bool = False
    """Sends traffic also to the ``notReadyAddresses`` of the service's Endpoints. In an EndpointSlice, Kubernetes then
    marks all pods as ready."""
    internalTrafficPolicy: str = ""
    """With ``Local``, a pod calls only endpoints on its own node, and gets 503 if there are none. The default is
    ``Cluster``, which uses all."""
    trafficDistribution: str = ""
    """``PreferSameZone`` (or ``PreferClose``) and ``PreferSameNode`` keep calls near the caller while a ready endpoint
    is there."""
    sessionAffinity: str = ""
    """With ``ClientIP``, each client address keeps its endpoint, unless a DestinationRule chooses an algorithm."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {
            "allocateLoadBalancerNodePorts": _FROM_OUTSIDE,
            "externalTrafficPolicy": _FROM_OUTSIDE,
            "healthCheckNodePort": _FROM_OUTSIDE,
            "ipFamilies": _FAMILIES,
            "ipFamily": _FAMILIES,
            "ipFamilyPolicy": _FAMILIES,
            "loadBalancerClass": _FROM_OUTSIDE,
            "loadBalancerIP": _FROM_OUTSIDE,
            "loadBalancerSourceRanges": _FROM_OUTSIDE,
            "sessionAffinityConfig": "a client keeps its endpoint without a time limit",
            "topologyKeys": "Kubernetes 1.22 has removed it; use trafficDistribution",
        }
    )


@attrs.frozen
class ObjectReference:
    """The pod behind an address, from which the endpoint gets its labels and identity."""

    kind: str = ""
    """``Pod``. Other kinds are ignored."""
    namespace: str = ""
    """The pod's namespace. The default is that of the Service."""
    name: str = ""
    """The pod's name."""

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"apiVersion", "fieldPath", "resourceVersion", "uid"})


@attrs.frozen
class EndpointAddress:
    """One server of a Service."""

    ip: str
    """The server's IP address."""
    hostname: str = ""
    """The server's own name in a headless Service, such as ``db-0`` for ``db-0.db``."""
    targetRef: ObjectReference | None = None

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"nodeName"})


@attrs.frozen
class EndpointPort:
    """A port on which the servers of a Service listen."""

    port: int = 0
    """The port number on the servers."""
    name: str = ""
    """The name of the Service's port that leads here. You can leave it out if both have only one port."""
    protocol: str = "TCP"
    """The transport protocol. meshd uses that of the Service's port instead."""
    appProtocol: str = ""
    """The application protocol. meshd uses that of the Service's port instead."""


@attrs.frozen
class EndpointSubset:
    """Servers that all listen on the same ports."""

    addresses: tuple[EndpointAddress, ...] = ()
    """The servers that are ready for traffic."""
    notReadyAddresses: tuple[EndpointAddress, ...] = ()
    """The servers that are not ready. They are left out of load balancing, unless the Service has
    ``publishNotReadyAddresses``."""
    ports: tuple[EndpointPort, ...] = ()
    """The ports on which these servers listen."""


@attrs.frozen
class Endpoints:
    """Lists the servers of the Service with the same name.

    It is the older form of EndpointSlice, and is ignored if the Service has one.
    """

    subsets: tuple[EndpointSubset, ...] = ()
    """The servers, grouped by their ports."""


@attrs.frozen
class EndpointConditions:
    """Whether an endpoint can take traffic. Without conditions, it is ready."""

    ready: bool | None = None
    """With ``false``, the endpoint is left out of load balancing. No value counts as ``true``."""
    serving: bool | None = None
    """Whether a terminating endpoint can still handle requests. No value counts as ``true``."""
    terminating: bool | None = None
    """With ``true``, the endpoint is shutting down. If it is not ready but still serving, it gets traffic only while no
    endpoint is ready."""


@attrs.frozen
class Endpoint:
    """One server of a Service."""

    addresses: tuple[str, ...]
    """The server's addresses, usually one."""
    hostname: str = ""
    """The server's own name in a headless Service, such as ``db-0`` for ``db-0.db``."""
    conditions: EndpointConditions | None = None
    targetRef: ObjectReference | None = None
    nodeName: str = ""
    """The server's Kubernetes node, for ``internalTrafficPolicy`` and ``PreferSameNode``."""
    zone: str = ""
    """The server's zone, for locality load balancing. It counts as a zone of the caller's region."""

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"deprecatedTopology", "hints"})


@attrs.frozen
class EndpointSlice:
    """Lists servers of the Service that its label ``kubernetes.io/service-name`` names.

    Kubernetes writes these for pods. Write one yourself for a Service without a selector.
    """

    addressType: str = ""
    """The type of all addresses in this resource: ``IPv4``, ``IPv6`` or ``FQDN``."""
    endpoints: tuple[Endpoint, ...] = ()
    """The servers."""
    ports: tuple[EndpointPort, ...] = ()
    """The ports on which all these servers listen."""
    cluster: str = attrs.field(default="", metadata={"derived": True})
    """The cluster that contains the slice; "" for that of the control plane."""


@attrs.frozen
class Secret:
    """Holds a certificate with its key, passwords or API keys, which other resources use by name."""

    type: str = ""
    """The type for Kubernetes, such as ``kubernetes.io/tls``. meshd reads the entries of any type."""
    # The entries have no repr, so that they are never printed.
    data: Map[str, Base64] = attrs.field(default=Map(), repr=False)
    """The entries by name, in base64. TLS uses ``tls.crt`` and ``tls.key``, and ``ca.crt`` for CAs."""
    stringData: Labels = attrs.field(default=Map(), repr=False)
    """The entries by name, as plain text. They take precedence over those in ``data``."""

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"immutable"})
    NULL_ITEMS: ClassVar[frozenset[str]] = frozenset({"data", "stringData"})


@attrs.frozen
class ConfigMap:
    """Holds text by name: the mesh-wide settings, CA certificates, or patches for a Gateway's proxy."""

    data: Labels = Map()
    """The texts by name. In the ConfigMap ``istio`` of the root namespace, ``mesh`` holds MeshConfig and
    ``meshNetworks`` holds MeshNetworks."""
    # The parsed settings of the texts with these two names (``meshd.config.kinds.mesh.reader``).
    mesh: MeshConfig | None = attrs.field(default=None, metadata={"derived": True})
    meshNetworks: MeshNetworks | None = attrs.field(default=None, metadata={"derived": True})

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"binaryData", "immutable"})
    NULL_ITEMS: ClassVar[frozenset[str]] = frozenset({"data"})


@attrs.frozen
class Namespace:
    """Gives a namespace labels and annotations, such as those for sidecar injection or a Gateway's ``allowedRoutes``.

    Outside Kubernetes, you can use a namespace without this resource.
    """

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"finalizers", "spec"})
