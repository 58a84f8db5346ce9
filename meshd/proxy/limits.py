"""The limits of the data plane, and the state of an engine.

Settings of a cluster or a listener override these limits. The limits of heads, bodies and streams are in
``net/http/limits.py``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import attrs

from meshd.request.filter_state import OneProcess, Processes
from meshd.units import KIB, MIB, SECONDS


@attrs.frozen
class ProxyLimits:
    """The limits of the process. Each one is an option of the commands that start a proxy."""

    connections: int = 20_000
    """Connections from clients, for the whole proxy. At this number, the proxy closes idle connections. If there are
    none, new clients wait (``connection_wait``). The proxy lowers the number if the hard limit of open files is too low
    for it."""
    connections_per_listener: int = 10_000
    """Connections from clients at one listener. At this number, the proxy does the same as for ``connections``."""
    connection_wait: float = 1 * SECONDS
    """How long new clients wait until another connection ends, if a limit for connections is reached. If none ends in
    this time, the proxy refuses new connections until one ends (Envoy refuses immediately; nginx lets clients wait
    without a limit)."""
    connections_per_source: int = 10_000
    """Connections from one client address (for IPv6: from one /64 network, which one client usually owns). The proxy
    closes further ones immediately. The default is half of all, so that a single client cannot use all of them (Envoy
    and nginx: no limit). 0: no limit."""
    connection_age: float = 0.0
    """Maximum age of an HTTP connection from a client. The connection then ends after its current request. The age
    varies randomly by 10 %, so that clients do not all reconnect at once. 0: no limit, as for Envoy's
    max_connection_duration."""
    memory: int = 0
    """Maximum resident memory of the process in bytes, including the processes of its threaded filters. Near this
    limit, the proxy first ends requests whose receivers do not read. It then refuses requests to the destinations that
    use the most memory (503, flag OM). With 0, the limit is 90 % of that of the container or systemd unit (its cgroup),
    if that has one."""
    h2_window_budget: int = 32 * MIB
    """Bytes by which the HTTP/2 streams of one proxy or worker may enlarge their windows together. A window grows up to 16 MiB
    if the sender is at least 5 ms away and the receiver keeps up, and shrinks when the receiver gets slower. No window
    grows while ``memory`` is low. The default allows 320 MB/s at a round trip of 100 ms. 0: no window grows."""
    sniff_timeout: float = 15 * SECONDS
    """Maximum time to wait for the first bytes of a client, if they select the filter chain (Envoy's
    listener_filters_timeout). A sidecar waits longer while the server keeps a silent connection open."""
    server_first_timeout: float = 0.75 * SECONDS
    """Maximum time to wait for a TLS handshake at an inbound port that also accepts plain TCP. If the server sends
    first, a client without a sidecar waits this long on its first connection. A handshake that begins later fails there,
    so the default allows for two lost packets."""
    max_proxy_header: int = 4 * KIB
    """Bytes of a PROXY protocol header. Its addresses need 52 at most, and clouds add a few dozen. The header must
    arrive within ``sniff_timeout``."""
    handshake_timeout: float = 10 * SECONDS
    """Maximum time for the TLS handshake of a client (Envoy: transport_socket_connect_timeout, off; nginx 60 s)."""
    body_timeout: float = 0.0
    """Maximum time to wait for more data of a request body; then the response is 408. It does not apply to gRPC, tunnels
    and HTTP/2 bodies without a length, because their end is unknown. Gateways use 60 s (nginx client_body_timeout).
    0: no limit, as Envoy."""
    body_rate: int = 240
    """Minimum bytes per second of a request body during ``body_timeout`` (as Kestrel's MinRequestBodyDataRate)."""
    replay_bytes: int = 1 * MIB
    """Bytes of a request body that the proxy keeps for a retry (Envoy's per_connection_buffer_limit_bytes)."""
    endpoint_wait: float = 0.0
    """How long requests and new TCP connections wait after the last instance of their service has left or has become
    unreachable. After this time, they fail at once until the service is back. Labelled Docker containers and their
    gateway use 15 s (Caddy's lb_try_duration is also off by default). It has no effect with --envoy.
    0: no wait."""
    waiting_calls: int = 1024
    """Requests and TCP connections of one process that wait during ``endpoint_wait``. Further ones fail at once
    (Envoy's default for pending requests)."""
    dns_refresh: float = 60 * SECONDS
    """Time between two DNS queries for a name when the DNS server sends no TTL (Istio's dnsRefreshRate)."""
    dns_retry: float = 2 * SECONDS
    """Time until the next DNS query after a failed one. It doubles with each failure up to ``dns_refresh``."""
    destinations: int = 1024
    """Maximum number of different addresses outside the mesh to which the proxy has connections at the same time. If
    one caller uses all of them for one port, other callers and ports can still use a reserve of one eighth of this
    number."""
    drain_timeout: float = 30 * SECONDS
    """Time in which current requests can finish when the proxy stops or a listener is removed. Then the proxy aborts
    them. Set it with the flag --drain-timeout, without --limit. Otherwise MeshConfig's terminationDrainDuration (stop)
    and drainDuration (hot restart, removed listener) apply."""
    drain_grace: float = 0.0
    """How long a draining proxy still accepts connections while it already reports "not ready". In Kubernetes,
    gateways and non-native sidecars get terminationDrainDuration, or 5 s."""
    tcp_half_close_timeout: float = 60 * SECONDS
    """Maximum time without data in one direction of a TCP connection after the other direction has ended."""
    relay_pipes: int = 64
    """Pipes through which the kernel transfers bytes between two connections without TLS, without a copy (Linux). A fast
    transfer uses one pipe (two file descriptors) while its receiver is slower. Further transfers are copied, which
    needs 2.5 times the CPU time. Linux allows a user to fill 64 pipes (pipe-user-pages-soft). 0: copy
    everything."""
    tunnels: int = 1000
    """Tunnels that a gateway with --tunnels takes. One identity gets eight ninths of them. An idle tunnel needs five
    sockets."""
    tunnel_connections: int = 4096
    """Connections that a gateway with --tunnels relays, in both directions. One caller or one tunnel gets eight ninths
    of them, and callers outside the mesh get three quarters together. A connection holds at most 128 KiB, while its
    receivers do not read. The gateway lowers the number to a quarter of its open files."""
    recorded: int = 1 * MIB
    """Bytes for the last requests and connections that each process remembers for `meshd tap` and `meshd why`. One
    record needs 0.9 KiB plus its headers, so about 750 fit, and never more than 1,150. Up to half of the space is
    reserved for failures. At more than about 300 records a second, some are left out. Bodies are never recorded. 0:
    no records.
    """
    connect: bool = True
    """Whether clients of a sidecar's outbound port may open tunnels with CONNECT, as programs with ``HTTPS_PROXY`` do.
    They reach the same destinations as captured connections. Gateways never accept CONNECT."""
    refuse_misdirected: bool = True
    """Whether a gateway responds with 421 to requests whose host belongs to a different server than their TLS connection
    (RFC 9110 section 15.5.20; Envoy accepts such requests)."""


@attrs.frozen
class DnsLimits:
    """The limits of a sidecar's DNS proxy (``--dns``)."""

    dns_questions: int = 512
    """Forwarded DNS queries at the same time. Further ones get an error immediately."""
    dns_connections: int = 64
    """Open TCP connections of DNS clients. At this number, the proxy closes one of them for each new one."""
    dns_timeout: float = 5 * SECONDS
    """Maximum time for a response of the machine's DNS servers (Istio's value)."""
    dns_idle: float = 10 * SECONDS
    """Maximum time until the next query on a TCP connection."""


class OtherWorkers(Processes, Protocol):
    """The load of other processes. Limits apply to the whole proxy, so each process adds these numbers."""

    def connections(self, listener: str) -> int:
        """The number of open connections of other processes at a listener; with "", at all listeners."""
        ...

    def usage(self, cluster: str, threshold: str) -> int:
        """How much the other processes use of a circuit breaker, such as ``max_requests``."""
        ...


class NoOtherWorkers(OneProcess):
    """``OtherWorkers`` for a proxy with a single process."""

    def connections(self, listener: str) -> int:  # noqa: ARG002
        return 0

    def usage(self, cluster: str, threshold: str) -> int:  # noqa: ARG002
        return 0


@attrs.frozen(eq=False)
class Memory:
    """``used`` returns the resident bytes; ``shrink`` returns free memory to the system. Both are fast."""

    used: Callable[[], int]
    shrink: Callable[[], None]


@attrs.frozen
class Readiness:
    """Whether the proxy can accept traffic. True when there is no ``reason`` against it."""

    reason: str = ""

    def __bool__(self) -> bool:
        return not self.reason
