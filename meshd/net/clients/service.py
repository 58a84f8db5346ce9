"""The settings of an external HTTP service (URL, trusted certificates, limits), and which of its responses are errors, redirects or worth a retry. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import urljoin, urlsplit

import attrs

from meshd.errors import (
    ConfigError,
    DeadlineExceeded,
    IdentityError,
    LinkFault,
    MeshdError,
    ProtocolError,
    TlsAlert,
)
from meshd.net.backoff import Backoff
from meshd.net.clients.dialer import AddressBlocked, ConnectTimeout, NotConnected, NotResolved
from meshd.net.clients.tunnel import TunnelFailed
from meshd.net.http.client import ClientResponse, Origin
from meshd.net.http.headers import Headers
from meshd.net.http.retry_after import retry_after
from meshd.text import mask_unprintable
from meshd.units import MIB, SECONDS

TEMPORARY_STATUSES = frozenset({408, 425, 429, 502, 503, 504})
"""Status codes of temporary errors."""

_HEADER_VALUE = re.compile(r"[\t\x20-\x7e]*")


class ClientCertificate(Protocol):
    """A certificate chain (leaf first) and its key, as PEM text."""

    @property
    def chain_pem(self) -> str: ...
    @property
    def key_pem(self) -> str: ...


@attrs.frozen
class Trust:
    """The expected identity of the service, and the client certificate for it."""

    roots: str | Path | None = None
    """The root certificates: PEM text, a file, or None for those of the system. The file is read again for every
    connection, because it may be renewed."""
    spiffe_id: str = ""
    """The SPIFFE ID of the service; "" to check the host name of its URL instead."""
    credential: ClientCertificate | None = None
    """The client certificate of meshd."""


@attrs.frozen
class Limits:
    """Limits for the requests to one service."""

    connect: float = 5 * SECONDS
    """Seconds to resolve the name, and for each of its addresses, including TLS."""
    answer: float = 15 * SECONDS
    """Seconds for one attempt, up to the last byte of the response."""
    total: float = 30 * SECONDS
    """Seconds for the whole request: the wait for a connection, all attempts and the pauses between them."""
    body: int = 16 * MIB
    """The maximum size of a response in bytes."""
    connections: int = 8
    """The maximum number of connections at the same time; further requests wait."""
    tries: int = 3
    """The maximum number of attempts. If the service asks for a later request (``retry-after``), there are more, up to
    the limit ``total``."""
    pauses: Backoff = Backoff(first=0.1 * SECONDS, maximum=5 * SECONDS)
    """The pauses between attempts, unless the service asks for longer ones."""


def _check_headers(_: object, __: object, headers: tuple[tuple[str, str], ...]) -> None:
    for name, value in headers:
        if not _HEADER_VALUE.fullmatch(value):
            # The value is left out, because it may be a secret.
            raise ConfigError(f"cannot send the header {name}: its value has a line break or is not ASCII")


def origin_of(url: str) -> Origin:
    """The origin of a URL.

    Raises:
        ConfigError: the text is not a usable URL. The error does not repeat a password.
    """
    quoted = repr(url.rpartition("@")[2])
    try:
        parts = urlsplit(url)
        port = parts.port or {"http": 80, "https": 443}.get(parts.scheme, 0)
    except ValueError as error:
        raise ConfigError(f"{quoted} is not a URL: {error}") from error
    if not port or not parts.hostname or not url.isascii():
        raise ConfigError(f"{quoted} is not a valid service URL; expected https://HOST[:PORT]/PATH")
    if parts.username is not None:
        raise ConfigError(f"the URL of {quoted} contains a user; send the credentials in a header instead")
    return Origin(parts.scheme, parts.hostname, port)


def _check_url(_: object, __: object, url: str) -> None:
    origin_of(url)


@attrs.frozen
class Service:
    """One service.

    - ``name``: the name in messages, such as "the control plane at 10.0.0.1:15012".
    - ``url``: the beginning of all URLs; paths are appended to it.
    - ``headers``: mostly credentials. Every request has them, but only requests to this origin.
    - ``temporary``: the status codes of temporary errors.
    - ``external``: whether it may be outside the company's network, so that ``HTTPS_PROXY`` applies.
    - ``prefers_direct``: whether that proxy is used only if a direct connection fails.
    """

    name: str
    url: str = attrs.field(validator=_check_url)
    headers: tuple[tuple[str, str], ...] = attrs.field(default=(), repr=False, validator=_check_headers)
    trust: Trust = Trust()
    limits: Limits = Limits()
    temporary: frozenset[int] = TEMPORARY_STATUSES
    external: bool = False
    prefers_direct: bool = False


class ServiceError(MeshdError):
    """A request to a service failed.

    Args:
        service: The name of the service.
        problem: The problem, as a sentence without its beginning, which is the name.
        hint: The fix.
        status: The HTTP status; 0 if there was none.
        body: The response, if there was one.
        headers: Those of that response.
        temporary: Whether another attempt may succeed.
        unsent: Whether the service has certainly not received the request.
        retry_after: The seconds before the next request that the service asks for; 0 if it does not ask.
    """

    def __init__(
        self,
        service: str,
        problem: str,
        *,
        hint: str = "",
        status: int = 0,
        body: bytes = b"",
        headers: Headers | None = None,
        temporary: bool = False,
        unsent: bool = False,
        retry_after: float = 0.0,
    ) -> None:
        super().__init__(f"{service} {problem}{'; ' if hint else ''}{hint}")
        self.status = status
        self.body = body
        self.headers = Headers() if headers is None else headers
        self.temporary = temporary
        self.unsent = unsent
        self.retry_after = retry_after


class ResponseTooLargeError(ServiceError):
    """A response has more bytes than ``Limits.body``."""


class UntrustedServerError(ServiceError):
    """The certificate of the service is not accepted."""

    link_fault = LinkFault.WRONG_SERVER


@contextmanager
def suppress_status(*statuses: int) -> Iterator[None]:
    """Ignore a ServiceError that has one of these statuses."""
    try:
        yield
    except ServiceError as error:
        if error.status not in statuses:
            raise


IDEMPOTENT_METHODS = frozenset({"GET", "HEAD", "OPTIONS", "PUT", "DELETE"})
"""Idempotent (RFC 9110, section 9.2.2)."""
REDIRECTS = frozenset({301, 302, 303, 307, 308})
MAX_ERROR_LENGTH = 300
"""The maximum number of characters from a service's response in an error."""


