"""Services from Kubernetes Services and ServiceEntries, with their ports and session persistence. Pure.

A ``Service`` comes from a Kubernetes Service or from one host of a ServiceEntry. Its endpoints are separate
(``workloads.py``), because they change often and most parts of the compiler do not need them.

Several declarations of one host in a namespace, such as two ServiceEntries, become one service with the ports of all.
Each port has only the addresses of the declarations that contain it. Clients that see fewer of them, because of
``exportTo``, use another service. Source: Istio's ``SidecarScope.appendSidecarServices``, which merges ports, and
``buildSidecarOutboundListeners``, which creates listeners for each declaration.

Source for session persistence: Istio's ``pilot/pkg/networking/util/util.go``
(``MaybeBuildStatefulSessionFilterConfig``) and the Gateway API's GEP-1619. Istio only reads the labels if
``PILOT_ENABLE_PERSISTENT_SESSION_FILTER`` is set; meshd always does.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from functools import cached_property
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.gateway_api.references import (
    CookieConfig,
    CookieLifetimeType,
    SessionPersistence,
    SessionPersistenceType,
)
from meshd.config.kinds.kubernetes import Service as KubernetesService
from meshd.config.kinds.kubernetes import ServicePort as KubernetesPort
from meshd.config.kinds.networking.entries import Location, Resolution, ServiceEntry
from meshd.config.model.discovery.localities import TrafficDistribution, traffic_distribution
from meshd.config.model.discovery.split import Split
from meshd.config.model.hosts import is_visible, namespace_of, service_host
from meshd.config.yaml.document import Document
from meshd.protocol.messages.long_polls import LONG_POLLS, long_poll_paths
from meshd.protocol.snapshot.route import Session

SESSION_COOKIE_LABEL: Final = "istio.io/persistent-session"
"""Label of a service: the name of the cookie. (Istio reads a path after a colon, but labels cannot contain colons.)"""
SESSION_HEADER_LABEL: Final = "istio.io/persistent-session-header"
STICKY_LABEL: Final = "meshd.dev/sticky"
"""Label of a service, or of the containers of a generated one: sessions that also work without cookies."""

TOKEN: Final = re.compile(r"[A-Za-z0-9!#$%&'*+\-.^_`|~]{1,256}")
"""The valid names of cookies and headers."""


def is_sticky(labels: Mapping[str, str]) -> bool:
    """Whether ``STICKY_LABEL`` asks for sticky sessions."""
    return labels.get(STICKY_LABEL, "false").lower() not in {"false", "no", "off", "0"}


def session_from_labels(document: Document) -> Session | None:
    """The session settings from the labels of a service."""
    labels = document.labels
    if is_sticky(labels):
        # Several services can share a host.
        digest = hashlib.sha256(f"{document.namespace}/{document.name}".encode()).hexdigest()[:8]
        return Session(cookie=f"meshd-sticky-{digest}", guarded=True, by_visitor=True)
    cookie, header = labels.get(SESSION_COOKIE_LABEL, ""), labels.get(SESSION_HEADER_LABEL, "")
    if not TOKEN.fullmatch(cookie or header):
        return None
    return Session(cookie=cookie) if cookie else Session(header=header.lower())


def with_session_name(session: SessionPersistence, route: str, rule: int) -> SessionPersistence:
    """The same with a name.

    If a rule sets none, its generated name is the same at all proxies, and different from those of other rules.
    """
    if session.sessionName:
        return session
    digest = hashlib.sha256(f"{route} {rule}".encode()).hexdigest()[:10]
    return attrs.evolve(session, sessionName=f"session-{digest}")


def session_from_rule(session: SessionPersistence) -> Session:
    """The session settings of a rule of the Gateway API, after ``with_session_name``."""
    name, lifetime = session.sessionName or "", session.absoluteTimeout or 0.0
    if session.type is SessionPersistenceType.HEADER:
        return Session(header=(session.header.name if session.header is not None else name).lower(), lifetime=lifetime)
    cookie = session.cookie or session.cookieConfig or CookieConfig()
    return Session(
        cookie=cookie.name or name,
        path=cookie.path or "/",
        lifetime=lifetime,
        permanent=cookie.lifetimeType is CookieLifetimeType.PERMANENT,
        guarded=True,
    )


# The services of the mesh, with their ports and protocols.

EXPORT_TO = "networking.istio.io/exportTo"
"""Annotation of a Service: the namespaces that see it, separated by commas."""

CONNECT_STRATEGY = "istio.io/connect-strategy"
RACE_STRATEGY = "RACE_FIRST_TCP_CONNECT"
"""The value for ServiceEntries whose addresses belong to one host; the proxy connects to the first one that responds."""

NO_PORT_TRANSLATION = "experimental.istio.io/disable-gateway-port-translation"
"""Label of a Service: the ports of Gateways are the ports of its workloads, not its own ports."""

ADDED_PORT: Final = "meshd.dev/added-port"
"""Annotation of a generated service: meshd has added ``HTTP_PORT``, which reaches the instances of all other ports."""
HTTP_PORT: Final = 80

HEADLESS = "None"

NO_ADDRESS: Final = ""
"""The address for the ports of a service that has none."""

SERVER_FIRST_PORTS: Final = frozenset({25, 53, 3306, 27017})
"""Ports on which the server usually sends first, so that protocol detection would wait for ever (Istio)."""


class Protocol(StrEnum):
    """The protocol of a service's port."""

    HTTP = "HTTP"
    HTTP2 = "HTTP2"
    GRPC = "GRPC"
    GRPC_WEB = "GRPC-WEB"
    HTTPS = "HTTPS"
    TLS = "TLS"
    TCP = "TCP"
    AUTO = "AUTO"
    """Not declared: the proxy detects the protocol of each connection."""

    @property
    def may_be_http(self) -> bool:
        """Whether it is HTTP, or is detected for each connection."""
        return self.http or self is Protocol.AUTO

    @property
    def http(self) -> bool:
        """Whether it is HTTP that a proxy can read."""
        return self in {Protocol.HTTP, Protocol.HTTP2, Protocol.GRPC, Protocol.GRPC_WEB}

    @property
    def http2(self) -> bool:
        """Whether the proxy uses HTTP/2 for it to the server."""
        return self in {Protocol.HTTP2, Protocol.GRPC, Protocol.GRPC_WEB}

    @property
    def grpc(self) -> bool:
        """Whether it is a form of gRPC."""
        return self in {Protocol.GRPC, Protocol.GRPC_WEB}

    @property
    def tls(self) -> bool:
        """Whether it is TLS of the application itself."""
        return self in {Protocol.HTTPS, Protocol.TLS}


