"""The kinds of `security.istio.io`: PeerAuthentication, RequestAuthentication and AuthorizationPolicy. Pure values.

Sources: Istio's ``security/v1beta1/{peer_authentication,request_authentication,authorization_policy}.proto``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import ClassVar, Final, NamedTuple

import attrs

from meshd.config.kinds.fields import Duration, Map, PolicyTargetReference, WorkloadSelector, full_names


class MutualTLSMode(StrEnum):
    """``PeerAuthentication.MutualTLS.Mode``; UNSET inherits the mode."""

    UNSET = "UNSET"
    DISABLE = "DISABLE"
    PERMISSIVE = "PERMISSIVE"
    STRICT = "STRICT"


@attrs.frozen
class MutualTLS:
    """Whether callers need a certificate of the mesh."""

    mode: MutualTLSMode = MutualTLSMode.UNSET
    """``STRICT`` accepts only mutual TLS, ``PERMISSIVE`` also plaintext, and ``DISABLE`` only plaintext. ``UNSET``
    inherits the mode of the workload, namespace or mesh; the default is ``PERMISSIVE``, but with ``--upstream`` only
    for the sidecar's own machine."""


@attrs.frozen
class PeerAuthentication:
    """Requires mutual TLS from the callers of workloads, or admits plaintext."""

    selector: WorkloadSelector | None = None
    """Selects workloads of this namespace by their labels, but none in the root namespace. Without it, the resource
    applies to the whole namespace, or in the root namespace to the mesh."""
    mtls: MutualTLS | None = None
    portLevelMtls: Map[str, MutualTLS] = Map()
    """Other modes for single ports of the workload, such as ``{"9090": {mode: PERMISSIVE}}``. It needs a ``selector``.
    """


@attrs.frozen
class JWTHeader:
    """A request header that contains a token."""

    name: str
    """The name of the header."""
    prefix: str = ""
    """The text before the token, such as ``"Bearer "``."""


@attrs.frozen
class ClaimToHeader:
    """A claim that the application gets as a request header."""

    header: str
    """The name of the header."""
    claim: str
    """The name of the claim, or ``a.b`` for a nested one."""


class Presence(StrEnum):
    """``JWTRule.Presence``: whether every request must have a token of the rule's issuer."""

    OPTIONAL = "OPTIONAL"
    REQUIRED = "REQUIRED"


@attrs.frozen
class JWTRule:
    """One issuer of tokens.

    Unless you name other places, the proxy looks for a token in ``Authorization: Bearer`` and ``?access_token=``.
    """

    issuer: str = ""
    """The value that the claim ``iss`` must have. Without it, you must set ``jwksUri``, and any issuer is accepted."""
    audiences: tuple[str, ...] = ()
    """The claim ``aud`` must have one of these values. Without them, any audience is accepted."""
    jwksUri: str = ""
    """The URL of the issuer's public keys. Without it and ``jwks``, the proxy finds them by OpenID discovery."""
    jwks: str = ""
    """The issuer's public keys as a JSON Web Key Set."""
    fromHeaders: tuple[JWTHeader, ...] = ()
    """Headers that can contain the token."""
    fromParams: tuple[str, ...] = ()
    """Query parameters that can contain the token."""
    outputPayloadToHeader: str = ""
    """A header in which the application gets all verified claims, as JSON in base64url."""
    fromCookies: tuple[str, ...] = ()
    """Cookies that can contain the token."""
    forwardOriginalToken: bool = False
    """Whether the application gets the token too. It always gets cookies."""
    outputClaimToHeaders: tuple[ClaimToHeader, ...] = ()
    """Claims that the application gets as request headers."""
    timeout: Duration | None = None
    """How long the proxy waits for the keys: 5 s by default."""
    spaceDelimitedClaims: tuple[str, ...] = ()
    """Further claims that are lists with spaces between their values, as ``scope`` and ``permission`` are."""
    presence: Presence = Presence.OPTIONAL
    """With ``REQUIRED``, a request without a token of this issuer gets 401, unless it is a CORS preflight."""

    OLD_NAMES: ClassVar[Map[str, str]] = Map({"jwks_uri": "jwksUri"})


