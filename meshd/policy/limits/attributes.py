"""The request attributes that a rate limit can count by, with the names that authorization conditions use. Pure.

A missing attribute has the value b"".
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from meshd.errors import ConfigError
from meshd.net.address import client_address_key
from meshd.policy.authz import attributes
from meshd.protocol.snapshot.matching import HEAD_ATTRIBUTES
from meshd.request.exchange import Exchange

Reader = Callable[[Exchange], bytes]

PRINCIPAL: Final = "request.auth.principal"
ATTRIBUTES: Final[Mapping[str, Reader]] = {
    "source.principal": attributes.principal,
    "source.namespace": attributes.namespace,
    "source.ip": lambda exchange: client_address_key(attributes.source_ip(exchange)).encode(),
    "remote.ip": lambda exchange: client_address_key(attributes.remote_ip(exchange)).encode(),
    "request.path": attributes.path,
    "request.method": attributes.method,
    "request.host": attributes.host_without_port,
}
"""The attributes without a parameter by their names."""
PARAMETERIZED_ATTRIBUTES: Final = ("request.headers[name]", "request.auth.claims[name]")
"""The form of the other attributes for messages."""

_HEADER: Final = re.compile(r"request\.headers\[(:?[!#$%&'*+\-.^_`|~0-9A-Za-z]+)\]")
_CLAIM: Final = re.compile(r"request\.auth\.claims((?:\[[^\[\]]+\])+)")


def reader_of(attribute: str) -> Reader:
    """The function that reads an attribute.

    Raises:
        ConfigError: the attribute is unknown.
    """
    reader = ATTRIBUTES.get(attribute)
    if reader is not None:
        return reader
    if header := _HEADER.fullmatch(attribute):
        return _header(header[1].lower(), attribute)
    claim = _CLAIM.fullmatch(attribute)
    if claim is not None or attribute == PRINCIPAL:
        return _token_reader("" if claim is None else claim[1])
    raise ConfigError(f"limits cannot use the attribute {attribute!r}")


def _header(name: str, attribute: str) -> Reader:
    read_pseudo_header = HEAD_ATTRIBUTES.get(name)
    if read_pseudo_header is not None:
        return lambda exchange: read_pseudo_header(exchange.request)
    if name.startswith(":"):
        raise ConfigError(f"limits cannot use {attribute}; the supported attributes are {', '.join(HEAD_ATTRIBUTES)}")
    encoded = name.encode()
    return lambda exchange: exchange.request.headers.get(encoded) or b""


def _token_reader(brackets: str) -> Reader:
    """Reads a claim, ``[name]`` or ``[org][id]``; for "", ``ISSUER/SUBJECT``. Unlike in conditions, numbers are valid."""
    # Only few proxies verify tokens.
    from meshd.protocol.snapshot.claims import claim_path, claims_of, principal

    path = claim_path(brackets)
    if not path:
        # ``principal`` has replaced each slash of the subject by a zero byte.
        return lambda exchange: b"".join(principal(claims_of(exchange.request))).replace(b"\0", b"/")

    def read(exchange: Exchange) -> bytes:
        claim: Any = claims_of(exchange.request)
        for name in path:
            claim = claim.get(name) if isinstance(claim, dict) else None
        if isinstance(claim, str):
            # The line feed separates the values that are counted together. It is replaced by a byte that no text
            # contains.
            return claim.encode("utf-8", "surrogatepass").replace(b"\n", b"\xff")
        return b"" if claim is None else json.dumps(claim, sort_keys=True).encode()

    return read
