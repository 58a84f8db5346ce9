"""Upgrades, such as WebSockets, in clusters whose servers speak both versions of HTTP. Pure.

Envoy sends an upgrade with HTTP/2 without checking that the server supports this (RFC 8441), and most servers do not.
Only the cluster decides the version. So such a cluster has a copy with HTTP/1.1, and its routes have a copy for upgrades.
Proxies support RFC 8441, so a cluster that leads only to proxies needs no copy.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

import attrs

from meshd.envoy.tls import has_mesh_tls
from meshd.envoy.values import Json, header_option
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.names import HTTP1_SUFFIX

WEBSOCKET_KEY: Final = header_option("sec-websocket-key", "bWVzaGQgd2l0aCBFbnZveQ==", "ADD_IF_ABSENT")
"""HTTP/2 clients send no key, and HTTP/1.1 servers need one. It can be constant, because no client checks its answer."""
_IS_UPGRADE: Final = {"name": "upgrade", "present_match": True}
"""Envoy gives an upgrade with HTTP/2 this header too."""


def http1_copy(cluster: Cluster, group: EndpointGroup | None) -> tuple[Cluster, EndpointGroup | None] | None:
    """The cluster for the upgrades of another one, with its endpoints. None if it needs none."""
    if not (cluster.client_protocol or cluster.is_upgraded):
        return None
    if has_mesh_tls(cluster) and all(map(cluster.uses_mesh_mtls, group.endpoints if group else ())):
        return None
    copy = attrs.evolve(cluster, name=cluster.name + HTTP1_SUFFIX, http2=False, client_protocol=False)
    if copy.follows_clients:
        return None
    return copy, None if group is None else attrs.evolve(group, cluster=copy.name)


def with_upgrade_routes(configuration: Json, copied: Container[str]) -> Json:
    """A ``RouteConfiguration`` whose upgrades use the copies of these clusters."""
    hosts = []
    for host in configuration["virtual_hosts"]:
        routes = []
        for route in host["routes"]:
            action = _action_for_upgrades(route, copied)
            if action is not None:
                match = route["match"] | {"headers": [*route["match"].get("headers", ()), _IS_UPGRADE]}
                added = [*route.get("request_headers_to_add", ()), WEBSOCKET_KEY]
                routes.append(route | {"match": match, "route": action, "request_headers_to_add": added})
            routes.append(route)
        hosts.append(host | {"routes": routes})
    return configuration | {"virtual_hosts": hosts}


def _action_for_upgrades(route: Json, copied: Container[str]) -> Json | None:
    """None if the route can forward upgrades itself."""
    action: Json | None = route.get("route")
    if action is None or "connect_matcher" in route["match"]:
        return None
    if action.get("cluster") in copied:
        return action | {"cluster": action["cluster"] + HTTP1_SUFFIX}
    weighted = action.get("weighted_clusters", {})
    if not any(each["name"] in copied for each in weighted.get("clusters", ())):
        return None
    clusters = []
    for destination in weighted["clusters"]:
        suffix = HTTP1_SUFFIX if destination["name"] in copied else ""
        clusters.append(destination | {"name": destination["name"] + suffix})
    return action | {"weighted_clusters": weighted | {"clusters": clusters}}
