"""Lets a proxy load the keys of an issuer through the mesh, if the issuer is one of its services. Pure.

A direct request would have no client certificate, and DNS may not know the name.
"""

from __future__ import annotations

from urllib.parse import urlsplit

import attrs

from meshd.config.compiler.providers import service_cluster
from meshd.config.compiler.view import ProxyView
from meshd.config.extensions.abc import ServiceCluster
from meshd.config.model.discovery.services import Service, Source
from meshd.config.model.hosts import DOMAIN, resolve
from meshd.config.model.mesh import Mesh
from meshd.protocol.messages.docker import service_address
from meshd.protocol.snapshot.filters import TokenRule, TokenRules


def with_issuer_clusters(view: ProxyView, tokens: TokenRules | None) -> tuple[TokenRules | None, list[ServiceCluster]]:
    """The same rules with their ``keys_cluster``, and these clusters."""
    if tokens is None:
        return tokens, []
    pairs = [(rule, _issuer_cluster(view, rule)) for rule in tokens.rules]
    rules = (rule if cluster is None else attrs.evolve(rule, keys_cluster=cluster.cluster) for rule, cluster in pairs)
    return attrs.evolve(tokens, rules=tuple(rules)), [cluster for _, cluster in pairs if cluster is not None]


def _issuer_cluster(view: ProxyView, rule: TokenRule) -> ServiceCluster | None:
    try:
        url = urlsplit(rule.keys_url or rule.issuer)
        host, port = url.hostname, url.port or 80
    except ValueError:
        # The name of an issuer need not be a URL.
        return None
    if rule.keys or url.scheme != "http" or not host or url.username is not None:
        return None
    service = view.flow.call(_find_issuer, view.mesh, host.removesuffix("."), view.scope.namespace)
    return None if service is None or service.port(port) is None else service_cluster(view, service, port)


def _find_issuer(mesh: Mesh, host: str, namespace: str) -> Service | None:
    for name in (resolve(host, namespace), f"{host}.svc.{DOMAIN}", f"{host}.{DOMAIN}"):
        if (service := mesh.service(name, namespace)) is not None:
            if host.count(".") == 1 and service.namespace != namespace and service_address(name) in service.addresses:
                # In Docker, a directory gives a namespace its name, and ``nas.lan`` may be a real host.
                return None
            # Otherwise every namespace could supply the keys of any issuer with a ServiceEntry.
            is_trusted = service.registry or service.namespace in (namespace, mesh.root_namespace)
            return service if is_trusted and not service.external and service.source is not Source.CLIENT else None
    return None
