"""Adds the headers of an EgressPolicy to the request of one attempt. Pure.

Only a copy of the head gets them, just before it is sent. So no filter, mirror, log or later attempt at another
cluster can see a value. The compiler has checked the TLS of the cluster (``config/compiler/egress.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from meshd.errors import Denied
from meshd.net.http.headers import RequestHead
from meshd.protocol.snapshot.cluster import Cluster, SecretHeaders
from meshd.protocol.snapshot.matching import host_of

HeaderValues = Sequence[tuple[bytes, bytes]]


def _check_request(request: RequestHead, host: str, settings: SecretHeaders) -> None:
    if settings.refusal:
        raise Denied(settings.refusal, status=503)
    # Many servers share an address and a certificate, and choose their customer by this header.
    if host_of(request.authority).removesuffix(b".") != host.encode():
        raise Denied(f"the key of {settings.policy} is only for requests with the Host header {host}")
    if request.method.upper() in (b"TRACE", b"TRACK", b"CONNECT"):
        raise Denied(f"a server could return or forward the key of {settings.policy} for this method")


def secret_values(cluster: Cluster, request: RequestHead, read_secret: Callable[[str], str]) -> HeaderValues:
    """The headers for a request. Raises ``Denied`` if it must not get them, or if a Secret is missing."""
    settings = cluster.secret_headers
    assert settings is not None
    _check_request(request, cluster.service, settings)
    values = []
    for header in settings.headers:
        value = read_secret(header.secret)
        if not value:
            name = header.secret.partition("://")[2]
            raise Denied(
                f"the Secret {name} of {settings.policy} is missing or invalid: see `meshd analyze`", status=503
            )
        values.append((header.name.encode(), (header.prefix + value).encode()))
    return values


def with_values(head: RequestHead, values: HeaderValues) -> RequestHead:
    """A copy of the head with these headers in place of the client's."""
    head = head.copy()
    for name, value in values:
        head.headers.set(name, value)
        head.secrets += (name,)
    return head
