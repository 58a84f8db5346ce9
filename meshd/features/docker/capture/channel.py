"""The packets of ``packets.py`` for the two processes that have Trio."""

from __future__ import annotations

import socket
from contextlib import suppress

import trio

from meshd.errors import ConnectionLost, describe_os_error
from meshd.features.docker.capture import packets
from meshd.features.docker.capture.messages import SharedSidecar
from meshd.features.docker.capture.packets import Packet
from meshd.net.address import Address
from meshd.net.handover import BoundSocket
from meshd.protocol.messages.proxy import read


class PacketChannel:
    """Owns a connected socket. One task receives, and any number may send."""

    def __init__(self, sock: socket.socket) -> None:
        sock.settimeout(0)
        self._sock = sock
        self._sending = trio.Lock()

    async def send(self, packet: Packet) -> None:
        """Send a packet.

        Raises:
            ConnectionLost: the other process has disconnected.
        """
        try:
            async with self._sending:
                while True:
                    with suppress(BlockingIOError):
                        return packets.send(self._sock, packet)
                    await trio.lowlevel.wait_writable(self._sock)
        except OSError as error:
            raise ConnectionLost(describe_os_error(error)) from error

    async def receive(self) -> Packet | None:
        """The next packet; None when the other process has disconnected."""
        with suppress(OSError):
            while True:
                await trio.lowlevel.wait_readable(self._sock)
                with suppress(BlockingIOError):
                    return packets.receive(self._sock)
        return None

    def close(self) -> None:
        """Idempotent."""
        self._sock.close()


def read_sidecar(put: Packet) -> SharedSidecar:
    """The content of a ``put``."""
    return read(SharedSidecar, put.fields["sidecar"].encode(), limit=packets.MAX_PACKET_SIZE, lenient=True)


def take_sockets(sidecar: SharedSidecar, put: Packet) -> list[BoundSocket]:
    """The listening sockets in a ``put``, which own their descriptors from now on."""
    descriptors = put.descriptors[1 + len(sidecar.files) :]
    pairs = zip(sidecar.sockets, descriptors, strict=True)
    return [BoundSocket(Address(*address), socket.socket(fileno=descriptor)) for address, descriptor in pairs]
