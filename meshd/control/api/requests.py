"""The requests, responses and errors that all handlers of the control plane's API share. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Awaitable, Callable, Mapping

import attrs

from meshd.certs.spiffe.id import SpiffeId
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.http.headers import Headers
from meshd.protocol.messages.proxy import CONTROL_PATH

JSON = (b"content-type", b"application/json")
NO_STORE = (b"cache-control", b"no-store")


class Refusal(MeshdError):
    """An API request that gets an error response.

    Args:
        status: HTTP status.
        code: A word for programs.
        message: For people: the problem.
        hint: How to fix the problem, or "".
        retry_after: Seconds after which a retry is useful, 0 if unknown.
    """

    def __init__(self, status: int, code: str, message: str, *, hint: str = "", retry_after: float = 0.0) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.message = message
        self.hint = hint
        self.retry_after = retry_after


@attrs.frozen
class ServiceAccount:
    """The service account of a token, as the cluster that issued the token reports it."""

    namespace: str
    name: str
    pod: str = ""


@attrs.frozen
class Caller:
    """The sender of a request, as far as the connection proves it."""

    peer: Address
    spiffe: SpiffeId | None = None
    """The identity in a verified client certificate of this mesh."""
    certificate_expiry: float = 0.0
    bearer: str = attrs.field(default="", repr=False)
    """The bearer credential of the Authorization header, "" if there is none."""
    node: str = ""
    reached: str = ""
    """The control plane's address that the caller connected to."""
    account: ServiceAccount | None = None
    """The service account that a cluster has confirmed for the bearer token."""
    serial: str = attrs.field(default="", kw_only=True)
    """The serial number of the client certificate, in hexadecimal."""
    chain: tuple[bytes, ...] = attrs.field(default=(), kw_only=True, repr=False)
    """The client certificate and its authorities in DER, the root last."""
    registered: bool = attrs.field(default=False, kw_only=True)
    """Whether ``node`` is a registered proxy of this identity."""
    intercepting: str = attrs.field(default="", kw_only=True)
    """The operator who may have ``account`` for an intercept."""
    may_return: bool = attrs.field(default=False, kw_only=True)
    return_proof: bytes = attrs.field(default=b"", kw_only=True, repr=False)
    """These two are the headers of ``protocol/messages/returns.py``, which nothing has checked yet."""

    @property
    def may_be_of_cluster(self) -> bool:
        """Whether the bearer token has the format of a Kubernetes service account token (a JWT)."""
        return self.bearer.startswith("ey") and self.bearer.count(".") == 2

    @property
    def is_owner(self) -> bool:
        """Whether the request came through the owner's Unix socket. Its peer address is a path."""
        return self.peer.host.startswith("/")

    @property
    def is_control_plane(self) -> bool:
        """Whether it is another control plane of the mesh."""
        return self.spiffe is not None and self.spiffe.path == CONTROL_PATH

    @property
    def from_outside(self) -> str:
        """The address by which another machine reached the control plane, "" for a caller on this machine."""
        return "" if is_loopback_ip(self.reached) or self.peer.host == self.reached else self.reached

    @property
    def key(self) -> str:
        """The key for rate limits: the registered proxy, or the identity, or the address of the peer."""
        if self.registered:
            # Thousands of proxies may share an identity.
            return f"{self.spiffe} {self.node}"
        return str(self.spiffe) if self.spiffe else self.peer.host


def is_loopback_ip(host: str) -> bool:
    """Whether the text is a loopback IP address. Unlike ``is_loopback``, this accepts no name."""
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    # A listener for IPv4 and IPv6 reports IPv4 clients with mapped addresses.
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback


@attrs.frozen
class Response:
    """A response of the API."""

    status: int
    body: bytes = b""
    headers: tuple[tuple[bytes, bytes], ...] = (JSON,)


@attrs.frozen
class Request:
    """A request of the API, with its complete body and the proven identity of its sender."""

    method: bytes
    path: str
    headers: Headers
    body: bytes = attrs.field(repr=False)
    caller: Caller
    query: str = ""
    """The part of the URL after ``?``."""


Handler = Callable[[Request], Awaitable[Response]]
Routes = Mapping[tuple[bytes, str], Handler]
"""Handlers by method and path."""


def uncached_response(body: bytes) -> Response:
    """Return a successful response with JSON that clients must not cache."""
    return Response(200, body, (JSON, NO_STORE))
