"""The settings of one path of an Ingress for ingress-nginx. nginx calls this a location. Pure values.

A *template* is a text with nginx's variables, such as ``$host`` (``features/nginx/filters/variables.py``).
A *pattern* is a regular expression for ``pcre.py``.
"""

from __future__ import annotations

from typing import Final

import attrs

HASH_HEADER: Final = "x-meshd-hash"
"""The request header from which the load balancer reads ``NginxLocation.hash_key``."""
HSTS: Final = "max-age=31536000; includeSubDomains"
ALLOW: Final = "allow"
DENY: Final = "deny"
ADDED_STATUSES: Final = (200, 201, 204, 206, 301, 302, 303, 304, 307, 308)
"""The statuses for ``add_header`` without ``always``."""
CONSTANTS: Final = ("namespace", "ingress_name", "service_name", "service_port", "location_path")
"""The variables that the controller sets at the beginning of a location."""
# The values of ``NginxLocation.content``.
BACKEND: Final = "backend"
DEFAULT_BACKEND: Final = "default backend"
"""The controller's own one, which always responds with 404."""
FILES: Final = "files"
"""The block has no ``proxy_pass``, and the controller has no files."""
INNER: Final = "inner"
"""The same as ``FILES``, inside a location with a backend."""


@attrs.frozen
class Forwarding:
    """The data that the gateway accepts from load balancers, and passes to applications."""

    trusted: tuple[str, ...] = ()
    """The address blocks of the load balancers that may name the client's address."""
    address_headers: tuple[str, ...] = ()
    """The first of these headers with an address counts."""
    trusts_headers: bool = False
    """``x-forwarded-proto``, ``-host`` and ``-port`` of the request count."""
    appends: bool = False
    """The application gets the received ``x-forwarded-for`` with the address of the peer."""
    original: str = "x-forwarded-for"
    """The header whose value the application gets as ``x-original-forwarded-for``."""
    recursive: bool = True
    """Otherwise only the last address of a header counts."""


@attrs.frozen
class HeaderChange:
    """One change of a response. ``value`` is a template."""

    action: str
    """``set`` replaces a header, and removes it for an empty value. ``add`` appends a line."""
    name: str
    """In lower case. For ``set``, it can end with ``*``."""
    value: str = ""
    statuses: tuple[int, ...] = ()
    """Empty for all statuses."""
    date_offset: int | None = None
    """The value is the date this many seconds after the response."""
    is_expiry: bool = False
    """It comes from ``expires``. Those of a branch replace those of its location."""


@attrs.frozen
class Replacement:
    """Replaces a header of the application's response by a template, in which ``${1}`` is a group of the pattern."""

    header: str
    pattern: str
    value: str
    series: str = ""
    """Of the replacements with the same value here, only the first that matches applies."""
    sets_groups: bool = False
    """The directive has a regular expression, so a match also changes ``$1``."""


@attrs.frozen
class Statement:
    """One directive of nginx's rewrite module."""

    action: str
    """``set``, ``return``, ``rewrite``, ``break``, or ``redirect`` for a ``return`` whose value is always a URL."""
    subject: str = ""
    """The variable, the status or the pattern."""
    value: str = ""
    """A template."""
    flag: str = ""
    """For ``rewrite``: ``last``, ``break``, ``redirect`` or ``permanent``. For ``return``: the default content type."""
    refusal: str = ""
    """For a ``return`` in place of an unsupported protection: the reason. No error page replaces its response."""
    exempt: tuple[str, ...] = ()
    """For ``return``: the address blocks whose requests continue."""
    external_only: bool = False
    """For ``return``: a request continues if a rewrite or an error page has led it here (``internal``)."""


@attrs.frozen
class Branch:
    """Statements that run if the template ``value`` fulfils a condition (nginx's ``if``)."""

    statements: tuple[Statement, ...] = ()
    value: str = ""
    """Empty for statements that always run."""
    operator: str = ""
    """``=`` for a template and ``~`` for a pattern in ``operand``; "" for any value except "" and ``0``."""
    operand: str = ""
    negated: bool = False
    response_headers: tuple[HeaderChange, ...] = ()
    """Only those of the last branch with a fulfilled condition apply."""
    superseded: bool = False
    """It only repeats ``NginxLocation.inner`` or ``method_rules``, and must not run. Formats 7 to 13 send such copies."""


@attrs.frozen
class MethodRules:
    """The address rules for all methods except these (``limit_except``)."""

    methods: tuple[str, ...]
    address_rules: tuple[tuple[str, str], ...] = ()
    """Empty for those of the location."""


@attrs.frozen
class Coding:
    """The responses that are compressed with ``gzip`` or ``br``."""

    name: str
    content_types: tuple[str, ...]
    """In lower case; ``*`` for all."""
    min_length: int


@attrs.frozen
class Lookup:
    """A variable whose value depends on the template ``source`` (``map`` and ``geo``). The values are templates."""

    name: str
    source: str
    default: str = ""
    texts: tuple[tuple[str, str], ...] = ()
    """Texts in lower case with their values. They have priority."""
    patterns: tuple[tuple[str, str], ...] = ()
    blocks: tuple[tuple[str, str], ...] = ()
    """Address blocks with their values. The first match decides."""


