"""The kinds of `meshd.dev`: AccessList, Adapter, HeaderPolicy, Quota, RateLimit and WorkloadIdentity. Pure.

Istio has no such kinds. Its users have these alternatives:

- AccessList: in Istio 1.4, Mixer's listchecker did this. Later releases have only AuthorizationPolicy, which contains
  the values itself.
- Adapter: Istio 1.4 had Mixer adapters for this; later releases have WebAssembly.
- HeaderPolicy: a VirtualService changes headers, but only for the hosts that callers request. Istio 1.4 could also do
  it with Mixer rules. The fields of a HeaderPolicy have the names of a VirtualService.
- RateLimit: Istio's users write an ``EnvoyFilter``.
- WorkloadIdentity: Istio does not need it, because Kubernetes knows which workload each pod runs. Users of SPIRE write
  registration entries for this.
"""

from __future__ import annotations

from enum import StrEnum

import attrs

from meshd.config.kinds.fields import (
    Duration,
    IntOrString,
    Map,
    PolicyTargetReference,
    StringMatch,
    UInt32,
    WorkloadSelector,
)
from meshd.config.kinds.networking.virtual_service import Headers, HTTPRedirect, HTTPRewrite
from meshd.config.kinds.security import Condition, From, To

# ``meshd.dev`` AccessList: allow lists and block lists for the callers of a workload.


class Action(StrEnum):
    """Whether the callers in a list are allowed or denied."""

    DENY = "DENY"
    ALLOW = "ALLOW"


@attrs.frozen
class AccessList:
    """Rejects callers that are in a list (``DENY``), or callers that are in no list of the workload (``ALLOW``).

    ``by`` names the attribute that the list contains: ``remote.ip`` (the client's address, behind trusted proxies),
    ``source.ip`` (the address of the connection), ``source.principal`` or ``request.headers[name]``. Addresses are
    entries such as ``192.0.2.7`` and ``192.0.2.0/24``. Other values are compared as in an AuthorizationPolicy, with
    ``*`` at one end.

    The list is the union of ``entries``, ``file`` and ``url``. ``file`` is a file in the directory that the proxies
    got with ``--lists``. The proxies fetch ``url`` at every ``refresh``. If loading fails, the proxies keep the last
    list that they loaded. Until a list was loaded for the first time, ``failOpen`` decides whether callers are
    allowed. Without ``failOpen``, a list with ``DENY`` allows all callers until then, and a list with ``ALLOW``
    allows none.

    It applies to the workloads of its namespace that ``selector`` selects. In the root namespace it applies to
    workloads of all namespaces.
    """

    action: Action = Action.DENY
    by: str = "remote.ip"
    entries: tuple[str, ...] = ()
    file: str = ""
    url: str = ""
    refresh: Duration = Duration(60.0)
    failOpen: bool | None = None
    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()


@attrs.frozen
class AccessListRead(AccessList):
    """An access list together with the content of its file, for ``meshd explain``. No document sets this."""

    content: str = ""


# ``meshd.dev`` Adapter: the operator's own Python code that decides about requests.


@attrs.frozen
class Adapter:
    """Calls a Python function or class, on the machine of the proxy, for each request of a workload.

    ``file`` is a file in the directory that the proxy got with ``--adapters``. ``name`` is the function or class in
    this file, and it gets ``settings``. It must decide within ``timeout``. If it fails, the proxy answers the request
    with 500, or forwards it if ``failOpen`` is set.

    It applies to the workloads of its namespace that ``selector`` selects. In the root namespace it applies to
    workloads of all namespaces.
    """

    file: str = ""
    name: str = "adapter"
    settings: Map[str, IntOrString] = Map()
    timeout: Duration = Duration(0.1)
    failOpen: bool = False
    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()


# ``meshd.dev`` HeaderPolicy: how a workload changes the headers of requests and responses.


@attrs.frozen
class RequestMatch:
    """A condition on requests: all fields must match, as in the ``match`` of a VirtualService."""

    uri: StringMatch | None = None
    ignoreUriCase: bool = False
    method: StringMatch | None = None
    scheme: StringMatch | None = None
    authority: StringMatch | None = None
    headers: Map[str, StringMatch] = Map()
    withoutHeaders: Map[str, StringMatch] = Map()
    queryParams: Map[str, StringMatch] = Map()


