"""The kind DestinationRule: load balancing, connection pools, outlier detection and TLS for a host. Pure values.

Source: Istio's ``networking/v1alpha3/destination_rule.proto``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import ClassVar

import attrs

from meshd.config.kinds.fields import (
    Duration,
    Int32,
    Labels,
    Map,
    PortSelector,
    UInt32,
    UInt64,
    WorkloadSelector,
    full_name,
)


class SimpleLB(StrEnum):
    """``LoadBalancerSettings.SimpleLB``."""

    UNSPECIFIED = "UNSPECIFIED"
    """The same as LEAST_REQUEST."""
    LEAST_CONN = "LEAST_CONN"
    """The old name of LEAST_REQUEST."""
    RANDOM = "RANDOM"
    PASSTHROUGH = "PASSTHROUGH"
    ROUND_ROBIN = "ROUND_ROBIN"
    LEAST_REQUEST = "LEAST_REQUEST"


@attrs.frozen
class RingHash:
    """Hashes onto a ring, which is the default algorithm."""

    minimumRingSize: UInt64 | None = None
    """The minimum number of points on the ring, by default 1024; more points spread the load more evenly. Without
    ``--envoy``, a ring has at most 262,144."""


@attrs.frozen
class MagLev:
    """Hashes with a Maglev table instead of a ring."""

    tableSize: UInt64 | None = None
    """The number of entries in the table, which must be a prime. The default is 65537."""


@attrs.frozen
class HTTPCookieAttribute:
    """An attribute of the cookie that the proxy creates."""

    name: str
    """The attribute's name, such as ``SameSite`` or ``Secure``."""
    value: str = ""
    """Its value, such as ``Lax``. Leave it out for an attribute that has none."""


@attrs.frozen
class HTTPCookie:
    """Hashes the value of a cookie."""

    name: str
    """The cookie's name."""
    path: str = ""
    """The ``Path`` of the cookie that the proxy creates, such as ``/``."""
    ttl: Duration | None = None
    """Makes the proxy create the cookie, with this lifetime, if the client sends none. ``0s`` creates a session cookie.
    """
    attributes: tuple[HTTPCookieAttribute, ...] = ()
    """Further attributes of the cookie that the proxy creates."""


@attrs.frozen
class ConsistentHashLB:
    """Sends requests with the same header, cookie, query parameter or client address to the same endpoint.

    Set exactly one value to hash, and at most one algorithm.
    """

    httpHeaderName: str | None = None
    """Hashes the value of this header, such as ``x-user``."""
    httpCookie: HTTPCookie | None = None
    useSourceIp: bool | None = None
    """With ``true``, hashes the client's IP address. This is the only choice for TCP."""
    httpQueryParameterName: str | None = None
    """Hashes the value of this query parameter."""
    ringHash: RingHash | None = None
    maglev: MagLev | None = None
    minimumRingSize: UInt64 | None = None
    """The old form of ``ringHash.minimumRingSize``."""


@attrs.frozen
class Distribute:
    """Fixed shares of traffic for the callers in one locality."""

    from_: str = ""
    """The callers' locality, as ``region/zone/subzone``. It can end with ``*``, as in ``europe/*``."""
    to: Map[str, UInt32] = Map()
    """The percentage for each locality, as in ``{europe/a: 80, europe/b: 20}``, with a sum of 100. Other localities get
    no traffic."""


@attrs.frozen
class Failover:
    """The region that takes over when the endpoints in the callers' region are unhealthy."""

    from_: str = ""
    """The callers' region."""
    to: str = ""
    """The region that they try next."""


@attrs.frozen
class LocalityLoadBalancerSetting:
    """Makes callers prefer the endpoints in their own subzone, zone and region.

    Except for ``distribute``, this needs outlier detection.
    """

    distribute: tuple[Distribute, ...] = ()
    """Instead of the failover fields: fixed shares of traffic for each locality."""
    failover: tuple[Failover, ...] = ()
    """The next region for the callers of each region. Without it, all other regions are equal."""
    failoverPriority: tuple[str, ...] = ()
    """Labels that an endpoint should share with the caller, the most important first. ``KEY=VALUE`` prefers a fixed
    value, as in ``role=main``."""
    enabled: bool | None = None
    """With ``false``, callers ignore localities."""


@attrs.frozen
class ZoneAwareLoadBalancerSetting:
    """Keeps requests in the caller's zone, as far as all endpoints still get the same load."""

    enabled: bool | None = None
    """With ``false``, callers ignore localities."""
    failover: tuple[Failover, ...] = ()
    """The next region for the callers of each region. Without it, all other regions are equal."""
    failoverPriority: tuple[str, ...] = ()
    """Labels that an endpoint should share with the caller, the most important first. You cannot list those for the
    region or zone."""
    minClusterSize: UInt32 | None = None
    """Callers ignore zones while the service has fewer healthy endpoints than this. The default is 6."""