_PROTOCOLS_BY_NAME: Final = {
    **{each.lower(): each for each in Protocol if each is not Protocol.AUTO},
    # Istio reads these three protocols only if this is enabled; otherwise it forwards the bytes.
    **dict.fromkeys(("mongo", "redis", "mysql"), Protocol.TCP),
}
ANY_HTTP: Final = "meshd.dev/http"
"""The ``appProtocol`` of an HTTP port if the application does not declare the version."""
HTTP_OR_TCP: Final = "meshd.dev/http-or-tcp"
"""The ``appProtocol`` of a port with protocol detection whose HTTP requests get the caller's identity."""
_BY_APP_PROTOCOL: Final = {
    HTTP_OR_TCP: Protocol.AUTO,
    ANY_HTTP: Protocol.HTTP,
    "kubernetes.io/h2c": Protocol.HTTP2,
    "kubernetes.io/ws": Protocol.HTTP,
    "kubernetes.io/wss": Protocol.HTTPS,
}


def protocol_of(number: int, name: str, declared: str = "") -> Protocol:
    """The protocol of a port: from ``appProtocol``, else from its name, else it is detected.

    In both, only the part before the first ``-`` counts, so ``http-admin`` is HTTP. Istio's own kinds have the field
    ``protocol`` instead, and there the name does not count: pass none.
    """
    word = (declared or name).lower()
    if declared and word in _BY_APP_PROTOCOL:
        return _BY_APP_PROTOCOL[word]
    if word.startswith("grpc-web"):
        return Protocol.GRPC_WEB
    unknown = Protocol.TCP if number in SERVER_FIRST_PORTS else Protocol.AUTO
    return _PROTOCOLS_BY_NAME.get(word.partition("-")[0], unknown)


