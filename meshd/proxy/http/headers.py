"""Prepares a request for its filters, in a proxy and in a dry run. Pure.

The path and the host are normalized. The proxy sets or removes x-request-id, x-forwarded-*, forwarded and x-real-ip.

``numTrustedProxies`` is the number of trusted proxies in front of a gateway. With 0, the gateway trusts no client: it
removes all of these headers and sets those that it knows itself. With a higher number, the peer is a trusted proxy,
and the gateway keeps its headers. In both cases the gateway appends the peer to x-forwarded-for, and trusts as many
entries as there are trusted proxies. The certificate of a client has a setting of its own, as in Istio. Inside the
mesh all headers are kept, except those that only the connection can prove. x-envoy-external-address stays only if it
comes from another proxy of the mesh, so it is always that of a gateway.

Source: Envoy's HTTP connection manager as Istio configures it (measured with 1.40).
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from typing import Final
from urllib.parse import quote

from meshd.errors import ProtocolError
from meshd.net.abc import TlsInfo
from meshd.net.address import Address, is_ip_literal
from meshd.net.http.headers import Headers, NameGroups, RequestHead, is_grpc
from meshd.net.http.signatures import signed_headers
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import LOGIN_SCHEMES, strip_trailing_dot
from meshd.protocol.snapshot.names import CALLER_HEADER, EXTERNAL_ADDRESS_HEADER, OTHER_SPELLINGS
from meshd.request.exchange import Exchange, record_removed_headers

REQUEST_ID: Final = b"x-request-id"
FORWARDED_FOR: Final = b"x-forwarded-for"
FORWARDED_PROTO: Final = b"x-forwarded-proto"
CLIENT_CERT: Final = b"x-forwarded-client-cert"
EXTERNAL_ADDRESS: Final = EXTERNAL_ADDRESS_HEADER.encode()
"""The client's address; set at gateways (Envoy; all clients are external unless MeshNetworks says otherwise)."""

ATTEMPT_COUNT: Final = b"x-envoy-attempt-count"
"""The forwarder sets it for every attempt. The value in a client's request is never used."""

WAIT_HEADER: Final = b"x-meshd-wait"
"""Tells the server's sidecar that its caller can wait: see ``reachability.py``."""
WAITING_UPLOAD: Final = b"upload"
"""Its value if the body pauses until the sidecar has reached its application."""

LOGIN_HEADER: Final = b"x-meshd-login"
"""Tells the next proxy to which login a request belongs: see ``logins.py``."""
_LOGIN_LINE: Final = re.compile(rb"[^:]++:[ \t]*+(?i:%b)" % LOGIN_SCHEMES.encode())

_SIGNED_ID: Final = re.compile(rb"[\w.:+/=-]{1,128}")
"""Logs repeat the ID, so a client cannot choose just any text."""

_DNS_NAME: Final = re.compile(r"[A-Za-z0-9_.*-]{1,253}")
"""Names with other characters are left out, because they could look like another element of the header."""

_URI_SEPARATORS: Final = re.compile(r"[^!#-+\--:<-~]")
"""Commas, semicolons, quotation marks and characters that URIs do not have."""

_CERT_SETTING_MODES: Final = ("append_forward", "sanitize_set")

# The groups of the names below.
_XFF: Final = 1
_LOGIN: Final = 2
_ATTEMPTS: Final = 3
_REAL_IP_OR_FORWARDED: Final = 4
_CERTIFICATE: Final = 5
_ID: Final = 6
_PROTO: Final = 7
_METADATA: Final = 8
_OVERRIDES: Final = 9
_WAIT: Final = 10
_FORGED: Final = 11
_SENDER: Final = rb"(x-forwarded-for)|(x-meshd-login)|(x-envoy-attempt-count)"
_ORIGIN: Final = _SENDER + rb"|(x[-_]real[-_]ip|forwarded)"

# Headers that untrusted clients must not set, and those that even a trusted proxy must not set. The second value of each
# pair keeps the client's certificate (``always_forward``).
_OF_PROXIES: Final = rb"x-(?:envoy-.*|meshd-.*|request-id)|" + OTHER_SPELLINGS.encode()
_UNTRUSTED: Final = NameGroups(_ORIGIN + rb"|(%b|x-forwarded-.*)" % _OF_PROXIES)
_UNTRUSTED_BUT_CERTIFICATE: Final = NameGroups(_ORIGIN + rb"|(%b|x-forwarded-(?!client-cert\Z).*)" % _OF_PROXIES)
_RESERVED: Final = NameGroups(_SENDER + rb"|(%b|x-forwarded-client-cert)" % _OF_PROXIES)
_RESERVED_BUT_CERTIFICATE: Final = NameGroups(_SENDER + rb"|(%b)" % _OF_PROXIES)

