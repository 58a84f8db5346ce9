"""The claims of a verified token that a rate limit can count by. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from meshd.exchange import Exchange
from meshd.protocol.snapshot.claims import claim_path, claims_of, principal


def token_principal(exchange: Exchange) -> bytes:
    """The issuer and the subject: ``ISSUER/SUBJECT``."""
    return b"".join(principal(claims_of(exchange.request))).replace(b"\0", b"/")


def claim_reader(brackets: str) -> Callable[[Exchange], bytes]:
    """The function that reads a claim, ``[name]`` or ``[org][id]``. Unlike in conditions, numbers are valid, too."""
    path = claim_path(brackets)

    def read(exchange: Exchange) -> bytes:
        found: Any = claims_of(exchange.request)
        for name in path:
            found = found.get(name) if isinstance(found, dict) else None
        if isinstance(found, str):
            # The line feed separates the values that are counted together. It is replaced by a byte that no text
            # contains.
            return found.encode("utf-8", "surrogatepass").replace(b"\n", b"\xff")
        return b"" if found is None else json.dumps(found, sort_keys=True).encode()

    return read