def _server_first_protocol(name: str, declared: str = "") -> str:
    word = (declared or name).lower().partition("-")[0]
    return word if word in {"mongo", "mysql"} else ""


@attrs.frozen
class Port:
    """A port of a service. ``target`` is the port of the workload: a number, or a name."""

    number: int
    name: str
    protocol: Protocol
    target: int | str
    server_first: str = ""
    """``mongo``, ``mysql`` or "". If its address also had a port with another protocol, the proxy would have
    to detect the protocol, which these do not support."""
    any_version: bool = False
    """Whether it is HTTP without a declared version (``ANY_HTTP``)."""
    sets_caller: bool = False
    """Whether it is ``HTTP_OR_TCP``."""

    @property
    def http2(self) -> bool:
        """Whether the proxy uses HTTP/2 to the servers. For a port with protocol detection, its name may declare this."""
        return self.protocol.http2 or (self.protocol is Protocol.AUTO and protocol_of(0, self.name).http2)

    @property
    def target_number(self) -> int:
        """The target port, or the port itself if the target is a name."""
        return self.target if isinstance(self.target, int) else self.number


class Source(StrEnum):
    """How the proxy gets the endpoints of a service."""

    WORKLOADS = "workloads"
    """From the addresses of workloads."""
    DNS = "dns"
    """From DNS."""
    CLIENT = "client"
    """The original destination of the client's connection."""