# Headers of a workload that the proxy reads or never forwards.
_PEER_METADATA: Final = b"x-meshd-peer-metadata"
_INSPECTED: Final = (
    _ORIGIN + rb"|x-(?:(forwarded-client-cert)|(request-id)|(forwarded-proto)"
    rb"|(meshd-peer-metadata)|(envoy-(?:upstream-rq-|retry-|retriable-|max-retries|hedge-).*)|(meshd-wait))"
)
_CALLER_HEADER: Final = CALLER_HEADER.encode()


def _inspected_and_forged(*forged: str) -> tuple[NameGroups, NameGroups]:
    pattern = "|".join(forged).encode()
    return NameGroups(b"%b|(%b)" % (_INSPECTED, pattern)), NameGroups(pattern)


_FROM_MESH: Final = _inspected_and_forged(CALLER_HEADER, OTHER_SPELLINGS)
_FROM_OTHERS: Final = _inspected_and_forged(CALLER_HEADER, OTHER_SPELLINGS, EXTERNAL_ADDRESS_HEADER)


def has_login(headers: Headers, name: bytes) -> bool:
    """Whether a header has credentials that authenticate the connection, and not only the request."""
    names = headers.names
    count = names.count(name)
    index = -1
    while count:
        count = count - 1
        index = names.index(name, index + 1)
        if _LOGIN_LINE.match(headers.lines[index]):
            return True
    return False


def _client_id(values: dict[int, bytes]) -> bytes | None:
    """The value for ``ProxyExchange.client_id``. A proxy adds at least one of the headers in ``_ORIGIN``."""
    if _LOGIN in values:
        return values[_LOGIN] or None
    return None if _ATTEMPTS in values or _XFF in values or _REAL_IP_OR_FORWARDED in values else b""


def client_cert_entry(tls: TlsInfo | None, *, complete: bool = False) -> bytes:
    """The certificate of the client as a header value, or b"" without a certificate.

    Format: ``By=...;Hash=...;Cert="...";Subject="...";URI=...;DNS=...``.

    Args:
        tls: The connection of the client.
        complete: Add the certificate itself, and its URI even if that is empty, as Istio's gateways do.
    """
    if tls is None or not tls.peer_certificate:
        return b""
    parts = []
    if tls.local_uri:
        parts.append(f"By={tls.local_uri}")
    parts.append(f"Hash={hashlib.sha256(tls.peer_certificate).hexdigest()}")
    if complete:
        parts.append(f'Cert="{quote(tls.peer_pem(), safe="")}"')
    parts.append(f'Subject="{tls.peer_subject}"')
    uri = tls.peer_uri or next(iter(tls.peer_uris), "")
    if uri or complete:
        # A comma, a semicolon or a quotation mark could look like the end of the element.
        parts.append(f"URI={_URI_SEPARATORS.sub(lambda found: f'%{ord(found[0]):02X}', uri)}")
    parts += [f"DNS={name}" for name in tls.peer_dns if _DNS_NAME.fullmatch(name)]
    return ";".join(parts).encode()


def _client_cert_mode(mode: str, *, has_certificate: bool) -> str:
    """``forward_only`` keeps the header only for clients that have a certificate."""
    if mode != "forward_only":
        return mode
    return "always_forward" if has_certificate else "sanitize"


def _received_headers(head: RequestHead) -> Headers:
    """The headers of a request, with those that concern only its connection."""
    return Headers(head.raw.partition(b"\r\n")[2].removesuffix(b"\r\n")) if head.raw else head.headers.copy()


