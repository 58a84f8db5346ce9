"""Finds out whether a request is signed, and which headers its signature covers. Pure.

The application verifies the signature, so a proxy leaves these headers, the path and the host as they are. Any client
can claim a signature, so this never applies to a change that protects the application or a policy.

Source: AWS Signature Versions 2 and 4, whose form other clouds share; Azure's shared key and shared access
signatures; RFC 9421 and its predecessor draft-cavage-http-signatures; OAuth 1.0 (RFC 5849); Hawk.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from meshd.net.http.headers import NameGroups, RequestHead

_CARRIERS: Final = NameGroups(rb"authorization|signature|signature-input")
_SIGNING_SCHEMES: Final = (b"aws", b"goog1", b"oss", b"sharedkey", b"signature", b"hmac", b"hawk", b"oauth")
_SIGNING_PARAMETER: Final = re.compile(rb"(?:^|&)(?:[\w-]*signature|sig)=")
_LISTED_HEADERS: Final = re.compile(rb'headers=(?:"([^"]*)"|([^,&\s]*))')
"""``SignedHeaders=host;range`` of AWS, and ``headers="host date"`` of the draft."""
_COMPONENT: Final = re.compile(rb'"([^"]*)"')
_SHARED_KEY_HEADERS: Final = (b"if-match", b"if-none-match")
"""Those of Azure's fixed list that a proxy might change."""


class SignedUrl(NamedTuple):
    """The URL of a signed request before and after its normalization."""

    received_authority: bytes
    received_target: bytes
    authority: bytes
    target: bytes


def is_signed(head: RequestHead) -> bool:
    """Whether a request has a signature, in its headers or in its query."""
    query = head.query.lower()
    # A gateway asks this about many requests, and the expression is slow.
    if query.find(b"sig") >= 0 and _SIGNING_PARAMETER.search(query):
        return True
    headers = head.headers
    if not headers.has_any(_CARRIERS):
        return False
    authorization = (headers.get(b"authorization") or b"").lower()
    is_signing_scheme = authorization.startswith(_SIGNING_SCHEMES) or authorization.find(b"signature=") >= 0
    return is_signing_scheme or headers.has(b"signature")


def signed_headers(head: RequestHead) -> set[bytes]:
    """The names of the headers that the signature of a request covers, in lower case."""
    if not is_signed(head):
        return set()
    authorization, signature, components = (
        (head.headers.get(name) or b"").lower() for name in (b"authorization", b"signature", b"signature-input")
    )
    names = set(_COMPONENT.findall(components))
    for text in (authorization, signature, unquote_to_bytes(head.query).lower()):
        for quoted, plain in _LISTED_HEADERS.findall(text):
            names.update((quoted or plain).replace(b";", b" ").split())
    if authorization.startswith(b"sharedkey "):
        names.update(_SHARED_KEY_HEADERS)
    return names


def needs_expect(head: RequestHead) -> bool:
    """Whether the ``Expect`` of a request counts: it has a body for which the client may wait, or it is signed."""
    return head.length != 0 or b"expect" in signed_headers(head)
