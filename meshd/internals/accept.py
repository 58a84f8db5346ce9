"""Accepts connections with ``socket._accept``, so that the new socket has the base class in C.

The methods in Python that create and close a socket take longer than their system calls.
"""

from __future__ import annotations

import contextlib
import socket
from typing import Any, Final

from meshd.internals.switch import Internal


def accept_socket(listener: socket.socket) -> tuple[socket.socket, tuple[str, int]]:
    """The same as ``listener.accept()``."""
    return _accept(listener) if _IS_ACTIVE else listener.accept()


def _accept(listener: Any) -> tuple[socket.socket, Any]:
    descriptor, peer = listener._accept()
    family = socket.SocketType.family.__get__(listener)
    return socket.SocketType(family, socket.SOCK_STREAM, 0, descriptor), peer  # type: ignore[return-value]


def _probe() -> bool:
    kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK  # type: ignore[attr-defined, unused-ignore]
    with socket.socket(socket.AF_UNIX, kind) as listener, socket.socket(socket.AF_UNIX, kind) as client:
        # Linux chooses names that need neither a file nor a network.
        listener.bind("")
        client.bind("")
        listener.listen()
        client.connect(listener.getsockname())
        accepted, peer = _accept(listener)
        with contextlib.closing(accepted):
            return bool(peer == accepted.getpeername() == client.getsockname())


INTERNAL: Final = Internal("accept", _probe, needs_linux=True)
_IS_ACTIVE: Final = INTERNAL.is_active
