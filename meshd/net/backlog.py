"""Lets a listening socket end without resetting a connection that its client believes to be open. Linux only.

When a listening socket is closed, the kernel resets the connections in its queue, and those whose last packet of the
TCP handshake is still on its way. Their clients have already sent a request, and cannot know that nobody has read it.
So the socket first refuses new clients, and is closed when no handshake is left and its queue is empty.

Linux has no call that only stops new handshakes. But a socket that is bound to a device gets no SYN from other devices,
so the kernel refuses those clients. Handshakes that have begun keep their own device.

Source: ``SO_BINDTOIFINDEX`` in ``man 7 socket``, which needs no rights since Linux 5.7; ``man 7 sock_diag``.
"""

from __future__ import annotations

import socket
import sys
from contextlib import suppress
from typing import Final

from meshd.net.linux import END, NETLINK_HEADER, diag_request, open_sock_diag

_BIND_TO_IFINDEX: Final = 62
_MISSING_DEVICE: Final = 2**31 - 1
_SYN_RECEIVED: Final = 1 << 3
"""``TCP_SYN_RECV`` as a bit in the requested states."""


def refuse_new_clients(sock: socket.socket) -> None:
    """Refuse further handshakes, if the kernel allows it. This cannot be undone, and concerns all copies of the socket."""
    if sys.platform == "linux":
        with suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, _BIND_TO_IFINDEX, _MISSING_DEVICE)


def has_handshakes(sock: socket.socket) -> bool:
    """Whether the kernel has answered a client at the port of this socket, and waits for its last packet."""
    if sock.family == socket.AF_UNIX:
        return False
    with suppress(OSError), open_sock_diag() as kernel:
        kernel.send(diag_request(sock.family, sock.getsockname()[1], _SYN_RECEIVED))
        return NETLINK_HEADER.unpack_from(kernel.recv(NETLINK_HEADER.size))[1] not in END
    return False
