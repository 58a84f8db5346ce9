"""The kinds Gateway, GatewayClass, ListenerSet and BackendTLSPolicy of `gateway.networking.k8s.io`. Pure.

Sources: ``apis/v1/{gateway,gatewayclass,listenerset,backendtlspolicy}_types.go`` of the Gateway API.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Any, ClassVar

import attrs

from meshd.config.kinds.fields import Int32, Labels, Map
from meshd.config.kinds.gateway_api.references import (
    GROUP,
    DefaultScope,
    LabelSelector,
    LocalObjectReference,
    ObjectReference,
    SecretObjectReference,
)


class TLSMode(StrEnum):
    """Whether TLS ends at the listener."""

    TERMINATE = "Terminate"
    PASSTHROUGH = "Passthrough"


class FromNamespaces(StrEnum):
    """The namespaces whose routes a listener accepts."""

    ALL = "All"
    SELECTOR = "Selector"
    SAME = "Same"


class ListenersFrom(StrEnum):
    """The namespaces whose ListenerSets a Gateway accepts."""

    ALL = "All"
    SELECTOR = "Selector"
    SAME = "Same"
    NONE = "None"


class FrontendValidationMode(StrEnum):
    """What the gateway does with clients that have no valid certificate."""

    ALLOW_VALID_ONLY = "AllowValidOnly"
    ALLOW_INSECURE_FALLBACK = "AllowInsecureFallback"


@attrs.frozen
class ListenerTLSConfig:
    """The TLS settings of an ``HTTPS`` or ``TLS`` listener."""

    mode: TLSMode = TLSMode.TERMINATE
    """With ``Terminate``, the gateway decrypts the traffic. With ``Passthrough``, a ``TLS`` listener forwards it
    encrypted."""
    certificateRefs: tuple[SecretObjectReference, ...] = ()
    """For ``Terminate``, the Secret with ``tls.crt`` and ``tls.key``, or two Secrets for an RSA and an ECDSA
    certificate."""
    options: Labels = Map()
    """Istio's options: ``gateway.istio.io/tls-terminate-mode``, such as ``MUTUAL`` or ``ISTIO_MUTUAL``, and
    ``gateway.istio.io/tls-cipher-suites``, separated by commas."""


@attrs.frozen
class RouteGroupKind:
    """A kind of route that a listener accepts."""

    kind: str
    """``HTTPRoute``, ``GRPCRoute``, ``TLSRoute`` or ``TCPRoute``."""
    group: str = GROUP
    """The API group of the kind, which you need not set."""


@attrs.frozen
class RouteNamespaces:
    """The namespaces whose routes a listener accepts. The default is the listener's own."""

    from_: FromNamespaces = FromNamespaces.SAME
    """``Same`` accepts routes from the listener's namespace, ``All`` from any, and ``Selector`` from those that
    ``selector`` matches."""
    selector: LabelSelector | None = None
    """With ``from: Selector``, the labels that a route's namespace must have."""


@attrs.frozen
class AllowedRoutes:
    """The routes that may attach to a listener. By default, those of its own namespace may."""

    namespaces: RouteNamespaces = RouteNamespaces()
    kinds: tuple[RouteGroupKind, ...] = ()
    """The kinds of route to accept. The default is all that fit the listener's protocol."""


@attrs.frozen
class Listener:
    """A port of a gateway, with its protocol and host."""

    name: str
    """A unique name, such as ``https``, by which a route's ``sectionName`` selects the listener."""
    port: Int32
    """The port that clients call."""
    protocol: str
    """``HTTP``, ``HTTPS``, ``TLS`` or ``TCP``."""
    hostname: str | None = None
    """The host to serve, such as ``shop.example.com`` or ``*.example.com``. Without it, the listener serves all hosts.
    """
    tls: ListenerTLSConfig | None = None
    allowedRoutes: AllowedRoutes = AllowedRoutes()
    filters: Map[str, Any] = Map()
    """Experimental. These filters run before the routing, and can authenticate requests."""

    REFUSED: ClassVar[tuple[str, ...]] = ("filters",)


