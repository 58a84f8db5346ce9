"""The header x-meshd-peer-metadata, with which two proxies exchange the names of their workloads once per connection. Pure.

Envoy's sidecars exchange such data, so that metrics can contain both workloads. In meshd, the side that opens a
mutual TLS connection sends the header with its first request. The other side accepts it only when the connection has
an identity, keeps the data for the connection, and always removes the header.
"""

from __future__ import annotations

from functools import lru_cache

import attrs

from meshd.protocol.snapshot.cluster import Peer
from meshd.request.exchange import namespace_of
from meshd.text import mask_unprintable

HEADER = b"x-meshd-peer-metadata"
_FIELDS = ("workload", "namespace", "app", "version", "canonical_service", "canonical_revision", "cluster")
_KEYS = dict(zip(("w", "n", "a", "v", "s", "r", "c"), _FIELDS, strict=True))
_MAX_HEADER_SIZE = 2048
_MAX_VALUE_LENGTH = 256


def encode(peer: Peer) -> bytes:
    """The header value, such as ``w=reviews-v1,n=default,...``.

    Empty fields are left out, values are percent-encoded, and it has as many labels as fit.
    """
    parts = [
        b"%b=%b" % (key.encode(), _quote(getattr(peer, field))) for key, field in _KEYS.items() if getattr(peer, field)
    ]
    length = sum(len(part) + 1 for part in parts)
    for name, value in peer.labels:
        label = b"l=%b" % _quote(f"{name}:{value}")
        length += len(label) + 1
        if length > _MAX_HEADER_SIZE:
            # The receiver ignores longer values completely.
            break
        parts.append(label)
    return b",".join(parts)


@lru_cache(maxsize=256)
def decode(value: bytes, principal: str) -> Peer | None:
    """The peer that a header describes; None when it is invalid.

    Equal headers give the same object, so telemetry can compare peers quickly.

    Args:
        value: The header.
        principal: The identity of the connection without ``spiffe://``. Its namespace overrides that in the header.
    """
    if len(value) > _MAX_HEADER_SIZE:
        return None
    values: dict[str, str] = {}
    labels: list[tuple[str, str]] = []
    for part in value.split(b","):
        key, equals, text = part.partition(b"=")
        field = _KEYS.get(key.decode("ascii", "replace"))
        if equals and key == b"l":
            name, _, label = _unquote(text).partition(":")
            labels.append((name, label))
        if not equals or field is None:
            continue
        values[field] = _unquote(text)[:_MAX_VALUE_LENGTH]
    if not values:
        return None
    peer = Peer(**values, principal=f"spiffe://{principal}", labels=tuple(labels))
    namespace = namespace_of(principal)
    return attrs.evolve(peer, namespace=namespace) if namespace else peer


def _quote(text: str) -> bytes:
    return b"".join(
        [bytes((b,)) if 0x20 < b < 0x7F and b not in b"%,=" else b"%%%02X" % b for b in text.encode()],
    )


def _unquote(text: bytes) -> str:
    head, *rest = text.split(b"%")
    out = bytearray(head)
    for piece in rest:
        try:
            out += bytes((int(piece[:2], 16),)) + piece[2:]
        except ValueError:
            out += b"%" + piece
    return mask_unprintable(out.decode("utf-8", "replace"))
