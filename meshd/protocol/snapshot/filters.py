"""The configuration of each policy filter: authorization, rate limits, quotas, JWT, CORS, fault injection, access lists and header policies. Pure.

The filters themselves are in ``policy/``. ``FilterSpec`` is the complete list of specifications in a snapshot;
``policy/chain.py`` has one line for each.
"""

from __future__ import annotations

from enum import StrEnum

import attrs

from meshd.protocol.snapshot.limits import Allowance
from meshd.protocol.snapshot.lua import LuaScript
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, Percent, Redirect, RouteMatch, StringMatch
from meshd.protocol.snapshot.metadata import MetadataMatch
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.mutations import HeaderMutation, HeaderMutations, LocalReplies
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.rbac import ConnectionRbac, RbacRules
from meshd.protocol.snapshot.rules import AuthorizationRule as AuthorizationRule  # noqa: PLC0414
from meshd.protocol.snapshot.rules import Condition as Condition  # noqa: PLC0414
from meshd.protocol.snapshot.rules import Operation as Operation  # noqa: PLC0414
from meshd.protocol.snapshot.rules import Source as Source  # noqa: PLC0414
from meshd.protocol.snapshot.spellings import with_all_spellings
from meshd.protocol.snapshot.tracing import Tracing


@attrs.frozen
class AccessList:
    """An access list that admits only the callers on it (``allows``), or all callers that are not on it.

    ``by`` is an attribute of the caller: ``remote.ip``, ``source.ip``, ``source.principal`` or
    ``request.headers[name]``. The list consists of ``entries``, of a ``file`` in the proxy's directory and of the
    response of a ``url``, which the proxy requests every ``refresh`` seconds. Until the first successful load,
    ``fail_open`` decides whether all callers are admitted.
    """

    resource: str
    """The resource, such as ``AccessList default/blocked``."""
    allows: bool = False
    by: str = "remote.ip"
    entries: tuple[str, ...] = ()
    file: str = ""
    url: str = ""
    refresh: float = 60.0
    fail_open: bool = False
    content: str = ""
    """The content of ``file``, for explanations only; proxies read the file themselves."""
    secret: str = ""
    """The name of a secret of the snapshot with further entries."""


@attrs.frozen
class AccessLists:
    """All access lists of a proxy."""

    lists: tuple[AccessList, ...]


@attrs.frozen
class Compression:
    """The responses that are compressed."""

    algorithms: tuple[str, ...] = ()
    """``zstd``, ``br`` and ``gzip`` in the order of preference; empty for zstd and gzip."""
    content_types: tuple[str, ...] = ()
    """Content types in lower case, such as ``text/*``; empty for text, JSON, JavaScript and XML."""
    min_length: int = 512


@attrs.frozen
class ErrorPage:
    """A page for browsers, for errors of the proxies."""

    html: str
    statuses: tuple[int, ...] = (502, 503, 504)


@attrs.frozen
class HeaderRule:
    """Changes for requests that match one of ``matches``, and for their responses.

    At most one of ``prefix``, ``path`` and ``regex`` is set. ``prefix``, ``path`` and ``host`` may contain operators
    (``%REQ(x)%``).
    """

    resource: str
    """The resource, such as ``HeaderPolicy default/reviews``."""
    rule: int
    """The index of the rule in the resource."""
    matches: tuple[RouteMatch, ...] = ()
    """Empty for every request."""
    request: HeaderOperations = HeaderOperations()
    response: HeaderOperations = HeaderOperations()
    prefix: str = ""
    """Replaces the part of the path that matched."""
    path: str = ""
    """Replaces the whole path."""
    regex: tuple[str, str] | None = None
    """An RE2 pattern and its replacement."""
    host: str = ""
    redirect: Redirect | None = None
    """A redirect to the changed path and host."""
    compression: Compression | None = None
    error_page: ErrorPage | None = None


@attrs.frozen
class HeaderPolicies:
    """The rules of a proxy in their order."""

    rules: tuple[HeaderRule, ...]
    path_normalization: str = "BASE"
    """The path normalization of the proxy's listeners, because a changed path is normalized again."""
    reroute: bool = False
    """Whether the proxy must choose the route again after a change."""


