"""The filter chains of a listener by server name, and the hosts that a gateway's server refuses with 421. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.protocol.snapshot.chains import other_owner, wildcards_of
from meshd.protocol.snapshot.listener import FilterChain, Listener

ANY_NAME: Final = "meshd-stands-for-any-name"
"""A replacement for a domain's ``*``, to find the server of its hosts."""
MAX_LISTED_SERVERS: Final = 50
"""Up to this number of servers, each one lists the names of all others. With more, each one refuses all hosts for which it
has no routes, because the lists would grow with the square of their number."""


class ServerNames:
    """The filter chains of a listener by their server names."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._chains: dict[str, dict[int, FilterChain]] = {}
        self._covered: dict[str, list[str]] = {}
        # The port and the address decide before the name does.
        self._only_names_differ = (
            len({(each.match.destination_port, each.match.prefix_ranges) for each in listener.chains}) < 2
        )
        for chain in listener.every_chain:
            for name in chain.match.server_names or ("*",):
                if chain is not listener.default_chain:
                    self._chains.setdefault(name, {})[id(chain)] = chain
                for wildcard in wildcards_of(name):
                    self._covered.setdefault(wildcard, []).append(name)

    def refused(self, chain: FilterChain, routed: Iterable[str], unrouted: Iterable[str]) -> set[str]:
        """The domains that a chain refuses.

        Args:
            chain: The chain of the connection.
            routed: The domains of its virtual hosts with routes.
            unrouted: Those of its other virtual hosts.
        """
        routed = set(routed)
        is_large = len(self._listener.chains) > MAX_LISTED_SERVERS
        wildcards = [each if each.startswith("*.") else "*" for each in routed if "*" in each] if is_large else ["*"]
        names = {name for each in wildcards for name in self._covered.get(each, ())}
        refused = {each for each in (*routed, *unrouted, *names, "*") if self._belongs_to_other(chain, each)}
        return refused | {"*"} if is_large and "*" not in routed else refused

    def narrowed(self, host: str) -> Listener:
        """The listener without chains that cannot get connections with this server name."""
        if not self._only_names_differ:
            return self._listener
        name = host.lower()
        chains = {key: one for each in (name, *wildcards_of(name)) for key, one in self._chains.get(each, {}).items()}
        return attrs.evolve(self._listener, chains=tuple(chains.values()))

    def _belongs_to_other(self, chain: FilterChain, domain: str) -> bool:
        host = domain.replace("*", ANY_NAME)
        return other_owner(self.narrowed(host.removesuffix(".")), chain, host) is not None
