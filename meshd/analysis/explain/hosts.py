"""The service and address that a host name means for a caller, and why a host is unknown to a sidecar. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.decision import Decision
from meshd.analysis.explain.first_hop import DecidingProxy
from meshd.analysis.explain.request import Call, Protocol, Tls
from meshd.config.model.discovery.services import Protocol as PortProtocol
from meshd.config.model.discovery.services import Service, hidden_host_reason
from meshd.config.model.hosts import covers, domains, is_ip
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


def unknown_host_reason(config: MeshConfiguration, proxy: DecidingProxy, call: Call, decision: Decision) -> str:
    """Why a sidecar does not know the host of a call; "" if it does."""
    if proxy.mode is not Direction.OUTBOUND or not {decision.cluster, decision.virtual_host} & FALLBACK_NAMES:
        return ""
    if is_ip_literal(call.host):
        return ""
    services = [each for each in config.mesh.services if has_host_name(each, call.host, proxy)]
    if not services:
        names = sorted(
            {_qualified_name(each) for each in config.mesh.services if _local_name(each) == call.host.lower()}
        )
        if names:
            namespace = proxy.scope.namespace
            return f"in the namespace {namespace}, the name of the service {call.host} is {' or '.join(names)}"
        hint = "" if config.complete else ": if another file defines it, pass that file with --file"
        return f"no Service or ServiceEntry has the host {call.host}{_similar_service(config, call.host)}{hint}"
    ports = sorted({port.number for service in services for port in service.ports})
    if call.port not in ports:
        return f"{services[0].host} has no port {call.port}" + (f", only {', '.join(map(str, ports))}" if ports else "")
    return _unused_reason(config, proxy, services[0])


def _local_name(service: Service) -> str:
    """The name of a service in its own namespace. From other namespaces, a name with dots means another host."""
    return _qualified_name(service).removesuffix(f".{service.namespace}")


def _qualified_name(service: Service) -> str:
    return service.host.lower().partition(".svc.")[0]


def _similar_service(config: MeshConfiguration, host: str) -> str:
    names = {
        name: None for each in config.mesh.services for name in (each.name, f"{each.name}.{each.namespace}", each.host)
    }
    similar = similar_names(host, names, cutoff=0.75)
    return f", but there is {similar[0]}" if similar else ""


def _unused_reason(config: MeshConfiguration, proxy: DecidingProxy, service: Service) -> str:
    """Why an existing service does not take part in the decision."""
    namespace = proxy.scope.namespace
    if hidden := hidden_host_reason((service,), namespace, config.mesh.config.defaultServiceExportTo):
        return hidden
    view = config.view(proxy.scope)
    sidecar = view.sidecar
    # A sidecar also knows the destinations of its routes, but its application cannot call them by their own names.
    outside = service.host not in view.services or not service.headless
    if outside and sidecar is not None and sidecar.sidecar is not None:
        return f"{service.host} is not visible here, because no egress host of {sidecar.sidecar} includes it"
    if service.headless and not any(backends for _, backends in config.mesh.backends[service.host, service.namespace]):
        return (
            f"{service.host} is headless: proxies use the addresses of its workloads, and this configuration "
            "contains none; a running control plane knows them"
        )
    return ""
