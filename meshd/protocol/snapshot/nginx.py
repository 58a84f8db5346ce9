"""The settings of one path of an Ingress for ingress-nginx. nginx calls this a location. Pure values.

A *template* is a text with nginx's variables, such as ``$host`` (``policy/nginx/variables.py``).
"""

from __future__ import annotations

from typing import Final

import attrs

HASH_HEADER: Final = "x-meshd-hash"
"""The request header from which the load balancer reads ``NginxLocation.hash_key``."""


@attrs.frozen
class AuthRequest:
    """A service decides about each request (``auth-url``). ``host``, ``target``, ``signin`` and ``back`` are templates."""

    cluster: str
    host: str
    target: str
    method: str = "GET"
    signin: str = ""
    """The redirect for the status 401; "" for none."""
    back: str = "$request_uri"
    """The value of ``x-auth-request-redirect``."""
    response_headers: tuple[str, ...] = ()
    """The application gets these headers only from the service, never from the client."""
    always_set_cookie: bool = False


@attrs.frozen
class ClientCertificate:
    """The rules for client certificates. The handshake verifies a certificate, if the client sends one."""

    required: bool = True
    subject: str = ""
    """An RE2 pattern that must occur in the subject; "" for any subject."""
    error_page: str = ""
    """A template for the redirect of clients without a certificate."""
    forwarded: bool = False
    """The application also gets the certificate itself."""


@attrs.frozen
class NginxLocation:
    """Everything that a location does with a request, in nginx's order."""

    resource: str
    """The resource, such as ``Ingress default/web``."""
    pattern: str = ""
    """An RE2 pattern. Its groups in the path are ``$1`` to ``$9`` in templates."""
    client_certificate: ClientCertificate | None = None
    cors_origins: str = ""
    """``*``, or an RE2 pattern for the whole origin; "" disables CORS."""
    cors_headers: tuple[tuple[str, str], ...] = ()
    redirect: tuple[int, str] | None = None
    """A status and a template."""
    https_only: bool = False
    keep_slash: bool = False
    """The redirect to HTTPS keeps a slash at the end."""
    rates: tuple[tuple[int, float, int], ...] = ()
    """Limits for each client: requests, seconds and burst."""
    most_running: int = 0
    """The maximum number of running requests of a client; 0 for no limit."""
    unlimited: tuple[str, ...] = ()
    """The address blocks without these limits."""
    denied: tuple[str, ...] = ()
    allowed: tuple[str, ...] = ()
    """Address blocks; empty for all addresses."""
    passwords: str = ""
    """The name of the secret for basic authentication. A snapshot never contains the hashes."""
    realm: str = ""
    auth: AuthRequest | None = None
    satisfy_any: bool = False
    """One of address list, password and service is enough."""
    rewrite: str = ""
    """A template for the new path, or the URL of a redirect."""
    request_headers: tuple[tuple[str, str], ...] = ()
    """Names and templates, including ``host``."""
    hash_key: str = ""
    """A template. Requests with the same value go to the same endpoint."""
    cookie: tuple[str, str] | None = None
    """The name and the attributes of the cookie for sessions."""
    send_timeout: float = 60.0
    read_timeout: float = 60.0
