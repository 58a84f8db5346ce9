"""The service and address that a host name means for a caller, and why a host is unknown to a sidecar. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

import attrs

from meshd.analysis.analyzers.typos import Names
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.decision import Decision
from meshd.analysis.explain.first_hop import DecidingProxy
from meshd.analysis.explain.request import Call, Protocol, Tls
from meshd.config.model.discovery.services import Protocol as PortProtocol
from meshd.config.model.discovery.services import Service, hidden_host_reason
from meshd.config.model.hosts import DOMAIN, covers, domains, is_ip
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.address import is_ip_literal
from meshd.protocol.snapshot.addresses import VIRTUAL_PREFIX, first_clusters, needs_virtual
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import (
    ALLOW_ANY,
    ALLOW_ANY_DYNAMIC_DNS,
    BLACK_HOLE,
    BLOCK_ALL,
    DYNAMIC_DNS,
    PASSTHROUGH,
)
from meshd.text import similar_names
from meshd.unknown import Unknown


def has_host_name(service: Service, name: str, proxy: DecidingProxy) -> bool:
    """Whether a client can use this name for a service, or for a workload of a headless one."""
    names = domains(service.host, proxy.scope.namespace)
    if name in names or covers(service.host, name):
        return True
    return service.headless and name.partition(".")[2] in names


def resolve_call_address(config: MeshConfiguration, proxy: DecidingProxy, call: Call) -> Call:
    """A call with the address of its host, if a sidecar uses addresses to distinguish services."""
    if proxy.mode is not Direction.OUTBOUND or call.address:
        return call
    service = _find_service(config, proxy, call.url_host) or _find_service(config, proxy, call.host)
    if service is None:
        return call
    if address := _service_address(config, call, service):
        return attrs.evolve(call, address=address)
    has_virtual_address = config.cached(_has_virtual_address, service, proxy.scope)
    is_named = has_virtual_address or (service.headless and _is_request(call, service))
    return attrs.evolve(call, service=service.host) if is_named else call


def plain_http_host(config: MeshConfiguration, proxy: DecidingProxy, call: Call) -> str:
    """The host of the service that gets a sidecar's request; "" if other services may influence the listener."""
    if proxy.mode is not Direction.OUTBOUND or proxy.absent or call.address.startswith(VIRTUAL_PREFIX):
        return ""
    service = _find_service(config, proxy, call.url_host) or _find_service(config, proxy, call.host)
    if service is None or service.port(call.port) is None or not _is_request(call, service):
        return ""
    protocol, *others = config.cached(_protocols_at, call.port)
    return service.host if protocol.http and not others else ""


def _protocols_at(config: MeshConfiguration, number: int) -> set[PortProtocol]:
    return {port.protocol for service in config.mesh.services for port in service.ports if port.number == number}


def _has_virtual_address(config: MeshConfiguration, service: Service, scope: ProxyAttributes) -> bool:
    return any(map(needs_virtual, first_clusters(config.view(scope).clusters(service)).values()))


def _find_service(config: MeshConfiguration, proxy: DecidingProxy, name: str) -> Service | None:
    """As in DNS, a full name comes first, then a short one, and then the longest wildcard."""
    if not name or is_ip_literal(name):
        return None
    view = config.view(proxy.scope)
    matching = (each for each in view.services.values() if has_host_name(each, name, proxy))
    service = view.services.get(name) or min(
        matching, key=lambda each: ("*" in each.host, -len(each.host)), default=None
    )
    return service and view.services.get(view.aliases.get(service.host, ""), service)


def _is_request(call: Call, service: Service) -> bool:
    """Whether a sidecar reads the call as HTTP."""
    port = service.port(call.port)
    is_http = call.protocol is not Protocol.TCP and call.tls is Tls.PLAINTEXT
    return is_http and (port is None or port.protocol.may_be_http)


def _service_address(config: MeshConfiguration, call: Call, service: Service) -> str:
    if not service.headless:
        return next(filter(is_ip, service.addresses), "")
    if _is_request(call, service):
        # Requests contain their host. An address would select one workload.
        return ""
    backends = dict(config.mesh.backends[service.host, service.namespace]).get(call.port, ())
    hostname = call.host.partition(".")[0]
    named = [each for each in backends if each.hostname.lower() == hostname]
    ready = (each for each in backends if not each.unready)
    return next((each.host for each in (*named, *ready) if is_ip(each.host)), "")


FALLBACK_NAMES: Final = frozenset({PASSTHROUGH, BLACK_HOLE, DYNAMIC_DNS, ALLOW_ANY, BLOCK_ALL, ALLOW_ANY_DYNAMIC_DNS})
"""The clusters and virtual hosts for calls to unknown hosts."""
MIN_SIMILARITY: Final = 0.75


