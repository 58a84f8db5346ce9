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
    """Whether an inbound port accepts mTLS, plaintext, or both."""

    mode: MutualTLSMode = MutualTLSMode.UNSET


@attrs.frozen
class PeerAuthentication:
    """The keys of ``portLevelMtls`` are the ports of the workload as text; the field needs a ``selector``."""

    selector: WorkloadSelector | None = None
    mtls: MutualTLS | None = None
    portLevelMtls: Map[str, MutualTLS] = Map()


@attrs.frozen
class JWTHeader:
    """A header that has a token after ``prefix``."""

    name: str
    prefix: str = ""


@attrs.frozen
class ClaimToHeader:
    """A claim of the token (``a.b`` for a nested one) that the proxy sends to the application as a header."""

    header: str
    claim: str


class Presence(StrEnum):
    """``JWTRule.Presence``: whether every request must have a token of the rule's issuer."""

    OPTIONAL = "OPTIONAL"
    REQUIRED = "REQUIRED"


@attrs.frozen
class JWTRule:
    """One issuer, and the positions of its tokens in a request.

    The default positions are ``Authorization: Bearer`` and ``?access_token=``. Without ``jwks`` and ``jwksUri``, the
    proxy finds the keys with the issuer's OpenID discovery. Empty ``audiences`` accept any audience.
    """

    issuer: str = ""
    audiences: tuple[str, ...] = ()
    jwksUri: str = ""
    jwks: str = ""
    fromHeaders: tuple[JWTHeader, ...] = ()
    fromParams: tuple[str, ...] = ()
    outputPayloadToHeader: str = ""
    fromCookies: tuple[str, ...] = ()
    forwardOriginalToken: bool = False
    outputClaimToHeaders: tuple[ClaimToHeader, ...] = ()
    timeout: Duration | None = None
    spaceDelimitedClaims: tuple[str, ...] = ()
    presence: Presence = Presence.OPTIONAL

    OLD_NAMES: ClassVar[Map[str, str]] = Map({"jwks_uri": "jwksUri"})


@attrs.frozen
class RequestAuthentication:
    """Rejects requests with an invalid token. It accepts requests without a token, except if a rule's presence is REQUIRED."""

    selector: WorkloadSelector | None = None
    targetRef: PolicyTargetReference | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    jwtRules: tuple[JWTRule, ...] = ()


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
    """The external authorizer of a CUSTOM policy."""

    name: str = ""


@attrs.frozen
class Source:
    """A condition on the caller. All non-empty fields must match; a field matches if one of its values does."""

    principals: tuple[str, ...] = ()
    notPrincipals: tuple[str, ...] = ()
    requestPrincipals: tuple[str, ...] = ()
    notRequestPrincipals: tuple[str, ...] = ()
    namespaces: tuple[str, ...] = ()
    notNamespaces: tuple[str, ...] = ()
    serviceAccounts: tuple[str, ...] = ()
    notServiceAccounts: tuple[str, ...] = ()
    ipBlocks: tuple[str, ...] = ()
    notIpBlocks: tuple[str, ...] = ()
    remoteIpBlocks: tuple[str, ...] = ()
    notRemoteIpBlocks: tuple[str, ...] = ()
    trustDomains: tuple[str, ...] = ()
    notTrustDomains: tuple[str, ...] = ()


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
    """One alternative of ``from``."""

    source: Source | None = None


@attrs.frozen
class Operation:
    """A condition on the request, evaluated as in ``Source``."""

    hosts: tuple[str, ...] = attrs.field(default=(), converter=full_names)
    notHosts: tuple[str, ...] = attrs.field(default=(), converter=full_names)
    ports: tuple[str, ...] = ()
    notPorts: tuple[str, ...] = ()
    methods: tuple[str, ...] = ()
    notMethods: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()
    notPaths: tuple[str, ...] = ()


@attrs.frozen
class To:
    """One alternative of ``to``."""

    operation: Operation | None = None


@attrs.frozen
class Condition:
    """The allowed or the forbidden values of an attribute."""

    key: str
    values: tuple[str, ...] = ()
    notValues: tuple[str, ...] = ()


@attrs.frozen
class Rule:
    """A rule matches if one of ``from_``, one of ``to``, and all of ``when`` match; an empty rule matches all requests."""

    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()


@attrs.frozen
class AuthorizationPolicy:
    """Allows or denies requests. A policy without rules matches nothing, so ALLOW without rules denies all requests."""

    selector: WorkloadSelector | None = None
    targetRef: PolicyTargetReference | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    rules: tuple[Rule, ...] = ()
    action: Action = Action.ALLOW
    provider: ExtensionProvider | None = None
