"""The packets between the node agent, the supervisor of a namespace's proxy, and the process with its sidecars.

A packet is a JSON object with descriptors, on a Unix socket that keeps the limits of messages. The supervisor loads
little else, because each namespace has one. A proxy keeps running while its agent is upgraded, so all three ignore
unknown members.

``run`` is always the ``Container.run`` of a sidecar's application. The agent opens one connection for each sidecar.

========= =========================== ===============================================================================
kind      direction                   meaning
========= =========================== ===============================================================================
put       agent, supervisor, sidecars Run the ``sidecar`` (``SharedSidecar``). For a running one, replace its sockets.
find      agent to supervisor         The response is the last ``put``, or ``ended``.
remove    agent, supervisor, sidecars Stop it at once.
ended     sidecars, supervisor, agent It no longer runs. ``reason`` is empty after the end of its container.
restarted supervisor to agent         The process with the sidecars has ended for a ``reason``, and starts again.
sockets   sidecars to supervisor      Create ``count`` sockets. The response has them, or an ``errno``.
========= =========================== ===============================================================================
"""

from __future__ import annotations

import array
import json
import os
import socket
from collections.abc import Sequence
from enum import StrEnum
from typing import Any, Final, NamedTuple

SIDECAR_USER: Final = 65523
"""The connections of this user are not captured, so no application may have it by accident. Debian reserves this number,
systemd leaves it unused, and it exists also in a user namespace with 65536 users, as in LXC."""
SUPERVISOR_SOCKET: Final = "\0meshd-supervisor"
"""In the network of the proxy's container, which has no other interface than loopback."""
MAX_PACKET_SIZE: Final = 200_000
"""Linux refuses a packet that is larger than the default send buffer of 208 KiB."""
MAX_DESCRIPTORS: Final = 32


class Kind(StrEnum):
    """See the table above."""

    PUT = "put"
    FIND = "find"
    REMOVE = "remove"
    ENDED = "ended"
    RESTARTED = "restarted"
    SOCKETS = "sockets"


class Packet(NamedTuple):
    """The receiver of a packet owns its descriptors. The first one of a ``put`` is the network of the application."""

    kind: str
    run: str
    fields: dict[str, Any] = {}  # noqa: RUF012 - nobody changes it
    descriptors: Sequence[int] = ()

    def close(self) -> None:
        """Close the descriptors."""
        for each in self.descriptors:
            os.close(each)


def open_pair() -> tuple[socket.socket, socket.socket]:
    """Two connected sockets for packets."""
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


def send(sock: socket.socket, packet: Packet) -> None:
    """Send a packet. Its descriptors stay open in this process.

    Raises:
        OSError: the peer has disconnected, or a non-blocking socket is full.
    """
    data = json.dumps([packet.kind, packet.run, packet.fields]).encode()
    rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", packet.descriptors))
    sock.sendmsg([data], [rights] if packet.descriptors else [])


def receive(sock: socket.socket) -> Packet:
    """The next packet. It lacks descriptors if this process has too many open files.

    Raises:
        OSError: the peer has disconnected or sent no packet, or a non-blocking socket is empty.
    """
    descriptors = array.array("i")
    room = socket.CMSG_SPACE(MAX_DESCRIPTORS * descriptors.itemsize)
    data, extra, _, _ = sock.recvmsg(MAX_PACKET_SIZE, room, socket.MSG_CMSG_CLOEXEC)  # type: ignore[attr-defined, unused-ignore]
    for _level, _type, content in extra:
        descriptors.frombytes(content)
    try:
        kind, run, fields = json.loads(data)
        return Packet(str(kind), str(run), dict(fields), tuple(descriptors))
    except (ValueError, TypeError, RecursionError):
        Packet("", "", descriptors=descriptors).close()
        raise ConnectionResetError("the other process has disconnected") from None