class ForwardingHeaders:
    """The changes for the requests of one connection. ``prepare`` is called once per request."""

    __slots__ = (
        "_appends_certificate",
        "_caller_line",
        "_cert_entry",
        "_cert_line",
        "_forged",
        "_forwards_certificate",
        "_inspected",
        "_keeps_id",
        "_new_request_id",
        "_peer",
        "_proto",
        "_proto_line",
        "_records_headers",
        "_removed",
        "_trusted_hops",
        "_untrusted",
        "has_seen_proxy",
        "wait",
    )

    def __init__(
        self,
        http: HttpManager,
        peer: Address,
        tls: TlsInfo | None,
        *,
        request_id: Callable[[], bytes],
        identifies_caller: bool = False,
        is_from_mesh: bool = False,
    ) -> None:
        self._inspected, self._forged = _FROM_MESH if is_from_mesh else _FROM_OTHERS
        caller = tls.peer_uri if identifies_caller and tls is not None else ""
        self._caller_line = b"%b: %b" % (_CALLER_HEADER, caller.encode()) if caller else b""
        self.has_seen_proxy = False
        """Whether a request had ``ATTEMPT_COUNT``, which all releases of meshd send."""
        self.wait = b""
        """The ``WAIT_HEADER`` of the last request."""
        self._records_headers = http.records_headers
        self._untrusted = http.use_remote_address
        self._trusted_hops = http.trusted_hops
        self._keeps_id = http.keeps_request_id
        self._peer = peer.host.encode()
        self._proto = b"http" if tls is None else b"https"
        self._cert_entry = client_cert_entry(tls, complete=http.use_remote_address)
        mode = _client_cert_mode(
            http.forward_client_cert, has_certificate=tls is not None and bool(self._cert_entry) and tls.trusted
        )
        self._new_request_id = request_id
        # Rendered once, because nearly every request gets the same lines.
        sets_certificate = bool(self._cert_entry) and mode in _CERT_SETTING_MODES
        self._cert_line = b"%b: %b" % (CLIENT_CERT, self._cert_entry) if sets_certificate else b""
        self._appends_certificate = bool(self._cert_entry) and mode == "append_forward"
        self._forwards_certificate = mode == "always_forward"
        keeps_certificate = self._appends_certificate or self._forwards_certificate
        if self._trusted_hops:
            self._removed = _RESERVED_BUT_CERTIFICATE if keeps_certificate else _RESERVED
        else:
            self._removed = _UNTRUSTED_BUT_CERTIFICATE if keeps_certificate else _UNTRUSTED
        self._proto_line = b"%b: %b" % (FORWARDED_PROTO, self._proto)

    def prepare(
        self, exchange: Exchange, normalize: Callable[[bytes], bytes]
    ) -> tuple[bytes, bytes | None, bool, ProtocolError | None]:
        """Edit the head of a request. Record its id and, with trusted proxies, the address of the client.

        Returns:
            The metadata of a peer in the mesh (``telemetry/peers.py``) or b"", the values for ``client_id`` and
            ``overrides`` of ``ProxyExchange``, and why the path is invalid. That ends the request only where
            something needs HTTP (``downstream/detection.py``).
        """
        head = exchange.request
        if head.method == b"POST":
            exchange.grpc = is_grpc(head.headers.get(b"content-type"))
        received = _received_headers(head) if self._records_headers else None
        head.raw = b""
        if self._untrusted:
            metadata = b""
            client_id = self._apply_untrusted(exchange)
            overrides = False
        else:
            metadata, client_id, overrides = self._apply_in_mesh(exchange)
        if received is not None:
            record_removed_headers(exchange, received)
        authority = head.authority
        if authority.endswith(b".") or authority.find(b".:") >= 0:
            head.authority = strip_trailing_dot(authority)
        try:
            head.target = normalize(head.target)
        except ProtocolError as error:
            return metadata, client_id, overrides, error
        return metadata, client_id, overrides, None

    def _apply_in_mesh(self, exchange: Exchange) -> tuple[bytes, bytes | None, bool]:
        """Inside the mesh, most headers are kept."""
        head = exchange.request
        headers = head.headers
        values = headers.sort(self._inspected)
        client_id = _client_id(values) if values else b""
        if _LOGIN in values:
            headers.remove(LOGIN_HEADER)
        self.wait = values.get(_WAIT, b"")
        if _WAIT in values:
            headers.remove(WAIT_HEADER)
        if _ATTEMPTS in values:
            headers.remove(ATTEMPT_COUNT)
            self.has_seen_proxy = True
        certificates = values.get(_CERTIFICATE)
        if certificates is not None and not self._forwards_certificate:
            headers.remove(CLIENT_CERT)
        self._add_certificate(headers, certificates)
        if _FORGED in values:
            headers.cut(self._forged)
        if self._caller_line:
            headers.put(_CALLER_HEADER, self._caller_line)
        forwarded_for = values.get(_XFF)
        if forwarded_for:
            exchange.remote_host = _host_before(forwarded_for, self._trusted_hops)
        forwarded_proto = values.get(_PROTO)
        if forwarded_proto is None:
            headers.put(FORWARDED_PROTO, self._proto_line)
            head.scheme = self._proto
        else:
            head.scheme = _scheme(forwarded_proto, self._proto)
        request_id = values.get(_ID)
        if not request_id:
            if request_id is not None:
                headers.remove(REQUEST_ID)
            request_id = self._new_request_id()
            headers.put(REQUEST_ID, b"x-request-id: " + request_id)
        exchange.request_id = request_id
        overrides = _OVERRIDES in values and exchange.connection.direction is Direction.OUTBOUND
        metadata = values.get(_METADATA)
        if metadata is not None:
            headers.remove(_PEER_METADATA)
        return metadata or b"", client_id, overrides

    def _add_certificate(self, headers: Headers, received: bytes | None) -> None:
        if received and self._appends_certificate:
            headers.put(CLIENT_CERT, b"%b: %b,%b" % (CLIENT_CERT, received, self._cert_entry))
        elif self._cert_line:
            headers.put(CLIENT_CERT, self._cert_line)

    def _apply_untrusted(self, exchange: Exchange) -> bytes | None:
        """At a gateway, the headers that the client must not set are replaced. Returns the id of the client."""
        head = exchange.request
        headers = head.headers
        scheme = b""
        if self._trusted_hops:
            exchange.remote_host = forwarded_host(headers, self._trusted_hops - 1)
            scheme = _scheme(headers.get(FORWARDED_PROTO) or b"", b"")
            if not scheme:
                headers.remove(FORWARDED_PROTO)
        head.scheme = scheme or self._proto
        received_id = headers.get(REQUEST_ID)
        if received_id and not self._keeps_id and not _is_signed_id(head, received_id):
            received_id = None
        values = headers.take(self._removed)
        if _ATTEMPTS in values:
            self.has_seen_proxy = True
        if _REAL_IP_OR_FORWARDED in values:
            exchange.claimed_client = values[_REAL_IP_OR_FORWARDED]
        received = values.get(_XFF, b"")
        client_id = _client_id(values)
        certificates = None
        if self._appends_certificate:
            certificates = headers.get(CLIENT_CERT)
            headers.remove(CLIENT_CERT)
        self._add_certificate(headers, certificates)
        headers.put(FORWARDED_FOR, b"x-forwarded-for: %b%b%b" % (received, b"," if received else b"", self._peer))
        headers.put(EXTERNAL_ADDRESS, b"x-envoy-external-address: " + (exchange.remote_host.encode() or self._peer))
        if not scheme:
            headers.put(FORWARDED_PROTO, self._proto_line)
        request_id = received_id or self._new_request_id()
        exchange.request_id = request_id
        headers.put(REQUEST_ID, b"x-request-id: " + request_id)
        # With trusted proxies, the peer is one of them.
        return (client_id or None) if self._trusted_hops else client_id