class Algorithm(StrEnum):
    """An algorithm for compression."""

    GZIP = "gzip"
    ZSTD = "zstd"


@attrs.frozen
class Compression:
    """Compresses responses for clients that support it.

    Without ``algorithms``, the proxy uses zstd and gzip. If a client accepts both equally, the first one is used. A
    proxy compresses with zstd only if its Python has it: version 3.14, or the package ``zstandard``.

    ``contentTypes`` are content types such as ``application/wasm`` and ``text/*``. Without them, the proxy compresses
    text, JSON, JavaScript and XML. Responses with fewer than ``minLength`` bytes are not compressed.
    """

    algorithms: tuple[Algorithm, ...] = ()
    contentTypes: tuple[str, ...] = ()
    minLength: UInt32 = 512


@attrs.frozen
class ErrorPage:
    """A page for browsers. It replaces the text of errors that the proxies of the mesh send themselves.

    Browsers are clients that accept ``text/html``. Other clients still get the text. The proxy sends ``html`` without
    a change. Error responses of applications do not change.
    """

    html: str
    statuses: tuple[UInt32, ...] = (502, 503, 504)


@attrs.frozen
class HeaderRule:
    """Changes for requests that match one of ``match``; without ``match``, for all requests.

    The headers change first, then path and host. With ``redirect`` the proxy responds with a redirect, and no later
    rule, policy or route gets the request. New paths, hosts and header values may contain Envoy's command operators,
    such as ``%REQ(x-tenant)%``. If several rules with ``compression`` match, the last one applies.
    The same is true for rules with an ``errorPage`` for the same status.
    """

    match: tuple[RequestMatch, ...] = ()
    headers: Headers | None = None
    rewrite: HTTPRewrite | None = None
    redirect: HTTPRedirect | None = None
    compression: Compression | None = None
    errorPage: ErrorPage | None = None


@attrs.frozen
class HeaderPolicy:
    """Changes requests before all policies and routes, and responses after them.

    All rules that match apply, in their order. Each rule gets the request with the changes of the rules before it.
    Policies and routes use the changed request.

    It applies to the workloads of its namespace that ``selector`` selects. In the root namespace it applies to
    workloads of all namespaces.
    """

    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    rules: tuple[HeaderRule, ...] = ()


# ``meshd.dev`` Quota: how many requests each consumer may send in a day or a month.


class Period(StrEnum):
    """The length of a period."""

    HOUR = "hour"
    DAY = "day"
    WEEK = "week"
    MONTH = "month"


@attrs.frozen
class Quota:
    """An amount for each consumer and period. All proxies of the mesh count together.

    ``by`` names attributes of requests, as in a RateLimit: each combination of their values is one consumer. Without
    ``by``, all requests share the amount.

    A period begins at midnight in ``timeZone`` (by default UTC); a week begins on Monday.

    A request uses ``cost`` of the amount. With ``costHeader``, it uses the number that the application sends in this
    response header.

    If the control plane does not answer, each proxy accepts requests up to the amount that was left, and reports the
    used amount later. With ``failureModeDeny``, the proxies answer such requests with 503.

    The control plane counts, unless ``redis`` names a Redis server as ``HOST:PORT``.

    With ``quotaHeaders``, every response contains the remaining amount, not only a rejection.
    """

    amount: UInt32
    per: Period
    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    by: tuple[str, ...] = ()
    timeZone: str = ""
    cost: UInt32 = 1
    costHeader: str = ""
    failureModeDeny: bool = False
    quotaHeaders: bool = False
    redis: str = ""


# ``meshd.dev`` RateLimit: how many requests a workload accepts.


class Unit(StrEnum):
    """The unit of time for ``requests``."""

    SECOND = "second"
    MINUTE = "minute"
    HOUR = "hour"


