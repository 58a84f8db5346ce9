"""Decides which clients may use a filter chain that is only for the sidecar's own machine (``FilterChain.local_only``)."""

from __future__ import annotations

from collections.abc import Callable, Collection

import attrs

from meshd.net.address import Address, is_local_client, is_loopback
from meshd.net.linux import find_listener
from meshd.policy.cidr import compile_blocks
from meshd.protocol.snapshot.listener import LocalOnly
from meshd.request.exchange import ConnectionInfo


def _is_listening(address: Address) -> bool:
    try:
        return find_listener(address)
    except (OSError, ValueError):
        return False


@attrs.define(eq=False)
class PlaintextClients:
    """One for each engine. ``is_listening``: whether a program of this machine listens at an address."""

    _is_listening: Callable[[Address], bool] = _is_listening
    _is_on_bridge: Callable[[str], bool] = attrs.field(default=lambda _host: False, init=False)
    _relays: Collection[str] = attrs.field(default=(), init=False)

    def set_bridges(self, subnets: tuple[str, ...], relays: Collection[str]) -> None:
        """The bridge networks of a container are on its machine. ``relays`` also connect for other machines."""
        self._is_on_bridge = compile_blocks(subnets)
        self._relays = relays

    def admits(self, local_only: LocalOnly | None, info: ConnectionInfo) -> bool:
        """Whether a connection may use a chain with this setting."""
        if local_only is None:
            return True
        if info.direct is not None and not is_loopback(info.direct.host):
            # The sender of a PROXY protocol header can name any address.
            return False
        if is_local_client(info.peer, info.local):
            return True
        if local_only is LocalOnly.PASSWORD:
            return self._is_on_bridge(info.peer.host) and info.peer.host not in self._relays
        # This client would also reach the application without a sidecar.
        return info.captured and self._is_listening(info.local)