def _is_signed_id(head: RequestHead, request_id: bytes) -> bool:
    """The APIs of European banks, among others, require a signature that covers the client's own ID."""
    return REQUEST_ID in signed_headers(head) and _SIGNED_ID.fullmatch(request_id) is not None


def forwarded_host(headers: Headers, hops: int) -> str:
    """The address ``hops`` before the last one in x-forwarded-for. "" when it is missing or invalid.

    Envoy's ``xff_num_trusted_hops``: each trusted proxy has appended the address of its own client.
    """
    value = headers.get(FORWARDED_FOR)
    return _host_before(value, hops) if value else ""


def _host_before(value: bytes, hops: int) -> str:
    addresses = value.split(b",")
    if len(addresses) <= hops:
        return ""
    host = addresses[-1 - hops].strip().decode("latin-1")
    if is_ip_literal(host):
        return host
    # Azure's Application Gateway appends the client's port.
    address, _, port = host.rpartition(":")
    if port.isdecimal():
        host = address
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    return host if is_ip_literal(host) else ""


def _scheme(forwarded: bytes, connection_scheme: bytes) -> bytes:
    if forwarded in (b"http", b"https"):
        return forwarded
    value = forwarded.partition(b",")[0].strip().lower()
    return value if value in (b"http", b"https") else connection_scheme


_ID_BATCH_SIZE: Final = 256
_UNIQUE_DIGITS: Final = 12
"""Number of hexadecimal digits that differ within a batch. The other digits are the same for the whole batch."""


class RequestIds:
    """Creates random UUIDs for x-request-id, in batches."""

    def __init__(self, random_bits: Callable[[int], int]) -> None:
        self._random_bits = random_bits
        self._ready: list[bytes] = []

    def take(self) -> bytes:
        """The next id."""
        if not self._ready:
            self._fill()
        return self._ready.pop()

    def _fill(self) -> None:
        # 48 random bits differ within a batch, and 74 are shared. One in 2**33 batches has two equal ids. The 48 bits
        # come first because samplers use the first digits of an id.
        size = _UNIQUE_DIGITS * _ID_BATCH_SIZE
        digits = b"%0*x" % (size + 32, self._random_bits(4 * (size + 32)))
        batch = digits[size:]
        rest = b"-4%b-%c%b-%b" % (batch[:3], b"89ab"[int(batch[3:4], 16) & 3], batch[4:7], batch[7:19])
        self._ready = [
            digits[offset : offset + 8] + b"-" + digits[offset + 8 : offset + _UNIQUE_DIGITS] + rest
            for offset in range(0, size, _UNIQUE_DIGITS)
        ]