@attrs.frozen
class WarmupConfiguration:
    """Raises a new endpoint's share of the traffic gradually (slow start).

    It works with ``LEAST_REQUEST`` and ``ROUND_ROBIN``.
    """

    duration: Duration
    """The time until the endpoint gets its full share, such as ``1m``."""
    minimumPercent: float | None = None
    """The percentage of its full share with which it starts. The default is 10."""
    aggression: float | None = None
    """The shape of the increase: the default of 1 is linear, and with a higher value, the share grows faster at first.
    """


@attrs.frozen
class BackendUtilizationLB:
    """Sends fewer requests to endpoints that report a high load in the header ``endpoint-load-metrics``."""

    weightStabilizationPeriod: Duration | None = None
    """How long an endpoint must have sent reports before they count. The default is 10 s."""
    weightExpirationPeriod: Duration | None = None
    """How long an endpoint's last report counts. The default is 3 minutes."""
    weightUpdatePeriod: Duration | None = None
    """How often the proxy recalculates the weights. The default is 1 s, and the minimum 100 ms."""
    errorUtilizationPenaltyPercent: UInt32 = 0
    """How much reported errors add to the load. With 100, an endpoint that fails a tenth of its requests counts as 0.1
    busier."""
    metricNamesForComputingUtilization: tuple[str, ...] = ()
    """The metrics whose highest value is the load if a report has no ``application_utilization``. Without them, only
    the standard metrics count."""


@attrs.frozen
class LoadBalancerSettings:
    """How a proxy chooses an endpoint. Set at most one of ``simple``, ``consistentHash`` and ``backendUtilization``."""

    simple: SimpleLB | None = None
    """The algorithm. The default, ``LEAST_REQUEST`` (formerly ``LEAST_CONN``), picks the less busy of two random
    endpoints, and ``PASSTHROUGH`` connects to the address that the client called."""
    consistentHash: ConsistentHashLB | None = None
    localityLbSetting: LocalityLoadBalancerSetting | None = None
    zoneAwareLbSetting: ZoneAwareLoadBalancerSetting | None = None
    """Instead of ``localityLbSetting``: keeps requests in the caller's zone, as far as all endpoints still get the same
    load."""
    warmupDurationSecs: Duration | None = None
    """The old form of ``warmup.duration``, such as ``60s``."""
    warmup: WarmupConfiguration | None = None
    backendUtilization: BackendUtilizationLB | None = None


@attrs.frozen
class TcpKeepalive:
    """TCP keepalive probes, which detect dead connections and keep idle ones open in firewalls.

    In a DestinationRule, a missing field has the value of MeshConfig's ``tcpKeepalive``, if that sets one.
    """

    probes: UInt32 | None = None
    """The number of unanswered probes after which the connection is closed. The default is 3."""
    time: Duration | None = None
    """How long a connection is idle before the first probe. The default is 60 s."""
    interval: Duration | None = None
    """The time between two probes. The default is 10 s."""


@attrs.frozen
class TCPSettings:
    """Limits and timeouts for all connections, including those that carry HTTP."""

    maxConnections: Int32 | None = None
    """The maximum number of connections, by default unlimited. At the limit, HTTP requests wait, and TCP connections
    are rejected."""
    connectTimeout: Duration | None = None
    """The time limit for connecting. The default is MeshConfig's ``connectTimeout``, which is 10 s."""
    tcpKeepalive: TcpKeepalive | None = None
    maxConnectionDuration: Duration | None = None
    """The age at which the proxy ends a connection, such as ``30m``. By default, there is no limit."""
    idleTimeout: Duration | None = None
    """Closes a connection after this time without data; ``0s`` means never. The default is one hour, but TCP
    connections between sidecars then stay open."""


class H2UpgradePolicy(StrEnum):
    """``ConnectionPoolSettings.HTTPSettings.H2UpgradePolicy``."""

    DEFAULT = "DEFAULT"
    DO_NOT_UPGRADE = "DO_NOT_UPGRADE"
    UPGRADE = "UPGRADE"


@attrs.frozen
class ConnectionKeepalive:
    """Pings that detect dead HTTP/2 connections. The proxy sends them only if you set both fields."""

    interval: Duration | None = None
    """The time between two pings, such as ``30s``."""
    timeout: Duration | None = None
    """How long the proxy waits for the reply before it closes the connection, such as ``5s``."""


