"""The values that tie a request to one endpoint: its hash, and the token of its session. Pure.

The hash is XXH64. Sources: the algorithm's specification (XXH64, Yann Collet), and Envoy's route ``hash_policy``.

The token of a session is neither a secret nor a permission. The proxy only searches the address among the hosts of
the request's own destination, so the token gives access to nothing else.

Source of the token: Envoy's ``stateful_session``: base64 of the message ``{string address = 1; uint64 expires = 2}``,
or of the address alone. Proxies of both kinds accept each other's values, except for expiry times, which Envoy counts
with a clock of its own.
"""

from __future__ import annotations

import binascii
import math
from collections.abc import Iterable
from ipaddress import ip_address
from struct import iter_unpack, unpack_from
from typing import Final

from meshd.net import protobuf
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.cluster import HashCookie, Hashing
from meshd.protocol.snapshot.matching import query_value
from meshd.request.exchange import ConnectionInfo, Exchange

_MASK_64 = 0xFFFFFFFFFFFFFFFF
_P1 = 0x9E3779B185EBCA87
_P2 = 0xC2B2AE3D27D4EB4F
_P3 = 0x165667B19E3779F9
_P4 = 0x85EBCA77C2B2AE63
_P5 = 0x27D4EB2F165667C5


def xxhash64(data: bytes, seed: int = 0) -> int:
    """The hash, from 0 to 2**64 - 1."""
    size = len(data)
    striped = size & ~31
    state = _stripes(data[:striped], seed) if striped else seed + _P5
    state = (state + size) & _MASK_64
    offset = striped
    while offset + 8 <= size:
        (lane,) = unpack_from("<Q", data, offset)
        lane = lane * _P2 & _MASK_64
        state ^= ((lane << 31 | lane >> 33) & _MASK_64) * _P1 & _MASK_64
        state = (((state << 27 | state >> 37) & _MASK_64) * _P1 + _P4) & _MASK_64
        offset += 8
    if offset + 4 <= size:
        (lane,) = unpack_from("<I", data, offset)
        state ^= lane * _P1 & _MASK_64
        state = (((state << 23 | state >> 41) & _MASK_64) * _P2 + _P3) & _MASK_64
        offset += 4
    for byte in data[offset:]:
        state ^= byte * _P5 & _MASK_64
        state = ((state << 11 | state >> 53) & _MASK_64) * _P1 & _MASK_64
    state = (state ^ state >> 33) * _P2 & _MASK_64
    state = (state ^ state >> 29) * _P3 & _MASK_64
    return state ^ state >> 32


def _stripes(data: bytes, seed: int) -> int:
    """The hash of all complete 32-byte blocks: four parallel sums, then combined."""
    sums = [(seed + _P1 + _P2) & _MASK_64, (seed + _P2) & _MASK_64, seed & _MASK_64, (seed - _P1) & _MASK_64]
    for lanes in iter_unpack("<4Q", data):
        sums = [_round(each, lane) for each, lane in zip(sums, lanes, strict=True)]
    state = sum(_rotate_left(each, bits) for each, bits in zip(sums, (1, 7, 12, 18), strict=True)) & _MASK_64
    for each in sums:
        state = ((state ^ _round(0, each)) * _P1 + _P4) & _MASK_64
    return state


def _round(sum_: int, lane: int) -> int:
    return _rotate_left((sum_ + lane * _P2) & _MASK_64, 31) * _P1 & _MASK_64


def _rotate_left(value: int, bits: int) -> int:
    return (value << bits | value >> (64 - bits)) & _MASK_64


_HOST = ("host", ":authority")


def key_of(hashed: Iterable[Hashing], exchange: Exchange) -> int | None:
    """The hash that selects a host. None when the request has none of the hashed values.

    A route with several destinations has one hash for all of them, combined from the settings of each (Istio).
    """
    key = None
    for each in hashed:
        value = _key(each, exchange)
        if value is not None:
            # Rotated, because two equal hashes would otherwise cancel each other.
            key = value if key is None else (key << 1 & _MASK_64 | key >> 63) ^ value
    return key


