"""Converts the ConfigMap ``tcp-services`` of ingress-nginx to a Gateway and a VirtualService for each port. Pure.

Source: ``getStreamServices`` in ``controller.go``, and the block ``stream`` in ``nginx.tmpl`` of ingress-nginx.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

from meshd.config.kinds.networking.proxies import Gateway, Port, Server
from meshd.config.kinds.networking.virtual_service import RouteDestination, TCPRoute, VirtualService
from meshd.config.model.hosts import service_host
from meshd.config.model.ingresses import Conversion, NginxIngresses
from meshd.config.model.resource import NamedResource, ServerAdditions
from meshd.config.model.routing.ingress import NAMESPACE
from meshd.config.model.unsupported.ingress import RefusalScope
from meshd.config.model.unsupported.parts import UnsupportedPart, accepts_unenforced
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError
from meshd.features.nginx.model.annotations import Annotations
from meshd.features.nginx.model.clusters import Backend
from meshd.features.nginx.model.config_maps import REPLACEMENT
from meshd.features.nginx.model.conversion import ClassContext
from meshd.features.nginx.model.support import KEYS
from meshd.features.nginx.model.syntax import parse_directives, parse_time

RESERVED_PORTS: Final = frozenset({80, 443, 15000, 15021, 15090})
"""The ports for Ingresses, and those of the gateway's admin interface, health check and metrics."""
DEFAULT_IDLE_TIMEOUT: Final = 600.0
"""Seconds (``proxy-stream-timeout``)."""

_ENTRY: Final = re.compile(
    r"(?P<namespace>[a-z0-9-]+)/(?P<service>[a-z0-9-]+):(?P<port>[A-Za-z0-9-]{1,63})(?::(?P<reads>\w*))?(?::(?P<sends>\w*))?"
)
_PROTECTING_DIRECTIVE: Final = re.compile(r"deny|limit_conn|include|js_access|js_preread|preread_by_lua\w*")


def convert_tcp_services(
    document: Document, context: ClassContext, gateway_services: Sequence[Document], ingresses: Iterable[Annotations]
) -> Conversion:
    """The ports of one controller.

    Args:
        document: The ConfigMap.
        context: The other resources.
        gateway_services: The Services of the controller's gateway.
        ingresses: The Ingresses with a ``stream-snippet``.
    """
    parts: list[Conversion] = []
    if document.resource.data and (protection := _lost_protection(context, ingresses)):
        parts.append(
            Conversion.of_unsupported(document, UnsupportedPart(("data",), protection, alternative=REPLACEMENT))
        )
        if not accepts_unenforced(document):
            return parts[0]
    published = {
        str(one) for each in gateway_services for port in each.resource.ports for one in (port.port, port.targetPort)
    }
    for key in sorted(document.resource.data):
        parts.append(_convert_port(document, key, context))
        if parts[-1].gateways and gateway_services and key not in published:
            replacement = f"the Helm value gateway.extraPorts: [{{port: {key}}}], or add the port to this Service"
            parts.append(_warning(document, key, f"while {gateway_services[0].key} lacks it", replacement))
    return Conversion.join(parts)


def _warning(document: Document, key: str, detail: str, replacement: str) -> Conversion:
    part = UnsupportedPart(("data", key), f"the TCP port {key} {detail}", protects=False, alternative=replacement)
    return Conversion.of_unsupported(document, part)


def _lost_protection(context: ClassContext, ingresses: Iterable[Annotations]) -> str:
    """What could have kept clients from these ports; "" if nothing. The settings for HTTP do not apply to them."""
    settings = context.controller.settings
    if context.exposure is not None and context.exposure.protects:
        return context.exposure.what
    if context.controller.problem or settings.document.stands_in:
        return context.controller.problem or f"the invalid {settings.document.key}"
    if KEYS["bind-address"].is_enabled(settings.peek("bind-address")) and not accepts_unenforced(settings.document):
        return f"bind-address in {settings.resource}"
    protecting = (each for each in (settings, *ingresses) if _protects_ports(each.peek("stream-snippet")))
    return min((f"stream-snippet in {each.resource}" for each in protecting), default="")


def _protects_ports(snippet: str) -> bool:
    """The directives inside a ``server`` of the snippet apply only to its own port."""
    try:
        return any(_PROTECTING_DIRECTIVE.fullmatch(each.name) for each in parse_directives(snippet))
    except ConfigError:
        return True


def _trusted_senders(settings: Annotations, *, sends_header: bool) -> tuple[str, ...] | None:
    """Without ``enable-real-ip``, nginx reads a PROXY header, but gives the application the address of its sender."""
    if not settings.flag("enable-real-ip"):
        return () if sends_header else None
    is_limited = settings.peek("proxy-real-ip-cidr")
    return settings.blocks("proxy-real-ip-cidr", scope=RefusalScope.PATHS) if is_limited else ("0.0.0.0/0",)


def _convert_port(document: Document, key: str, context: ClassContext) -> Conversion:
    entry = _ENTRY.fullmatch(document.resource.data[key].strip())
    if entry is None or not re.fullmatch(r"[1-9][0-9]{0,4}", key) or int(key) > 65535:
        return _warning(document, key, "in this form", "PORT: NAMESPACE/SERVICE:PORT[:PROXY[:PROXY]]")
    if int(key) in RESERVED_PORTS:
        return _warning(document, key, "(the gateway needs it itself)", "another port")
    host, port = service_host(entry["service"], entry["namespace"]), entry["port"]
    service = context.services.get(host)
    found = next((each for each in (service.ports if service else ()) if port in (str(each.number), each.name)), None)
    destination = None if found is None else context.services.destination(host, found.name or found.number)
    if destination is None:
        return _warning(document, key, "without its backend", f"a Service {host} with the TCP port {port}")
    reads_header, sends_header = ((entry[each] or "").upper() == "PROXY" for each in ("reads", "sends"))
    backend, class_name = Backend(sends_proxy_header=sends_header), context.controller.spec.className
    timeout = _seconds(context.controller.settings.peek("proxy-stream-timeout")) or DEFAULT_IDLE_TIMEOUT
    senders = _trusted_senders(context.controller.settings, sends_header=sends_header) if reads_header else None
    gateway = NamedResource(
        "Gateway",
        NAMESPACE,
        f"ingress-nginx_{class_name}_tcp-{key}",
        Gateway((Server(Port(int(key), "TCP", "tcp"), ("*",)),), context.selector),
        # A Gateway that the operator has written for this port keeps it.
        ("~~", class_name, key),
        http_origins=((str(document.key), 0),),
        server_additions=ServerAdditions(
            class_name, reads_header, proxy_senders=senders, tcp_subset=backend.subset, tcp_idle_timeout=timeout
        ),
    )
    route = TCPRoute(route=(RouteDestination(destination),))
    spec = VirtualService(("*",), (f"{NAMESPACE}/{gateway.name}",), tcp=(route,))
    # The oldest rule for a Gateway gets its connections, so no other rule can take the port.
    rule = NamedResource.of(document, spec, age_key=("", "", gateway.name))
    return Conversion((rule,), (gateway,), additions=NginxIngresses({backend.subset: backend}))


def _seconds(time: str) -> float:
    """0.0 for a missing or invalid time."""
    try:
        return float(parse_time(time))
    except ConfigError:
        return 0.0
