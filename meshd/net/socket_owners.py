"""Asks Linux who has opened a connection, fast enough for each connection of an application (``man 7 sock_diag``)."""

from __future__ import annotations

import os
import re
import socket
import struct
import sys
from functools import lru_cache
from typing import Final, NamedTuple

from meshd.net import linux
from meshd.net.address import Address

_PORTS: Final = struct.Struct("!HH")
_ALL_STATES: Final = b"\xff" * 4
_ANY_SOCKET: Final = bytes(4) + b"\xff" * 8
"""The interface and the cookie."""
_REQUEST_HEADER: Final = linux.NETLINK_HEADER.pack(linux.NETLINK_HEADER.size + 56, linux.BY_FAMILY, 1, 1, 0)
"""``NLM_F_REQUEST`` with a ``struct inet_diag_req_v2``."""
_CONTROL_GROUP: Final = 21
"""The attribute ``INET_DIAG_CGROUP_ID``, since Linux 5.8."""
_KEEPS_USERS: Final = (6, 17)
"""Earlier kernels report root for each socket that its process has closed."""


class SocketOwner(NamedTuple):
    """What the kernel knows about a client."""

    user: int | None
    """None if the client has closed its socket, and the kernel has forgotten its user."""
    control_group: int = 0
    """The inode of the directory of its cgroup; 0 if it is unknown."""
    is_forwarded: bool = False
    """Whether it has the mark of ``linux.mark_forwarded``."""


class SocketOwners:
    """Keeps one socket to the kernel. Its creator closes it.

    Raises:
        OSError: the kernel does not tell the owners of sockets, as in gVisor.
    """

    def __init__(self) -> None:
        self._kernel = linux.open_sock_diag()
        try:
            # Without the module `tcp_diag`, the question about one socket gets the same error as for a missing socket.
            linux.find_open_ports(self._kernel, 1)
        except OSError:
            self._kernel.close()
            raise

    def find(self, client: Address, server: Address) -> SocketOwner | None:
        """The owner of a client's socket. None if this machine has no such socket."""
        try:
            head, tail = _request_parts(client.host, server.host)
            self._kernel.send(head + _PORTS.pack(client.port, server.port) + tail)
            return _read_message(linux.receive_socket(self._kernel))
        except (OSError, struct.error):
            return None

    def close(self) -> None:
        self._kernel.close()


def find_owner(client: Address, server: Address) -> SocketOwner | None:
    """As ``SocketOwners.find``, for a port with few connections. None also if the kernel does not tell it."""
    return _read_message(linux.describe_socket(client, server))


@lru_cache(maxsize=64)
def _request_parts(client: str, server: str) -> tuple[bytes, bytes]:
    """The bytes before and after the two ports."""
    family = socket.AF_INET6 if ":" in client else socket.AF_INET
    hosts = b"".join(socket.inet_pton(family, host).ljust(16, b"\0") for host in (client, server))
    return _REQUEST_HEADER + bytes((family, socket.IPPROTO_TCP, 0, 0)) + _ALL_STATES, hosts + _ANY_SOCKET


def _read_message(message: bytes) -> SocketOwner | None:
    if not message:
        return None
    state, user, inode = linux.OWNER.unpack_from(message)
    # Without such a connection, the kernel describes a listener at the client's port, even for a remote client.
    if 1 << state == linux.LISTENING:
        return None
    return _read_owner(user, message[linux.OWNER.size :], inode != 0)


@lru_cache(maxsize=64)
def _read_owner(user: int, data: bytes, is_open: bool) -> SocketOwner:  # noqa: FBT001 - keywords slow the cache
    keeps_users = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= _KEEPS_USERS
    attributes = linux.netlink_attributes(data)
    is_forwarded = linux.read_forwarded_mark(attributes)
    # Once its end is acknowledged, a closed socket has only its addresses.
    has_user = is_open or (keeps_users and is_forwarded is not None)
    return SocketOwner(
        user if has_user else None,
        int.from_bytes(attributes.get(_CONTROL_GROUP, b""), sys.byteorder),
        bool(is_forwarded),
    )


def find_listening_user(address: Address) -> int | None:
    """The user whose socket gets the connections to an address of this machine; None if there is none."""
    # No connection comes from port 0, so the kernel describes the listener.
    message = linux.describe_socket(address, Address(address.host, 0))
    if not message:
        return None
    return int(linux.OWNER.unpack_from(message)[1])