@attrs.frozen(cache_hash=True)
class Service:
    """One host to which requests can be sent, without its endpoints."""

    host: str
    name: str
    namespace: str
    ports: tuple[Port, ...]
    addresses: tuple[str, ...] = ()
    """Virtual IP addresses and CIDRs."""
    source: Source = Source.WORKLOADS
    external: bool = False
    export_to: tuple[str, ...] = ()
    subject_alt_names: tuple[str, ...] = ()
    headless: bool = False
    """Whether it is a Kubernetes Service without an address; clients connect to the addresses of its workloads."""
    alias: str = ""
    """The target host of an ExternalName."""
    selector: tuple[tuple[str, str], ...] = ()
    """The labels that select its workloads; () if it selects none."""
    registry: bool = True
    """Whether it is a Kubernetes Service, which has priority over a ServiceEntry with the same host."""
    age_key: tuple[str, str, str] = ("~", "", "")
    """Its creation time, its name (for a ServiceEntry, the host) and its namespace. In a conflict, the first one counts."""
    translates_ports: bool = True
    """Whether a gateway behind it listens on the target ports instead of the ports of the Gateway."""
    distribution: TrafficDistribution = TrafficDistribution.ANY
    """The endpoints that its callers prefer."""
    same_node: bool = False
    """Whether callers use only endpoints on their own node (``internalTrafficPolicy: Local``)."""
    client_affinity: bool = False
    """Whether each client address keeps its endpoint (``sessionAffinity: ClientIP``)."""
    logical: bool = False
    """Whether each connection uses the next address of a name. The addresses are not separate endpoints."""
    dynamic: bool = False
    """Whether the proxy resolves the host of each request."""
    session: Session | None = None
    """The settings for session persistence."""
    cluster_addresses: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """Its addresses in each cluster that has it, if this is not only the control plane's cluster."""
    port_addresses: tuple[tuple[int, tuple[str, ...]], ...] = ()
    """The addresses of each port; () if all ports have all addresses."""
    entry_hosts: tuple[str, ...] = ()
    """All hosts of its ServiceEntry, if there are several."""
    split: Split | None = None
    """How a Rollout divides its traffic."""
    has_added_port: bool = False
    """Whether it has the annotation ``ADDED_PORT``."""
    long_polls: tuple[str, ...] = ()
    """The paths in its annotation ``LONG_POLLS``."""

    def addresses_in(self, cluster: str) -> tuple[str, ...]:
        """The addresses that a cluster has assigned."""
        if not self.cluster_addresses:
            return () if cluster else self.addresses
        return next((addresses for name, addresses in self.cluster_addresses if name == cluster), ())

    def addresses_at(self, port: int) -> tuple[str, ...]:
        """The addresses of a port; "" means any address."""
        default = self.addresses or (NO_ADDRESS,)
        return self._addresses_by_port.get(port, default) if self.port_addresses else default

    def port(self, number: int) -> Port | None:
        """The port of this number."""
        if len(self.ports) == 1:
            # An index for each service of a large mesh would only need memory.
            return self.ports[0] if self.ports[0].number == number else None
        return self._ports_by_number.get(number)

    @cached_property
    def _ports_by_number(self) -> dict[int, Port]:
        return {port.number: port for port in reversed(self.ports)}

    @cached_property
    def _addresses_by_port(self) -> dict[int, tuple[str, ...]]:
        return dict(self.port_addresses)

    @property
    def is_balanced(self) -> bool:
        """Whether proxies choose its endpoint. Otherwise the client or a DNS server does."""
        return not (self.source is Source.CLIENT or self.headless or self.alias or self.dynamic)

    @property
    def is_called_by_workload_address(self) -> bool:
        """Whether clients look up its workloads, and connect to their addresses."""
        return self.headless or (self.source is Source.CLIENT and not self.dynamic)

    @property
    def only_port(self) -> int:
        """The number of its only port, else 0."""
        return self.ports[0].number if len(self.ports) == 1 else 0

    @property
    def default_ports(self) -> tuple[int, ...]:
        """The argument of ``default_port`` for this service."""
        if self.has_added_port and self.port(HTTP_PORT):
            return (HTTP_PORT, *(port.number for port in self.ports))
        return (self.only_port,) if self.only_port else ()


def default_port(ports: Sequence[int], listener_port: int) -> int:
    """The port of a destination that names none: the listener's, unless the service has a better one.

    ``ports`` is empty if the service's author has declared several, because Istio then always uses the listener's.
    """
    return ports[0] if ports and listener_port not in ports else listener_port


def hidden_host_reason(services: Sequence[Service], viewer: str, default: tuple[str, ...] = ()) -> str:
    """Why a namespace cannot use an existing host, with the field that decides this; "" if it can, or without services.

    Args:
        services: The services with this host.
        viewer: The namespace of the caller.
        default: The mesh's ``defaultServiceExportTo``.
    """
    if not services or any(is_visible(each.export_to, each.namespace, viewer) for each in services):
        return ""
    owner = services[0]
    resource = f"Service {owner.namespace}/{owner.name}" if owner.registry else "its ServiceEntry"
    field = f"the annotation {EXPORT_TO} of {resource}" if owner.registry else f"exportTo of {resource}"
    if owner.export_to == default:
        field += " (or defaultServiceExportTo of the mesh)"
    return (
        f"{owner.host} exists in the namespace {owner.namespace}, but it is not visible in the namespace {viewer}: "
        f'{field} contains only "{", ".join(owner.export_to)}"; add "{viewer}"'
    )


