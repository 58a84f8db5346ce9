"""Keeps the virtual addresses that a sidecar has told its application. Pure.

Two names may have the same hash, so a new or removed service can change the computed address of another one. But clients
remember addresses, some for ever. So an address that was in a DNS answer stays with its host while the sidecar runs, also
after the service has gone.
"""

from __future__ import annotations

import attrs

from meshd.errors import ConfigError
from meshd.protocol.snapshot.addresses import SLOTS, VIRTUAL_PREFIX, address_of_slot
from meshd.protocol.snapshot.names import VIRTUAL_OUTBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.dns.records import Names, names_in

MAX_LEASES = 1024
"""The maximum number of kept addresses. That with the oldest query is given up first."""


@attrs.define(eq=False)
class AddressLeases:
    """The hosts of the virtual addresses in DNS answers. Created by the sidecar."""

    _hosts: dict[str, str] = attrs.field(factory=dict, init=False)

    def recording(self, names: Names) -> Names:
        """The same names, whose answers get leases."""
        return _RecordedNames(names, self._hosts)

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        """The snapshot with ``Listener.kept_addresses``, by which workers and Envoy get the leases.

        Raises:
            ConfigError: a pack cannot be read, or no address is free.
        """
        kept = tuple(sorted(self._differences(names_in(snapshot)).items())) if self._hosts else ()
        listeners = (
            attrs.evolve(each, kept_addresses=kept) if each.name == VIRTUAL_OUTBOUND else each
            for each in snapshot.listeners
        )
        return attrs.evolve(snapshot, listeners=tuple(listeners))

    def _differences(self, names: Names) -> dict[str, str]:
        kept = {host: address for address, host in self._hosts.items() if names.owner(address) != host}
        free = (
            each
            for each in map(address_of_slot, range(SLOTS)[::-1])
            if each not in self._hosts and not names.owner(each)
        )
        for displaced in sorted(set(map(names.owner, kept.values())) - {"", *kept}):
            kept[displaced] = next(free, "")
            if not kept[displaced]:
                raise ConfigError(f"no virtual address is free for {displaced}: hide some services with a Sidecar")
        return kept


@attrs.frozen
class _RecordedNames:
    names: Names
    hosts: dict[str, str]

    def find(self, name: str) -> tuple[str, ...] | None:
        found = self.names.find(name)
        if (
            found
            and found[0].startswith(VIRTUAL_PREFIX)
            and (host := self.hosts.pop(found[0], "") or self.owner(found[0]))
        ):
            self.hosts[found[0]] = host
            if len(self.hosts) > MAX_LEASES:
                del self.hosts[next(iter(self.hosts))]
        return found

    def owner(self, address: str) -> str:
        return self.names.owner(address)
