"""The sidecar's sockets for captured IPv6. The kernel redirects IPv4 to ``127.0.0.1``, and IPv6 to ``::1``."""

from __future__ import annotations

import errno

import attrs

from meshd.app.process.runtime import ProcessDependencies
from meshd.errors import StartError
from meshd.net.abc import Listener
from meshd.net.address import Address
from meshd.protocol.snapshot.chains import VIRTUAL_OUTBOUND_IPV6
from meshd.protocol.snapshot.names import VIRTUAL_OUTBOUND
from meshd.protocol.snapshot.root import Snapshot


def listen_at_ipv6_loopback(deps: ProcessDependencies, ipv4: Address, flag: str) -> Listener | None:
    """Listen at the same port of ``::1``. None if ``ipv4`` is not at ``127.0.0.1``, or the machine has no IPv6.

    Raises:
        StartError: another program has the port, and would get the captured connections.
    """
    if ipv4.host != "127.0.0.1":
        return None
    address = Address("::1", ipv4.port)
    try:
        return deps.network.listen(address)
    except OSError as error:
        if error.errno in {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT}:
            return None
        raise StartError(f"--{flag} also needs {address} for captured IPv6 traffic: {error.strerror}") from error


def with_ipv6_outbound(snapshot: Snapshot) -> Snapshot:
    """The snapshot with the listener for the second outbound socket."""
    copies = (
        attrs.evolve(each, name=VIRTUAL_OUTBOUND_IPV6) for each in snapshot.listeners if each.name == VIRTUAL_OUTBOUND
    )
    return attrs.evolve(snapshot, listeners=(*snapshot.listeners, *copies))
