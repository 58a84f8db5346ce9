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
    """What a route attaches to: a Gateway, or a service for calls within the mesh."""

    name: str
    """The parent's name."""
    group: str = GROUP
    """The parent's API group. Write ``""`` for a Service, and ``networking.istio.io`` for a ServiceEntry."""
    kind: str = "Gateway"
    """``Gateway``, ``ListenerSet``, ``Service`` or ``ServiceEntry``."""
    namespace: str | None = None
    """The parent's namespace, by default that of the route. A route for another namespace's service applies only to the
    callers in the route's namespace."""
    sectionName: str | None = None
    """The name of one listener of the Gateway; without it, the route attaches to all that accept it. For a service, use
    ``port`` instead."""
    port: Int32 | None = None
    """Attaches the route only to this port of the parent."""


@attrs.frozen
class BackendObjectReference:
    """A Service, or a host of a ServiceEntry, to which a proxy sends traffic."""

    name: str
    """The Service's name, or with ``kind: Hostname`` the host, such as ``api.example.com``."""
    group: str = ""
    """Empty for a Service, and ``networking.istio.io`` for a ``Hostname``."""
    kind: str = "Service"
    """``Service``, or ``Hostname`` for a host of a ServiceEntry."""
    namespace: str | None = None
    """The Service's namespace, by default that of the route. A gateway's route needs a ReferenceGrant in any other
    namespace."""
    port: Int32 | None = None
    """The service's port, which you must set."""


@attrs.frozen
class BackendRef(BackendObjectReference):
    """One destination of a rule, with its share of the connections."""

    weight: Weight = 1
    """This destination's share of the traffic, relative to the sum of all weights. With 0, it gets none."""


@attrs.frozen
class SecretObjectReference:
    """A Secret with a certificate and its key."""

    name: str
    """The Secret's name."""
    group: str = ""
    """The API group, which is empty for a Secret."""
    kind: str = "Secret"
    """The kind, which must be ``Secret``."""
    namespace: str | None = None
    """The Secret's namespace, by default that of this resource. Any other namespace needs a ReferenceGrant."""


@attrs.frozen
class ObjectReference:
    """A reference to another resource, such as a ConfigMap."""

    group: str
    """The resource's API group: ``""`` for a ConfigMap or Secret."""
    kind: str
    """The resource's kind, such as ``ConfigMap``."""
    name: str
    """The resource's name."""
    namespace: str | None = None
    """The resource's namespace. For a Gateway, the default is its own, and any other needs a ReferenceGrant."""


@attrs.frozen
class LocalObjectReference:
    """A reference to another resource in the same namespace."""

    group: str
    """The resource's API group: ``""`` for a ConfigMap or Service."""
    kind: str
    """The resource's kind."""
    name: str
    """The resource's name."""


@attrs.frozen
class HTTPHeader:
    """A header and its value."""

    name: str
    """The header's name, in any case. If a list repeats a name, only the first entry counts."""
    value: str
    """The header's value."""


@attrs.frozen
class HTTPHeaderFilter:
    """Sets, adds or removes headers."""

    set: tuple[HTTPHeader, ...] = ()
    """Headers that replace any existing ones of the same name."""
    add: tuple[HTTPHeader, ...] = ()
    """Headers that are added after any existing ones of the same name."""
    remove: tuple[str, ...] = ()
    """The names of the headers to remove."""


@attrs.frozen
class Fraction:
    """A share of the requests, such as 1 in 1000."""

    numerator: Natural
    """How many requests out of ``denominator`` are selected."""
    denominator: Int32 = 100
    """The total to which ``numerator`` refers."""


@attrs.frozen
class HTTPRequestMirrorFilter:
    """Sends copies of requests to another service, and discards its responses."""

    backendRef: BackendObjectReference
    """The service that gets the copies."""
    percent: Natural | None = None
    """The percentage of requests to copy. Without it or ``fraction``, all are copied."""
    fraction: Fraction | None = None
    """Instead of ``percent``: the share as a fraction, which can be below 1 %."""


class ExternalAuthProtocol(StrEnum):
    """Plain HTTP, or Envoy's gRPC interface ``envoy.service.auth.v3``."""

    HTTP = "HTTP"
    GRPC = "GRPC"


