"""Reads the state of a TLS client that has just left the accept queue, and consumes nothing. Linux only."""

from __future__ import annotations

import re
import socket
import struct
from typing import Final

from meshd.net.linux import read_tcp_info
from meshd.net.shedding import QueuedClient
from meshd.units import KIB

MAX_PEEK_SIZE: Final = 4 * KIB
"""A ClientHello with a post-quantum key has about 2 KiB."""
_TCP_INFO: Final = struct.Struct("=B43xI")
"""``tcpi_state`` and ``tcpi_last_data_sent``. Until the first send, that is the connection's age in milliseconds."""
_ESTABLISHED: Final = 1
_PROXY_HEADERS: Final = (b"PROXY ", b"\r\n\r\n\0")
_CLIENT_HELLO: Final = re.compile(rb"\x16\x03[\0-\4]..\x01\0..\x03", re.DOTALL)
_SERVER_NAME: Final = re.compile(rb"\0\0\0[^\0]\0[^\0]\0\0[^\0]([\w.-]+)")
"""The extension of RFC 6066. Parsing the whole message would double the cost of a refusal, and a wrong name only changes
who is refused first."""


def read_client(sock: socket.socket) -> QueuedClient | None:
    """None for a client without TLS, which may have closed its half of the connection and still expect a response."""
    try:
        state, age_ms = _TCP_INFO.unpack(read_tcp_info(sock, _TCP_INFO.size))
        data = sock.recv(MAX_PEEK_SIZE, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except ConnectionError:
        # The kernel reports a reset only once, so a later read would see a clean end.
        return QueuedClient(0.0, has_left=True)
    except OSError:
        return None
    hello = (_CLIENT_HELLO.search if data.startswith(_PROXY_HEADERS) else _CLIENT_HELLO.match)(data)
    if hello is None:
        return None
    name = _SERVER_NAME.search(data, hello.end())
    return QueuedClient(age_ms / 1000, state != _ESTABLISHED, name[1][: name[0][8]].decode() if name else "")
