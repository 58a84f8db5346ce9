"""Envoy's names, and the patches of EnvoyFilters and the Wasm plugins of a proxy that runs Envoy. Pure values."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.protocol.snapshot.matches import Direction

MANAGER: Final = "envoy.filters.network.http_connection_manager"
TCP_PROXY: Final = "envoy.filters.network.tcp_proxy"
ROUTER: Final = "envoy.filters.http.router"

ISTIO_PORTS: Final = {80: 8080, 443: 8443}
"""The ports of servers, each with the port on which a gateway of Istio listens for it and which patches name."""
REDIRECT_STATUSES: Final = {
    "MOVED_PERMANENTLY": 301,
    "FOUND": 302,
    "SEE_OTHER": 303,
    "TEMPORARY_REDIRECT": 307,
    "PERMANENT_REDIRECT": 308,
}
CLIENT_CERT_MODES: Final = {
    "SANITIZE": "sanitize",
    "FORWARD_ONLY": "forward_only",
    "APPEND_FORWARD": "append_forward",
    "SANITIZE_SET": "sanitize_set",
    "ALWAYS_FORWARD_ONLY": "always_forward",
}
"""The values of ``forward_client_cert`` by their names in Envoy and Istio."""

_OLD_NAMES: Final = {
    "envoy.http_connection_manager": MANAGER,
    "envoy.tcp_proxy": TCP_PROXY,
    "envoy.rate_limit": "envoy.filters.http.ratelimit",
    **{
        f"envoy.listener.{each}": f"envoy.filters.listener.{each}"
        for each in ("proxy_protocol", "tls_inspector", "http_inspector")
    },
    **{
        f"envoy.{each}": f"envoy.filters.http.{each}"
        for each in ("router", "buffer", "cors", "ext_authz", "fault", "grpc_web", "gzip", "lua")
    },
}
"""The names of filters before Envoy 1.14."""


def current_name(name: object) -> str:
    """The name of a filter in today's Envoy."""
    return _OLD_NAMES.get(str(name), str(name))


@attrs.frozen
class ListenerCondition:
    """``match.listener`` of a patch. In this class and the next ones, an empty field matches everything."""

    port: int = 0
    name: str = ""
    listener_filter: str = ""
    chain: str = ""
    server_name: str = ""
    transport: str = ""
    protocols: tuple[str, ...] = ()
    destination_port: int = 0
    filter: str = ""
    http_filter: str = ""


@attrs.frozen
class RouteCondition:
    """``match.routeConfiguration`` of a patch."""

    port: int = 0
    table: str = ""
    port_name: str = ""
    gateway: str = ""
    virtual_host: str = ""
    domain: str = ""
    name: str = ""
    action: str = ""


@attrs.frozen
class ClusterCondition:
    """``match.cluster`` of a patch."""

    name: str = ""
    service: str = ""
    subset: str = ""
    port: int = 0


@attrs.frozen(cache_hash=True)
class EnvoyPatch:
    """One change of Envoy's configuration. ``apply_to`` and ``operation`` have Istio's values."""

    resource: str
    """Its origin: ``EnvoyFilter shop/login``. The patches of one resource are applied together or not at all."""
    path: str
    """Its place in the resource: ``spec.configPatches[0]``."""
    apply_to: str
    operation: str
    value: str = "{}"
    """An object in JSON."""
    directions: tuple[Direction, ...] = tuple(Direction)
    listener: ListenerCondition = ListenerCondition()
    routes: RouteCondition = RouteCondition()
    cluster: ClusterCondition = ClusterCondition()
    phase: str = ""
    """The place of an added filter: ``AUTHN``, ``AUTHZ``, ``STATS``, or ``LAST`` for a plugin without a phase."""
    protects: bool = True
    """Whether the proxy refuses the selected traffic if it cannot apply the patch."""


@attrs.frozen
class EnvoyPatches:
    """All patches of a proxy, in the order in which they are applied."""

    patches: tuple[EnvoyPatch, ...]
