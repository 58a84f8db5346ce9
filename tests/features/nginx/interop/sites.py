"""The configurations and requests with which nginx and meshd are compared."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

DOMAIN = "sites.test"
CLIENT = "127.1.0.1"
LOGIN = "http://login.default.svc.cluster.local:9080"
USERS = "ann:{PLAIN}secret\n"
HEADER_MAPS = {
    "response-headers": {"X-B": "map", "X-Scheme": "$scheme"},
    "request-headers": {"X-B": "$http_x_a", "X-E": ""},
}
"""The ConfigMaps in the namespace ``default``."""


@attrs.frozen
class Request:
    """``headers`` are lines. With ``tls``, the client has a certificate if ``certificate`` is set."""

    method: str
    target: str
    headers: tuple[str, ...] = ()
    body: bytes = b""
    source: str = CLIENT
    tls: bool = False
    certificate: bool = False


@attrs.frozen
class Ingress:
    """``paths`` have the form of ``tests.support.mesh.nginx.ingress``."""

    annotations: Mapping[str, str]
    paths: tuple[str, ...] = ("/",)
    service: str = "web"


@attrs.frozen
class Site:
    """One configuration: the Ingresses of a host, the oldest first."""

    name: str
    ingresses: tuple[Ingress, ...]
    requests: tuple[Request, ...]
    tls: bool = False

    @property
    def host(self) -> str:
        return f"{self.name}.{DOMAIN}"

    def name_of(self, ingress: Ingress) -> str:
        return f"{self.name}-{self.ingresses.index(ingress)}"


@attrs.frozen
class Cluster:
    """The ConfigMap of a controller, and the sites that it serves."""

    settings: Mapping[str, str]
    sites: tuple[Site, ...]
    has_default_backend: bool = False