def from_kubernetes(
    document: Document,
    export_to: tuple[str, ...] = (),
    namespace_annotations: Map[str, str] = Map(),
) -> Service:
    """The service for a Kubernetes Service. Proxies do not handle its UDP and SCTP ports.

    ``export_to`` and the annotations of its namespace (``namespace_annotations``) are the defaults.
    """
    spec: KubernetesService = document.resource
    alias = spec.type == "ExternalName"
    # Kubernetes applies the traffic policy and the affinity only to the address of a Service.
    has_address = not alias and spec.clusterIP != HEADLESS
    return Service(
        host=service_host(document.name, document.namespace),
        name=document.name,
        namespace=document.namespace,
        ports=tuple(_kubernetes_port(port) for port in spec.ports if port.protocol.upper() in {"", "TCP"}),
        addresses=_cluster_ips(spec),
        source=Source.DNS if alias else Source.WORKLOADS,
        external=alias,
        headless=spec.clusterIP == HEADLESS,
        alias=spec.externalName if alias else "",
        export_to=_export_to(document.annotations) or export_to,
        selector=() if alias else tuple(sorted(spec.selector.items())),
        age_key=document.age_key,
        translates_ports=NO_PORT_TRANSLATION not in document.labels,
        distribution=traffic_distribution(spec.trafficDistribution, document.annotations, namespace_annotations),
        same_node=spec.internalTrafficPolicy == "Local" and has_address,
        client_affinity=spec.sessionAffinity == "ClientIP" and has_address,
        session=session_from_labels(document),
        has_added_port=ADDED_PORT in document.annotations,
        long_polls=long_poll_paths(document.annotations.get(LONG_POLLS, "")),
        cluster_addresses=tuple((each.cluster, _cluster_ips(each.resource)) for each in (document, *document.elsewhere))
        if document.cluster or document.elsewhere
        else (),
    )


def _kubernetes_port(port: KubernetesPort) -> Port:
    protocol = protocol_of(port.port, port.name, port.appProtocol)
    target = port.targetPort or port.port
    server_first = _server_first_protocol(port.name, port.appProtocol)
    any_version, sets_caller = port.appProtocol == ANY_HTTP, port.appProtocol == HTTP_OR_TCP
    return Port(port.port, port.name, protocol, target, server_first, any_version, sets_caller)


def _cluster_ips(spec: KubernetesService) -> tuple[str, ...]:
    addresses = dict.fromkeys((spec.clusterIP, *spec.clusterIPs))
    return tuple(address for address in addresses if address and address != HEADLESS)


def _export_to(annotations: Map[str, str]) -> tuple[str, ...]:
    entries = (entry.strip() for entry in annotations.get(EXPORT_TO, "").split(","))
    return tuple(entry for entry in entries if entry)


def _address(written: str) -> str:
    """An address or a CIDR; a CIDR with only one address becomes this address."""
    host, slash, bits = written.partition("/")
    max_bits = "128" if ":" in host else "32"
    return host if slash and bits == max_bits else written


_SOURCES: Final = {
    Resolution.NONE: Source.CLIENT,
    Resolution.STATIC: Source.WORKLOADS,
    Resolution.DNS: Source.DNS,
    Resolution.DNS_ROUND_ROBIN: Source.DNS,
    Resolution.DYNAMIC_DNS: Source.CLIENT,
}