@attrs.frozen
class Quota:
    """An amount for each consumer in a period. The allowance has the name of the resource: ``Quota default/plans``."""

    allowance: Allowance
    by: tuple[str, ...] = ()
    """Attributes of requests, as in ``RateLimit``."""
    cost: int = 1
    cost_header: str = ""
    """A response header (in lower case) with the real cost of the request."""
    failure_deny: bool = False
    """Refuse requests while the control plane or Redis cannot count them."""
    adds_headers: bool = attrs.field(default=False, metadata={"key": "told"})
    """Every response has the remaining amount."""
    redis: str = ""
    """The Redis server that counts; "" for the control plane."""
    dry_run: bool = False
    """Count and report, but refuse no request."""
    only: AuthorizationRule | None = None
    """The requests that the quota applies to; None for all."""


@attrs.frozen
class Quotas:
    """All quotas of a proxy. The proxy refuses a request if one of them is used up."""

    quotas: tuple[Quota, ...]


@attrs.frozen
class AuthorizationPolicy:
    """A policy. ``name`` is ``ns[default]-policy[reviews]``, as in Istio's response-code details."""

    name: str
    rules: tuple[AuthorizationRule, ...]
    stands_in: bool = False
    """Replaces an invalid policy: it denies more than the policy would, and its rules are not the configured ones."""
    reason: str = ""
    """The reason of all denials, for a policy that no AuthorizationPolicy defines."""
    challenge: str = ""
    """For DENY: the requests get 401 with this value of ``www-authenticate``, instead of 403."""


@attrs.frozen
class WatchedPolicy:
    """A policy that denies no request: ``action`` AUDIT, or ALLOW or DENY in a dry run."""

    action: str
    policy: AuthorizationPolicy


@attrs.frozen
class Authorization:
    """Istio's order: a matching DENY policy denies the request. If there are ALLOW policies, one must match.

    If ``allow`` is None, no ALLOW policy selects this workload. ``()`` denies all requests.
    """

    deny: tuple[AuthorizationPolicy, ...] = ()
    allow: tuple[AuthorizationPolicy, ...] | None = None
    watched: tuple[WatchedPolicy, ...] = ()
    """Only explanations show these; requests do not evaluate them."""


@attrs.frozen
class FaultDelay:
    """Wait before the request is forwarded."""

    seconds: float
    percent: Percent
    exponential: bool = False
    """``seconds`` is the mean of an exponential distribution."""


_HTTP_STATUS = (200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401)
"""The HTTP status for each gRPC status, for clients that do not use gRPC.

Envoy sends the status 200 to these clients, which would be a success for them.
"""


@attrs.frozen
class FaultAbort:
    """Respond with an error, or reset the stream; exactly one of the three numbers is not -1."""

    percent: Percent
    http_status: int = -1
    grpc_status: int = -1
    http2_error: int = -1

    @property
    def status_for_http(self) -> int:
        """The status for a client that does not use gRPC."""
        if self.http_status >= 0:
            return self.http_status
        return _HTTP_STATUS[self.grpc_status] if 0 <= self.grpc_status < len(_HTTP_STATUS) else 500


@attrs.frozen
class Fault:
    """Fault injection: first the delay, then the abort, each with its own probability."""

    delay: FaultDelay | None = None
    abort: FaultAbort | None = None


@attrs.frozen
class Cors:
    """The allowed origins of cross-origin requests, and the response headers for their browsers.

    ``origins``: one must match; an exact ``*`` allows every origin. The lists have the form of the headers; "" leaves
    a header out.
    """

    origins: tuple[StringMatch, ...] = ()
    allow_methods: str = ""
    allow_headers: str = ""
    expose_headers: str = ""
    max_age: str = ""
    allow_credentials: bool = False
    forward_unmatched_preflights: bool = True
    """Forward a preflight request of another origin to the service; otherwise the proxy responds without permission."""


@attrs.frozen
class HeaderEdit:
    """Changes of headers for all requests of a filter chain."""

    request: HeaderOperations = HeaderOperations()
    response: HeaderOperations = HeaderOperations()
    when: tuple[HeaderMatch, ...] = ()


