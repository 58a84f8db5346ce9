"""Learns the ports of the UDP packets that the rules of a container drop, with NFLOG. Linux only.

The packets wait in a small buffer until the agent reads the rules again, so a flood causes no work.

Source: ``linux/netfilter/nfnetlink_log.h``.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Final

import attrs

from meshd.capture.iptables import render
from meshd.errors import StartError
from meshd.features.docker.capture.containers import EXCLUDED_INBOUND, EXCLUDED_OUTBOUND
from meshd.features.docker.capture.ipsets import netfilter_message
from meshd.features.docker.capture.kernel import Iptables, Kernel
from meshd.features.docker.capture.redirect import LOST_CHAIN
from meshd.features.docker.capture.syn_queue import destination_of
from meshd.features.docker.capture.versions import NETLINK_NETFILTER
from meshd.net.linux import NETLINK_HEADER, netlink_attributes
from meshd.units import KIB

GROUP: Final = 15001
MAX_REPORTED_PORTS: Final = 8
"""The dropped UDP ports of one container that ``meshd check`` names."""
_READS: Final = 256
_PACKET, _CONFIG = 0x400, 0x401
_NFULA_IFINDEX_OUTDEV, _NFULA_PAYLOAD = 5, 9
_SETTINGS: Final = {
    1: b"\1",  # NFULA_CFG_CMD: bind
    2: struct.pack("!IBx", 64, 2),  # NFULA_CFG_MODE: copy the first 64 bytes
    5: (1).to_bytes(4),  # NFULA_CFG_QTHRESH: one packet in each message
}


@attrs.define(eq=False)
class UdpLog:
    """The log of one container. The creator closes it."""

    kernel: Kernel
    _socket: socket.socket | None = None
    _ports: frozenset[tuple[str, int]] = frozenset()
    """Each with the label that would allow it."""

    def install(self, iptables: Iptables, *, has_ipv6: bool) -> None:
        """Add the rule to those of ``Kernel.capture``. This blocks, and the thread must be in the container's network."""
        # Without the kernel's modules, the warning only lacks the ports.
        with suppress(OSError, StartError):
            if self._socket is None:
                self._socket = self.kernel.open_netlink(NETLINK_NETFILTER)
                self._socket.setblocking(False)  # noqa: FBT003
                self._socket.send(netfilter_message(_CONFIG, _SETTINGS, resource=GROUP))
            for ipv6 in sorted({False, has_ipv6}):
                iptables.change(render({"filter": [f"-I {LOST_CHAIN} 1 -j NFLOG --nflog-group {GROUP}"]}), ipv6=ipv6)

    def read(self) -> None:
        """Read the waiting packets."""
        for _ in range(_READS):
            if self._socket is None or len(self._ports) >= MAX_REPORTED_PORTS:
                return
            try:
                message = self._socket.recv(4 * KIB)
            except BlockingIOError:
                return
            except OSError:
                # The kernel reports lost messages as an error.
                continue
            if NETLINK_HEADER.unpack_from(message)[1] == _PACKET:
                attributes = netlink_attributes(message[NETLINK_HEADER.size + 4 :])
                if destination := destination_of(attributes.get(_NFULA_PAYLOAD, b""), socket.IPPROTO_UDP):
                    label = EXCLUDED_OUTBOUND if _NFULA_IFINDEX_OUTDEV in attributes else EXCLUDED_INBOUND
                    self._ports |= {(label, destination.port)}

    @property
    def hint(self) -> str:
        """How to allow the dropped packets."""
        steps = [
            f"add {ports} to its label {label}"
            for label in (EXCLUDED_OUTBOUND, EXCLUDED_INBOUND)
            if (ports := ",".join(f"{port}/udp" for each, port in sorted(self._ports) if each == label))
        ]
        return ", and ".join(steps) or (
            f"add their port to {EXCLUDED_OUTBOUND} of the sender, and to {EXCLUDED_INBOUND} of the receiver, "
            "as in 8125/udp or 1024-65535/udp"
        )

    def close(self) -> None:
        """The socket would keep the network of an ended container."""
        if self._socket is not None:
            self._socket.close()