@attrs.frozen
class Substitutions:
    """Replaces texts in the bodies of responses, ignoring case (``sub_filter``)."""

    pairs: tuple[tuple[str, str], ...]
    """The templates of each text and of its replacement."""
    content_types: tuple[str, ...] = ("text/html",)
    once: bool = True
    keeps_last_modified: bool = False


@attrs.frozen
class ErrorRedirect:
    """Replaces the responses with these statuses (``error_page``)."""

    statuses: tuple[int, ...]
    target: str = ""
    """The template of a path or a URL, or ``@NAME``. With "", the response only loses its content."""
    status: int | None = None
    """The new status: 0 for that of the target, and None for the original one."""
    script: tuple[Branch, ...] = ()
    response_headers: tuple[HeaderChange, ...] = ()
    """Two parts of the location ``@NAME``. They count only in a snapshot that was saved before format 7."""


@attrs.frozen
class ErrorBackend:
    """A service sends the responses with these statuses (``custom-http-errors``)."""

    cluster: str
    """Empty for the controller's own default backend, which always responds with 404."""
    statuses: tuple[int, ...]
    of_application: bool = True
    """Whether it also replaces the responses of the application, and not only those of the gateway."""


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
    script: tuple[Branch, ...] = ()
    """The status of a ``return`` replaces the response of the service."""
    request_headers: tuple[tuple[str, str], ...] = ()
    """Names and templates of further headers for the service."""
    variables: tuple[tuple[str, str], ...] = ()
    """Names and templates that are evaluated with the response of the service."""
    path: str = ""
    """The value of ``$uri`` during the request, which also passes ``NginxLocation.server_script``."""
    sets_cookies: bool = True
    """The client gets the cookies of the service."""


@attrs.frozen
class ClientCertificate:
    """The rules for client certificates. The handshake verifies a certificate, if the client sends one."""

    required: bool = True
    subject: str = ""
    """A pattern that must occur in the subject; "" for any subject."""
    error_page: str = ""
    """A template for the redirect of clients without a certificate."""
    forwarded: bool = False
    """The application also gets the certificate itself."""
    max_intermediates: int | None = None


@attrs.frozen
class NginxLocation:
    """Everything that a location does with a request, in nginx's order."""

    resource: str
    """The resource, such as ``Ingress default/web``."""
    pattern: str = ""
    """A pattern. Its groups in the path are ``$1`` to ``$9`` in templates."""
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
    max_running: int = attrs.field(default=0, metadata={"key": "most_running"})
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
    forwarding: Forwarding = Forwarding()
    variables: tuple[tuple[str, str], ...] = ()
    """The further variables of templates, with their first values."""
    server_script: tuple[Branch, ...] = ()
    """Runs once for each request. After a change of the path, the gateway selects the route again."""
    script: tuple[Branch, ...] = ()
    address_rules: tuple[tuple[str, str], ...] = ()
    """``ALLOW`` or ``DENY`` with an address block, after ``denied`` and ``allowed``. The first match decides."""
    input_headers: tuple[tuple[str, str], ...] = ()
    """Names and templates that replace headers of the client before the access checks."""
    added_headers: tuple[tuple[str, str], ...] = ()
    """Names and templates for the application. As in nginx, a name that is set twice gets two lines."""
    hidden_headers: tuple[str, ...] = ("server",)
    """The client does not get these headers of the application."""
    response_headers: tuple[HeaderChange, ...] = ()
    replacements: tuple[Replacement, ...] = ()
    errors: ErrorBackend | None = None
    hsts: str = HSTS
    https_status: int = 308
    relative_redirects: bool = False
    limit_statuses: tuple[int, int] = (503, 503)
    """For ``rates`` and for ``max_running``."""
    max_line: int = 8192
    """The maximum bytes of the request target and of one header."""
    keeps_underscores: bool = False
    keeps_invalid_names: bool = False
    creates_request_id: bool = True
    buffers_body: bool = True
    """A body of unknown length is read first, so that the application gets its length."""
    lookups: tuple[Lookup, ...] = ()
    substitutions: Substitutions | None = None
    error_redirects: tuple[ErrorRedirect, ...] = ()
    """They have priority over ``errors``."""
    server_error_redirects: tuple[ErrorRedirect, ...] = ()
    """For invalid requests, and for the responses of ``server_script``."""
    intercepts_errors: bool = False
    """Whether ``error_redirects`` also replace the responses of the application."""
    extended_syntax: bool = False
    """Unused. Snapshots of formats 6 to 13 have it."""
    content: str = ""
    """The source of its responses; "" for the action of the route."""
    server: NginxLocation | None = None
    """The settings of the block ``server``. They apply to its own responses, to ``auth-signin`` and to ``errors``."""
    named: tuple[tuple[str, NginxLocation], ...] = ()
    """The locations ``@NAME`` of its error pages."""
    inner: tuple[tuple[str, NginxLocation], ...] = ()
    """The locations inside this one, each with a pattern for its paths. The first match gets the request."""
    method_rules: MethodRules | None = None
    max_body: int = 0
    """Bytes; 0 for no limit."""
    holds_body: bool = False
    """The request continues only when its body is complete."""
    max_request_line: int = 0
    """Bytes; 0 for ``max_line``. Without TLS, nginx reads this line before it knows the server."""
    codings: tuple[Coding, ...] = ()
    """In the order of preference."""
