"""Clusters and endpoints: the possible destinations of requests. Pure values.

The names follow Istio: ``outbound|9080|v1|reviews.default.svc.cluster.local``, ``inbound|9080||``,
``PassthroughCluster``, ``BlackHoleCluster``.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from functools import lru_cache
from typing import Final

import attrs

OVERPROVISIONING: Final = 140
"""The load that a host can take, in percent of its share (Envoy's default)."""


class Discovery(StrEnum):
    """The source of a cluster's endpoints."""

    ENDPOINTS = "endpoints"
    """The ``EndpointGroup`` with the name of the cluster."""
    DNS = "dns"
    """All addresses of the endpoint's host name (Envoy's STRICT_DNS)."""
    ORIGINAL_DESTINATION = "original_destination"
    """The original destination of the client (passthrough)."""


class Balancing(StrEnum):
    """The method to choose an endpoint (Istio's ``simple``)."""

    LEAST_REQUEST = "LEAST_REQUEST"
    ROUND_ROBIN = "ROUND_ROBIN"
    RANDOM = "RANDOM"


class HashTable(StrEnum):
    """The algorithm that assigns hashes to endpoints."""

    RING = "RING_HASH"
    MAGLEV = "MAGLEV"


@attrs.frozen
class HashCookie:
    """A cookie whose value is hashed."""

    name: str
    path: str = ""
    ttl: int | None = None
    """The lifetime of a new cookie in seconds, 0 for a session cookie. With None, clients without the cookie get none."""
    attributes: tuple[tuple[str, str], ...] = ()
    """Further attributes of a new cookie: names, each with a value or ""."""


@attrs.frozen
class Hashing:
    """Requests with the same hash go to one endpoint (DestinationRule ``consistentHash``).

    At most one of the first four fields is set; it selects the hashed value. For TCP connections, only ``source`` is
    known. Requests without such a value go to any endpoint.
    """

    header: str = ""
    cookie: HashCookie | None = None
    query: str = ""
    """The name of a query parameter."""
    source: bool = False
    """Hash the address of the client."""
    table: HashTable = HashTable.RING
    size: int = 1024
    """The minimum number of points on the ring, or the size of Maglev's table."""


class TlsMode(StrEnum):
    """The mode of ClientTLSSettings, with an explicit value for Istio's automatic mutual TLS."""

    DISABLE = "DISABLE"
    SIMPLE = "SIMPLE"
    MUTUAL = "MUTUAL"
    ISTIO_MUTUAL = "ISTIO_MUTUAL"
    AUTO = "AUTO"
    """ISTIO_MUTUAL for endpoints that support it (``Endpoint.mtls``), plaintext for the others."""


def names_of(identity: str, trust_domains: tuple[str, ...]) -> tuple[str, ...]:
    """The SPIFFE ID of a workload under every trust domain of its mesh.

    An ID of another mesh remains unchanged (Istio's ``ExpandWithTrustDomains``).
    """
    scheme, _, rest = identity.partition("://")
    domain, slash, path = rest.partition("/")
    if domain not in trust_domains:
        return (identity,)
    return tuple(f"{scheme}://{each}{slash}{path}" for each in trust_domains)


@attrs.frozen
class UpstreamTls:
    """The TLS settings for connections to a cluster.

    With ISTIO_MUTUAL and AUTO, the proxy uses the certificate of the workload and the trust bundle of the mesh. The
    server must have one of the SPIFFE IDs in ``subject_alt_names``. If this list is empty, the server must have the
    ``identity`` of its endpoint; if that is in one of ``trust_domains``, any of these domains is valid. If it is also
    empty, any ID of ``trust_domains`` is valid.

    With SIMPLE and MUTUAL, the server needs a web certificate for one of ``subject_alt_names``, or else for ``sni``,
    or else for the host of the request. Its root certificate comes from ``validation``, ``ca_certificates`` (a file)
    or the system.
    """

    mode: TlsMode
    sni: str = ""
    subject_alt_names: tuple[str, ...] = ()
    trust_domains: tuple[str, ...] = ()
    ca_certificates: str = ""
    client_certificate: str = ""
    private_key: str = ""
    credential: str = ""
    insecure_skip_verify: bool = False
    minimum_version: str = "TLSv1_2"
    validation: str = ""
    """The secret with the root certificates and any revocation lists. Several names are separated by commas."""
    revocations: str = ""
    """A file with revocation lists. The proxy refuses revoked certificates, and those of a certificate authority without
    a list."""
    cipher_suites: tuple[str, ...] = ()
    """The cipher suites for TLS 1.2 with OpenSSL's names; () for the default ones."""
    ecdh_curves: tuple[str, ...] = ()
    """The allowed elliptic curves, such as P-256; () for the default ones."""


@attrs.frozen
class Tunnel:
    """TCP connections go through the hosts of this cluster, which are HTTP proxies."""

    target: str
    """The destination after the HTTP proxy: ``db.example.com:5432``."""
    post: bool = False
    """Use POST instead of CONNECT."""


UNLIMITED: Final = 2**32 - 1
"""Istio's value for a limit that is not configured."""
DEFAULT_TCP_IDLE_TIMEOUT: Final = 3600.0


@attrs.frozen
class ConnectionLimits:
    """The limits of one proxy for a cluster (``connectionPool`` of the DestinationRule)."""

    max_connections: int = UNLIMITED
    max_pending_requests: int = UNLIMITED
    max_requests: int = UNLIMITED
    max_retries: int = UNLIMITED
    max_requests_per_connection: int = 0
    connect_timeout: float = 10.0
    idle_timeout: float = 3600.0
    max_connection_duration: float = 0.0
    tcp_idle_timeout: float = DEFAULT_TCP_IDLE_TIMEOUT
    max_concurrent_streams: int = 0
    """The maximum number of streams on one HTTP/2 connection; 0 for the server's own limit."""
    retry_percent: float | None = None
    """The maximum share of retries among the active requests; replaces ``max_retries``."""
    least_retries: int = 3
    """The number of retries that is always allowed."""
    retry_interval: float = 0.0
    """Compute the share from all requests that were active within this number of seconds."""
    names_default_idle_timeout: bool = False
    """A DestinationRule sets ``tcp_idle_timeout`` to its default value."""

    @property
    def has_tcp_idle_timeout(self) -> bool:
        """Whether ``tcp_idle_timeout`` is configured. A sidecar does not apply the default."""
        return self.names_default_idle_timeout or self.tcp_idle_timeout != DEFAULT_TCP_IDLE_TIMEOUT

    def breakers(self) -> dict[str, int | float]:
        """The thresholds for connections, requests and retries by name; empty if no circuit breaker can open."""
        limits: dict[str, int | float] = {
            name: limit for name in THRESHOLDS if (limit := getattr(self, name)) < UNLIMITED
        }
        if self.retry_percent is not None:
            limits.pop("max_retries", None)
            limits |= {"retry_percent": self.retry_percent, "least_retries": self.least_retries}
        return limits


THRESHOLDS: Final = ("max_connections", "max_pending_requests", "max_requests", "max_retries")
"""The limits that are circuit breakers."""


@attrs.frozen
class OutlierDetection:
    """The rules to eject a failing endpoint for some time (DestinationRule ``outlierDetection``).

    Without these rules, no endpoint is ejected. Three kinds of errors are counted, each as a series without a success
    in between. A threshold of 0 disables a kind.
    """

    consecutive_5xx: int = 5
    consecutive_gateway_errors: int = 0
    """The threshold for the status codes 502, 503 and 504."""
    consecutive_local_errors: int = 0
    """The threshold for errors of the connection: no connection, or no response in time. Above 0, these errors do not
    count as 5xx."""
    error_codes: tuple[int, ...] = ()
    """The status codes that are errors; empty for all from 500."""
    interval: float = 10.0
    """Seconds between two checks. Ejected endpoints return at the end of an interval."""
    base_ejection_time: float = 30.0
    """The duration of the first ejection in seconds. It increases with each further ejection that follows soon."""
    max_ejection_percent: int = 10
    """The maximum share of ejected endpoints of the cluster."""
    min_health_percent: int = 0
    """With a smaller share of healthy endpoints, the proxy uses all endpoints, including the ejected ones; 0 disables
    this."""


@attrs.frozen
class Warmup:
    """New endpoints get fewer requests for some time (DestinationRule ``warmup``)."""

    duration: float
    minimum_percent: float = 10.0
    """The initial share of the normal load."""
    aggression: float = 1.0
    """1 for a linear increase; a larger value for a faster increase at the beginning."""


@attrs.frozen
class BackendUtilization:
    """Endpoints with a higher reported utilization get fewer requests (DestinationRule ``backendUtilization``).

    All times are in seconds.
    """

    stabilization: float = 10.0
    """The proxy uses the reports of an endpoint after this time since the first one."""
    expiration: float = 180.0
    """The proxy ignores a report after this time."""
    interval: float = 1.0
    """The time between two computations of the weights."""
    error_penalty: float = 0.0
    """The share of failed requests, multiplied by this number, is added to the utilization."""
    metrics: tuple[str, ...] = ()
    """The metrics whose highest value is the utilization if a report has no ``application_utilization``."""


@attrs.frozen
class Zones:
    """Requests stay in the caller's locality as far as its endpoints can take them (``zoneAwareLbSetting``)."""

    here: str
    """The locality of the caller."""
    callers: tuple[tuple[str, int], ...]
    """The number of proxies with the same configuration in each locality."""
    min_size: int = attrs.field(default=6, metadata={"key": "least"})
    """With fewer healthy endpoints, localities are ignored."""


@attrs.frozen(cache_hash=True)
class Peer:
    """The identity of a cluster or an endpoint in the labels of metrics; "" is reported as ``unknown``.

    The hash is cached, because it is part of the key for the metrics of every request.
    """

    workload: str = ""
    namespace: str = ""
    app: str = ""
    version: str = ""
    canonical_service: str = ""
    canonical_revision: str = ""
    cluster: str = ""
    principal: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    """The labels of the workload. Servers get them if Mixer rules need them."""


_COMMON_FIELDS: Final = (
    "workload",
    "namespace",
    "app",
    "version",
    "canonical_service",
    "canonical_revision",
    "cluster",
)


def common_peer(peers: tuple[Peer, ...]) -> Peer | None:
    """The common properties of workloads with one identity. Several workloads get the name of their service."""
    if len(peers) < 2:
        return peers[0] if peers else None
    common = {
        name: values.pop() for name in _COMMON_FIELDS if len(values := {getattr(peer, name) for peer in peers}) == 1
    }
    workload = common.get("workload") or common.get("canonical_service") or peers[0].principal.rpartition("/")[2]
    return Peer(**{**common, "workload": workload}, principal=peers[0].principal)


@attrs.frozen
class RemoteNetwork:
    """Another network, with the east-west gateways that forward to the instance which a caller names."""

    name: str
    gateways: tuple[tuple[str, int], ...]
    """Their IP addresses and ports."""


@lru_cache(maxsize=256)
def _first_equal(network: RemoteNetwork) -> RemoteNetwork:
    return network


def _share_network(network: RemoteNetwork | None) -> RemoteNetwork | None:
    """All endpoints of a network use one object, so that they need no more memory than local ones."""
    return None if network is None else _first_equal(network)


@attrs.frozen
class Endpoint:
    """One address of a service. ``host`` is an IP literal, or a name if the cluster uses ``DNS``."""

    host: str
    port: int
    weight: int = 1
    mtls: bool = False
    """Supports mutual TLS of the mesh (label ``security.istio.io/tlsMode: istio``)."""
    identity: str = ""
    """The SPIFFE ID; "" if it is unknown."""
    locality: str = ""
    """``region/zone/subzone``."""
    peer: Peer = Peer()
    priority: int = 0
    """Endpoints of a higher number get requests only if the healthy ones of lower numbers cannot take the load."""
    locality_weight: int = 0
    """The share of all endpoints in this locality and priority; 0 if localities do not matter."""
    hostname: str = ""
    """The name of the endpoint below its headless service: ``db-0`` of ``db-0.db``."""
    unready: bool = False
    """It gets only the calls to its own name or address, and no balanced ones."""
    via: RemoteNetwork | None = attrs.field(default=None, converter=_share_network)
    """Set if the address is valid only in another network: see ``instances.py``."""
    address_scope: str = ""
    """Its network, if an endpoint of the service in another network has the same IP address."""
    members: str = ""
    """In another network: a hash of the running gateways, and of the instances if a gateway chooses among them.

    A new value renews the connections.
    """

    @property
    def name(self) -> str:
        """Identifies it in hashes, sessions and logs, for callers of all networks: ``10.0.0.1:80``, ``10.0.0.1%west:80``."""
        host = f"{self.host}%{self.address_scope}" if self.address_scope else self.host
        return f"[{host}]:{self.port}" if ":" in self.host else f"{host}:{self.port}"

    @property
    def is_addressable(self) -> bool:
        """Whether a client that connects to ``host`` means this endpoint, and not one of another network."""
        return self.via is None or not self.address_scope


@attrs.frozen
class EndpointGroup:
    """The endpoints of one cluster in canonical order."""

    cluster: str
    endpoints: tuple[Endpoint, ...]


@attrs.frozen
class SecretHeader:
    """A request header whose value is ``prefix``, followed by the text of the secret with the name ``secret``."""

    name: str
    secret: str
    prefix: str = ""


@attrs.frozen
class SecretHeaders:
    """What an EgressPolicy adds to the HTTP requests for a cluster."""

    policy: str
    headers: tuple[SecretHeader, ...] = ()
    refusal: str = ""
    """Why the cluster must not get the headers. Its requests are then refused."""


@attrs.frozen
class Cluster:
    """A group of equivalent endpoints and the settings for connections to them."""

    name: str
    discovery: Discovery = Discovery.ENDPOINTS
    service: str = ""
    """The host name of the service; "" for inbound and special clusters."""
    service_name: str = ""
    service_namespace: str = ""
    port: int = 0
    addresses: tuple[str, ...] = ()
    """The IP addresses of the service itself, not of its endpoints. Only the cluster without a subset has them."""
    headless: bool = False
    """The service is headless: clients use the names and addresses of its endpoints."""
    subset: str = ""
    version: str = ""
    """The label ``version`` that the subset selects, for the metrics of requests that reach no endpoint."""
    balancing: Balancing = Balancing.LEAST_REQUEST
    hashing: Hashing | None = None
    """Replaces ``balancing``."""
    utilization: BackendUtilization | None = None
    """Replaces ``balancing``."""
    logical_dns: bool = False
    """A host name is one endpoint with several addresses: each new connection uses the next one (Envoy's LOGICAL_DNS)."""
    dynamic_dns: bool = False
    """The destination is the host of the request, which the proxy resolves, not the client's original destination
    (DYNAMIC_DNS)."""
    dns_refresh: float = 0.0
    """Seconds between two DNS lookups if the DNS server returns no lifetime; 0.0 for the proxy's default."""
    http2: bool = False
    """Use HTTP/2 (the port of the service is grpc or http2)."""
    client_protocol: bool = False
    """Use HTTP/2 for requests that arrived over HTTP/2, and HTTP/1.1 for others; ``http2`` is then False."""
    is_upgraded: bool = False
    """``http2`` comes from ``h2UpgradePolicy``, and not from the port, so its servers also speak HTTP/1.1."""
    opaque: bool = False
    """The port is declared as TCP or TLS, so the sidecars of its endpoints forward HTTP without reading it."""
    tls: UpstreamTls | None = None
    limits: ConnectionLimits = ConnectionLimits()
    keepalive: tuple[int, int, int] = (0, 0, 0)
    """TCP keep-alive: the seconds before the first probe, the seconds between probes, and the number of failed probes. 0
    uses the proxy's default."""
    pings: tuple[float, float] = (0.0, 0.0)
    """HTTP/2 keep-alive: the seconds between pings, and the timeout for the response; 0 disables it."""
    proxy_protocol: str = ""
    """``V1`` or ``V2``: connections start with a PROXY protocol header of the client, so other clients cannot share
    them."""
    proxy_header_in_mtls: bool = False
    """Whether this header is sent inside the mutual TLS of the mesh, so that a sidecar passes it to its application."""
    tunnel: Tunnel | None = None
    outlier_detection: OutlierDetection | None = None
    warmup: Warmup | None = None
    zones: Zones | None = None
    external: bool = False
    """The service is not part of the mesh (MESH_EXTERNAL)."""
    tls_reason: str = ""
    """The reason for the settings in ``tls``, for explanations; "" if automatic mutual TLS decides for each endpoint."""
    health_problem: str = attrs.field(default="", metadata={"key": "unwell"})
    """The reason why no endpoint of the service can get requests."""
    max_response_head: int = 0
    """Bytes of the application's head with HTTP/1.1; 0 for the limit of the proxy."""
    tcp_refusal: str = ""
    """Why this proxy may not forward bytes to the service. It applies to the listeners that a sidecar adds itself."""
    rules: tuple[str, ...] = ()
    """The DestinationRules from which the cluster was compiled, the most important one first: ``DestinationRule
    default/reviews``."""
    source_address: str = ""
    """The local IP address of connections to the endpoints; "" lets the kernel choose it."""
    original_source: bool = False
    """Connections to the application come from the address of each caller instead."""
    secret_headers: SecretHeaders | None = None

    @property
    def inbound(self) -> bool:
        """Whether the cluster leads to the application of a sidecar."""
        return self.name.startswith(("inbound|", "InboundPassthroughCluster"))

    @property
    def is_outside(self) -> bool:
        """Whether its hosts are outside the mesh, or unknown to it."""
        if self.service or self.external:
            return self.external
        return self.discovery is Discovery.ORIGINAL_DESTINATION and not self.inbound

    @property
    def captured_port(self) -> bool:
        """Whether the cluster leads to ``port`` of the application, at the address that the caller used."""
        return self.discovery is Discovery.ORIGINAL_DESTINATION and self.name.startswith("inbound|")

    def uses_mesh_mtls(self, endpoint: Endpoint) -> bool:
        """Whether an endpoint gets the mesh's own mutual TLS."""
        tls = self.tls
        return tls is not None and (tls.mode is TlsMode.ISTIO_MUTUAL or (tls.mode is TlsMode.AUTO and endpoint.mtls))

    @property
    def follows_clients(self) -> bool:
        """Whether the cluster uses the protocol version of the client.

        Clusters for unknown destinations always do, because no configuration names their protocol.
        """
        return self.client_protocol or (
            self.discovery is Discovery.ORIGINAL_DESTINATION and not self.service and not self.captured_port
        )

    @property
    def named_by_calls(self) -> bool:
        """Whether the TLS handshake uses the host of the request as the server name.

        This is the case if the configuration has no other name.
        """
        tls = self.tls
        return tls is not None and tls.mode in {TlsMode.SIMPLE, TlsMode.MUTUAL} and not tls.sni


def by_name(clusters: Iterable[Cluster]) -> tuple[Cluster, ...]:
    """The clusters in canonical order, without duplicates."""
    return tuple(cluster for _, cluster in sorted({each.name: each for each in clusters}.items()))


def by_cluster(groups: Iterable[EndpointGroup]) -> tuple[EndpointGroup, ...]:
    """The groups in canonical order, one for each cluster."""
    return tuple(group for _, group in sorted({each.cluster: each for each in groups}.items()))