@attrs.frozen
class RequestAuthentication:
    """Verifies the tokens (JWT) of users, so that policies can test their claims.

    A request with an invalid token is rejected. One without a token passes, unless a rule has ``presence: REQUIRED``.
    """

    selector: WorkloadSelector | None = None
    targetRef: PolicyTargetReference | None = None
    """The older form of ``targetRefs``, for one resource."""
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    jwtRules: tuple[JWTRule, ...] = ()
    """The accepted issuers."""


DRY_RUN = "istio.io/dry-run"
"""The annotation of an AuthorizationPolicy that is only evaluated and logged."""
ALL_SPELLINGS = "meshd.dev/all-spellings"
"""The annotation of an AuthorizationPolicy that compares paths literally ("false"), or that also checks the spellings
of allowed paths and of hosts ("true")."""
WWW_AUTHENTICATE = "meshd.dev/www-authenticate"
"""The annotation of a DENY policy whose denials are 401 with this header, instead of 403."""


class Action(StrEnum):
    """``AuthorizationPolicy.Action``."""

    ALLOW = "ALLOW"
    DENY = "DENY"
    AUDIT = "AUDIT"
    CUSTOM = "CUSTOM"


@attrs.frozen
class ExtensionProvider:
    """The external authorizer of a ``CUSTOM`` policy."""

    name: str = ""
    """Its name in MeshConfig's ``extensionProviders``."""


@attrs.frozen
class Source:
    """A condition on the caller.

    All fields that you set must match. A field matches if one of its values does. A name can have ``*`` at one end.
    """

    principals: tuple[str, ...] = ()
    """Identities from mutual TLS, such as ``cluster.local/ns/default/sa/web``."""
    notPrincipals: tuple[str, ...] = ()
    """Identities that the caller must not have."""
    requestPrincipals: tuple[str, ...] = ()
    """Users with a verified token, as ``ISSUER/SUBJECT``. ``*`` matches every such user."""
    notRequestPrincipals: tuple[str, ...] = ()
    """Users whose token the request must not have. ``*`` matches requests without a verified token."""
    namespaces: tuple[str, ...] = ()
    """Namespaces of the caller, from mutual TLS."""
    notNamespaces: tuple[str, ...] = ()
    """Namespaces in which the caller must not be."""
    serviceAccounts: tuple[str, ...] = ()
    """Service accounts from mutual TLS, as ``NAMESPACE/NAME``, or ``NAME`` in the policy's namespace. They cannot have
    ``*``, or be in one source with principals or namespaces."""
    notServiceAccounts: tuple[str, ...] = ()
    """Service accounts that the caller must not have."""
    ipBlocks: tuple[str, ...] = ()
    """Addresses or networks of the connection's peer, such as ``192.0.2.0/24``."""
    notIpBlocks: tuple[str, ...] = ()
    """Addresses or networks that the peer must not have."""
    remoteIpBlocks: tuple[str, ...] = ()
    """Addresses or networks of the client, as trusted proxies report it."""
    notRemoteIpBlocks: tuple[str, ...] = ()
    """Addresses or networks that the client must not have."""
    trustDomains: tuple[str, ...] = ()
    """Trust domains of the caller's certificate, such as ``cluster.local``."""
    notTrustDomains: tuple[str, ...] = ()
    """Trust domains to which the caller must not belong."""


class CallerField(NamedTuple):
    """The names for one property of a caller."""

    name: str
    negated: str
    """The two fields of ``Source``."""
    key: str
    """That of a condition."""
    compiled: str
    """The field of the snapshot's ``Source``. The negated one begins with ``not_``."""


PRINCIPALS: Final = CallerField("principals", "notPrincipals", "source.principal", "principals")
NAMESPACES: Final = CallerField("namespaces", "notNamespaces", "source.namespace", "namespaces")
SERVICE_ACCOUNTS: Final = CallerField(
    "serviceAccounts", "notServiceAccounts", "source.serviceAccount", "service_accounts"
)
TRUST_DOMAINS: Final = CallerField("trustDomains", "notTrustDomains", "source.trustDomain", "trust_domains")
REQUEST_PRINCIPALS: Final = CallerField(
    "requestPrincipals", "notRequestPrincipals", "request.auth.principal", "request_principals"
)
IP_BLOCKS: Final = CallerField("ipBlocks", "notIpBlocks", "source.ip", "ip_blocks")
REMOTE_IP_BLOCKS: Final = CallerField("remoteIpBlocks", "notRemoteIpBlocks", "remote.ip", "remote_ip_blocks")

