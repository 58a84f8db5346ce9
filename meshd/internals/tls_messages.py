"""Reads the messages of a TLS handshake with ``SSLContext._msg_callback`` (OpenSSL's ``SSL_CTX_set_msg_callback``)."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from meshd.internals.switch import Internal

HANDSHAKE: Final = 22
"""The content type of a record (RFC 8446, section 5.1)."""
_CLIENT_HELLO: Final = 1


class TlsMessage(NamedTuple):
    """One decrypted message. ``data`` includes its type and length."""

    version: int
    content_type: int
    message_type: int
    data: bytes


def watch_messages(context: ssl.SSLContext, callback: Callable[[TlsMessage], None]) -> bool:
    """Call a function with each received message, before OpenSSL processes it. Returns False if that is impossible."""
    if INTERNAL.is_active:
        _watch(context, callback)
    return INTERNAL.is_active


def _watch(context: Any, callback: Callable[[TlsMessage], None]) -> None:
    def on_message(_tls: object, direction: str, *fields: Any) -> None:
        if direction == "read":
            callback(TlsMessage(*fields))

    context._msg_callback = on_message


def _probe() -> bool:
    messages: list[TlsMessage] = []
    server, hello = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.MemoryBIO()
    _watch(server, messages.append)
    with contextlib.suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), hello, server_hostname="probe").do_handshake()
    # The server reads the first message, and then fails because it has no certificate.
    with contextlib.suppress(ssl.SSLError):
        server.wrap_bio(hello, ssl.MemoryBIO(), server_side=True).do_handshake()
    return any(
        each.content_type == HANDSHAKE and each.message_type == each.data[0] == _CLIENT_HELLO for each in messages
    )


INTERNAL: Final = Internal("tls_messages", _probe)
