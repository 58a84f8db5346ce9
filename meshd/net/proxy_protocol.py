"""Parses, reads and writes the header of the PROXY protocol, with which a load balancer sends the address of its client.

Parsing is strict, because all later data is attributed to the address in the header. A header that is missing,
invalid, incomplete or too long ends the connection. ``parse`` is pure; ``read_header`` waits.

Source: HAProxy's ``doc/proxy-protocol.txt`` (2020/03/05), sections 2.1 and 2.2.
"""

from __future__ import annotations

import ipaddress
import re

import attrs

from meshd.errors import ConnectionLost, ProtocolError
from meshd.net.abc import Connection
from meshd.net.address import Address

SIGNATURE = b"\r\n\r\n\x00\r\nQUIT\n"
"""The first bytes of version 2."""
MAX_V1_SIZE = 107
"""Maximum bytes of the line in version 1, including its end (section 2.1)."""
V2_PREFIX_SIZE = 16
MAX_HEADER_SIZE = 4096
"""Maximum bytes of a header in version 2 with its TLVs. The addresses need 52, and clouds add a few dozen."""
_V1_LINE = re.compile(
    rb"PROXY (TCP4|TCP6) ([0-9a-fA-F:.]{2,39}) ([0-9a-fA-F:.]{2,39}) (0|[1-9]\d{0,4}) (0|[1-9]\d{0,4})\r\n"
)
_V1_UNKNOWN = re.compile(rb"PROXY UNKNOWN[^\r\n]*\r\n")
_LOCAL, _PROXY = 0, 1
_ADDRESS_SIZES = {0x11: 4, 0x21: 16}
"""Bytes of an address for TCP over IPv4 and IPv6."""


@attrs.frozen
class ProxyProtocolHeader:
    """The content of a header.

    ``source`` is None when the load balancer itself uses the connection (a health check), or its type is unknown.
    """

    size: int
    """The length of the header in bytes."""
    source: Address | None = None
    destination: Address | None = None


def parse(data: bytes, max_size: int = MAX_HEADER_SIZE) -> ProxyProtocolHeader | None:
    """Parse a header.

    Args:
        data: All received data.
        max_size: Maximum bytes of a header.

    Returns:
        The content; None when the header is incomplete.

    Raises:
        ProtocolError: the header is missing or invalid.
    """
    if SIGNATURE.startswith(data[: len(SIGNATURE)]):
        return _parse_v2(data, max_size) if len(data) >= V2_PREFIX_SIZE else None
    if b"PROXY ".startswith(data[:6]):
        return _parse_v1(data)
    raise _protocol_error("the client sent no header")


def _parse_v1(data: bytes) -> ProxyProtocolHeader | None:
    end = data.find(b"\r\n", 0, MAX_V1_SIZE)
    if end < 0:
        if len(data) >= MAX_V1_SIZE:
            raise _protocol_error("the line is too long")
        return None
    line = data[: end + 2]
    if _V1_UNKNOWN.fullmatch(line):
        return ProxyProtocolHeader(len(line))
    match = _V1_LINE.fullmatch(line)
    if match is None:
        raise _protocol_error("the line is invalid")
    version = 4 if match[1] == b"TCP4" else 6
    source, destination = (_parse_address(match[group].decode(), int(match[group + 2]), version) for group in (2, 3))
    return ProxyProtocolHeader(len(line), source, destination)


def _parse_address(text: str, port: int, version: int) -> Address:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise _protocol_error("the IP address is invalid") from None
    if address.version != version or port > 65535:
        raise _protocol_error("the IP address has the wrong family, or the port is invalid")
    return Address(_normalize_address(address), port)


def _normalize_address(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> str:
    """The address as policies use it. An IPv4 address in IPv6 form becomes an IPv4 address."""
    return str(getattr(address, "ipv4_mapped", None) or address)


def _parse_v2(data: bytes, max_size: int) -> ProxyProtocolHeader | None:
    version, command, family = data[12] >> 4, data[12] & 0x0F, data[13]
    length = int.from_bytes(data[14:16], "big")
    if version != 2 or command not in (_LOCAL, _PROXY):
        raise _protocol_error("the version or the command is unknown")
    size = V2_PREFIX_SIZE + length
    if size > max_size:
        raise _protocol_error("the header is too long")
    if len(data) < size:
        return None
    width = _ADDRESS_SIZES.get(family)
    if command == _LOCAL or family == 0:
        return ProxyProtocolHeader(size)
    if width is None:
        raise _protocol_error("the connection is not TCP")
    if length < 2 * width + 4:
        raise _protocol_error("the header is too short")
    offset = V2_PREFIX_SIZE
    hosts = [_normalize_address(ipaddress.ip_address(data[offset + index * width :][:width])) for index in range(2)]
    ports = [int.from_bytes(data[offset + 2 * width + 2 * index :][:2], "big") for index in range(2)]
    return ProxyProtocolHeader(size, Address(hosts[0], ports[0]), Address(hosts[1], ports[1]))


async def read_header(
    connection: Connection, max_size: int = MAX_HEADER_SIZE, *, optional: bool = False
) -> ProxyProtocolHeader:
    """Read the header of a new connection. The data after it stays unread. The caller sets the deadline.

    With ``optional``, other first bytes count as a header without addresses.

    Raises:
        ProtocolError: the header is missing or invalid.
        ConnectionLost: the connection ended before the end of the header.
    """
    data = b""
    while True:
        more = await connection.receive()
        if not more:
            raise ConnectionLost("the connection ended before its PROXY protocol header")
        data += more
        missing = not (SIGNATURE.startswith(data[: len(SIGNATURE)]) or b"PROXY ".startswith(data[:6]))
        header = ProxyProtocolHeader(0) if optional and missing else parse(data, max_size)
        if header is not None:
            if len(data) > header.size:
                connection.unread(data[header.size :])
            return header


def render(version: str, source: Address, destination: Address) -> bytes:
    """Create a header with the addresses of a connection.

    Args:
        version: ``V1`` or ``V2``.
        source: The client. If its host is not an IP address, the header says that the client is unknown.
        destination: The address to which the client connected.
    """
    try:
        hosts = [ipaddress.ip_address(address.host.partition("%")[0]) for address in (source, destination)]
    except ValueError:
        return b"PROXY UNKNOWN\r\n" if version == "V1" else SIGNATURE + b"\x20\x00\x00\x00"
    if hosts[0].version != hosts[1].version:
        hosts = [each if each.version == 6 else ipaddress.ip_address(f"::ffff:{each}") for each in hosts]
    if version == "V1":
        family = "TCP4" if hosts[0].version == 4 else "TCP6"
        return f"PROXY {family} {hosts[0]} {hosts[1]} {source.port} {destination.port}\r\n".encode()
    body = (
        b"".join(each.packed for each in hosts) + source.port.to_bytes(2, "big") + destination.port.to_bytes(2, "big")
    )
    kind = b"\x11" if hosts[0].version == 4 else b"\x21"
    return SIGNATURE + b"\x21" + kind + len(body).to_bytes(2, "big") + body


def _protocol_error(problem: str) -> ProtocolError:
    return ProtocolError(f"PROXY protocol: {problem}", detail="proxy_protocol")
