"""The address from which a proxy connects to an application on loopback, for a caller of another machine.

Servers such as Redis and PostgreSQL let loopback addresses in without a password, and some of them trust all of
127.0.0.0/8. So such a connection comes from an address that the machine has in its network.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from meshd.net import linux
from meshd.net.address import is_loopback, is_wildcard_host

LAST_SOURCE: Final = "127.0.0.6"
"""For a machine without another IPv4 address."""
_MISSING_SOURCE: Final = "::6"
"""Only a machine with captured traffic has this address."""
_LINK_LOCAL_PREFIX: Final = "fe80:"
"""A socket with such an address belongs to one interface, and cannot reach loopback."""


class RemoteSource(str):
    """A ``source`` for ``Network.connect``: the address that the caller used, or another one that is not loopback.

    It applies only to a destination on loopback.
    """

    __slots__ = ()

    @classmethod
    def of(cls, called: str) -> RemoteSource:
        """The source for a caller that has connected to this address of the machine."""
        return cls(called if called and not is_loopback(called) else LAST_SOURCE)


def leads_to_loopback(host: str) -> bool:
    """Whether a server at this address would see its client at a loopback address."""
    return is_loopback(host.removeprefix("::ffff:")) or is_wildcard_host(host)


def find_sources(destination: str, preferred: str = "") -> Iterator[str]:
    """The possible source addresses for a destination on loopback, the best one first."""
    is_ipv6 = ":" in destination

    def is_usable(host: str) -> bool:
        return (":" in host) == is_ipv6 and not is_loopback(host) and not host.startswith(_LINK_LOCAL_PREFIX)

    if preferred and is_usable(preferred):
        yield preferred
    yield from filter(is_usable, (network.partition("/")[0] for network in linux.attached_networks()))
    if not is_ipv6:
        yield LAST_SOURCE


def bind_remote_source(sock: socket.socket, source: RemoteSource, destination: str) -> None:
    """Give a new socket its address.

    Raises:
        OSError: the machine has no such address.
    """
    if not leads_to_loopback(destination):
        return
    for host in find_sources(destination, str(source)):
        with suppress(OSError):
            sock.bind((host, 0))
            return
    message = (
        f"a caller from another machine must not come from {destination}, and this machine has no other address for it: "
        f"let the application listen at another address, or give its sidecar --upstream-source {destination} if it requires a password"
    )
    raise OSError(errno.EADDRNOTAVAIL, message)


def find_fixed_source(server: str) -> str:
    """The source for all TCP callers of a server, which Envoy needs in advance; "" if the kernel may choose it."""
    if not leads_to_loopback(server):
        return ""
    # Without any address, connections fail instead of coming from loopback.
    return next(find_sources(server), _MISSING_SOURCE)
