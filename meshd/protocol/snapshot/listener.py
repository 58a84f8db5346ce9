"""Listeners and filter chains: the addresses of a proxy, and the treatment of their connections. Pure.

The names follow Istio: ``virtualInbound`` (15006), ``virtualOutbound`` (15001), ``0.0.0.0_9080`` for an outbound port,
``0.0.0.0_8080`` for a port of a gateway.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from functools import cached_property
from typing import TYPE_CHECKING, Any

import attrs

from meshd.grouping import grouped
from meshd.protocol.snapshot.matches import MESH_ROOTS, WORKLOAD, Direction
from meshd.protocol.snapshot.names import MESH_ALPN
from meshd.protocol.snapshot.route import Origin, Route

if TYPE_CHECKING:
    # Only proxies with filters import the classes of their specifications.
    from meshd.protocol.snapshot.filters import FilterSpec


@attrs.frozen
class FilterChainMatch:
    """The conditions of a filter chain. Empty fields match everything.

    The most specific filter chain wins, in Envoy's order: destination port, destination address (longest prefix),
    server name (exact, then longest ``*.suffix``), transport protocol, application protocols.
    """

    destination_port: int = 0
    """For inbound connections: the port of the application. 0 for any."""
    prefix_ranges: tuple[str, ...] = ()
    """Destination addresses as CIDR ranges; an address without a prefix length stands for itself."""
    server_names: tuple[str, ...] = ()
    transport_protocol: str = ""
    """``tls``, ``raw_buffer`` or "" for both."""
    application_protocols: tuple[str, ...] = ()
    """With TLS: the ALPN protocols of the client. Without TLS: the detected protocol, ``http/1.1`` or ``h2c``."""


@attrs.frozen
class DownstreamTls:
    """The settings to terminate TLS.

    ``certificate`` is the name of a secret: ``default`` is the certificate of the workload, all others are
    credentials of a gateway (``kubernetes://name`` in Istio). ``validation`` is the name of the secret with the root
    certificates for client certificates: ``ROOTCA`` is the trust bundle of the mesh; with "", the proxy does not
    request a client certificate. Several names are separated by commas.
    """

    certificate: str = WORKLOAD
    validation: str = MESH_ROOTS
    require_client_certificate: bool = True
    alpn: tuple[str, ...] = ("h2", "http/1.1")
    minimum_version: str = "TLSv1_2"
    maximum_version: str = "TLSv1_3"
    cipher_suites: tuple[str, ...] = ()
    trust_domains: tuple[str, ...] = ()
    """For mutual TLS of the mesh: the trust domains whose SPIFFE IDs are accepted."""
    subject_alt_names: tuple[str, ...] = ()
    """For MUTUAL at a gateway: the accepted SANs; empty for every valid certificate."""
    certificates: tuple[str, ...] = ()
    """Further secrets such as ``certificate``: certificates for other names, or with another type of key."""
    revocations: str = ""
    """The secret with the revocation lists for client certificates."""
    certificate_hashes: tuple[str, ...] = ()
    key_hashes: tuple[str, ...] = ()
    """The SHA-256 hashes (hexadecimal) of client certificates, and of public keys. If there are any, the client must
    match one of either list."""
    trust_anyone: bool = False
    """Request a client certificate, but accept any certificate and also none."""
    ecdh_curves: tuple[str, ...] = ()
    """The allowed elliptic curves, such as P-256; () for the default ones."""

    @property
    def of_the_mesh(self) -> bool:
        """Whether both sides use certificates of the mesh.

        A gateway may also show its mesh certificate to other clients.
        """
        return (self.certificate, self.validation) == (WORKLOAD, MESH_ROOTS)


@attrs.frozen
class HttpOverrides:
    """Limits of a filter chain that replace those of the process. They have the same names; None replaces nothing."""

    max_head: int | None = None
    max_headers: int | None = None
    max_requests: int | None = None
    underscores: bool | None = None
    header_timeout: float | None = None
    idle_timeout: float | None = None
    stream_idle_timeout: float | None = None
    connection_age: float | None = None
    h2_max_streams: int | None = None
    h2_stream_window: int | None = None
    h2_connection_window: int | None = None

    def given(self) -> dict[str, Any]:
        """The limits that have a value, by name."""
        return {name: value for name, value in attrs.asdict(self).items() if value is not None}


@attrs.frozen
class HttpManager:
    """The treatment of HTTP requests on a filter chain (Envoy's HTTP connection manager).

    ``route_table`` is the name of a ``RouteTable``. For an explicit outbound proxy, it is "" and ``route_by_port`` is
    set: the port of the authority selects the table (``9080``). Without a port, the proxy uses the table ``80`` if it
    exists, or else the only table that knows the host. ``virtual_host`` selects one virtual host for all requests,
    whatever their Host header is (``Listener.service``).
    """

    route_table: str = ""
    route_by_port: bool = False
    virtual_host: str = ""
    filters: tuple[FilterSpec, ...] = ()
    use_remote_address: bool = False
    """For a gateway: append the client's address to x-forwarded-for, set x-forwarded-proto, and ignore identity headers
    of the client."""
    trusted_hops: int = 0
    forward_client_cert: str = "append_forward"
    """The treatment of x-forwarded-client-cert: ``append_forward`` (inbound), ``sanitize_set`` (gateway), ``sanitize``,
    ``always_forward``, or ``forward_only`` (only if the client has a certificate)."""
    path_normalization: str = "BASE"
    """``NONE``, ``BASE``, ``MERGE_SLASHES`` or ``DECODE_AND_MERGE_SLASHES``."""
    idle_timeout: float = 3600.0
    stream_idle_timeout: float = 0.0
    """The timeout in seconds for an exchange without any data; 0 disables it (Istio)."""
    request_headers_timeout: float = 0.0
    """0 uses the proxy's own limit."""
    accept_http_10: bool = False
    """After protocol detection, HTTP/1.0 is read as HTTP and not forwarded as TCP."""
    upgrades: tuple[str, ...] = ("websocket",)
    """The protocols to which a request may change, in lower case."""
    limits: HttpOverrides | None = None
    buffer_limit: int = 0
    """The bytes of a request body that the proxy keeps for a retry; 0 uses the proxy's own limit."""
    keeps_request_id: bool = False
    """With ``use_remote_address``: keep the client's x-request-id."""
    server_name: str = ""
    """The header ``server`` of responses; "" leaves it unchanged."""
    server_header: str = ""
    """``if_absent`` sets this header only if it is missing, and ``keep`` never sets it."""
    records_headers: bool = False
    """With ``use_remote_address``: filters can read the forwarding headers that the client has sent."""
    shares_hosts: bool = False
    """For ingress-nginx: the chain also serves the hosts of other such chains with the same ``route_table``."""
    any_upgrade: bool = False
    """Unused. Snapshots of formats 5 to 13 have it."""
    body_timeout: float = 0.0
    """Replaces the limit of the process for slow request bodies; 0 keeps it."""
    request_timeout: float = 0.0
    """Seconds from the end of a request head to the end of its body or the start of the response; 0 disables it."""
    disabled_upgrades: tuple[str, ...] = ()
    """The protocols for which a request is refused. An offer of any other protocol is removed from the request."""

    def allows_upgrade(self, protocol: str, route: Route | None) -> bool | None:
        """Whether a request may change to a protocol; None if no setting names it."""
        for part in (self,) if route is None else (route, self):
            if protocol in part.upgrades or protocol in part.disabled_upgrades:
                return protocol in part.upgrades
        return None

    @property
    def sets_server(self) -> bool:
        """Whether the proxy may change the header ``server``."""
        return self.server_header == "if_absent" or (bool(self.server_name) and not self.server_header)


@attrs.frozen
class TcpProxy:
    """Forwards TCP connections to a cluster (weights as in routes). ``idle_timeout`` 0 uses the limits of the cluster."""

    clusters: tuple[tuple[str, int], ...]
    idle_timeout: float = 0.0
    origin: Origin = Origin()
    """The rule with this destination; empty for the original destination."""
    missing: tuple[tuple[str, str], ...] = ()
    """As in ``Forward``."""

    @classmethod
    def to(cls, cluster: str, refusal: str = "") -> TcpProxy:
        """Forwards to one cluster. With a ``refusal``, it closes each connection with this reason instead."""
        return cls((("denied", 1),), missing=(("denied", refusal),)) if refusal else cls(((cluster, 1),))

    @property
    def is_refusal(self) -> bool:
        """Whether it closes each connection."""
        return self.clusters == (("denied", 1),)

    @property
    def leads_to_services(self) -> bool:
        """Whether all clusters are the application or a service, and none is the client's original destination."""
        return all(name.startswith(_SERVICES) for name, _ in self.clusters)


_SERVICES = ("inbound|", "outbound|", "InboundPassthroughCluster")


class LocalOnly(StrEnum):
    """Why a chain without mutual TLS is only for clients on the sidecar's own machine."""

    UPSTREAM = "upstream"
    """The sidecar has ``--upstream``, and no PeerAuthentication sets a mode. The application may listen only on loopback."""
    PASSWORD = "password"  # noqa: S105 - not a password
    """A gateway checks a password or another proof for this container."""

    @property
    def reason(self) -> str:
        """The cause, as a clause."""
        if self is LocalOnly.PASSWORD:
            return "a gateway's password or policy protects this container"
        return "no PeerAuthentication sets its mode"

    @property
    def hint(self) -> str:
        """How a client on another machine gets access."""
        if self is LocalOnly.PASSWORD:
            return "use the gateway, or set this port to PERMISSIVE in portLevelMtls of a PeerAuthentication"
        return "call the service through a sidecar, or add a PeerAuthentication with the mode PERMISSIVE"

    def describe(self, port: int) -> str:
        """The rule for a port, with its cause and the hint."""
        return f"port {port} accepts plaintext only from its own machine, because {self.reason}: {self.hint}"


@attrs.frozen
class FilterChain:
    """One treatment of connections: with or without TLS, and then either HTTP or TCP."""

    name: str
    match: FilterChainMatch = FilterChainMatch()
    tls: DownstreamTls | None = None
    filters: tuple[FilterSpec, ...] = ()
    """Filters for connections (TCP authorization)."""
    http: HttpManager | None = None
    tcp: TcpProxy | None = None
    strict: str = ""
    """The resource that makes mutual TLS mandatory for the port, such as ``PeerAuthentication default/reviews``. With it,
    the proxy explains why it refuses a plaintext connection."""
    local_only: LocalOnly | None = None
    """Set if the chain refuses clients on other machines."""
    sets_caller: bool = False
    """Whether the requests get ``CALLER_HEADER`` although the port has protocol detection."""

    @property
    def kind(self) -> str:
        """The name, the protocol, and whether the proxy terminates TLS.

        With these, a connection finds its filter chain in a new version.

        The filter chains of a port have the same name. This value distinguishes those that treat connections
        differently.
        """
        return f"{self.name} {'http' if self.http is not None else 'tcp'}{'+tls' if self.tls is not None else ''}"

    @property
    def identifies_callers(self) -> bool:
        """Whether an inbound chain reads every connection with the mesh's mutual TLS as HTTP.

        Only then does the application get ``CALLER_HEADER``. At a port with protocol detection, some requests pass
        as TCP, and would lack it. ``sets_caller`` accepts that.
        """
        has_mesh_tls = self.tls is not None and self.tls.of_the_mesh
        return has_mesh_tls and (self.sets_caller or self.match.application_protocols in ((), MESH_ALPN))

    def closed(self, reason: str) -> FilterChain:
        """A replacement that closes the connections of this chain. Without it, another chain could get them."""
        return FilterChain(self.name, self.match, tcp=TcpProxy.to("", reason))

    @property
    def patch_names(self) -> tuple[str, ...]:
        """The names by which an EnvoyFilter selects it. Stored EnvoyFilters may name detected HTTP ``PORT-http``."""
        return (self.name,) if self.http is None else (self.name, f"{self.http.route_table}-http")


@attrs.frozen
class Listener:
    """An address and the treatment of its connections.

    ``port`` is the port in the mesh (15006, 15001, 9080, or the port of a gateway server). The process decides on
    which port it really listens (``proxy/addresses.py``). If ``bound`` is False, connections arrive only by transparent
    capture through ``virtualOutbound``.
    """

    name: str
    port: int
    direction: Direction
    chains: tuple[FilterChain, ...]
    host: str = ""
    bound: bool = True
    detection_timeout: float = 0.0
    """Seconds to wait for the first bytes if they decide about the filter chain. After that, the filter chain without
    conditions applies. 0 (Istio) uses the proxy's own limit."""
    default_chain: FilterChain | None = None
    """For connections that match none of ``chains``."""
    server_ports: tuple[int, ...] = ()
    """For a gateway: the ports of its servers that the Kubernetes Service translates to this port."""
    proxy_protocol: bool = False
    """Every connection starts with a PROXY protocol header (version 1 or 2) that has the address of the client."""
    default_destination_port: int = 0
    """For inbound connections without capture: the assumed port of the application."""
    proxy_protocol_optional: bool = False
    """With ``proxy_protocol``: also accept connections without the header."""
    keepalive: tuple[int, int, int] | None = None
    """TCP keep-alive for the connections of clients, as in ``Cluster``."""
    proxy_senders: tuple[str, ...] | None = None
    """With ``proxy_protocol``: the address blocks from which the addresses in a header count; None for all."""
    service: str = ""
    """The host of the only service that it serves. It gets the calls that name this service: by its virtual address, by
    ``addresses``, or with ``--bind``. ``host`` and ``port`` then only tell which patches apply."""
    addresses: tuple[str, ...] = ()
    """With ``service``: the IP addresses that lead to this listener, unless they have one of their own."""
    kept_addresses: tuple[tuple[str, str], ...] | None = None
    """Set in ``virtualOutbound`` by a sidecar that answers DNS queries: hosts with virtual addresses that replace the
    computed ones (``proxy/dns/leases.py``)."""

    @property
    def every_chain(self) -> tuple[FilterChain, ...]:
        """All filter chains, the default one last."""
        return self.chains if self.default_chain is None else (*self.chains, self.default_chain)

    @cached_property
    def chains_by_port(self) -> dict[int, tuple[FilterChain, ...]]:
        """``chains`` by their destination port; 0 for those without one."""
        by_port = grouped((chain.match.destination_port, chain) for chain in self.chains)
        return {port: tuple(chains) for port, chains in by_port.items()}

    def map_chains(self, change: Callable[[FilterChain], FilterChain]) -> Listener:
        """The listener with the result of a function for each filter chain."""
        default = self.default_chain and change(self.default_chain)
        return attrs.evolve(self, chains=tuple(map(change, self.chains)), default_chain=default)


def with_limits(listener: Listener, limits: HttpOverrides) -> Listener:
    """A listener with the limits of the mesh in its filter chains."""

    def limited(chain: FilterChain) -> FilterChain:
        if chain.http is None:
            return chain
        # An EnvoyFilter is more specific than the settings of the mesh.
        overrides = attrs.evolve(limits, **(chain.http.limits or HttpOverrides()).given())
        idle = chain.http.stream_idle_timeout or overrides.stream_idle_timeout or 0.0
        return attrs.evolve(chain, http=attrs.evolve(chain.http, limits=overrides, stream_idle_timeout=idle))

    return listener.map_chains(limited)
