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
    """``ConsistentHashLB.RingHash``; Istio's default size is 1024."""

    minimumRingSize: UInt64 | None = None


@attrs.frozen
class MagLev:
    """``ConsistentHashLB.MagLev``; the size must be a prime, Istio's default is 65537."""

    tableSize: UInt64 | None = None


@attrs.frozen
class HTTPCookieAttribute:
    """``HTTPCookie.Attribute``: an additional attribute of a cookie that the proxy creates."""

    name: str
    value: str = ""


@attrs.frozen
class HTTPCookie:
    """``ConsistentHashLB.HTTPCookie``.

    With a ``ttl``, the proxy creates the cookie if the client sends none; 0 means a session cookie.
    """

    name: str
    path: str = ""
    ttl: Duration | None = None
    attributes: tuple[HTTPCookieAttribute, ...] = ()


@attrs.frozen
class ConsistentHashLB:
    """The hashed value (exactly one) and the algorithm (at most one).

    ``minimumRingSize`` is the old form of the field in RingHash. Without ``--envoy``, a ring has at most 262,144 points.
    """

    httpHeaderName: str | None = None
    httpCookie: HTTPCookie | None = None
    useSourceIp: bool | None = None
    httpQueryParameterName: str | None = None
    ringHash: RingHash | None = None
    maglev: MagLev | None = None
    minimumRingSize: UInt64 | None = None


@attrs.frozen
class Distribute:
    """``LocalityLoadBalancerSetting.Distribute``: shares in percent, by locality."""

    from_: str = ""
    to: Map[str, UInt32] = Map()


@attrs.frozen
class Failover:
    """The region that gets the traffic if the endpoints of another region are unhealthy."""

    from_: str = ""
    to: str = ""


@attrs.frozen
class LocalityLoadBalancerSetting:
    """Either ``distribute`` or the other fields. All fields except ``distribute`` need outlier detection."""

    distribute: tuple[Distribute, ...] = ()
    failover: tuple[Failover, ...] = ()
    failoverPriority: tuple[str, ...] = ()
    enabled: bool | None = None


@attrs.frozen
class ZoneAwareLoadBalancerSetting:
    """Prefer endpoints of the same zone as long as they have capacity; without ``minClusterSize`` the minimum is 6."""

    enabled: bool | None = None
    failover: tuple[Failover, ...] = ()
    failoverPriority: tuple[str, ...] = ()
    minClusterSize: UInt32 | None = None


@attrs.frozen
class WarmupConfiguration:
    """Slow start of a new endpoint; by default it begins with 10 percent, and aggression is 1."""

    duration: Duration
    minimumPercent: float | None = None
    aggression: float | None = None


@attrs.frozen
class BackendUtilizationLB:
    """``LoadBalancerSettings.BackendUtilizationLB``: endpoints that report a higher utilization get fewer requests.

    The defaults are 10 s, 3 min, 1 s and 0 percent. Without metric names, only standard metrics count.
    """

    weightStabilizationPeriod: Duration | None = None
    weightExpirationPeriod: Duration | None = None
    weightUpdatePeriod: Duration | None = None
    errorUtilizationPenaltyPercent: UInt32 = 0
    metricNamesForComputingUtilization: tuple[str, ...] = ()


@attrs.frozen
class LoadBalancerSettings:
    """How to choose an endpoint: ``simple``, ``consistentHash`` or ``backendUtilization``, and the preferred locality."""

    simple: SimpleLB | None = None
    consistentHash: ConsistentHashLB | None = None
    localityLbSetting: LocalityLoadBalancerSetting | None = None
    zoneAwareLbSetting: ZoneAwareLoadBalancerSetting | None = None
    warmupDurationSecs: Duration | None = None
    warmup: WarmupConfiguration | None = None
    backendUtilization: BackendUtilizationLB | None = None


@attrs.frozen
class TcpKeepalive:
    """``TCPSettings.TcpKeepalive``.

    Absent values come from MeshConfig, then from the proxy: 3 probes, after 60 s, every 10 s.
    """

    probes: UInt32 | None = None
    time: Duration | None = None
    interval: Duration | None = None


@attrs.frozen
class TCPSettings:
    """``ConnectionPoolSettings.TCPSettings``. Absent values are Istio's defaults; they apply to each proxy."""

    maxConnections: Int32 | None = None
    connectTimeout: Duration | None = None
    tcpKeepalive: TcpKeepalive | None = None
    maxConnectionDuration: Duration | None = None
    idleTimeout: Duration | None = None


class H2UpgradePolicy(StrEnum):
    """``ConnectionPoolSettings.HTTPSettings.H2UpgradePolicy``."""

    DEFAULT = "DEFAULT"
    DO_NOT_UPGRADE = "DO_NOT_UPGRADE"
    UPGRADE = "UPGRADE"


