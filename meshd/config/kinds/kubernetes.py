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
    """A port of a Service. ``targetPort`` is a number or a name. None and 0 mean ``port``."""

    port: int
    name: str = ""
    protocol: str = "TCP"
    appProtocol: str = ""
    targetPort: IntOrString | None = None
    nodePort: int = 0


@attrs.frozen
class Service:
    """``spec`` of a Service. ``clusterIP: None`` is headless; ``type`` ExternalName is an alias."""

    ports: tuple[ServicePort, ...] = ()
    selector: Labels = Map()
    clusterIP: str = ""
    clusterIPs: tuple[str, ...] = ()
    type: str = "ClusterIP"
    externalName: str = ""
    externalIPs: tuple[str, ...] = ()
    publishNotReadyAddresses: bool = False
    internalTrafficPolicy: str = ""
    trafficDistribution: str = ""
    sessionAffinity: str = ""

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
    """The object that has an address."""

    kind: str = ""
    namespace: str = ""
    name: str = ""

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"apiVersion", "fieldPath", "resourceVersion", "uid"})


@attrs.frozen
class EndpointAddress:
    """One address of an ``EndpointSubset``."""

    ip: str
    hostname: str = ""
    targetRef: ObjectReference | None = None

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"nodeName"})


@attrs.frozen
class EndpointPort:
    """A port of an ``EndpointSubset`` or ``EndpointSlice``. Its name connects it with the port of the Service."""

    port: int = 0
    name: str = ""
    protocol: str = "TCP"
    appProtocol: str = ""


@attrs.frozen
class EndpointSubset:
    """Each address of a subset, with each port of it."""

    addresses: tuple[EndpointAddress, ...] = ()
    notReadyAddresses: tuple[EndpointAddress, ...] = ()
    ports: tuple[EndpointPort, ...] = ()


@attrs.frozen
class Endpoints:
    """The endpoints of the Service that has the same name."""

    subsets: tuple[EndpointSubset, ...] = ()


@attrs.frozen
class EndpointConditions:
    """The conditions of an endpoint.

    Absent means unknown, which counts as ready. An endpoint that is terminating is not ready, but it may still serve
    requests.
    """

    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


@attrs.frozen
class Endpoint:
    """One backend of an EndpointSlice; all its addresses belong to the same backend."""

    addresses: tuple[str, ...]
    hostname: str = ""
    conditions: EndpointConditions | None = None
    targetRef: ObjectReference | None = None
    nodeName: str = ""
    zone: str = ""

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"deprecatedTopology", "hints"})


@attrs.frozen
class EndpointSlice:
    """Some of the endpoints of a Service. The label ``kubernetes.io/service-name`` names the Service."""

    addressType: str = ""
    endpoints: tuple[Endpoint, ...] = ()
    ports: tuple[EndpointPort, ...] = ()
    cluster: str = attrs.field(default="", metadata={"derived": True})
    """The cluster that contains the slice; "" for that of the control plane."""


@attrs.frozen
class Secret:
    """Keys and certificates for gateways.

    ``data`` (base64) and ``stringData`` have no repr, so that they are never printed.
    """

    type: str = ""
    data: Map[str, Base64] = attrs.field(default=Map(), repr=False)
    stringData: Labels = attrs.field(default=Map(), repr=False)

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"immutable"})
    NULL_ITEMS: ClassVar[frozenset[str]] = frozenset({"data", "stringData"})


@attrs.frozen
class ConfigMap:
    """Text by name.

    ``mesh`` and ``meshNetworks`` are the parsed settings of the texts with these names (``meshd.config.kinds.mesh.reader``).
    """

    data: Labels = Map()
    mesh: MeshConfig | None = attrs.field(default=None, metadata={"derived": True})
    meshNetworks: MeshNetworks | None = attrs.field(default=None, metadata={"derived": True})

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"binaryData", "immutable"})
    NULL_ITEMS: ClassVar[frozenset[str]] = frozenset({"data"})


@attrs.frozen
class Namespace:
    """A Namespace. Only its metadata has a meaning."""

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"finalizers", "spec"})
