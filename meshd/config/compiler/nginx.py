"""What the compiler of a gateway asks about the Ingresses of ingress-nginx (``features/nginx/``). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from meshd.config.compiler.clusters import ExtraClusters
from meshd.config.compiler.view import ProxyView
from meshd.config.model.resource import ServerAdditions
from meshd.features import load_part
from meshd.protocol.snapshot.listener import FilterChain
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.route import VirtualHost


def _locations(hosts: Iterable[VirtualHost]) -> Iterator[NginxLocation]:
    routes = (route for host in hosts for route in host.routes)
    return (each for route in routes for each in route.filters if isinstance(each, NginxLocation))


def subrequest_clusters(hosts: Iterable[VirtualHost]) -> Iterator[str]:
    """The clusters to which the filters of Ingresses send requests."""
    blocks = (block for each in _locations(hosts) for block in (each, each.server) if block is not None)
    return (part.cluster for each in blocks for part in (each.auth, each.errors) if part is not None)


def password_secrets(hosts: Iterable[VirtualHost]) -> Iterator[str]:
    """The names of the secrets for basic authentication."""
    return (each.passwords for each in _locations(hosts) if each.passwords)


def with_server_settings(chain: FilterChain, additions: ServerAdditions) -> FilterChain:
    """A chain with the settings of a controller."""
    changed: FilterChain = load_part("nginx", "server_settings")(chain, additions)
    return changed


def compile_backends(view: ProxyView, used: Iterable[str]) -> ExtraClusters:
    """The clusters among ``used`` that belong to Ingresses, sorted by name."""
    if not view.mesh.nginx.backends:
        return ExtraClusters((), ())
    clusters: ExtraClusters = load_part("nginx", "clusters")(view, used)
    return clusters
