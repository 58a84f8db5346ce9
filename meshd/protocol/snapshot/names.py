"""Istio's names of clusters, listeners, routes, virtual hosts and protocols, which the compiler and the proxies share. Pure.

Metrics and JSON have Istio's names, such as ``outbound|9080|v2|reviews.default.svc.cluster.local``. Most people do not
know these, so ``cluster_text`` translates them.
"""

from __future__ import annotations

from typing import Final, NamedTuple

PASSTHROUGH: Final = "PassthroughCluster"
"""The cluster for unknown hosts."""
BLACK_HOLE: Final = "BlackHoleCluster"
"""The cluster without endpoints, for connections that the proxy closes."""
HTTP1_SUFFIX: Final = "-upgrades"
"""In Envoy, the suffix of a cluster's copy for upgrades (``envoy/upgrades.py``)."""
INBOUND_PASSTHROUGH: Final = "InboundPassthroughCluster"
VIRTUAL_INBOUND: Final = "virtualInbound"
INBOUND_CATCH_ALL: Final = "virtualInbound-catchall-http"
INBOUND_BLACK_HOLE: Final = "virtualInbound-blackhole"
VIRTUAL_OUTBOUND: Final = "virtualOutbound"
OUTBOUND_CATCH_ALL: Final = "virtualOutbound-catchall-tcp"
OUTBOUND_BLACK_HOLE: Final = "virtualOutbound-blackhole"
"""The filter chain for connections to the outbound port itself that are not HTTP."""
PASSTHROUGH_CHAIN: Final = "PassthroughFilterChain"
"""The name of the chain for connections that match no other chain of a listener."""
ALLOW_ANY: Final = "allow_any"
EGRESS_POLICY_PREFIX: Final = "egress-policy["
"""The beginning of the name of a route that refuses requests for an EgressPolicy."""
BLOCK_ALL: Final = "block_all"
"""The virtual host that refuses unknown hosts if ``outboundTrafficPolicy`` is ``REGISTRY_ONLY``."""
ALLOW_ANY_DYNAMIC_DNS: Final = "allow_any_dynamic_dns"
"""The name of the virtual host and route table for HTTP to unknown ports."""
DYNAMIC_DNS: Final = "AllowAnyDynamicDNSCluster"
DEFAULT_ROUTE: Final = "default"
VERSION_COOKIE_PREFIX: Final = "meshd-version-"
STABLE_SUBSET: Final = "rollout_stable"
CANARY_SUBSET: Final = "rollout_canary"
"""The subsets of a Rollout during a release. No DestinationRule can have a subset with an underscore."""
EITHER_VERSION: Final = "unknown"
"""The version of the service's other clusters during a release, which tells a proxy to report the outcomes of its calls.
Metrics have the same value for a missing version."""
SPECIAL: Final = {
    BLACK_HOLE: "no destination",
    PASSTHROUGH: "the original address of the call, which the mesh does not know",
    INBOUND_PASSTHROUGH: "the original port of the application",
    DYNAMIC_DNS: "the host of the call, resolved with DNS",
}

CALLER_HEADER: Final = "x-meshd-caller"
"""Tells an application the SPIFFE ID of its caller."""
EXTERNAL_ADDRESS_HEADER: Final = "x-envoy-external-address"
"""Tells an application the address of a gateway's client."""
RESERVED_SPELLINGS: Final = "x-(?:meshd-caller|envoy-external-address|forwarded-client-cert)".replace("-", "[^a-z0-9]")
"""The names that servers read as a header in which a proxy identifies a client. PHP, for example, also replaces dots."""
OTHER_SPELLINGS: Final = (
    "x(?:[^a-z0-9-](?:forwarded|envoy|meshd)[^a-z0-9]|-(?:forwarded|envoy|meshd)(?:-.*)?[^a-z0-9-]).*"
)
"""The headers of proxies with another separator than ``-``. No proxy sends these, so all proxies remove them."""

MESH_HTTP_ALPN: Final = ("istio-http/1.0", "istio-http/1.1", "istio-h2")
MESH_TCP_ALPN: Final = ("istio", "istio-peer-exchange")
MESH_ALPN: Final = (*MESH_TCP_ALPN, *MESH_HTTP_ALPN)
"""The ALPN names by which a PERMISSIVE server distinguishes TLS of the mesh from TLS of the application."""
H2_OFFER: Final = ("istio-h2", "istio", "h2")
HTTP1_OFFER: Final = ("istio-http/1.1", "istio", "http/1.1")
TCP_OFFER: Final = ("istio-peer-exchange", "istio")
"""The ALPN names that a client in the mesh offers for each protocol."""
REUSE_ALPN: Final = "meshd-tcp/2"
REUSE_OFFER: Final = (*TCP_OFFER, REUSE_ALPN)
"""For TCP with ``tcpConnectionReuse``. If the server selects meshd's name, both use ``net/reuse/framing.py``."""
REMOTE_ALPN: Final = "meshd-remote"
"""Added to an offer for TCP if the proxy's client is on another machine. The server's sidecar then does not take the
connection for a local one, even if this proxy runs on its machine. No server selects it."""
UNREAD_HTTP_OFFER: Final = ("istio-http/1.1", "istio")
"""For HTTP that a sidecar forwards as TCP. The server's policies for requests apply. It selects none of these names, and
so knows that no proxy has checked the headers."""
TUNNEL_ALPN: Final = "meshd-tunnel-1"
MARK_NAME: Final = "meshd-intercept-key"
"""The name of an intercept's mark in ``baggage``, in a link and in a cookie. Its ending makes all releases mask its value."""
CLEAR_VALUE: Final = "off"
"""A link with this in the place of the mark removes the cookie."""
PROOF_ALPN: Final = "meshd-proof"
"""Added to the offer of a gateway that only wants to see the server's certificate. No server selects it."""
INTERCEPT_SERIAL_TAG: Final = b"meshdI"
"""The first bytes in the serial number of an intercept's certificate. With fewer, a random number could have them."""
_SERIAL_END: Final = 40
"""The serial number follows only the headers and the version of a certificate (RFC 5280 section 4.1)."""
ANY_HTTP_ALPN: Final = "meshd-http"
ANY_HTTP_OFFER: Final = (*UNREAD_HTTP_OFFER, ANY_HTTP_ALPN)
"""For Envoy's clusters that use the protocol of their clients. The server selects the last name, which says that a
proxy has checked the headers. The first bytes show the HTTP version."""