def check_response(service: Service, response: ClientResponse, now: float) -> ClientResponse:
    """Return a successful response: 2xx, or 304 for a conditional request.

    Args:
        service: The service that sent the response.
        response: The response.
        now: Seconds since the epoch.

    Raises:
        ServiceError: the response is an error.
    """
    status = response.status
    coding = (response.headers.get(b"content-encoding") or b"identity").decode("latin-1")
    if coding.lower() != "identity":
        raise ServiceError(
            service.name,
            f"sent a response with the content coding {coding!r:.40}, which meshd did not accept",
            hint="check for a proxy in front of the service",
        )
    if 200 <= status < 300 or status == 304:
        return response
    message = response_error_message(response.body)
    after = retry_after(response.headers, now)
    hint = "" if message else _hint_for(status)
    raise ServiceError(
        service.name,
        f"responded with status {status}{': ' if message else ''}{message}",
        hint=f"retry in {after:.0f} s" if after else hint,
        status=status,
        body=response.body,
        headers=response.headers,
        temporary=status in service.temporary,
        retry_after=after,
    )


def _hint_for(status: int) -> str:
    if status in {401, 403}:
        return "check the credentials for this service"
    return "check the URL" if status == 404 else ""


def next_url(service: Service, method: str, url: str, response: ClientResponse) -> str:
    """The URL of a redirect, which must have the same origin.

    No other service may get the credentials. With redirects to other origins, a service could also make its client
    send requests to hosts that the service itself cannot reach. Key sets and API servers redirect only to themselves.

    Raises:
        ServiceError: meshd does not follow this redirect.
    """
    location = (response.headers.get(b"location") or b"").decode("latin-1")
    try:
        target = urljoin(url, location).partition("#")[0]
        if location and method in {"GET", "HEAD"} and origin_of(target) == origin_of(url):
            return target
    except (ValueError, ConfigError):
        pass
    raise ServiceError(
        service.name,
        # The query is left out, because it may be a credential.
        f"redirects to {_one_line(location.partition('?')[0]) or 'an empty URL'}, and meshd does not follow redirects to other servers",
        hint="if the service has moved there, configure that URL",
        status=response.status,
    )