@attrs.frozen
class RateLimit:
    """A number of requests in a period, on average; ``burst`` of them may come at once.

    ``by`` are attributes of requests (``source.principal``, ``request.headers[x]``). Each combination of their values
    has its own counter. Without attributes, all requests have one counter.
    """

    resource: str
    """The resource, such as ``RateLimit default/reviews``."""
    rule: int
    """The index of the rule in the resource."""
    requests: int
    seconds: float
    burst: int
    by: tuple[str, ...] = ()
    only: AuthorizationRule | None = None
    """The requests that the limit applies to; None for all."""
    dry_run: bool = False
    """Count and report, but refuse no request."""
    adds_headers: bool = attrs.field(default=False, metadata={"key": "told"})
    """Responses have the remaining number (``x-ratelimit-*``)."""
    shared: bool = False
    """All proxies of the mesh count together."""
    redis: str = ""
    """The Redis server that counts for a shared limit; "" for the control plane."""

    @property
    def allowance(self) -> Allowance:
        """The shared limit that the proxies count together."""
        return Allowance(f"{self.resource} {self.rule}", self.burst, self.requests / self.seconds)


@attrs.frozen
class RateLimits:
    """All rate limits of a proxy. The proxy refuses a request if one of them is reached."""

    limits: tuple[RateLimit, ...]


@attrs.frozen
class DescriptorEntry:
    """A key with its value, or with the attribute that has the value."""

    key: str
    value: str = ""
    by: str = ""


@attrs.frozen
class RateLimitDescriptor:
    """The data for a rate limit service about the requests that match; ``only`` as in ``RateLimit``."""

    entries: tuple[DescriptorEntry, ...]
    only: AuthorizationRule | None = None


@attrs.frozen
class RateLimitService:
    """A rate limit service of the mesh, which the proxy calls for requests (``envoy.service.ratelimit.v3``)."""

    resource: str
    domain: str
    descriptors: tuple[RateLimitDescriptor, ...]
    problem: str = attrs.field(default="", metadata={"key": "trouble"})
    """The reason why the proxy cannot call the service."""
    cluster: str = ""
    host: str = ""
    own_ports: tuple[int, ...] = ()
    """The ports on which the workload itself is this service. Requests to them are not checked, because this would never
    end."""
    timeout: float = 0.02
    failure_deny: bool = False
    """Refuse requests if the service does not respond."""
    dry_run: bool = False
    adds_headers: bool = attrs.field(default=False, metadata={"key": "told"})
    """This field and ``dry_run`` mean the same as in ``RateLimit``."""


@attrs.frozen
class ChallengeResponses:
    """Responses to a certificate authority that verifies a host (HTTP-01, RFC 8555, section 8.3).

    The authority has no credentials, so no policy applies to its requests.
    """

    responses: tuple[tuple[str, str], ...]
    """For each path the text of the response."""


@attrs.frozen
class BodyLimit:
    """The maximum size of a request body in bytes. Larger requests get the status 413."""

    resource: str
    """The resource, such as ``Ingress default/web``."""
    max_size: int = attrs.field(metadata={"key": "most"})
    hold: bool = False
    """The request continues only when its body is complete, so the body must fit into memory."""
    superseded: bool = False
    """Formats 7 to 13 have such a copy of ``NginxLocation.max_body``. It must not run."""


@attrs.frozen
class GrpcWeb:
    """Converts gRPC-Web calls of browsers to gRPC."""

    max_text_size: int = attrs.field(default=8 * 1024 * 1024, metadata={"key": "most_text"})
    """The maximum size in bytes of a base64 call, which the proxy must keep to decode it. It is twice the default limit
    of gRPC servers (4 MiB)."""


@attrs.frozen
class TokenRule:
    """The rules for tokens (JWT) of one issuer: their place in requests, their keys, and the data for the application."""

    issuer: str = ""
    """"" accepts any issuer."""
    audiences: tuple[str, ...] = ()
    """The token must have one of these, if there are any."""
    keys: str = ""
    """A JSON Web Key Set with public keys only."""
    keys_url: str = ""
    """The URL of the key set if ``keys`` is "". If both are "", the issuer's OpenID discovery has the URL."""
    timeout: float = 5.0
    """The timeout in seconds to load the keys."""
    headers: tuple[tuple[str, str], ...] = ()
    """Header names in lower case, each with the text before the token."""
    parameters: tuple[str, ...] = ()
    cookies: tuple[str, ...] = ()
    keep: bool = False
    """Forward the token to the application."""
    payload_header: str = ""
    """The header with the payload of the token for the application, in its encoded form."""
    claim_headers: tuple[tuple[str, str], ...] = ()
    """Headers for the application, each with its claim (``a.b``)."""
    lists: tuple[str, ...] = ()
    """Claims that are lists separated by spaces, such as ``scope``."""
    required: bool = False
    """Every request must have a token for this rule, and its places may contain no token of an optional rule."""
    keys_cluster: str = ""
    """The cluster that gets the request for ``keys_url``; "" for the host of the URL."""
    refresh: float = 0.0
    """Seconds until the keys are loaded again; 0.0 for the proxy's default."""