@attrs.frozen
class Limit:
    """``requests`` per unit on average.

    Up to ``burst`` requests may arrive at once; by default ``burst`` equals ``requests``.

    ``by`` are attributes of requests, with the names of an AuthorizationPolicy's conditions: ``source.principal``,
    ``source.namespace``, ``source.ip``, ``remote.ip``, ``request.host``, ``request.method``, ``request.path``,
    ``request.headers[name]``, ``request.auth.principal`` and ``request.auth.claims[name]``. Each combination of their
    values has its own limit. Without ``by``, all requests share one limit.

    ``from``, ``to`` and ``when`` are those of an AuthorizationPolicy's rule: the limit applies only to requests that
    match them.
    """

    requests: UInt32
    per: Unit
    burst: UInt32 | None = None
    by: tuple[str, ...] = ()
    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()


@attrs.frozen
class Entry:
    """One key of a descriptor with its value: the fixed ``value``, or the value of the attribute ``by``."""

    key: str
    value: str = ""
    by: str = ""


@attrs.frozen
class Descriptor:
    """The data that a rate limit service gets about a request.

    If a request lacks one of the values, the proxy omits this descriptor.

    ``from``, ``to`` and ``when`` are as in ``Limit``.
    """

    entries: tuple[Entry, ...]
    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()


@attrs.frozen
class RateLimitService:
    """A rate limit service in the mesh, with Envoy's ``envoy.service.ratelimit.v3`` over gRPC.

    The proxy calls it for each request that has one of the ``descriptors``. If the service does not answer within
    ``timeout``, the proxy forwards the request, or answers it with 500 if ``failureModeDeny`` is set.
    """

    host: str
    port: UInt32
    domain: str
    descriptors: tuple[Descriptor, ...] = ()
    timeout: Duration = Duration(0.02)
    failureModeDeny: bool = False


@attrs.frozen
class RateLimit:
    """Rejects requests with 429 if a workload gets too many. A request must be within every limit.

    It applies to the workloads of its namespace that ``selector`` selects. In the root namespace it applies to
    workloads of all namespaces. Each proxy counts for itself. With ``shared``, all proxies of the mesh count the
    ``limits`` together, in the control plane or in the ``redis`` at ``HOST:PORT``. A ``service`` always counts for
    all proxies.

    With ``rateLimitHeaders``, responses contain the remaining amount in ``x-ratelimit-limit``,
    ``x-ratelimit-remaining`` and ``x-ratelimit-reset``. With the annotation ``istio.io/dry-run: "true"``, proxies
    count requests but reject none.
    """

    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    limits: tuple[Limit, ...] = ()
    service: RateLimitService | None = None
    rateLimitHeaders: bool = False
    shared: bool = False
    redis: str = ""


# ``meshd.dev`` WorkloadIdentity: which processes on which machines get an identity.


@attrs.frozen
class ProcessSelectors:
    """Conditions on a process. All given fields must match; a field matches if one of its values does.

    ``users``, ``uids``: the user of the process. ``groups``, ``gids``: its group, or one of its supplementary groups.
    ``paths``: the program file, after resolving links. ``sha256``: the hash of this file, as ``sha256sum`` prints it.
    ``systemdUnits``: the systemd unit of the process, such as ``payments.service``.
    """

    users: tuple[str, ...] = ()
    uids: tuple[UInt32, ...] = ()
    groups: tuple[str, ...] = ()
    gids: tuple[UInt32, ...] = ()
    paths: tuple[str, ...] = ()
    sha256: tuple[str, ...] = ()
    systemdUnits: tuple[str, ...] = ()


@attrs.frozen
class WorkloadIdentity:
    """Gives processes the identity of a service account of this namespace.

    They get it from the node agent of their machine.

    ``nodes`` are the machines, by the names with which their node agents have joined: ``web-1``, ``web-*``,
    ``*.example.com``, or ``*`` for all machines. A process that matches several of these resources gets several
    identities; ``hint`` helps it to distinguish them. The certificate contains the ``dnsNames`` beside the SPIFFE ID,
    for clients that identify servers by host name.
    """

    serviceAccount: str = ""
    nodes: tuple[str, ...] = ()
    selectors: ProcessSelectors = ProcessSelectors()
    hint: str = ""
    dnsNames: tuple[str, ...] = ()