@attrs.frozen
class ConnectionKeepalive:
    """``HTTPSettings.ConnectionKeepalive``: HTTP/2 pings."""

    interval: Duration | None = None
    timeout: Duration | None = None


@attrs.frozen
class HTTPSettings:
    """``ConnectionPoolSettings.HTTPSettings``."""

    http1MaxPendingRequests: Int32 | None = None
    http2MaxRequests: Int32 | None = None
    maxRequestsPerConnection: Int32 | None = None
    maxRetries: Int32 | None = None
    idleTimeout: Duration | None = None
    h2UpgradePolicy: H2UpgradePolicy = H2UpgradePolicy.DEFAULT
    useClientProtocol: bool = False
    maxConcurrentStreams: Int32 | None = None
    http2KeepAlive: ConnectionKeepalive | None = None


@attrs.frozen
class ConnectionPoolSettings:
    """Limits and timeouts of the connections to a host."""

    tcp: TCPSettings | None = None
    http: HTTPSettings | None = None


@attrs.frozen
class OutlierDetection:
    """When to eject an endpoint for some time.

    An empty block (``{}``) enables outlier detection with Istio's defaults: 5 consecutive errors, checked every 10 s,
    ejected for 30 s times the number of ejections, at most 10 % of the endpoints.
    """

    consecutiveErrors: Int32 | None = None
    """The old name of ``consecutiveGatewayErrors``. It counts only if neither of the new fields is set."""
    splitExternalLocalOriginErrors: bool = False
    consecutiveLocalOriginFailures: UInt32 | None = None
    consecutiveGatewayErrors: UInt32 | None = None
    consecutive5xxErrors: UInt32 | None = None
    interval: Duration | None = None
    baseEjectionTime: Duration | None = None
    maxEjectionPercent: Int32 | None = None
    minHealthPercent: Int32 | None = None
    outlierDetectionHttpErrorCodes: tuple[UInt32, ...] = ()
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
    """TLS to a host. If this block is present, automatic mTLS is off."""

    mode: ClientTLSmode = ClientTLSmode.DISABLE
    clientCertificate: str = ""
    privateKey: str = ""
    caCertificates: str = ""
    credentialName: str = ""
    caCertCredentialName: str = ""
    subjectAltNames: tuple[str, ...] = ()
    sni: str = ""
    insecureSkipVerify: bool | None = None
    caCrl: str = ""


@attrs.frozen
class PortTrafficPolicy:
    """``TrafficPolicy.PortTrafficPolicy``: replaces the whole policy above it for one port."""

    port: PortSelector | None = None
    loadBalancer: LoadBalancerSettings | None = None
    connectionPool: ConnectionPoolSettings | None = None
    outlierDetection: OutlierDetection | None = None
    tls: ClientTLSSettings | None = None


@attrs.frozen
class TunnelSettings:
    """``TrafficPolicy.TunnelSettings``: sends the connections of TCP and TLS routes through another proxy.

    ``protocol`` is CONNECT or POST.
    """

    targetHost: str
    targetPort: UInt32
    protocol: str = ""


class ProxyProtocolVersion(StrEnum):
    """``TrafficPolicy.ProxyProtocol.VERSION``."""

    V1 = "V1"
    V2 = "V2"


@attrs.frozen
class ProxyProtocol:
    """``TrafficPolicy.ProxyProtocol``: sends the client's address to the host."""

    version: ProxyProtocolVersion = ProxyProtocolVersion.V1


@attrs.frozen
class RetryBudget:
    """``TrafficPolicy.RetryBudget``: the maximum share of retries among the active requests.

    Without ``percent`` it is 20.
    """

    percent: float | None = None
    minRetryConcurrency: UInt32 | None = None
    budgetInterval: Duration | None = None


@attrs.frozen
class TrafficPolicy:
    """Settings of a host or subset. Each block of a subset replaces the whole block of the host."""

    loadBalancer: LoadBalancerSettings | None = None
    connectionPool: ConnectionPoolSettings | None = None
    outlierDetection: OutlierDetection | None = None
    tls: ClientTLSSettings | None = None
    portLevelSettings: tuple[PortTrafficPolicy, ...] = ()
    tunnel: TunnelSettings | None = None
    proxyProtocol: ProxyProtocol | None = None
    retryBudget: RetryBudget | None = None


@attrs.frozen
class Subset:
    """The endpoints that have all of ``labels``; without labels, all endpoints."""

    name: str
    labels: Labels = Map()
    trafficPolicy: TrafficPolicy | None = None


@attrs.frozen
class DestinationRule:
    """Settings that clients use for connections to ``host``."""

    host: str = attrs.field(converter=full_name)
    trafficPolicy: TrafficPolicy | None = None
    subsets: tuple[Subset, ...] = ()
    exportTo: tuple[str, ...] = ()
    workloadSelector: WorkloadSelector | None = None