@attrs.frozen
class TokenRules:
    """The tokens of a request must be valid; a request without a token is allowed if no rule is required."""

    rules: tuple[TokenRule, ...]
    reroute: bool = False
    """Routes have conditions for claims."""


@attrs.frozen
class Adapter:
    """A program on the proxy's own machine that decides about each request.

    ``settings`` is a JSON object for this program.
    """

    resource: str
    """The resource, such as ``Adapter default/hours``."""
    file: str
    name: str
    settings: str = "{}"
    timeout: float = 0.1
    fail_open: bool = False
    threads: int = 0
    """The size of its thread pool; 0 runs it in the proxy's event loop."""


@attrs.frozen
class RouteCors:
    """Applies the ``Cors`` of the route at an earlier position, such as before an authorizer."""

    resource: str


@attrs.frozen
class ResponseCompression:
    """Compresses the responses to all requests (Envoy's ``compressor``)."""

    resource: str
    compression: Compression
    hide_accept_encoding: bool = False
    """Remove this header from requests, so that the application does not compress."""
    skip_tagged: bool = False
    """Do not compress responses with an ``ETag``."""
    superseded: bool = False
    """Formats 7 to 13 have such a copy of ``NginxLocation.codings``. It must not run."""


@attrs.frozen
class ResponseDecompression:
    """Decompresses responses with gzip (Envoy's ``decompressor``)."""

    advertise: bool
    """Add gzip to the ``Accept-Encoding`` of requests."""


class ActionSource(StrEnum):
    """The origin of the value of a ``RateLimitAction``."""

    VALUE = "value"
    HEADER = "header"
    PARAMETER = "parameter"
    ADDRESS = "address"
    METADATA = "metadata"


@attrs.frozen
class RateLimitAction:
    """Creates one entry of a descriptor. If the request has no value for it, there is no descriptor."""

    key: str
    source: ActionSource = ActionSource.VALUE
    value: str = ""
    """The value itself, or the default for missing metadata."""
    path: tuple[str, ...] = ()
    """The name of the header or the parameter, or the path in the metadata."""
    optional: bool = False
    """Without a value, only this entry is missing."""
    match: RouteMatch | None = None
    """The requests that have ``value``; with ``invert``, those that do not have it."""
    invert: bool = False
    prefix_lengths: tuple[int, int] | None = None
    """The value is the network of the client, with these lengths for IPv4 and IPv6."""


@attrs.frozen
class TokenBucket:
    """A bucket for the requests with this descriptor, or without ``entries`` for all.

    For an entry with an empty value, each value of the requests has its own bucket.
    """

    max_tokens: int
    tokens_per_fill: int
    seconds: float
    entries: tuple[tuple[str, str], ...] = ()


@attrs.frozen
class LocalRateLimit:
    """Limits that each proxy counts itself (Envoy's ``local_ratelimit``)."""

    resource: str
    scope: str
    """Filters with the same resource and scope share their buckets."""
    buckets: tuple[TokenBucket, ...]
    enabled: Percent
    enforced: Percent
    actions: tuple[tuple[RateLimitAction, ...], ...] = ()
    """The actions of each descriptor."""
    always_default: bool = True
    """A request that matches a descriptor also needs a token of the bucket for all requests."""
    status: int = 429
    adds_headers: bool = False
    """Responses have the remaining number (``x-ratelimit-*``)."""
    refusal_headers: tuple[HeaderMutation, ...] = ()
    unenforced_headers: tuple[HeaderMutation, ...] = ()
    """Headers for requests that exceed a limit, but are not refused."""
    resource_exhausted: bool = False
    """gRPC clients get RESOURCE_EXHAUSTED instead of UNAVAILABLE."""


@attrs.frozen
class GlobalRateLimit:
    """A rate limit service that gets the descriptors of actions (Envoy's ``ratelimit``)."""

    service: RateLimitService
    """It has no descriptors of its own."""
    actions: tuple[tuple[RateLimitAction, ...], ...]
    status: int = 429
    error_status: int = 500
    marks_refusals: bool = True
    """Refusals have the header ``x-envoy-ratelimited``."""
    refusal_headers: tuple[HeaderMutation, ...] = ()
    resource_exhausted: bool = False
    """As in ``LocalRateLimit``."""


