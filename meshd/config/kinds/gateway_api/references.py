"""The kind ReferenceGrant, references between resources, and other shared types of the Gateway API. Pure.

Sources: ``apis/v1/{shared_types,object_reference_types,httproute_types}.go`` and
``apis/v1beta1/referencegrant_types.go`` of the Gateway API.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated, ClassVar, Final

import attrs

from meshd.config.kinds.fields import Duration, Int32, Labels, Map, Natural, Range

GROUP = "gateway.networking.k8s.io"

NO_EXTENSIONS: Final = "meshd does not support other vendors' filters, so requests that need one get 500"
"""The warning for the ``extensionRef`` of a route."""

Weight = Annotated[int, Range(0, 1_000_000)]


class DefaultScope(StrEnum):
    """Whether a route that names no Gateway belongs to all Gateways."""

    ALL = "All"
    NONE = "None"


@attrs.frozen
class ParentReference:
    """The parent of a route: the listeners of a Gateway, or, for requests within the mesh, a Service.

    The ``kind`` ServiceEntry of ``networking.istio.io`` is an extension by Istio.
    """

    name: str
    group: str = GROUP
    kind: str = "Gateway"
    namespace: str | None = None
    sectionName: str | None = None
    port: Int32 | None = None


@attrs.frozen
class BackendObjectReference:
    """The destination of requests: a Service or a host.

    The host (kind Hostname of ``networking.istio.io``) is an extension by Istio.
    """

    name: str
    group: str = ""
    kind: str = "Service"
    namespace: str | None = None
    port: Int32 | None = None


@attrs.frozen
class BackendRef(BackendObjectReference):
    """One destination of a connection; with a weight of 0 it gets no connections."""

    weight: Weight = 1


@attrs.frozen
class SecretObjectReference:
    """A reference to a Secret. A Secret in another namespace needs a ReferenceGrant there."""

    name: str
    group: str = ""
    kind: str = "Secret"
    namespace: str | None = None


@attrs.frozen
class ObjectReference:
    """A reference to an object. An object in another namespace needs a ReferenceGrant there."""

    group: str
    kind: str
    name: str
    namespace: str | None = None


@attrs.frozen
class LocalObjectReference:
    """A reference to an object of the same namespace."""

    group: str
    kind: str
    name: str


@attrs.frozen
class HTTPHeader:
    """A header and its value."""

    name: str
    value: str


@attrs.frozen
class HTTPHeaderFilter:
    """Changes of headers: set, add, remove."""

    set: tuple[HTTPHeader, ...] = ()
    add: tuple[HTTPHeader, ...] = ()
    remove: tuple[str, ...] = ()


@attrs.frozen
class Fraction:
    """The fraction ``numerator`` / ``denominator``."""

    numerator: Natural
    denominator: Int32 = 100


@attrs.frozen
class HTTPRequestMirrorFilter:
    """A mirror: copies a share of the requests; without a share, all requests."""

    backendRef: BackendObjectReference
    percent: Natural | None = None
    fraction: Fraction | None = None


class ExternalAuthProtocol(StrEnum):
    """Plain HTTP, or Envoy's gRPC interface ``envoy.service.auth.v3``."""

    HTTP = "HTTP"
    GRPC = "GRPC"


@attrs.frozen
class GRPCAuthConfig:
    """The request headers that a gRPC authorizer gets; without a list, it gets all."""

    allowedHeaders: tuple[str, ...] = ()


CONTROL_HEADERS: Final = frozenset(
    {
        "content-length",
        "transfer-encoding",
        "te",
        "connection",
        "keep-alive",
        "upgrade",
        "proxy-connection",
        "trailer",
        "http2-settings",
        "expect",
        "host",
        "authority",
        "proxy-authenticate",
        "proxy-authorization",
    }
)
"""Never copied from the response of an authorizer, because they can smuggle a request (Gateway API 1.7.1)."""


@attrs.frozen
class HTTPAuthConfig:
    """The prefix of the path for an HTTP authorizer, the headers that it gets, and those that it may add to a request."""

    path: str | None = None
    allowedHeaders: tuple[str, ...] = ()
    allowedResponseHeaders: tuple[str, ...] = ()


@attrs.frozen
class ForwardBodyConfig:
    """The authorizer gets bodies up to this number of bytes, and longer ones are refused; with 0, it gets no body."""

    maxSize: Natural | None = None


@attrs.frozen
class HTTPExternalAuthFilter:
    """An external authorizer, which must allow each request of a rule (GEP-1494)."""

    protocol: ExternalAuthProtocol
    backendRef: BackendObjectReference
    grpc: GRPCAuthConfig | None = None
    http: HTTPAuthConfig | None = None
    forwardBody: ForwardBodyConfig | None = None


class SessionPersistenceType(StrEnum):
    """Whether a cookie or a header identifies the session."""

    COOKIE = "Cookie"
    HEADER = "Header"


class CookieLifetimeType(StrEnum):
    """Whether a client deletes the cookie when its own session ends."""

    SESSION = "Session"
    PERMANENT = "Permanent"


@attrs.frozen
class CookieConfig:
    """The cookie of a session. If it has no name, meshd generates one for each rule."""

    name: str | None = None
    path: str = "/"
    lifetimeType: CookieLifetimeType = CookieLifetimeType.SESSION


@attrs.frozen
class HeaderConfig:
    """The header that identifies a session: the first response sets it, and the client repeats it."""

    name: str


@attrs.frozen
class SessionPersistence:
    """Session persistence: all requests of one session go to the same endpoint.

    ``sessionName`` and ``cookieConfig`` are the fields of the Gateway API up to 1.6; ``cookie`` and ``header`` are
    the fields of later versions.
    """

    sessionName: str | None = None
    absoluteTimeout: Duration | None = None
    idleTimeout: Duration | None = None
    type: SessionPersistenceType = SessionPersistenceType.COOKIE
    cookieConfig: CookieConfig | None = None
    cookie: CookieConfig | None = None
    header: HeaderConfig | None = None

    IRRELEVANT: ClassVar[Map[str, str]] = Map({"idleTimeout": "the Gateway API has removed it"})


@attrs.frozen
class LabelSelectorRequirement:
    """One condition on labels: In, NotIn, Exists or DoesNotExist."""

    key: str
    operator: str
    values: tuple[str, ...] = ()

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Whether the labels meet the condition. An unknown operator matches nothing."""
        match self.operator:
            case "In":
                return self.key in labels and labels[self.key] in self.values
            case "NotIn":
                return self.key not in labels or labels[self.key] not in self.values
            case "Exists":
                return self.key in labels
            case "DoesNotExist":
                return self.key not in labels
            case _:
                return False


@attrs.frozen
class LabelSelector:
    """Labels that an object must have; all conditions must hold."""

    matchLabels: Labels = Map()
    matchExpressions: tuple[LabelSelectorRequirement, ...] = ()


@attrs.frozen
class ReferenceGrantFrom:
    """The kind and namespace of the objects that may refer."""

    group: str
    kind: str
    namespace: str


@attrs.frozen
class ReferenceGrantTo:
    """The target of the references: one object, or all objects of the kind."""

    group: str
    kind: str
    name: str | None = None


@attrs.frozen
class ReferenceGrant:
    """All objects of ``from`` may refer to all objects of ``to``."""

    from_: tuple[ReferenceGrantFrom, ...]
    to: tuple[ReferenceGrantTo, ...]