@attrs.frozen
class GRPCAuthConfig:
    """The settings for an authorizer with ``protocol: GRPC``."""

    allowedHeaders: tuple[str, ...] = ()
    """The request headers that the authorizer gets. The default is all."""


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
    """The settings for an authorizer with ``protocol: HTTP``."""

    path: str | None = None
    """A prefix for the path of each check, such as ``/auth``. The request's own path follows it."""
    allowedHeaders: tuple[str, ...] = ()
    """The request headers that the authorizer gets, in addition to ``host`` and ``authorization``."""
    allowedResponseHeaders: tuple[str, ...] = ()
    """The headers of the authorizer's response that the proxy adds to an allowed request. The default is all, except
    those that describe the response itself."""


@attrs.frozen
class ForwardBodyConfig:
    """Sends the request's body to the authorizer."""

    maxSize: Natural | None = None
    """The maximum size of a body in bytes; a larger request gets 413. With 0 or no value, the authorizer gets no body.
    """


@attrs.frozen
class HTTPExternalAuthFilter:
    """Asks an external authorizer about each request, and forwards only those that it allows."""

    protocol: ExternalAuthProtocol
    """An ``HTTP`` authorizer allows a request with status 200. A ``GRPC`` authorizer implements Envoy's
    ``envoy.service.auth.v3``."""
    backendRef: BackendObjectReference
    """The authorizer's service."""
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
    """The cookie that identifies a session."""

    name: str | None = None
    """The cookie's name. The default is ``sessionName``, or else a name that meshd generates for the rule."""
    path: str = "/"
    """The cookie's ``Path``, below which browsers send it."""
    lifetimeType: CookieLifetimeType = CookieLifetimeType.SESSION
    """A ``Session`` cookie ends when the browser closes. A ``Permanent`` one lasts for ``absoluteTimeout``, which you
    must then set."""


@attrs.frozen
class HeaderConfig:
    """The header that identifies a session. The first response sets it, and the client must send it back."""

    name: str
    """The header's name, such as ``x-session``."""


@attrs.frozen
class SessionPersistence:
    """Sends all requests of a session to the same endpoint (sticky sessions)."""

    sessionName: str | None = None
    """The name of the cookie or header, as you write it up to Gateway API 1.6. By default, meshd generates one for each
    rule."""
    absoluteTimeout: Duration | None = None
    """The time after which a session expires, such as ``1h``. By default, there is no limit."""
    idleTimeout: Duration | None = None
    type: SessionPersistenceType = SessionPersistenceType.COOKIE
    """Whether a cookie or a header identifies the session."""
    cookieConfig: CookieConfig | None = None
    """The name of ``cookie`` up to Gateway API 1.6."""
    cookie: CookieConfig | None = None
    """With ``type: Cookie``, the cookie's name, path and lifetime."""
    header: HeaderConfig | None = None
    """With ``type: Header``, the header's name."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map({"idleTimeout": "the Gateway API has removed it"})


@attrs.frozen
class LabelSelectorRequirement:
    """A condition on one label."""

    key: str
    """The label's name."""
    operator: str
    """``In`` or ``NotIn`` compares the label with ``values``. ``Exists`` or ``DoesNotExist`` checks only whether it is
    set."""
    values: tuple[str, ...] = ()
    """The values for ``In`` and ``NotIn``."""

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
    """Selects resources by their labels. All conditions must match, so ``{}`` selects everything."""

    matchLabels: Labels = Map()
    """Labels that must have exactly these values."""
    matchExpressions: tuple[LabelSelectorRequirement, ...] = ()
    """Further conditions, such as a choice of values or the absence of a label."""


@attrs.frozen
class ReferenceGrantFrom:
    """The resources of one kind and namespace that may refer to this namespace."""

    group: str
    """Their API group, which must be ``gateway.networking.k8s.io``."""
    kind: str
    """Their kind, such as ``HTTPRoute`` or ``Gateway``."""
    namespace: str
    """Their namespace."""


@attrs.frozen
class ReferenceGrantTo:
    """The resources in this namespace to which others may refer."""

    group: str
    """Their API group: ``""`` for a Service, Secret or ConfigMap."""
    kind: str
    """Their kind: ``Service``, ``Secret`` or ``ConfigMap``."""
    name: str | None = None
    """The name of one resource. Without it, the grant covers all of this kind."""


@attrs.frozen
class ReferenceGrant:
    """Lets routes and Gateways of other namespaces use Services, Secrets or ConfigMaps of this namespace."""

    from_: tuple[ReferenceGrantFrom, ...]
    """The kinds and namespaces that get the permission. Each of them may refer to everything in ``to``."""
    to: tuple[ReferenceGrantTo, ...]
    """The resources in this namespace to which they may refer."""