@attrs.frozen
class TokenProvider:
    """An issuer in ``TokenRequirements``. Its rule is ``required``."""

    rule: TokenRule
    metadata_key: str = ""
    """Later filters find the claims below this key."""
    reroute: bool = False


@attrs.frozen
class TokenRequirement:
    """A valid token of a provider, or else all of the parts. The numbers are indexes in ``TokenRequirements``."""

    provider: int = -1
    parts: tuple[int, ...] = ()
    one_of: bool = False
    """One of the parts is enough."""
    allow_missing: bool = False
    """With ``one_of``: a request without a token is allowed."""
    allow_failed: bool = False
    """With ``one_of``: every request is allowed."""


@attrs.frozen
class TokenRequirements:
    """The tokens that requests need (Envoy's ``jwt_authn``)."""

    resource: str
    providers: tuple[TokenProvider, ...]
    requirements: tuple[TokenRequirement, ...]
    rules: tuple[tuple[RouteMatch, int], ...]
    """The first match selects the requirement with this index. With -1 or without a match, no token is necessary."""
    allow_preflights: bool = False


@attrs.frozen
class ExternalAuthorization:
    """Istio's action CUSTOM: an external authorizer decides about the requests that match a rule.

    Header names are compared in lower case.
    """

    provider: str
    """The name of the provider in MeshConfig."""
    policies: tuple[AuthorizationPolicy, ...]
    problem: str = attrs.field(default="", metadata={"key": "trouble"})
    """The reason why the proxy cannot call the service. It then denies all requests that match a rule."""
    cluster: str = ""
    host: str = ""
    """The host of the service."""
    identity: str = ""
    """The identity of this workload, which the service gets for connections with mutual TLS (gRPC)."""
    grpc: bool = False
    """Whether the service has Envoy's gRPC interface; otherwise it uses plain HTTP."""
    own_ports: tuple[int, ...] = ()
    """The ports on which the workload itself is the provider. Requests to them are not checked, because this would never
    end."""
    timeout: float = 600.0
    fail_open: bool = False
    """Allow requests if the service does not respond."""
    error_status: int = 403
    """The status of the response if the service does not respond and the request is denied."""
    reroute: bool = False
    """Routes may depend on headers that the service has changed."""
    unrouted: bool = False
    """Also check requests without a route, because a token that is verified later may give them one."""
    max_body_size: int = attrs.field(default=0, metadata={"key": "most_body"})
    """The maximum number of body bytes that the service gets; 0 for none."""
    partial_body: bool = False
    """Send only the beginning of a longer body; otherwise the proxy refuses such a request."""
    raw_body: bool = False
    """Send the body as bytes, not as text (gRPC)."""
    path_prefix: str = ""
    request_headers: tuple[StringMatch, ...] = ()
    """The request headers that the service gets, in addition to method, path, host and ``authorization``. A gRPC
    service gets only these, or all if there are none."""
    added_headers: tuple[tuple[str, str], ...] = ()
    """Headers that the proxy adds to each request to the service."""
    upstream_headers: tuple[StringMatch, ...] = ()
    """The headers of a positive response that the application gets (HTTP)."""
    allowed_headers: tuple[StringMatch, ...] = ()
    """The headers of a positive response that the client gets with the application's response (HTTP)."""
    denied_headers: tuple[StringMatch, ...] = ()
    """The headers of a negative response that the client gets; empty for all (HTTP)."""
    resource: str = ""
    """The EnvoyFilter or route that defines the authorizer. Then there are no ``policies``, and it gets all requests."""
    only_if: MetadataMatch | None = None
    """With ``resource``: the authorizer gets only these requests."""
    path: str = ""
    """The path of all requests to the service (HTTP)."""
    hidden_headers: tuple[StringMatch, ...] = ()
    """The request headers that the service never gets."""
    appended_headers: tuple[StringMatch, ...] = ()
    """The same as ``upstream_headers``, but the client's headers with these names remain (HTTP)."""
    metadata_headers: tuple[StringMatch, ...] = ()
    """The headers of a response that later filters get as metadata (HTTP)."""
    context: tuple[tuple[str, str], ...] = ()
    """Values that the service gets with each request (gRPC)."""
    metadata_namespaces: tuple[str, ...] = ()
    """The filters whose metadata the service gets (gRPC)."""
    mark_failures: bool = False
    """With ``fail_open``: a header tells the application that the service has failed."""