def from_service_entry(
    document: Document, export_to: tuple[str, ...] = (), namespace_annotations: Map[str, str] = Map()
) -> tuple[Service, ...]:
    """One service for each host of a ServiceEntry; ``export_to`` and ``namespace_annotations`` as in ``from_kubernetes``."""
    spec: ServiceEntry = document.resource
    races = document.annotations.get(CONNECT_STRATEGY, "").upper() == RACE_STRATEGY
    selector = tuple(sorted(spec.workloadSelector.labels.items())) if spec.workloadSelector else ()
    ports = tuple(
        Port(
            port.number,
            port.name,
            protocol_of(port.number, "", port.protocol),
            port.targetPort or port.number,
            _server_first_protocol("", port.protocol),
        )
        for port in spec.ports
        if port.protocol.upper() != "UDP"
    )
    return tuple(
        Service(
            host=host,
            name=host,
            namespace=document.namespace,
            ports=ports,
            addresses=tuple(_address(each) for each in spec.addresses),
            source=_SOURCES[spec.resolution],
            external=spec.location is Location.MESH_EXTERNAL,
            export_to=spec.exportTo or export_to,
            subject_alt_names=spec.subjectAltNames,
            selector=selector,
            registry=False,
            entry_hosts=spec.hosts if len(spec.hosts) > 1 else (),
            age_key=(document.age_key[0], host, document.namespace),
            translates_ports=NO_PORT_TRANSLATION not in document.labels,
            distribution=traffic_distribution("", document.annotations, namespace_annotations),
            logical=spec.resolution is Resolution.DNS_ROUND_ROBIN or (spec.resolution is Resolution.DNS and races),
            dynamic=spec.resolution is Resolution.DYNAMIC_DNS,
            session=session_from_labels(document),
            has_added_port=ADDED_PORT in document.annotations,
            long_polls=long_poll_paths(document.annotations.get(LONG_POLLS, "")),
        )
        for host in spec.hosts
    )


def precedence(service: Service) -> tuple[bool, tuple[str, str, str], str]:
    """A sort key: the service that represents a host first. That is the Kubernetes Service, else the oldest."""
    return (not service.registry, service.age_key, service.host)


def ingress_services(services: Sequence[Service]) -> dict[str, Service]:
    """The service that an Ingress means by each host: that of the namespace in the host, else the oldest."""
    by_host = {each.host: each for each in reversed(services)}
    if len(by_host) < len(services):
        by_host |= {each.host: each for each in reversed(services) if each.namespace == namespace_of(each.host)}
    return by_host


def merge_services_by_visibility(services: Iterable[Service]) -> tuple[Service, ...]:
    """One service for each group of namespaces that sees the same declarations of a host."""
    services = tuple(sorted(services, key=precedence))
    if len({each.export_to for each in services}) < 2:
        return (merge_declarations(services),)
    return tuple(_merge_per_viewer(services))


def _merge_per_viewer(services: tuple[Service, ...]) -> Iterator[Service]:
    owner = services[0].namespace
    namespaces = (owner if entry == "." else entry for each in services for entry in each.export_to)
    exports = [(each, set(each.export_to)) for each in services]
    for viewer in (*dict.fromkeys(entry for entry in namespaces if entry not in {"*", "~"}), "*"):
        # No namespace has the name "*": it stands for namespaces that only see declarations for all.
        seen = tuple(each for each, export_to in exports if is_visible(export_to, owner, viewer))
        if seen:
            yield attrs.evolve(merge_declarations(seen), export_to=(viewer,))


def merge_declarations(services: tuple[Service, ...]) -> Service:
    """One service from several: the settings of the first one, the ports, addresses and long polls of all."""
    first, *others = sorted(services, key=precedence)
    if not others:
        return first
    ports = {port.number: port for service in reversed([first, *others]) for port in service.ports}
    by_port: dict[int, dict[str, None]] = {}
    for service in (first, *others):
        for port in service.ports:
            by_port.setdefault(port.number, {}).update(dict.fromkeys(service.addresses or (NO_ADDRESS,)))
    addresses = tuple(dict.fromkeys(address for each in (first, *others) for address in each.addresses))
    same_everywhere = all(set(each) == set(addresses or (NO_ADDRESS,)) for each in by_port.values())
    return attrs.evolve(
        first,
        ports=tuple(ports[number] for number in by_port),
        addresses=addresses,
        long_polls=tuple(dict.fromkeys(path for each in (first, *others) for path in each.long_polls)),
        port_addresses=() if same_everywhere else tuple((number, tuple(each)) for number, each in by_port.items()),
    )
