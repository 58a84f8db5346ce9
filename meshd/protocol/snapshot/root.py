"""The snapshot, which is the compiled configuration of one proxy, with its settings for metrics, access logs and probes. Pure.

A proxy is the client of the requests that it sends out, and the server of those that it receives. Gateways are always
clients.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Final

import attrs

from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup, Peer
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.listener import HttpOverrides, Listener
from meshd.protocol.snapshot.matches import WORKLOAD, single_secrets
from meshd.protocol.snapshot.route import RouteTable
from meshd.protocol.snapshot.tunnels import Tunnels

if TYPE_CHECKING:
    from meshd.protocol.snapshot.envoy import EnvoyPatches

    # Only proxies with Mixer rules import these classes.
    from meshd.protocol.snapshot.mixer_reports import MixerReports


@attrs.frozen
class Tag:
    """A changed label of a metric."""

    name: str
    value: str = ""
    """A CEL expression; "" removes the label."""


@attrs.frozen
class MetricChange:
    """Changes of one of Istio's metrics."""

    metric: str
    """The name in Prometheus: ``istio_requests_total``."""
    disabled: bool = False
    tags: tuple[Tag, ...] = ()


@attrs.frozen
class Measures:
    """The metrics of one side: the default ones with these changes."""

    disabled: bool = False
    """Disable all metrics."""
    changes: tuple[MetricChange, ...] = ()


@attrs.frozen
class BothMeasures:
    """The metrics of both sides."""

    client: Measures = Measures()
    server: Measures = Measures()


@attrs.frozen
class ServedPort:
    """A port of the workload, with the service through which callers reach it."""

    cluster: str
    """The inbound cluster of the port."""
    service: str
    """The host of the service."""
    name: str
    namespace: str


class LogForm(StrEnum):
    """The protocol of an access log collector; all of them use gRPC."""

    OTLP = "otlp"
    ENVOY_HTTP = "envoy-http"
    """``envoy.service.accesslog.v3``, with entries for requests."""
    ENVOY_TCP = "envoy-tcp"
    """The same, with entries for TCP connections."""


@attrs.frozen(cache_hash=True)
class LogCollector:
    """A service that collects access logs."""

    provider: str
    """The name of the provider in MeshConfig."""
    form: LogForm
    log_name: str
    cluster: str = ""
    host: str = ""
    """The host in the requests to the service."""
    node: str = ""
    """The ID of the proxy in Istio's form: ``sidecar~10.0.0.1~web-1.default~default.svc.cluster.local``."""
    labels: tuple[tuple[str, str], ...] = ()
    """For OTLP: names of attributes with their formats."""
    request_headers: tuple[str, ...] = ()
    response_headers: tuple[str, ...] = ()
    response_trailers: tuple[str, ...] = ()
    states: tuple[str, ...] = ()
    """The parts of Envoy's filter state to send: ``upstream_peer`` and ``downstream_peer`` are supported."""
    own_ports: tuple[int, ...] = ()
    """The ports on which the workload itself is this service. Requests to them are not logged there."""


@attrs.frozen
class LogTarget:
    """The log lines of some requests for one target."""

    path: str = ""
    """A file; "" for the proxy's own access log."""
    encoding: str = ""
    """``TEXT`` or ``JSON``; "" for the format of ``Telemetry.access_log``. The next two fields then have no effect."""
    layout: str = ""
    """The format; "" for Istio's default."""
    omit_empty: bool = False
    """Leave out unknown values instead of writing ``-`` or ``null``."""
    condition: str = ""
    """A CEL expression; requests for which it is not true are not logged."""
    collector: LogCollector | None = None
    """Send the entries to this service instead. Of the other fields, only ``layout`` and ``condition`` then have an
    effect."""
    chains: tuple[tuple[str, str], ...] = ()
    """Only log these filter chains, each with the name of its listener and its ``kind``; () for all."""


@attrs.frozen
class BothAccessLogs:
    """The access logs of both sides."""

    client: tuple[LogTarget, ...] = ()
    server: tuple[LogTarget, ...] = ()


@attrs.frozen
class AccessLog:
    """The target and the format of the access log; ``format`` "" is Istio's default."""

    enabled: bool = True
    encoding: str = "TEXT"
    format: str = ""
    layout: str = ""
    """Replaces ``format``, which only saved snapshots of format 1 have."""


@attrs.frozen
class Telemetry:
    """The settings for metrics, logs and traces, and the identity of the workload in them."""

    node: Peer = Peer()
    """The workload of this proxy."""
    access_log: AccessLog = AccessLog()
    metrics: bool = True
    mixer: MixerReports | None = None
    """The reports for Mixer rules of Istio 1.4."""
    measures: BothMeasures | None = None
    """The changed metrics; None for Istio's default metrics."""
    access_logs: BothAccessLogs | None = None
    """The access logs of Telemetry resources; None if only ``access_log`` applies."""
    served: tuple[ServedPort, ...] = ()
    """The services through which callers reach the ports of the workload."""
    node_id: str = ""
    """Istio's name for the proxy, if it sends spans."""


FILE_CERTIFICATE: Final = "file-cert:"
FILE_ROOT: Final = "file-root:"
FILE_LISTS: Final = "file-crl:"
"""The beginnings of the names of secrets in files on the proxy's machine: ``file-cert:CERTIFICATE~KEY``, ``file-root:PATH``
and ``file-crl:PATH``."""
ACME_CERTIFICATE: Final = "acme:"
ACME_CHALLENGE: Final = "acme:challenge:"
"""The beginnings of the names of certificates that meshd orders itself, ``acme:HOST``, and of those that prove to the
authority that a gateway has a host, ``acme:challenge:HOST``."""