@attrs.frozen
class RouteAuthorization:
    """The filter ExternalAuth of the Gateway API: an external authorizer decides about all requests of a route."""

    authorization: ExternalAuthorization
    request_headers: HeaderOperations = HeaderOperations()
    """The changes before the check."""


@attrs.frozen
class FilterVariant:
    """An inserted filter with the settings of the routes that name ``key``."""

    key: str
    filters: tuple[FilterSpec, ...] = ()


@attrs.frozen
class CustomMatch:
    """Evaluates the rules of an ``ExternalAuthorization`` early, before inserted filters can change the request."""

    authorization: ExternalAuthorization


@attrs.frozen
class InsertedFilter:
    """An HTTP filter of an EnvoyFilter, translated into ``filters``, which run in their order."""

    name: str
    """The name in the patch."""
    resource: str
    patch: int
    """The index of the patch in the resource."""
    before: str
    """Its position: a name in ``policy/chain.py``, or ``router``. Filters with the same position keep their order."""
    filters: tuple[FilterSpec, ...] = ()
    variants: tuple[FilterVariant, ...] = ()


@attrs.frozen
class Password:
    """Basic authentication with the hashes in a ``secret`` of the snapshot, or in a ``file`` of the proxy."""

    resource: str
    secret: str
    file: str
    realm: str
    forwards_header: bool


@attrs.frozen
class Scoped:
    """A protection that applies only to the traffic that matches ``rule`` in any spelling (``spellings.py``)."""

    resources: tuple[str, ...]
    rule: AuthorizationRule
    filter: FilterSpec

    @property
    def substitute(self) -> Authorization:
        """The filter for an Envoy that cannot enforce this one. It denies the same traffic."""
        names = ", ".join(self.resources)
        reason = f"this proxy cannot enforce {names}: upgrade it, or start it without --envoy"
        return Authorization(
            (AuthorizationPolicy(names.replace(" ", "_"), (with_all_spellings(self.rule),), reason=reason),)
        )


@attrs.frozen
class RoutePassword:
    """A Password for the requests of some routes that match ``rule``, as in ``Scoped``."""

    routes: tuple[tuple[str, int], ...]
    """The resource and the rule in their ``Origin``."""
    rule: AuthorizationRule
    password: Password


@attrs.frozen
class RoutePasswords:
    """The passwords of published sites, on the other routes to their services. The first that matches applies."""

    passwords: tuple[RoutePassword, ...]


@attrs.frozen
class CredentialRemoval:
    """Removes the credentials of a Password's users from the requests that match its rule, as in ``Scoped``."""

    sites: tuple[tuple[AuthorizationRule, Password], ...]


@attrs.frozen
class HttpsRedirect:
    """Sends a route's redirect to HTTPS at once, for the requests that these CUSTOM policies select."""

    policies: tuple[AuthorizationPolicy, ...]


@attrs.frozen
class LocalSites:
    """Refuses other machines at the sites of ``localhost``."""

    hosts: tuple[StringMatch, ...]
    """Their authorities; in a chain for TCP, their server names."""
    clients: tuple[str, ...]
    """The address blocks that count as the gateway's machine."""
    own_addresses: tuple[str, ...] = ()
    """The addresses of that machine, which the gateway adds for Envoy."""


FilterSpec = (
    Authorization
    | Fault
    | HeaderEdit
    | Cors
    | RateLimits
    | RateLimitService
    | ChallengeResponses
    | GrpcWeb
    | TokenRules
    | Adapter
    | ExternalAuthorization
    | MixerRules
    | AccessLists
    | HeaderPolicies
    | Quotas
    | TokenRequirements
    | LocalRateLimit
    | GlobalRateLimit
    | HeaderMutations
    | ResponseCompression
    | ResponseDecompression
    | LocalReplies
    | RouteCors
    | Tracing
    | BodyLimit
    | NginxLocation
    | LuaScript
    | RbacRules
    | ConnectionRbac
    | CustomMatch
    | RouteAuthorization
    | InsertedFilter
    | Password
    | Scoped
    | RoutePasswords
    | CredentialRemoval
    | HttpsRedirect
    | LocalSites
)