@attrs.frozen
class HTTPSettings:
    """Limits and protocol settings for HTTP requests."""

    http1MaxPendingRequests: Int32 | None = None
    """The maximum number of requests that wait for a connection, in any HTTP version; further ones get 503. The default
    is unlimited."""
    http2MaxRequests: Int32 | None = None
    """The maximum number of active requests, in any HTTP version; further ones get 503. The default is unlimited."""
    maxRequestsPerConnection: Int32 | None = None
    """Closes a connection after this number of requests, so 1 turns reuse off. The default is unlimited."""
    maxRetries: Int32 | None = None
    """The maximum number of retries that are active at the same time. The default is unlimited."""
    idleTimeout: Duration | None = None
    """Closes a connection after this time without requests; ``0s`` means never. The default is ``tcp.idleTimeout``, or
    else one hour."""
    h2UpgradePolicy: H2UpgradePolicy = H2UpgradePolicy.DEFAULT
    """With ``UPGRADE``, the proxy sends HTTP/1.1 requests to the host over HTTP/2. ``DEFAULT`` follows MeshConfig's
    ``h2UpgradePolicy``."""
    useClientProtocol: bool = False
    """Forwards each request in the HTTP version that the client used."""
    maxConcurrentStreams: Int32 | None = None
    """The maximum number of concurrent requests on one HTTP/2 connection. The default is the server's limit."""
    http2KeepAlive: ConnectionKeepalive | None = None


@attrs.frozen
class ConnectionPoolSettings:
    """Limits and timeouts of connections and requests (a circuit breaker).

    Each proxy counts separately, for each port and subset.
    """

    tcp: TCPSettings | None = None
    http: HTTPSettings | None = None


@attrs.frozen
class OutlierDetection:
    """Temporarily stops using (ejects) an endpoint after consecutive errors. ``{}`` turns it on with the defaults."""

    consecutiveErrors: Int32 | None = None
    """The old name of ``consecutiveGatewayErrors``. It is ignored if you set that field or ``consecutive5xxErrors``."""
    splitExternalLocalOriginErrors: bool = False
    """Counts connection failures and timeouts separately from error responses, in ``consecutiveLocalOriginFailures``.
    """
    consecutiveLocalOriginFailures: UInt32 | None = None
    """With ``splitExternalLocalOriginErrors``, the number of consecutive connection failures and timeouts that eject an
    endpoint. The default is 5."""
    consecutiveGatewayErrors: UInt32 | None = None
    """The number of consecutive 502, 503, 504 or missing responses that eject an endpoint. By default, this check is
    off."""
    consecutive5xxErrors: UInt32 | None = None
    """The number of consecutive 5xx or missing responses that eject an endpoint. The default is 5, and 0 turns this
    check off."""
    interval: Duration | None = None
    """How often the proxy checks whether ejected endpoints may return. The default is 10 s."""
    baseEjectionTime: Duration | None = None
    """The length of the first ejection, by default 30 s. Each further one lasts longer by this time, up to five
    minutes."""
    maxEjectionPercent: Int32 | None = None
    """The maximum percentage of endpoints that are ejected at once. The default of 10 ejects none in a service with
    fewer than ten."""
    minHealthPercent: Int32 | None = None
    """While a smaller percentage of the endpoints is healthy, all get traffic again. The default of 0 turns this off.
    """
    outlierDetectionHttpErrorCodes: tuple[UInt32, ...] = ()
    """The HTTP statuses that count as errors, instead of all from 500."""
    failurePercentageThreshold: UInt32 | None = None

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"failurePercentageThreshold"})


class ClientTLSmode(StrEnum):
    """``ClientTLSSettings.TLSmode``."""

    DISABLE = "DISABLE"
    SIMPLE = "SIMPLE"
    MUTUAL = "MUTUAL"
    ISTIO_MUTUAL = "ISTIO_MUTUAL"


@attrs.frozen
class ClientTLSSettings:
    """TLS for the connections that a proxy opens. Files are paths on the proxy's machine."""

    mode: ClientTLSmode = ClientTLSmode.DISABLE
    """``DISABLE`` sends plaintext, ``SIMPLE`` uses TLS, and ``MUTUAL`` also sends your client certificate.
    ``ISTIO_MUTUAL`` uses the mesh's mutual TLS."""
    clientCertificate: str = ""
    """For ``MUTUAL``, the PEM file with the client certificate."""
    privateKey: str = ""
    """For ``MUTUAL``, the PEM file with the client certificate's key."""
    caCertificates: str = ""
    """The PEM file with the CAs that verify the server. The default is the system trust store."""
    credentialName: str = ""
    """Instead of files: a Secret in the proxy's namespace with ``ca.crt``, and for ``MUTUAL`` also ``tls.crt`` and
    ``tls.key``. Sidecars use it only if the DestinationRule has a ``workloadSelector``."""
    caCertCredentialName: str = ""
    """A Secret whose ``ca.crt`` verifies the server, instead of ``caCertificates`` and ``credentialName``. Sidecars use
    it only if the DestinationRule has a ``workloadSelector``."""
    subjectAltNames: tuple[str, ...] = ()
    """The server's certificate must have one of these names. The default is the ServiceEntry's ``subjectAltNames``, or
    else the server name or the service's host."""
    sni: str = ""
    """The server name (SNI) that the proxy sends. For ``SIMPLE`` and ``MUTUAL``, the default is the request's host, or
    for TCP the service's."""
    insecureSkipVerify: bool | None = None
    """With ``true``, the proxy accepts any server certificate, so an attacker can impersonate the server."""
    caCrl: str = ""
    """A PEM file with revocation lists. Each CA in the server's chain then needs a current list."""


