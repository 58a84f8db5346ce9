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
    """The TLS settings of a listener."""

    mode: TLSMode = TLSMode.TERMINATE
    certificateRefs: tuple[SecretObjectReference, ...] = ()
    options: Labels = Map()


@attrs.frozen
class RouteGroupKind:
    """A kind of route."""

    kind: str
    group: str = GROUP


@attrs.frozen
class RouteNamespaces:
    """The namespaces whose routes a listener accepts."""

    from_: FromNamespaces = FromNamespaces.SAME
    selector: LabelSelector | None = None


@attrs.frozen
class AllowedRoutes:
    """The routes that a listener accepts."""

    namespaces: RouteNamespaces = RouteNamespaces()
    kinds: tuple[RouteGroupKind, ...] = ()


@attrs.frozen
class Listener:
    """A port, its protocol, and the host that it serves; without a host it serves all hosts."""

    name: str
    port: Int32
    protocol: str
    hostname: str | None = None
    tls: ListenerTLSConfig | None = None
    allowedRoutes: AllowedRoutes = AllowedRoutes()
    filters: Map[str, Any] = Map()
    """Experimental. These filters run before the routing, and can authenticate requests."""

    REFUSED: ClassVar[tuple[str, ...]] = ("filters",)


@attrs.frozen
class GatewayAddress:
    """A requested address of a Gateway."""

    type: str = "IPAddress"
    value: str = ""
    routability: str = ""
    """Experimental. It restricts who can reach the address."""

    REFUSED: ClassVar[tuple[str, ...]] = ("routability",)


@attrs.frozen
class GatewayInfrastructure:
    """Metadata for the objects that a controller creates for a Gateway."""

    labels: Labels | None = None
    annotations: Labels | None = None
    parametersRef: LocalObjectReference | None = None
    """A ConfigMap with changes of these objects."""


@attrs.frozen
class ListenerNamespaces:
    """The namespaces whose ListenerSets a Gateway accepts."""

    from_: ListenersFrom = ListenersFrom.NONE
    selector: LabelSelector | None = None


@attrs.frozen
class AllowedListeners:
    """The ListenerSets that a Gateway accepts."""

    namespaces: ListenerNamespaces = ListenerNamespaces()


@attrs.frozen
class FrontendTLSValidation:
    """The CAs that must have signed the client certificates."""

    caCertificateRefs: tuple[ObjectReference, ...]
    mode: FrontendValidationMode = FrontendValidationMode.ALLOW_VALID_ONLY


@attrs.frozen
class FrontendTLS:
    """How the gateway verifies client certificates."""

    validation: FrontendTLSValidation | None = None


@attrs.frozen
class TLSPortConfig:
    """How the gateway verifies client certificates on one port."""

    port: Int32
    tls: FrontendTLS


@attrs.frozen
class FrontendTLSConfig:
    """How the gateway verifies client certificates: on all ports, and on single ports."""

    default: FrontendTLS
    perPort: tuple[TLSPortConfig, ...] = ()


@attrs.frozen
class GatewayBackendTLS:
    """The certificate that the Gateway sends to backends."""

    clientCertificateRef: SecretObjectReference | None = None


@attrs.frozen
class GatewayTLSConfig:
    """TLS settings for clients and for backends."""

    backend: GatewayBackendTLS | None = None
    frontend: FrontendTLSConfig | None = None


@attrs.frozen
class Gateway:
    """The listeners of a gateway. The name or an address of the Gateway selects the gateway processes."""

    gatewayClassName: str
    listeners: tuple[Listener, ...]
    addresses: tuple[GatewayAddress, ...] = ()
    infrastructure: GatewayInfrastructure | None = None
    allowedListeners: AllowedListeners | None = None
    tls: GatewayTLSConfig | None = None
    defaultScope: DefaultScope = DefaultScope.NONE


@attrs.frozen
class ParametersReference(ObjectReference):
    """A ConfigMap with changes of the objects that a controller creates for each Gateway of a class."""


@attrs.frozen
class GatewayClass:
    """The controller that implements the Gateways of a class."""

    controllerName: str
    parametersRef: ParametersReference | None = None
    description: str | None = None

    IRRELEVANT: ClassVar[frozenset[str]] = frozenset({"description"})


@attrs.frozen
class ParentGatewayReference:
    """The Gateway that gets these listeners. It must allow them (``allowedListeners``)."""

    name: str
    group: str = GROUP
    kind: str = "Gateway"
    namespace: str | None = None


@attrs.frozen
class ListenerSet:
    """Listeners that the gateway serves after the listeners of the Gateway itself."""

    parentRef: ParentGatewayReference
    listeners: tuple[Listener, ...]


@attrs.frozen
class LocalPolicyTargetReferenceWithSectionName(LocalObjectReference):
    """A Service or ServiceEntry in the namespace of the policy, or only its port with the name ``sectionName``."""

    sectionName: str | None = None


class SubjectAltNameType(StrEnum):
    """The type of a name in a certificate."""

    HOSTNAME = "Hostname"
    URI = "URI"


@attrs.frozen
class SubjectAltName:
    """One name in a certificate."""

    type: SubjectAltNameType
    hostname: str = ""
    uri: str = ""


@attrs.frozen
class BackendTLSPolicyValidation:
    """How to verify the certificate of a backend.

    It must contain ``hostname``, which is also sent as SNI, or one of ``subjectAltNames``.
    """

    hostname: str
    caCertificateRefs: tuple[LocalObjectReference, ...] = ()
    wellKnownCACertificates: str | None = None
    subjectAltNames: tuple[SubjectAltName, ...] = ()


@attrs.frozen
class BackendTLSPolicy:
    """The gateway sends requests for a Service over TLS and verifies the certificate of the server."""

    targetRefs: tuple[LocalPolicyTargetReferenceWithSectionName, ...]
    validation: BackendTLSPolicyValidation
    options: Labels = Map()

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"options": "these options are for other controllers, and meshd has no options of its own"}
    )