class UnknownHost(NamedTuple):
    """Why a sidecar does not know the host of a call."""

    reason: str = ""
    hint: str = ""
    """What to correct if the call seems to be meant for a service of the mesh; "" for a host outside of it."""

    @property
    def unknown(self) -> Unknown | None:
        """A sidecar forwards such a call unchanged, and no resource tells who gets it."""
        return Unknown(self.reason, self.hint) if self.hint else None


def unknown_host(config: MeshConfiguration, proxy: DecidingProxy, call: Call, decision: Decision) -> UnknownHost:
    """Why a sidecar does not know the host of a call; without a reason if it does."""
    if proxy.mode is not Direction.OUTBOUND or not {decision.cluster, decision.virtual_host} & FALLBACK_NAMES:
        return UnknownHost()
    if is_ip_literal(call.host):
        return UnknownHost()
    host = call.host.lower().removesuffix(".")
    services = [each for each in config.mesh.services if has_host_name(each, host, proxy)]
    if not services:
        return _missing_service(config, host, proxy.scope.namespace)
    ports = sorted({port.number for service in services for port in service.ports})
    if call.port in ports:
        found = _unused_service(config, proxy, services[0])
    else:
        others = f", only {', '.join(map(str, ports))}" if ports else ""
        reason = f"{services[0].host} has no port {call.port}{others}"
        found = UnknownHost(reason, "write one of its ports in the URL, or add the port to the service")
    # A host outside the mesh also serves the calls that its ServiceEntry does not cover.
    return UnknownHost(found.reason) if all(service.external for service in services) else found


def _missing_service(config: MeshConfiguration, host: str, namespace: str) -> UnknownHost:
    if names := sorted({_qualified_name(each) for each in config.mesh.services if _local_name(each) == host}):
        reason = f"in the namespace {namespace}, the name of the service {host} is {' or '.join(names)}"
        return UnknownHost(reason, "write that name in the URL")
    reason = f"no Service or ServiceEntry has the host {host}"
    if similar := _similar_host(config, host):
        reason += f", but there is {similar}"
    if not config.complete:
        reason += ": if another file defines it, pass that file with --file"
    if similar or host.endswith((".svc", f".svc.{DOMAIN}")):
        return UnknownHost(reason, "correct the host, or add a ServiceEntry if it is outside the mesh")
    return UnknownHost(reason)


def _local_name(service: Service) -> str:
    """The name of a service in its own namespace. From other namespaces, a name with dots means another host."""
    return _qualified_name(service).removesuffix(f".{service.namespace}")


def _qualified_name(service: Service) -> str:
    return service.host.lower().partition(".svc.")[0]


def _similar_host(config: MeshConfiguration, host: str) -> str:
    """The name of a service that an unknown host may mean; "" if there is none."""
    names = config.cached(_host_names)
    if misspelt := names.misspelt_as(host):
        return misspelt
    name, _, namespace = host.removesuffix(f".{DOMAIN}").removesuffix(".svc").partition(".")
    own = [each for each in config.mesh.services if each.host.endswith(f".svc.{DOMAIN}")]
    if namespace and not any(each.namespace == namespace for each in own):
        # Public domains often resemble each other and the names of services, so only a typo counts for them.
        return ""
    by_name = {_local_name(each): each for each in sorted(own, key=lambda each: each.namespace == namespace)}
    for similar in similar_names(name, by_name, cutoff=MIN_SIMILARITY):
        return _qualified_name(by_name[similar]) if namespace else similar
    return ""


def _host_names(config: MeshConfiguration) -> Names:
    return Names(name for service in config.mesh.services for name in domains(service.host, service.namespace))


def _unused_service(config: MeshConfiguration, proxy: DecidingProxy, service: Service) -> UnknownHost:
    """Why an existing service does not take part in the decision."""
    namespace = proxy.scope.namespace
    if hidden := hidden_host_reason((service,), namespace, config.mesh.config.defaultServiceExportTo):
        return UnknownHost(hidden, "export the service to the namespace of the caller")
    view = config.view(proxy.scope)
    sidecar = view.sidecar
    # A sidecar also knows the destinations of its routes, but its application cannot call them by their own names.
    outside = service.host not in view.services or not service.headless
    if outside and sidecar is not None and sidecar.sidecar is not None:
        reason = f"{service.host} is not visible here, because no egress host of {sidecar.sidecar} includes it"
        return UnknownHost(reason, "add it to the egress hosts")
    if service.headless and not any(backends for _, backends in config.mesh.backends[service.host, service.namespace]):
        return UnknownHost(
            f"{service.host} is headless: proxies use the addresses of its workloads, and this configuration "
            "contains none; a running control plane knows them"
        )
    return UnknownHost()