def new_cookies(hashed: Iterable[Hashing], exchange: Exchange) -> bytes:
    """The header lines that set the cookies of a client. b"" when it has them already, or needs none."""
    cookies = dict.fromkeys(each.cookie for each in hashed if each.cookie is not None)
    return b"".join(_set_cookie_line(cookie, exchange) for cookie in cookies if _needs_cookie(cookie, exchange))


def _needs_cookie(cookie: HashCookie, exchange: Exchange) -> bool:
    return cookie.ttl is not None and not cookie_value(exchange.request.headers, cookie.name.encode())


def _set_cookie_line(cookie: HashCookie, exchange: Exchange) -> bytes:
    parts = [f'{cookie.name}="{_new_cookie_value(exchange.connection).decode()}"']
    if cookie.ttl:
        parts.append(f"Max-Age={cookie.ttl}")
    if cookie.path:
        parts.append(f"Path={cookie.path}")
    parts += [f"{name}={value}" if value else name for name, value in cookie.attributes]
    parts.append("HttpOnly")
    return f"set-cookie: {'; '.join(parts)}\r\n".encode()


def _key(hashing: Hashing, exchange: Exchange) -> int | None:
    request, connection = exchange.request, exchange.connection
    if hashing.header:
        return _hash_header(hashing.header, request)
    if hashing.cookie is not None:
        cookie = hashing.cookie
        value = (
            _new_cookie_value(connection)
            if _needs_cookie(cookie, exchange)
            else cookie_value(request.headers, cookie.name.encode())
        )
        return xxhash64(value) if value else None
    if hashing.query:
        found = query_value(request.query, hashing.query.encode())
        return None if found is None else xxhash64(found)
    if hashing.source:
        host = exchange.remote_host or connection.peer.host
        return xxhash64((str(ip_address(host)) if ":" in host else host).encode())
    return None


def cookie_value(headers: Headers, name: bytes) -> bytes:
    """The first cookie with this name, without quotes; b"" when there is none."""
    for line in headers.get_all(b"cookie"):
        for pair in line.split(b";"):
            key, equals, value = pair.partition(b"=")
            if equals and key.lstrip(b" ") == name:
                quoted = len(value) >= 2 and value.startswith(b'"') and value.endswith(b'"')
                return value[1:-1] if quoted else value
    return b""


def _hash_header(name: str, request: RequestHead) -> int | None:
    values = [request.authority] if name.lower() in _HOST else request.headers.get_all(name.lower().encode())
    if not values:
        return None
    key = 0
    # Sorted, so that the order of the header lines does not matter.
    for value in sorted(values):
        key = xxhash64(value, key)
    return key


def _new_cookie_value(connection: ConnectionInfo) -> bytes:
    """The value of a new cookie.

    It is the same for all requests of a connection, so that they use the same host from the first request.
    """
    return b"%016x" % xxhash64(f"{connection.peer}{connection.local}".encode())


_ADDRESS_FIELD: Final = 1
_EXPIRES_FIELD: Final = 2


def write_session_token(address: str, expires: int, *, bare: bool) -> bytes:
    """Create the token that a client repeats to stay with one server.

    Args:
        address: The server's address, such as ``10.0.0.3:9080``.
        expires: Seconds since the epoch; 0 for never.
        bare: The format for headers: only the address, unless it expires.
    """
    text = address.encode()
    if expires or not bare:
        text = protobuf.field(_ADDRESS_FIELD, text) + protobuf.integer_field(_EXPIRES_FIELD, expires)
    return binascii.b2a_base64(text, newline=False)


def read_session_token(token: bytes, now: float) -> str:
    """The address in a token. "" when it is invalid or has expired."""
    try:
        data = binascii.a2b_base64(token, strict_mode=True)
        if not data.startswith(protobuf.tag(_ADDRESS_FIELD, protobuf.BYTES)):
            return data.decode("latin-1")
        fields = protobuf.fields_of(data)
    except (binascii.Error, protobuf.InvalidMessage):
        return ""
    expires = fields.get(_EXPIRES_FIELD, math.inf)
    if isinstance(expires, bytes) or expires <= now:
        return ""
    return protobuf.bytes_field(fields, _ADDRESS_FIELD).decode("latin-1")
