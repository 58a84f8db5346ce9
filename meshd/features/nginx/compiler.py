"""The clusters and listener settings that a gateway needs for the Ingresses of ingress-nginx. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.config.compiler.clusters import ExtraClusters
from meshd.config.compiler.view import ProxyView
from meshd.config.model.hosts import DOMAIN
from meshd.config.model.resource import ServerAdditions
from meshd.features.nginx.model.clusters import Backend
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Balancing, Cluster, Discovery, Endpoint, EndpointGroup, Hashing
from meshd.protocol.snapshot.listener import FilterChain
from meshd.protocol.snapshot.nginx import HASH_HEADER

CONNECT_TIMEOUT: Final = 5.0
"""Seconds (ingress-nginx's ``proxy-connect-timeout``)."""


def with_server_settings(chain: FilterChain, additions: ServerAdditions) -> FilterChain:
    """A chain with the settings of a controller."""
    if chain.tcp is not None:
        clusters = tuple(
            (name.replace("||", f"|{additions.tcp_subset}|"), weight) for name, weight in chain.tcp.clusters
        )
        return attrs.evolve(
            chain, tcp=attrs.evolve(chain.tcp, clusters=clusters, idle_timeout=additions.tcp_idle_timeout)
        )
    assert chain.http is not None
    http = attrs.evolve(
        chain.http,
        accept_http_10=True,
        records_headers=True,
        limits=additions.limits,
        body_timeout=additions.body_timeout,
    )
    tls = chain.tls
    if tls is not None:
        minimum, maximum = additions.tls_versions or (tls.minimum_version, tls.maximum_version)
        tls = attrs.evolve(
            tls,
            alpn=tls.alpn if additions.http2 else ("http/1.1",),
            # A higher minimum of the mesh remains.
            minimum_version=max(minimum, tls.minimum_version),
            maximum_version=max(maximum, tls.minimum_version),
            cipher_suites=(additions.ciphers,) if additions.ciphers else tls.cipher_suites,
            ecdh_curves=additions.ecdh_curves or tls.ecdh_curves,
        )
    return attrs.evolve(chain, http=http, tls=tls)


def compile_backends(view: ProxyView, used: Iterable[str]) -> ExtraClusters:
    """The clusters among ``used`` that belong to Ingresses, sorted by name."""
    clusters: list[Cluster] = []
    groups: list[EndpointGroup] = []
    for name in sorted(used):
        port, subset, host = names.without_rollout(name).split("|", 3)[1:] if name.count("|") >= 3 else ("", "", "")
        backend = view.mesh.nginx.backends.get(subset)
        if backend is None:
            continue
        destination = _destination(view, view.aliases.get(host, host), int(port), names.rollout_subset(name))
        if destination is not None:
            cluster, endpoints = destination
            clusters.append(_with_settings(attrs.evolve(cluster, name=name, addresses=()), backend))
            groups += (attrs.evolve(each, cluster=name) for each in endpoints)
    return ExtraClusters(tuple(clusters), tuple(groups))


def _destination(view: ProxyView, host: str, port: int, subset: str) -> tuple[Cluster, list[EndpointGroup]] | None:
    """The ordinary cluster of a service with its endpoints. Other hosts are found by DNS."""
    name, service = names.outbound_cluster(port, subset, host), view.services.get(host)
    if service is not None and (service.same_node or service.client_affinity):
        # The controller connects to all pods, whatever internalTrafficPolicy and sessionAffinity say.
        service = attrs.evolve(service, same_node=False, client_affinity=False)
    cluster = next((each for each in view.clusters(service) if each.name == name), None) if service else None
    if service is not None and cluster is not None:
        endpoints = [each for each in view.endpoints(service) if each.cluster == name]
        if cluster.discovery is not Discovery.ORIGINAL_DESTINATION:
            return cluster, endpoints
        if service.headless:
            # A gateway has no original destination, so it balances among the pods.
            return attrs.evolve(cluster, discovery=Discovery.ENDPOINTS), endpoints
    # An ExternalName can also name one pod of a headless Service.
    if not host or (host.endswith(f".svc.{DOMAIN}") and host.removesuffix(f".svc.{DOMAIN}").count(".") == 1):
        return None
    cluster = Cluster(name, Discovery.DNS, service=host, service_name=host, port=port, external=True)
    return cluster, [EndpointGroup(name, (Endpoint(host, port),))]


def _with_settings(cluster: Cluster, backend: Backend) -> Cluster:
    """An annotation has priority over a DestinationRule, and a DestinationRule over nginx's defaults."""
    timeout = backend.connect_timeout or (cluster.limits.connect_timeout if cluster.rules else CONNECT_TIMEOUT)
    return attrs.evolve(
        cluster,
        limits=attrs.evolve(cluster.limits, connect_timeout=timeout),
        max_response_head=backend.max_response_head,
        balancing=backend.balancing or (cluster.balancing if cluster.rules else Balancing.ROUND_ROBIN),
        hashing=Hashing(header=HASH_HEADER) if backend.hashed else cluster.hashing,
        http2=backend.http2 or (cluster.http2 and backend.tls is None),
        client_protocol=cluster.client_protocol and not backend.http2,
        proxy_protocol="V1" if backend.sends_proxy_header else cluster.proxy_protocol,
        proxy_header_in_mtls=backend.sends_proxy_header,
        tls=backend.tls or cluster.tls,
        tls_reason="the annotations of the Ingress require TLS" if backend.tls else cluster.tls_reason,
    )