IDENTITY_FIELDS: Final = (PRINCIPALS, NAMESPACES, SERVICE_ACCOUNTS, TRUST_DOMAINS)
"""They compare the certificate of a caller."""
IDENTITY_KEYS: Final = frozenset(field.key for field in IDENTITY_FIELDS)
ADDRESS_FIELDS: Final = (IP_BLOCKS, REMOTE_IP_BLOCKS)
CALLER_FIELDS: Final = (*IDENTITY_FIELDS, REQUEST_PRINCIPALS, *ADDRESS_FIELDS)
"""All fields that name a caller. A check takes them from these lists, so that it misses none."""


def field_names(*fields: CallerField) -> tuple[str, ...]:
    """The names in ``Source``, with the negated ones."""
    return tuple(name for field in fields for name in (field.name, field.negated))


@attrs.frozen
class From:
    """Selects requests by their caller. One entry must match; without any, every caller does."""

    source: Source | None = None


@attrs.frozen
class Operation:
    """A condition on the request.

    All fields that you set must match. A field matches if one of its values does. A host or path can have ``*`` at one
    end.
    """

    hosts: tuple[str, ...] = attrs.field(default=(), converter=full_names)
    """Values of the Host header, in upper or lower case, such as ``shop.example.com`` or ``*.example.com``. An
    ``ALLOW`` policy also compares the port, if the client sends one."""
    notHosts: tuple[str, ...] = attrs.field(default=(), converter=full_names)
    """Hosts that the request must not have."""
    ports: tuple[str, ...] = ()
    """Ports of the workload, in quotes, such as ``"8080"``."""
    notPorts: tuple[str, ...] = ()
    """Ports to which the request must not go."""
    methods: tuple[str, ...] = ()
    """HTTP methods, such as ``GET``. gRPC always uses ``POST``."""
    notMethods: tuple[str, ...] = ()
    """Methods that the request must not have."""
    paths: tuple[str, ...] = ()
    """Paths without the query, such as ``/admin``, ``/admin/*`` or ``/users/{*}/keys``."""
    notPaths: tuple[str, ...] = ()
    """Paths that the request must not have."""


@attrs.frozen
class To:
    """Selects requests by their host, port, method or path. One entry must match; without any, every request does."""

    operation: Operation | None = None


@attrs.frozen
class Condition:
    """Selects requests by further attributes. All entries must match."""

    key: str
    """The attribute: ``request.headers[NAME]``, ``request.auth.claims[NAME]``, ``request.auth.principal``,
    ``request.auth.audiences``, ``request.auth.presenter``, ``source.ip``, ``remote.ip``, ``source.principal``,
    ``source.namespace``, ``source.serviceAccount``, ``source.trustDomain``, ``destination.ip``, ``destination.port`` or
    ``connection.sni``."""
    values: tuple[str, ...] = ()
    """The attribute must have one of these values."""
    notValues: tuple[str, ...] = ()
    """The attribute must have none of these values."""


@attrs.frozen
class Rule:
    """Matches a request if ``from``, ``to`` and ``when`` all do. An empty rule matches every request."""

    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()


@attrs.frozen
class AuthorizationPolicy:
    """Allows or denies requests by their caller, user, host, method or path.

    Once a workload has an ``ALLOW`` policy, it denies every request that no such policy matches. ``DENY`` takes
    precedence.
    """

    selector: WorkloadSelector | None = None
    targetRef: PolicyTargetReference | None = None
    """The older form of ``targetRefs``, for one resource."""
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    rules: tuple[Rule, ...] = ()
    """The policy applies to a request that matches one of them. Without rules it matches none, so ``ALLOW`` denies all.
    """
    action: Action = Action.ALLOW
    """What happens to matching requests. ``AUDIT`` only marks them in the access log, and ``CUSTOM`` asks the
    ``provider``."""
    provider: ExtensionProvider | None = None
