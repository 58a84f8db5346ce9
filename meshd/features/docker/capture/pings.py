"""Decides which hosts a labelled container can ping: all of them, unless its sidecar restricts egress.

An IP set has the destinations, so a change needs no child process, and takes effect before the container's first lookup
continues. The set stays while no agent runs.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import attrs

from meshd.capture.iptables import render
from meshd.errors import StartError
from meshd.features.docker.capture.ipsets import IpSet
from meshd.features.docker.capture.kernel import Iptables, Kernel
from meshd.features.docker.capture.messages import Policies
from meshd.features.docker.capture.redirect import OUTPUT_FILTER, echo_request
from meshd.features.docker.capture.versions import NETLINK_NETFILTER

DESTINATIONS: Final = IpSet("meshd-pings", "hash:net")
ALL_ADDRESSES: Final = frozenset({"0.0.0.0/1", "128.0.0.0/1", "::/1", "8000::/1"})
"""A set cannot have a range with the length 0."""


def ping_destinations(policies: Policies, peers: Iterable[str]) -> frozenset[str]:
    """The allowed addresses and ranges. ``peers``: the addresses of labelled containers."""
    return ALL_ADDRESSES if policies.allows_egress else frozenset(peers)


@attrs.define(eq=False)
class Pings:
    """The set of one container. The creator closes it."""

    kernel: Kernel
    problem: str = ""
    _socket: socket.socket | None = None
    _allowed: frozenset[str] = frozenset()

    def install(self, iptables: Iptables, *, has_ipv6: bool) -> None:
        """Add the rules to those of ``Kernel.capture``. This blocks, and the thread must be in the container's network."""
        self.problem = ""
        try:
            if self._socket is None:
                self._socket = self.kernel.open_netlink(NETLINK_NETFILTER)
                for message in (*DESTINATIONS.create(), *DESTINATIONS.flush()):
                    self._socket.send(message)
            for ipv6 in sorted({False, has_ipv6}):
                rule = f"{echo_request(ipv6=ipv6)} -m set --match-set {DESTINATIONS.name(ipv6=ipv6)} dst -j RETURN"
                iptables.change(render({"filter": [f"-I {OUTPUT_FILTER} 1 {rule}"]}), ipv6=ipv6)
        except (OSError, StartError) as error:
            self.problem = f"it cannot use ping: load the kernel modules xt_set and ip_set_hash_net ({error})"

    def allow(self, destinations: frozenset[str]) -> None:
        """Allow only these destinations."""
        if self._socket is not None:
            before, self._allowed = self._allowed, destinations
            with suppress(OSError):
                for is_added, members in ((True, destinations - before), (False, before - destinations)):
                    for each in members:
                        self._socket.send(DESTINATIONS.change(each, is_added=is_added))

    def close(self) -> None:
        """The socket would keep the network of an ended container."""
        if self._socket is not None:
            self._socket.close()
