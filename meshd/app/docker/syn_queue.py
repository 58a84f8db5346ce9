"""Lets the node agent decide about the first packet of a container's TCP connections, with NFQUEUE. Linux only.

The queue protects nothing, so a packet passes if no agent runs, or if the queue is full. Two IP sets have the open ports
and the addresses outside of the mesh. Their packets skip the queue, so ordinary traffic never waits for the agent.

Source: ``linux/netfilter/nfnetlink_queue.h`` and ``linux/netfilter/ipset/ip_set.h``.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Final

import trio

from meshd.app.docker.messages import PROXY_PORTS, PROXY_USER
from meshd.app.docker.versions import NETLINK_NETFILTER
from meshd.net.address import Address
from meshd.net.linux import NETLINK_HEADER, netlink_attributes
from meshd.proxy.capture.iptables import Rule, Rules

QUEUE_NUMBER: Final = 15001
REFUSED_MARK: Final = 0x2001501
MAX_QUEUED_PACKETS: Final = 64
_CREATE_SET, _FLUSH_SET, _ADD_TO_SET, _DELETE_FROM_SET = 0x602, 0x604, 0x609, 0x60A
_NESTED, _NETWORK_ORDER = 0x8000, 0x4000
_PACKET, _VERDICT, _CONFIG = 0x300, 0x301, 0x302
_NFQA_PACKET_HDR, _NFQA_VERDICT_HDR, _NFQA_MARK, _NFQA_PAYLOAD = 1, 2, 3, 10
_NF_DROP, _NF_ACCEPT = 0, 1
_NLM_F_REQUEST, _NLM_F_ACK = 1, 4
_ONE_OF_EACH_SET: Final = tuple(Address(host, port) for host in ("127.0.0.1", "::1") for port in (0, 1))
_SETTINGS: Final = {
    1: struct.pack("!B3x", 1),  # NFQA_CFG_CMD: bind
    2: struct.pack("!IB3x", 64, 2),  # NFQA_CFG_PARAMS: copy the first 64 bytes
    3: MAX_QUEUED_PACKETS.to_bytes(4),
    4: (1).to_bytes(4),  # NFQA_CFG_MASK and NFQA_CFG_FLAGS: a full queue lets packets pass
    5: (1).to_bytes(4),
}


class Verdict(Enum):
    """What happens to a new connection."""

    ACCEPT = auto()
    WAIT = auto()
    """The packet is dropped, and TCP repeats it."""
    REFUSE = auto()


def queue_rules(subnets: Sequence[str]) -> Rules:
    """The rules for the connections to a container, and for those of its application to these subnets."""
    return Rules(tuple(_rules(subnets)))


def _rules(subnets: Sequence[str]) -> Iterator[Rule]:
    syn = f"-p tcp --syn ! --dport {PROXY_PORTS[0]}:{PROXY_PORTS[-1]}"
    yield Rule("raw", "PREROUTING", f"! -i lo {syn} -m addrtype --dst-type LOCAL -j ISTIO_SYN")
    for subnet in subnets:
        yield Rule("raw", "OUTPUT", f"! -o lo -d {subnet} {syn} -m owner ! --uid-owner {PROXY_USER} -j ISTIO_SYN")
    for rule in (
        f"-m set --match-set {_set_name(Address(subnets[0], 1))} dst,dst -j RETURN",
        f"-m set --match-set {_set_name(Address(subnets[0], 0))} dst -j RETURN",
        f"-j NFQUEUE --queue-num {QUEUE_NUMBER} --queue-bypass",
    ):
        yield Rule("raw", "ISTIO_SYN", rule)
    for hook in ("INPUT", "OUTPUT"):
        yield Rule("filter", hook, f"-m mark --mark {REFUSED_MARK:#x} -j ISTIO_REFUSE", 1)
    yield Rule("filter", "ISTIO_REFUSE", "-p tcp --syn -j REJECT --reject-with tcp-reset")


def _set_name(member: Address) -> str:
    return f"meshd-{'ports' if member.port else 'hosts'}{6 if ':' in member.host else 4}"


def _set_message(command: int, member: Address, attributes: dict[int, bytes]) -> bytes:
    # IPSET_ATTR_PROTOCOL and IPSET_ATTR_SETNAME
    return _message(command, {1: b"\6", 2: f"{_set_name(member)}\0".encode(), **attributes})


def create_sets() -> None:
    """Create the missing sets in this thread's network. If that fails, iptables refuses the rules."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as kernel:
        for each in _ONE_OF_EACH_SET:
            # IPSET_ATTR_TYPENAME, IPSET_ATTR_REVISION and IPSET_ATTR_FAMILY
            kind = {3: b"hash:ip,port\0" if each.port else b"hash:ip\0", 4: b"\1", 5: bytes([_family(each)])}
            kernel.send(_set_message(_CREATE_SET, each, kind))