@attrs.frozen
class PortTrafficPolicy:
    """The settings for one port.

    They replace all blocks of the surrounding policy except ``tunnel``, so repeat those that you need, such as ``tls``.
    The port then gets no ``proxyProtocol`` or ``retryBudget`` from that policy.
    """

    port: PortSelector | None = None
    """The service's port, as in ``{number: 443}``."""
    loadBalancer: LoadBalancerSettings | None = None
    connectionPool: ConnectionPoolSettings | None = None
    outlierDetection: OutlierDetection | None = None
    tls: ClientTLSSettings | None = None
    """TLS to this port. Without it, proxies use mutual TLS with the endpoints that support it."""


@attrs.frozen
class TunnelSettings:
    """Uses the host as an HTTP proxy, through which TCP and TLS connections reach another server."""

    targetHost: str
    """The name or IP address of the server behind the HTTP proxy."""
    targetPort: UInt32
    """The port of that server."""
    protocol: str = ""
    """The method that opens the tunnel: ``CONNECT`` (the default) or ``POST``."""


class ProxyProtocolVersion(StrEnum):
    """``TrafficPolicy.ProxyProtocol.VERSION``."""

    V1 = "V1"
    V2 = "V2"


@attrs.frozen
class ProxyProtocol:
    """Sends the client's address at the start of each connection, with the PROXY protocol."""

    version: ProxyProtocolVersion = ProxyProtocolVersion.V1
    """``V1`` is the text format, and ``V2`` the binary one."""


@attrs.frozen
class RetryBudget:
    """Limits retries to a share of the requests. It replaces ``connectionPool.http.maxRetries``."""

    percent: float | None = None
    """The maximum number of active retries, as a percentage of the active requests. The default is 20."""
    minRetryConcurrency: UInt32 | None = None
    """The number of concurrent retries that is always allowed. The default is 3."""
    budgetInterval: Duration | None = None
    """Bases the percentage on all requests within this time, such as ``10s``. By default, only the currently active
    ones count."""


@attrs.frozen
class TrafficPolicy:
    """The settings for traffic to a host or one of its subsets."""

    loadBalancer: LoadBalancerSettings | None = None
    connectionPool: ConnectionPoolSettings | None = None
    outlierDetection: OutlierDetection | None = None
    tls: ClientTLSSettings | None = None
    """TLS to the host, which replaces automatic mutual TLS. Without it, proxies use mutual TLS with the endpoints that
    support it."""
    portLevelSettings: tuple[PortTrafficPolicy, ...] = ()
    """Different settings for single ports."""
    tunnel: TunnelSettings | None = None
    proxyProtocol: ProxyProtocol | None = None
    retryBudget: RetryBudget | None = None


@attrs.frozen
class Subset:
    """A named group of a host's endpoints, such as one version."""

    name: str
    """The name that routes use in ``subset``, such as ``v2``."""
    labels: Labels = Map()
    """The subset contains the endpoints that have all these labels. Without labels, it contains all."""
    trafficPolicy: TrafficPolicy | None = None
    """The settings for this subset. Each block that you set, such as ``connectionPool``, replaces the host's whole
    block."""


@attrs.frozen
class DestinationRule:
    """Sets how callers reach a host: its versions, load balancing, connection limits, outlier detection and TLS."""

    host: str = attrs.field(converter=full_name)
    """The name of a service, or a host of a ServiceEntry, which can be a wildcard. A short name such as ``reviews``
    means a service of this namespace."""
    trafficPolicy: TrafficPolicy | None = None
    """The settings for all traffic to the host."""
    subsets: tuple[Subset, ...] = ()
    """Named groups of the host's endpoints, such as versions, to which routes can send traffic."""
    exportTo: tuple[str, ...] = ()
    """The namespaces whose proxies can use this rule: names, ``.`` for this one, or ``*`` for all. The default is
    MeshConfig's ``defaultDestinationRuleExportTo``, which is all."""
    workloadSelector: WorkloadSelector | None = None
    """Restricts the rule to the callers in this namespace that have these labels."""