def certificate_files(certificate: str, key: str) -> str:
    """The name of the secret for a certificate and its key in files on the proxy's machine."""
    return f"{FILE_CERTIFICATE}{certificate}~{key}"


def root_file(path: str) -> str:
    """The name of the secret for root certificates in a file on the proxy's machine."""
    return f"{FILE_ROOT}{path}"


def revocation_list_file(path: str) -> str:
    """The name of the secret for revocation lists in a file on the proxy's machine."""
    return f"{FILE_LISTS}{path}"


@attrs.frozen
class SecretRef:
    """A secret by its name and version; the snapshot never has its content."""

    name: str
    version: str


@attrs.frozen
class Intercept:
    """A running ``meshd intercept``, see ``proxy/http/intercepts.py``."""

    namespace: str
    operator: str
    digest: str
    """The hash of its mark."""
    diverted: tuple[str, ...] = ()
    """In the sidecars of its service: the inbound clusters whose marked requests go to ``cluster`` instead."""
    cluster: str = ""
    callers: tuple[str, ...] = ()
    """In the developer's sidecar: the identities of the service, without the trust domain."""
    paths: tuple[str, ...] = ()
    """It also gets the requests below these paths that have no mark."""
    service: str = ""
    port: int = 0
    """With ``paths``: the host and the port by which callers recognize these requests. 0 stands for all ports."""


@attrs.frozen
class ProcessSettings:
    """Settings for the whole proxy. A flag replaces those of ProxyConfig. None means that the mesh has no value."""

    termination_drain: float | None = None
    """Seconds for running exchanges when the proxy stops."""
    drain: float | None = None
    """The same when a listener, a filter chain or the process is replaced."""
    limits: HttpOverrides | None = None
    reuses_tcp: bool = False
    """MeshConfig's ``tcpConnectionReuse``."""
    unready_reason: str = ""
    """Why the readiness probe of its pod must fail, although the proxy works. No flag replaces this."""
    envoy_differences: tuple[Difference, ...] = ()
    """What the compiler has left out or refused, because the proxy runs Envoy."""
    variables: tuple[tuple[str, str], ...] = ()
    """Those of ``proxyMetadata`` for its flags (``variables.py``). Others than live ones have no value: it may be secret."""
    intercepts: tuple[Intercept, ...] = ()
    """Those of the whole mesh. A developer's sidecar gets those of its namespace."""
    denied_hosts: tuple[tuple[str, str], ...] = ()
    """The hosts to which EgressPolicies allow no connection of a sidecar, at any port, each with the reason."""

    def denial_of(self, host: str) -> str:
        """The reason in ``denied_hosts`` for any spelling of a host; "" if it has none."""
        return dict(self.denied_hosts).get(host.lower().removesuffix("."), "")


@attrs.frozen
class Probe:
    """The health check of a sidecar for its application. Durations are in seconds."""

    way: str = "tcp"
    """``http``, ``https``, ``tcp``, ``grpc`` or ``exec``. It decides which of the next six fields apply."""
    host: str = ""
    """"" for the address of the application."""
    port: int = 0
    path: str = "/"
    headers: tuple[tuple[str, str], ...] = ()
    service: str = ""
    """The service name in the request to the gRPC health service."""
    command: tuple[str, ...] = ()
    initial_delay: float = 0.0
    timeout: float = 1.0
    period: float = 10.0
    successes: int = 1
    """The number of consecutive successes after which an unhealthy application is healthy again."""
    failures: int = 3
    """The number of consecutive failures after which a healthy application is unhealthy."""


@attrs.frozen
class Snapshot:
    """The complete configuration of one proxy.

    ``version`` is the digest of the manifest (``protocol/snapshot/decoder.py``), so equal content has the same version. The
    collections are sorted by name; only routes keep the order in which they match.
    """

    version: str = ""
    listeners: tuple[Listener, ...] = ()
    route_tables: tuple[RouteTable, ...] = ()
    clusters: tuple[Cluster, ...] = ()
    endpoints: tuple[EndpointGroup, ...] = ()
    telemetry: Telemetry = Telemetry()
    secrets: tuple[SecretRef, ...] = ()
    trust_domain: str = "cluster.local"
    probe: Probe | None = None
    """Without a probe, the application counts as healthy."""
    concurrency: int = 0
    """The number of workers if the proxy takes it from the configuration; 0 for one worker per available processor."""
    process: ProcessSettings | None = None
    on_demand: tuple[tuple[str, tuple[str, ...]], ...] = attrs.field(default=(), metadata={"key": "packs"})
    """The services that a sidecar in a large mesh compiles at their first call. These are numbered lists of the files
    that contain them (``packs.py``). The other collections then have only the rest."""
    envoy: EnvoyPatches | None = None
    """Only a proxy that runs Envoy gets the patches. Others get their translations, or refusals."""
    tunnels: Tunnels | None = None
    """Only for a sidecar with a tunnel, and for a gateway that takes tunnels."""

    def drain_timeout(self, default: float, *, stopping: bool) -> float:
        """Seconds for running exchanges, when the proxy stops or when a listener or the process is replaced."""
        process = self.process or ProcessSettings()
        configured = process.termination_drain if stopping else process.drain
        return default if configured is None else configured

    @property
    def reuses_tcp(self) -> bool:
        """Whether a mutual TLS connection may carry several TCP connections, one after the other."""
        return self.process is not None and self.process.reuses_tcp

    @property
    def served_certificates(self) -> tuple[str, ...]:
        """The names of the certificates that the listeners serve to clients, except that of the workload."""
        chains = (chain.tls for listener in self.listeners for chain in listener.every_chain)
        names = {name for tls in chains if tls is not None for name in (tls.certificate, *tls.certificates)}
        return tuple(sorted({single for name in names for single in single_secrets(name)} - {WORKLOAD}))