def change_sets(queue: socket.socket, removed: Iterable[Address], added: Iterable[Address]) -> None:
    """Change the destinations that skip the queue. The port 0 stands for all ports."""
    for command, members in ((_DELETE_FROM_SET, removed), (_ADD_TO_SET, added)):
        for each in members:
            # IPSET_ATTR_DATA has IPSET_ATTR_IP, IPSET_ATTR_PORT and IPSET_ATTR_PROTO.
            host = {(2 if ":" in each.host else 1) | _NETWORK_ORDER: socket.inet_pton(_family(each), each.host)}
            port = {4 | _NETWORK_ORDER: each.port.to_bytes(2), 7: bytes([socket.IPPROTO_TCP])} if each.port else {}
            queue.send(_set_message(command, each, {7 | _NESTED: _encode({1 | _NESTED: _encode(host), **port})}))


def _family(address: Address) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address.host else socket.AF_INET


def open_queue() -> socket.socket:
    """Bind the queue of this thread's network, and empty its sets.

    Raises:
        OSError: the kernel has no such queues, or another agent has this one.
    """
    queue = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, NETLINK_NETFILTER)
    try:
        queue.send(_message(_CONFIG, _SETTINGS, _NLM_F_ACK))
        # A packet may precede the acknowledgement.
        while NETLINK_HEADER.unpack_from(response := queue.recv(4096))[1] == _PACKET:
            queue.send(_answer(response, lambda _destination: Verdict.ACCEPT))
        if error := -struct.unpack_from("=i", response, NETLINK_HEADER.size)[0]:
            raise OSError(error, os.strerror(error))  # noqa: TRY301
        for each in _ONE_OF_EACH_SET:
            queue.send(_set_message(_FLUSH_SET, each, {}))
    except OSError:
        queue.close()
        raise
    return queue


async def serve_queue(queue: socket.socket, decide: Callable[[Address], Verdict]) -> None:
    """Decide about each packet by its destination, until cancelled."""
    while True:
        await trio.lowlevel.wait_readable(queue)
        # The kernel reports lost messages as an error.
        with suppress(OSError):
            message = queue.recv(4096)
            if NETLINK_HEADER.unpack_from(message)[1] == _PACKET:
                queue.send(_answer(message, decide))


def _answer(message: bytes, decide: Callable[[Address], Verdict]) -> bytes:
    attributes = netlink_attributes(message[NETLINK_HEADER.size + 4 :])
    destination, number = destination_of(attributes.get(_NFQA_PAYLOAD, b"")), attributes[_NFQA_PACKET_HDR][:4]
    verdict = Verdict.ACCEPT if destination is None else decide(destination)
    header = (_NF_DROP if verdict is Verdict.WAIT else _NF_ACCEPT).to_bytes(4) + number
    mark = {_NFQA_MARK: REFUSED_MARK.to_bytes(4)} if verdict is Verdict.REFUSE else {}
    return _message(_VERDICT, {_NFQA_VERDICT_HDR: header, **mark})


def destination_of(packet: bytes) -> Address | None:
    """The destination of a TCP packet; None if it is too short, or has extension headers."""
    if len(packet) >= 44 and packet[0] >> 4 == 6 and packet[6] == socket.IPPROTO_TCP:
        return Address(socket.inet_ntop(socket.AF_INET6, packet[24:40]), int.from_bytes(packet[42:44]))
    if len(packet) >= 24 and packet[0] >> 4 == 4:
        start = 4 * (packet[0] & 15)
        return Address(socket.inet_ntoa(packet[16:20]), int.from_bytes(packet[start + 2 : start + 4]))
    return None


def _encode(attributes: dict[int, bytes]) -> bytes:
    items = attributes.items()
    return b"".join(struct.pack("=HH", 4 + len(value), key) + value + bytes(-len(value) % 4) for key, value in items)


def _message(kind: int, attributes: dict[int, bytes], flags: int = 0) -> bytes:
    body = struct.pack("!2xH", QUEUE_NUMBER) + _encode(attributes)
    return NETLINK_HEADER.pack(NETLINK_HEADER.size + len(body), kind, _NLM_F_REQUEST | flags, 0, 0) + body