@attrs.frozen
class GatewayAddress:
    """An address for a Gateway, or an existing Service whose gateways serve it."""

    type: str = "IPAddress"
    """``IPAddress`` requests an IP address for the Service that meshd creates in Kubernetes. ``Hostname`` selects the
    gateways behind an existing Service."""
    value: str = ""
    """The IP address, or the host of the Service, such as ``meshd-gateway.meshd-system.svc.cluster.local``."""
    routability: str = ""
    """Experimental. It restricts who can reach the address."""

    REFUSED: ClassVar[tuple[str, ...]] = ("routability",)


@attrs.frozen
class GatewayInfrastructure:
    """Customizes the Deployment and Service that meshd creates for a Gateway in Kubernetes."""

    labels: Labels | None = None
    """Labels for these objects and their pods."""
    annotations: Labels | None = None
    """Annotations for these objects and their pods, such as the settings of a cloud load balancer."""
    parametersRef: LocalObjectReference | None = None
    """A ConfigMap in this namespace with patches for these objects, under keys such as ``deployment`` and ``service``.
    """


@attrs.frozen
class ListenerNamespaces:
    """The namespaces whose ListenerSets a Gateway accepts."""

    from_: ListenersFrom = ListenersFrom.NONE
    """``Same`` accepts ListenerSets from the Gateway's namespace, ``All`` from any, ``Selector`` from those that
    ``selector`` matches, and ``None`` from none."""
    selector: LabelSelector | None = None
    """With ``from: Selector``, the labels that a ListenerSet's namespace must have."""


@attrs.frozen
class AllowedListeners:
    """The ListenerSets that may add listeners to a Gateway. By default, none may."""

    namespaces: ListenerNamespaces = ListenerNamespaces()


@attrs.frozen
class FrontendTLSValidation:
    """Requires clients to send a certificate from your CA."""

    caCertificateRefs: tuple[ObjectReference, ...]
    """The ConfigMap or Secret whose ``ca.crt`` has the CAs that verify clients."""
    mode: FrontendValidationMode = FrontendValidationMode.ALLOW_VALID_ONLY
    """``AllowValidOnly`` rejects clients without a valid certificate. ``AllowInsecureFallback`` accepts all clients, so
    the backends must verify them."""


@attrs.frozen
class FrontendTLS:
    """How a gateway verifies client certificates."""

    validation: FrontendTLSValidation | None = None
    """Requires clients to send a certificate from your CA. Without it, the gateway asks for none."""


@attrs.frozen
class TLSPortConfig:
    """How a gateway verifies client certificates on one port."""

    port: Int32
    """The port of the listeners."""
    tls: FrontendTLS
    """The settings for this port, which replace ``default``."""


@attrs.frozen
class FrontendTLSConfig:
    """Client certificates (mutual TLS) for the listeners that terminate TLS."""

    default: FrontendTLS
    """The settings for all ports that ``perPort`` does not list."""
    perPort: tuple[TLSPortConfig, ...] = ()
    """Different settings for single ports."""


@attrs.frozen
class GatewayBackendTLS:
    """The client certificate that a gateway sends to backends that have a BackendTLSPolicy."""

    clientCertificateRef: SecretObjectReference | None = None
    """The Secret with ``tls.crt`` and ``tls.key``."""


@attrs.frozen
class GatewayTLSConfig:
    """Client certificates: those that a gateway requires from clients, and the one that it sends to backends."""

    backend: GatewayBackendTLS | None = None
    frontend: FrontendTLSConfig | None = None


