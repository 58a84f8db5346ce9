"""Lets the node agent decide about the first packet of a container's TCP connections, with NFQUEUE. Linux only.

The queue protects nothing, so a packet passes if no agent runs, or if the queue is full. Two IP sets have the open ports
and the addresses outside of the mesh. Their packets skip the queue, so ordinary traffic never waits for the agent.

Source: ``linux/netfilter/nfnetlink_queue.h``.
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

from meshd.capture.iptables import Rule, Rules
from meshd.features.docker.capture.ipsets import IpSet, netfilter_message
from meshd.features.docker.capture.messages import PROXY_PORTS
from meshd.features.docker.capture.versions import NETLINK_NETFILTER
from meshd.net.address import Address
from meshd.net.linux import NETLINK_HEADER, netlink_attributes

QUEUE_NUMBER: Final = 15001
REFUSED_MARK: Final = 0x2001501
MAX_QUEUED_PACKETS: Final = 64
OPEN_PORTS: Final = IpSet("meshd-ports", "hash:ip,port")
OPEN_HOSTS: Final = IpSet("meshd-hosts", "hash:ip")
_PACKET, _VERDICT, _CONFIG = 0x300, 0x301, 0x302
_NFQA_PACKET_HDR, _NFQA_VERDICT_HDR, _NFQA_MARK, _NFQA_PAYLOAD = 1, 2, 3, 10
_NF_DROP, _NF_ACCEPT = 0, 1
_NLM_F_ACK: Final = 4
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


def queue_rules(subnets: Sequence[str], sidecar_user: int) -> Rules:
    """The rules for the connections to a container, and for those of its application to these subnets."""
    return Rules(tuple(_rules(subnets, sidecar_user)))


def _rules(subnets: Sequence[str], sidecar_user: int) -> Iterator[Rule]:
    ipv6 = ":" in subnets[0]
    syn = f"-p tcp --syn ! --dport {PROXY_PORTS[0]}:{PROXY_PORTS[-1]}"
    yield Rule("raw", "PREROUTING", f"! -i lo {syn} -m addrtype --dst-type LOCAL -j ISTIO_SYN")
    for subnet in subnets:
        yield Rule("raw", "OUTPUT", f"! -o lo -d {subnet} {syn} -m owner ! --uid-owner {sidecar_user} -j ISTIO_SYN")
    for rule in (
        f"-m set --match-set {OPEN_PORTS.name(ipv6=ipv6)} dst,dst -j RETURN",
        f"-m set --match-set {OPEN_HOSTS.name(ipv6=ipv6)} dst -j RETURN",
        f"-j NFQUEUE --queue-num {QUEUE_NUMBER} --queue-bypass",
    ):
        yield Rule("raw", "ISTIO_SYN", rule)
    for hook in ("INPUT", "OUTPUT"):
        yield Rule("filter", hook, f"-m mark --mark {REFUSED_MARK:#x} -j ISTIO_REFUSE", 1)
    yield Rule("filter", "ISTIO_REFUSE", "-p tcp --syn -j REJECT --reject-with tcp-reset")


def create_sets() -> None:
    """Create the missing sets in this thread's network. If that fails, iptables refuses the rules."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as kernel:  # type: ignore[attr-defined, unused-ignore]
        for message in (*OPEN_PORTS.create(), *OPEN_HOSTS.create()):
            kernel.send(message)


def change_sets(queue: socket.socket, removed: Iterable[Address], added: Iterable[Address]) -> None:
    """Change the destinations that skip the queue. The port 0 stands for all ports."""
    for is_added, members in ((False, removed), (True, added)):
        for each in members:
            queue.send((OPEN_PORTS if each.port else OPEN_HOSTS).change(each.host, each.port, is_added=is_added))


def open_queue() -> socket.socket:
    """Bind the queue of this thread's network, and empty its sets.

    Raises:
        OSError: the kernel has no such queues, or another agent has this one.
    """
    queue = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, NETLINK_NETFILTER)  # type: ignore[attr-defined, unused-ignore]
    try:
        queue.send(_message(_CONFIG, _SETTINGS, _NLM_F_ACK))
        # A packet may precede the acknowledgement.
        while NETLINK_HEADER.unpack_from(response := queue.recv(4096))[1] == _PACKET:
            queue.send(_answer(response, lambda _destination: Verdict.ACCEPT))
        if error := -struct.unpack_from("=i", response, NETLINK_HEADER.size)[0]:
            raise OSError(error, os.strerror(error))  # noqa: TRY301
        for message in (*OPEN_PORTS.flush(), *OPEN_HOSTS.flush()):
            queue.send(message)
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


def destination_of(packet: bytes, protocol: int = socket.IPPROTO_TCP) -> Address | None:
    """The destination of a TCP or UDP packet; None if it is too short, or has extension headers."""
    if len(packet) >= 44 and packet[0] >> 4 == 6 and packet[6] == protocol:
        return Address(socket.inet_ntop(socket.AF_INET6, packet[24:40]), int.from_bytes(packet[42:44]))
    if len(packet) >= 24 and packet[0] >> 4 == 4:
        start = 4 * (packet[0] & 15)
        return Address(socket.inet_ntoa(packet[16:20]), int.from_bytes(packet[start + 2 : start + 4]))
    return None


def _message(kind: int, attributes: dict[int, bytes], flags: int = 0) -> bytes:
    return netfilter_message(kind, attributes, flags, QUEUE_NUMBER)