def outbound_cluster(port: int, subset: str, host: str) -> str:
    """``outbound|9080|v1|reviews.default.svc.cluster.local``."""
    return f"outbound|{port}|{subset}|{host}"


def with_rollout(cluster: str, subset: str) -> str:
    """The cluster that stands for another one during a release. It keeps its own subset too."""
    name = parse_cluster_name(cluster)
    if name is None or not subset:
        return cluster
    both = f"{subset}_{name.subset}" if name.subset else subset
    return f"{name.direction}|{name.port}|{both}|{name.host}"


def rollout_subset(cluster: str) -> str:
    """The subset that ``with_rollout`` has added; "" for any other cluster."""
    return next((subset for subset in (STABLE_SUBSET, CANARY_SUBSET) if f"|{subset}" in cluster), "")


def without_rollout(cluster: str) -> str:
    """The reverse of ``with_rollout``. Other clusters stay."""
    subset = rollout_subset(cluster)
    return cluster.replace(f"|{subset}_", "|").replace(f"|{subset}|", "||") if subset else cluster


def stable_cluster(cluster: str) -> str:
    """The cluster of the stable version for that of a Rollout's new version; "" for any other cluster."""
    stable = cluster.replace(f"|{CANARY_SUBSET}", f"|{STABLE_SUBSET}")
    return "" if stable == cluster else stable


def inbound_cluster(port: int) -> str:
    """``inbound|9080||``: the cluster and route table of an application's port."""
    return f"inbound|{port}||"


def server_name(port: int, subset: str, host: str) -> str:
    """The SNI of mesh mTLS: ``outbound_.9080_.v1_.reviews.default.svc.cluster.local``."""
    return f"outbound_.{port}_.{subset}_.{host}"


def virtual_host(host: str, port: int) -> str:
    """``reviews.default.svc.cluster.local:9080``, in lower case for the comparison with the hosts of requests."""
    return f"{host.lower()}:{port}"


def listener(address: str, port: int) -> str:
    """``0.0.0.0_9080``; no address means all addresses."""
    return f"{address or '0.0.0.0'}_{port}"  # noqa: S104 - a name


def service_listener(host: str, port: int) -> str:
    """``reviews.default.svc.cluster.local:9080``: the listener of a service's port. Istio has none."""
    return f"{host}:{port}"


def policy(namespace: str, name: str) -> str:
    """``ns[default]-policy[reviews]``, as in response code details."""
    return f"ns[{namespace}]-policy[{name}]"


class ClusterName(NamedTuple):
    """The parts of a name."""

    direction: str
    """``outbound`` or ``inbound``."""
    port: str
    subset: str
    host: str
    """The service; "" for the application of an inbound cluster."""


def parse_cluster_name(name: str) -> ClusterName | None:
    """The parts of a cluster's name or of its server name (``outbound_.9080_.v2_.reviews.default.svc.cluster.local``).

    None for a name in another form, such as ``PassthroughCluster``.
    """
    parts = (name.replace("_.", "|") if name.startswith("outbound_.") else name).split("|")
    return ClusterName(*parts) if len(parts) == 4 else None


def cluster_text(name: str) -> str:
    """``outbound|9080|v2|reviews.default.svc.cluster.local`` in a readable form."""
    parts = parse_cluster_name(name)
    if parts is None:
        return SPECIAL.get(name, name)
    if parts.direction == "inbound":
        # With ``--upstream auto``, port 80 stands for whichever port the application has.
        return "the application" if parts.port == "80" else f"the application at port {parts.port}"
    return f"{parts.host} port {parts.port}{f', subset {parts.subset}' if parts.subset else ''}"


def is_editable_header(name: str) -> bool:
    """Request line and host are not normal headers: Envoy rejects changes of them."""
    return not name.startswith(":") and name.lower() != "host"


# The ports of ``--bind``, in both data planes.

BIND_PREFIX: Final = "bind_"
"""The names of the listeners for ``--bind SERVICE:PORT=ADDRESS`` are ``bind_SERVICE_PORT``."""
LOCAL_SUFFIXES: Final = (".localhost", ".internal", ".cluster.local")
"""Public DNS has no such names, and none without a dot."""
FOREIGN_ORIGIN: Final = (
    "a bound port refuses requests from the pages of other sites: "
    "remove the Origin header, or let your proxy set X-Forwarded-For"
)


def foreign_host_reason(service: str) -> str:
    """Why a request with the Host of another site is refused."""
    return f"a bound port refuses the Host of another site: call it at 127.0.0.1, localhost or {service}"


def bound_host(listener: str) -> str:
    """The service of a listener for ``--bind``; "" for other listeners."""
    return listener.removeprefix(BIND_PREFIX).rpartition("_")[0] if listener.startswith(BIND_PREFIX) else ""


def is_intercept_certificate(der: bytes) -> bool:
    """Whether a verified certificate of the mesh was issued for a ``meshd intercept``."""
    return INTERCEPT_SERIAL_TAG in der[:_SERIAL_END]