@attrs.frozen
class Gateway:
    """Opens ports of a gateway, to which HTTPRoutes and the other routes of the Gateway API attach.

    In Kubernetes, meshd starts a proxy for each Gateway. Elsewhere, the gateways with the label
    ``gateway.networking.k8s.io/gateway-name: NAME`` serve it, or else those with ``istio: ingressgateway``.
    """

    gatewayClassName: str
    """``meshd``, ``istio``, or the name of your own GatewayClass."""
    listeners: tuple[Listener, ...]
    """The ports to open, each with its protocol and host."""
    addresses: tuple[GatewayAddress, ...] = ()
    """A fixed IP address for the gateway, or an existing Service whose gateways serve this resource."""
    infrastructure: GatewayInfrastructure | None = None
    allowedListeners: AllowedListeners | None = None
    tls: GatewayTLSConfig | None = None
    defaultScope: DefaultScope = DefaultScope.NONE
    """With ``All``, routes with ``useDefaultGateways: All`` attach to this Gateway without naming it."""


@attrs.frozen
class ParametersReference(ObjectReference):
    """A ConfigMap with patches for the Deployment and Service of each Gateway of a class. It needs a ``namespace``."""


@attrs.frozen
class GatewayClass:
    """Defines a class of Gateways that meshd serves, with shared settings for their proxies in Kubernetes."""

    controllerName: str
    """``meshd.dev/gateway-controller``. meshd also routes for Istio's ``istio.io/gateway-controller``, and ignores the
    Gateways of other controllers."""
    parametersRef: ParametersReference | None = None
    description: str | None = None

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"description"})


@attrs.frozen
class ParentGatewayReference:
    """The Gateway that gets the listeners. Its ``allowedListeners`` must accept this namespace."""

    name: str
    """The Gateway's name."""
    group: str = GROUP
    """The Gateway's API group, which you need not set."""
    kind: str = "Gateway"
    """The parent's kind, which must be ``Gateway``."""
    namespace: str | None = None
    """The Gateway's namespace. The default is that of the ListenerSet."""


@attrs.frozen
class ListenerSet:
    """Adds listeners to a shared Gateway, so that a team can manage its own hosts and certificates."""

    parentRef: ParentGatewayReference
    listeners: tuple[Listener, ...]
    """The listeners to add. In a conflict, those of the Gateway and of older ListenerSets take precedence."""


@attrs.frozen
class LocalPolicyTargetReferenceWithSectionName(LocalObjectReference):
    """A Service (group ``""``) or ServiceEntry (group ``networking.istio.io``) in the policy's namespace."""

    sectionName: str | None = None
    """The name of one of its ports. Without it, the policy applies to all ports."""


class SubjectAltNameType(StrEnum):
    """The type of a name in a certificate."""

    HOSTNAME = "Hostname"
    URI = "URI"


@attrs.frozen
class SubjectAltName:
    """A name that a backend's certificate can have."""

    type: SubjectAltNameType
    """Selects which of the other two fields you set."""
    hostname: str = ""
    """A DNS name, such as ``api.example.com``."""
    uri: str = ""
    """A URI, such as ``spiffe://example.com/ns/shop/sa/api``."""


@attrs.frozen
class BackendTLSPolicyValidation:
    """How proxies verify the backend's certificate. Set ``caCertificateRefs`` or ``wellKnownCACertificates``."""

    hostname: str
    """The server name (SNI) that proxies send. The certificate must have this name, unless you set ``subjectAltNames``.
    """
    caCertificateRefs: tuple[LocalObjectReference, ...] = ()
    """The ConfigMaps whose ``ca.crt`` has the CAs that verify the backend."""
    wellKnownCACertificates: str | None = None
    """``System`` verifies the backend with the system trust store."""
    subjectAltNames: tuple[SubjectAltName, ...] = ()
    """The certificate must have one of these names, instead of ``hostname``."""


@attrs.frozen
class BackendTLSPolicy:
    """Makes gateways and sidecars call a service over TLS, and verify its certificate.

    The ``tls`` of a DestinationRule takes precedence.
    """

    targetRefs: tuple[LocalPolicyTargetReferenceWithSectionName, ...]
    """The Services or ServiceEntries in this namespace that expect TLS."""
    validation: BackendTLSPolicyValidation
    options: Labels = Map()

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"options": "these options are for other controllers, and meshd has no options of its own"}
    )
