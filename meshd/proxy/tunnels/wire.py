"""The messages and tickets of a tunnel. Pure."""

from __future__ import annotations

import hashlib
import hmac
import json
import re
import struct
from enum import IntEnum
from ipaddress import IPv6Address, ip_address
from typing import Final, NamedTuple, TypeVar

from meshd.errors import ProtocolError
from meshd.net.address import Address
from meshd.protocol.snapshot.names import TUNNEL_ALPN

LINK_ALPN: Final = TUNNEL_ALPN
MAX_LINE_SIZE: Final = 2048
"""Bytes of a ``Hello`` or a ``Welcome``."""

PING_INTERVAL: Final = 1.0
"""Seconds. The pings also keep the link in the table of a NAT router."""
REDIAL_AFTER: Final = 3.0
"""Seconds of silence after which the sidecar opens another link. The old one may still recover."""
DEAD_AFTER: Final = 9.8
"""Seconds of silence after which both ends reset all connections of a tunnel, so that requests end within 10 s.

An outage of 8 s must fit in, with the time since the last ping and the handshake of a new link.
"""
HANDSHAKE_TIMEOUT: Final = 5.0
"""Seconds in which a new connection must say what it is, including the TLS handshake of a link."""


class Signal(IntEnum):
    """The bytes on a link after ``Welcome``. An unknown one is ignored."""

    PING = 1
    """The gateway returns it."""
    OPEN = 2
    """The gateway needs one more spare connection."""
    LEAVING = 3
    """The sender is stopping, and only finishes its connections."""
    HAND_OVER = 4
    """This link has a successor, which takes its connections. The gateway returns the signal."""


class Hello(NamedTuple):
    """The first line of the sidecar. Its certificate has the identity."""

    node: str = ""
    address: str = ""
    """The local address of the link. It changes when the machine moves to another network."""
    previous: str = ""
    """The session that this one replaces, or ""."""
    lost: str = ""
    """A session whose end the gateway may not have noticed yet, or ""."""


class Welcome(NamedTuple):
    """The gateway's response. The session and the key of its tickets are in hexadecimal."""

    session: str = ""
    key: str = ""
    kept: str = ""
    """``Hello.previous``, if its connections may still work."""
    refused: str = ""
    """The reason, if there is no session."""


Message = TypeVar("Message", Hello, Welcome)


def encode_message(message: Hello | Welcome) -> bytes:
    """One line of JSON."""
    return json.dumps(message._asdict()).encode() + b"\n"


def decode_message(kind: type[Message], line: bytes) -> Message:
    """Read a line. Unknown members are ignored.

    Raises:
        ProtocolError: it is invalid.
    """
    try:
        members = json.loads(line)
    except (ValueError, RecursionError):
        members = None
    if isinstance(members, dict):
        values = [members.get(name, "") for name in kind._fields]
        if all(isinstance(each, str) and each.isprintable() for each in values):
            return kind(*values)
    raise ProtocolError("the first message of the tunnel is invalid")


# Tickets.


class Purpose(IntEnum):
    """Why the sidecar opens a connection. This is its first byte, which differs from that of TLS."""

    SPARE = 0xF1
    """It waits for a caller."""
    CALL = 0xF2
    """The sidecar's own ClientHello follows."""
    PASSED_ON = 0xF3
    """A replica of the gateway sends this byte before a link or a ticket that it has got by a load balancer."""


TAG_SIZE: Final = 3
SESSION_ID_SIZE: Final = 8
"""The tag of its gateway, and random bytes."""
KEY_SIZE: Final = 32
TICKET: Final = struct.Struct(f"!B{SESSION_ID_SIZE}sQ16s")
"""The purpose, the session, a number, and the HMAC of the three."""
TICKET_WINDOW: Final = 8192
"""Connections overtake each other. A ticket expires when the gateway has seen a number that is so much higher."""


def gateway_tag(node: str) -> bytes:
    """Tells apart the gateways behind one address (``replicas.py``)."""
    return hashlib.sha256(node.encode()).digest()[:TAG_SIZE]


def link_server_name(node: str) -> str:
    """The server name of a link to this gateway; "" if its node is unknown."""
    return f"{gateway_tag(node).hex()}.gateway.meshd" if node else ""


def link_tag(server_name: str) -> bytes:
    """The tag in a ``link_server_name``; b"" for any other name."""
    match = re.fullmatch(r"((?:[0-9a-f]{2})+)\.gateway\.meshd", server_name)
    return bytes.fromhex(match[1]) if match else b""


def make_ticket(purpose: int, session: bytes, number: int, key: bytes) -> bytes:
    """The first bytes of a connection from the sidecar. They are not encrypted, so each number is valid once."""
    signature = hmac.digest(key, TICKET.pack(purpose, session, number, b""), "sha256")
    return TICKET.pack(purpose, session, number, signature)


class TicketCheck:
    """Accepts each ticket of one session once (the anti-replay window of RFC 4303, section 3.4.3)."""

    def __init__(self, key: bytes) -> None:
        self.key = key
        self._highest = 0
        self._used = 0
        """Bit N stands for the number ``_highest - N``."""

    def accept(self, ticket: bytes) -> bool:
        """Whether the ticket is valid. It is not valid again."""
        purpose, session, number, _ = TICKET.unpack(ticket)
        if not hmac.compare_digest(ticket, make_ticket(purpose, session, number, self.key)):
            return False
        if number > self._highest:
            shift = min(number - self._highest, TICKET_WINDOW)
            self._used = (self._used << shift) & ((1 << TICKET_WINDOW) - 1)
            self._highest = number
        age = self._highest - number
        if age >= TICKET_WINDOW or self._used >> age & 1:
            return False
        self._used |= 1 << age
        return True


CALLER: Final = struct.Struct("!H16sH")
"""The gateway's first bytes on a spare connection: the port of the endpoint, and the address and port of the caller."""


def encode_caller(port: int, caller: Address) -> bytes:
    """See ``CALLER``."""
    host = ip_address(caller.host).packed
    return CALLER.pack(port, host if ":" in caller.host else bytes(10) + b"\xff\xff" + host, caller.port)


def decode_caller(header: bytes) -> tuple[int, Address]:
    """The arguments of ``encode_caller``."""
    port, packed, caller_port = CALLER.unpack(header)
    host = IPv6Address(packed)
    return port, Address(str(host.ipv4_mapped or host), caller_port)
