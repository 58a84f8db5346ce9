"""Requests to hosts that the mesh does not know: Envoy resolves the name itself (dynamic forward proxy). Pure.

A captured connection has an original address. A client that uses an explicit proxy only sends the name of the host.
For requests of such clients, the clusters for unknown destinations and for ``resolution: NONE`` have a copy that
resolves names.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.envoy.values import Json, extension, non_empty
from meshd.protocol.snapshot.cluster import Cluster, Discovery
from meshd.protocol.snapshot.route import Forward, RouteTable

CLUSTER_SUFFIX: Final = "-by-name"
"""The suffix after the name of the original cluster."""
LOOPBACK_HOSTS: Final = ("localhost", "127.0.0.1", "[::1]")


def dynamic_forward_proxy_cluster(cluster: Cluster) -> Cluster | None:
    """The copy of a cluster, for clients that only send a name.

    None: the cluster does not need the original address.
    """
    if cluster.discovery is not Discovery.ORIGINAL_DESTINATION or cluster.dynamic_dns or cluster.captured_port:
        return None
    return attrs.evolve(cluster, name=cluster.name + CLUSTER_SUFFIX, dynamic_dns=True)


def dns_cache_settings(cluster: Json) -> Json | None:
    """The DNS settings that must be equal in Envoy's cluster and filters; None if no names are resolved."""
    settings: Json = cluster.get("cluster_type", {}).get("typed_config", {})
    return settings.get("dns_cache_config") if "dynamic_forward_proxy" in settings.get("@type", "") else None


def called_clusters(tables: Iterable[RouteTable]) -> set[str]:
    """The clusters to which requests may go."""
    actions = (route.action for table in tables for host in table.virtual_hosts for route in host.routes)
    return {each.cluster for action in actions if isinstance(action, Forward) for each in action.clusters}


def request_filters(clusters: Iterable[str], caches: Mapping[str, Json]) -> Iterator[Json]:
    """The filter that resolves the hosts of requests to these clusters, if they use names."""
    kind = "envoy.extensions.filters.http.dynamic_forward_proxy.v3.FilterConfig"
    by_name = {caches[cluster]["name"]: caches[cluster] for cluster in set(clusters) & set(caches)}
    for name in sorted(by_name):
        yield extension("envoy.filters.http.dynamic_forward_proxy", kind, dns_cache_config=by_name[name])


def connection_filters(clusters: Iterable[str], ports: Mapping[str, int], caches: Mapping[str, Json]) -> Iterator[Json]:
    """The same for opaque connections, whose TLS handshakes contain the name."""
    kind = "envoy.extensions.filters.network.sni_dynamic_forward_proxy.v3.FilterConfig"
    for name in sorted(set(clusters) & set(caches)):
        settings = non_empty(dns_cache_config=caches[name], port_value=ports.get(name))
        yield extension("envoy.filters.network.sni_dynamic_forward_proxy", kind, **settings)


def use_dynamic_forward_proxy_clusters(value: Any, by_name_clusters: Mapping[str, str]) -> Any:
    """A part of a route configuration that uses these copies instead of the clusters for unknown destinations."""
    if isinstance(value, list):
        return [use_dynamic_forward_proxy_clusters(each, by_name_clusters) for each in value]
    if not isinstance(value, dict):
        return value
    result = {name: use_dynamic_forward_proxy_clusters(each, by_name_clusters) for name, each in value.items()}
    if isinstance(cluster := result.get("cluster"), str):
        result["cluster"] = by_name_clusters.get(cluster, cluster)
    if "weighted_clusters" in result:
        for each in result["weighted_clusters"]["clusters"]:
            each["name"] = by_name_clusters.get(each["name"], each["name"])
    return result


def loop_protection_host(port: int) -> Json:
    """A virtual host for requests to the proxy itself, which would otherwise loop forever."""
    response = {"status": 503, "body": {"inline_string": "no healthy upstream"}}
    routes = [{"name": "itself", "match": {"prefix": "/"}, "direct_response": response}]
    return {"name": "itself", "domains": [f"{name}:{port}" for name in LOOPBACK_HOSTS], "routes": routes}
