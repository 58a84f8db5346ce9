"""Reads and writes TLS records with ``SSLObject._sslobj``, which saves a call in Python for each record."""

from __future__ import annotations

import contextlib
import ssl
from typing import Any, Final, Protocol

from meshd.internals.switch import Internal


class Records(Protocol):
    """The methods of ``ssl.SSLObject`` that decrypt and encrypt."""

    def read(self, size: int, /) -> bytes: ...

    def write(self, data: bytes | memoryview, /) -> int: ...


def records_of(tls: ssl.SSLObject) -> Records:
    """The fastest object that has these methods."""
    return tls._sslobj if INTERNAL.is_active else tls  # type: ignore[attr-defined]


def _probe() -> bool:
    outgoing = ssl.MemoryBIO()
    tls: Any = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing)
    # Both methods must begin the handshake, and then need the server's response.
    for method, argument in ((tls._sslobj.read, 1), (tls._sslobj.write, b"x")):
        with contextlib.suppress(ssl.SSLWantReadError):
            method(argument)
            return False
    return outgoing.pending > 0


INTERNAL: Final = Internal("tls_records", _probe)