def to_service_error(service: Service, error: MeshdError) -> ServiceError:
    """The error for a failed request: it has the name of the service, the problem and the fix."""
    match error, error.__cause__:
        case ServiceError() as known, _:
            return known
        case AddressBlocked(), _:
            problem, hint = f"has a forbidden address: {error}", "configure the real address of the service"
        case (TlsAlert() as alert, _) | (_, TlsAlert() as alert):
            problem, hint = f"refused the TLS handshake: {alert}", _alert_hint(alert)
        case TunnelFailed(), _:
            hint = "check HTTPS_PROXY and the rules of that proxy, or add the host to NO_PROXY"
            if service.prefers_direct:
                hint = "check that it runs, and that HTTPS_PROXY or a direct connection can reach it"
            return ServiceError(service.name, f"is unreachable: {error}", hint=hint, temporary=True, unsent=True)
        case IdentityError(), _:
            problem = f"did not prove its identity: {error}"
            hint = "check its certificate, and the certificate authorities that are configured for it"
            return UntrustedServerError(service.name, problem, hint=hint)
        case ProtocolError(detail="body_too_large"), _:
            problem = f"sent a response of more than {service.limits.body} bytes, which is the limit"
            return ResponseTooLargeError(service.name, problem)
        case ProtocolError(), _:
            problem, hint = f"did not send a valid HTTP response: {error}", "check the scheme and the port of the URL"
        case ConfigError(), _:
            problem, hint = f"cannot be used: {error}", ""
        case _:
            unsent = isinstance(error, NotConnected)
            reason = f"timeout after {service.limits.answer:g} s" if isinstance(error, DeadlineExceeded) else error
            hint = _connect_hint(error) if unsent else ""
            return ServiceError(service.name, f"did not respond: {reason}", hint=hint, temporary=True, unsent=unsent)
    return ServiceError(service.name, problem, hint=hint)


def _connect_hint(error: MeshdError) -> str:
    if isinstance(error, NotResolved):
        return "check the host name, and the DNS servers in /etc/resolv.conf"
    if isinstance(error, ConnectTimeout):
        return "check that it is running at this address, and that no firewall blocks the port"
    return "check that it is running at this address"


def _alert_hint(alert: TlsAlert) -> str:
    match alert.name:
        case "protocol version":
            return "enable TLS 1.2 or 1.3 on the server"
        case "unrecognized name" | "internal error":
            return "check that it has a certificate for the host name in the URL"
        case "handshake failure":
            # TLS 1.2 has the same alert for both causes.
            return "check which client certificate it expects, and its cipher suites"
        case _:
            return "check which client certificate it expects"


def response_error_message(body: bytes, max_length: int = MAX_ERROR_LENGTH) -> str:
    """The error message in a response, in one line: the JSON members that APIs use for it, or the first line."""
    text = body[: 64 * 1024].decode("utf-8", "replace").strip()
    try:
        data = json.loads(text)
    except (ValueError, RecursionError):
        return "" if text.startswith("<") else _one_line(text.partition("\n")[0], max_length)
    if not isinstance(data, dict):
        return ""
    texts = [_text_of(data.get(name)) for name in ("message", "error_description", "error", "errors")]
    hint = _text_of(data.get("mend"))  # The key of ``ErrorBody.hint`` in the control plane's API.
    return _one_line("; ".join(part for part in (next(filter(None, texts), ""), hint) if part), max_length)


def _text_of(value: Any) -> str:
    if isinstance(value, list):
        return ", ".join(each for each in value if isinstance(each, str))
    if isinstance(value, dict):
        return _text_of(value.get("message"))
    return value if isinstance(value, str) else ""


def _one_line(text: str, max_length: int = MAX_ERROR_LENGTH) -> str:
    masked = mask_unprintable(text[:max_length])
    return masked if len(text) <= max_length else f"{masked}..."
