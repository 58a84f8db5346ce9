"""Gives the kernel the rules of ``rules.py``, and repairs them. Linux only."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress

import attrs

from meshd.app.docker import kernel, rules
from meshd.app.docker.nftables import Nftables
from meshd.app.docker.rules import Hold, NftFeatures
from meshd.errors import StartError
from meshd.proxy.capture.iptables import SavedRules


@attrs.define(eq=False)
class Firewall:
    """The rules of one agent. All methods block and raise ``StartError``, and only one may run at a time."""

    chain: str
    wall_clock: Callable[[], float]
    open_nftables: Callable[[], Nftables] = Nftables
    iptables: kernel.Iptables = attrs.field(factory=kernel.Iptables, init=False)
    features: NftFeatures | None = attrs.field(default=None, init=False)
    """None if the machine has no nftables for bridges."""
    _nftables: Nftables | None = attrs.field(default=None, init=False)
    _has_predecessor: bool = attrs.field(default=False, init=False)

    def start(self) -> Hold:
        """Hold the interfaces that appear from now on, and return this hold."""
        self.iptables = kernel.Iptables.of_engine()
        saved, listed_set = self.iptables.read(), ""
        with suppress(StartError):
            self._find_features(self.open_nftables())
        table = rules.table_of(self.chain, is_live=False)
        if self._nftables is not None:
            with suppress(StartError):
                listed_set = self._nftables.run(f"list set {table} released")
        self._has_predecessor = bool(listed_set) or self.chain in rules.find_owners(saved)
        present = frozenset(each.name for each in kernel.list_interfaces() if each.is_virtual)
        released = rules.find_released(self.chain, saved, listed_set) if self._has_predecessor else present
        hold = Hold(released=released, exempt=present)
        self.apply(hold, is_complete=False)
        return hold

    def _find_features(self, nftables: Nftables) -> None:
        def supports(features: NftFeatures) -> bool:
            hold = Hold(bridges=frozenset({"docker0"}))
            return nftables.accepts(rules.render_table(f"{self.chain}_TRIAL", hold, features, is_live=True))

        if supports(NftFeatures()):
            self._nftables = nftables
            self.features = NftFeatures(
                has_owners=supports(NftFeatures(has_owners=True)),
                has_bridge_names=supports(NftFeatures(has_bridge_names=True)),
            )

    def apply(self, hold: Hold, *, is_complete: bool = True) -> None:
        """Repair each difference from a hold, and renew the lease.

        ``is_complete``: the agent has read the engine. Until then, the lasting rules of its predecessor stay.
        """
        self._write_table(hold, is_live=True)
        if is_complete or not self._has_predecessor:
            self._write_lasting(hold)

    def leave(self, hold: Hold | None) -> None:
        """Keep only the lasting rules. With a hold, repair them first."""
        if hold is not None:
            self._write_lasting(attrs.evolve(hold, temporary_bridges=frozenset()))
        self._delete_table(self.chain, is_live=True)

    def remove(self, chain: str) -> None:
        """Remove all rules of an agent."""
        self._open_bridges(chain, frozenset())
        _remove_chains(self.iptables, chain)
        self._delete_table(chain, is_live=False)
        self._delete_table(chain, is_live=True)

    def remove_others(self, known: Collection[str]) -> None:
        """Remove the rules of all agents except these."""
        tables = () if self._nftables is None else self._nftables.list_tables()
        for chain in rules.find_owners(self.iptables.read(), tables).difference(known):
            # The kernel refuses while that agent still runs.
            with suppress(StartError):
                self._delete_table(chain, is_live=True)
                self.remove(chain)

    def _write_lasting(self, hold: Hold) -> None:
        def render(saved: SavedRules, ipv6: bool) -> str:  # noqa: FBT001
            wanted = rules.wanted_chains(self.chain, hold, ipv6=ipv6, lease_end=lease_end) if needs_chains else {}
            return rules.render_chains(self.chain, wanted, saved)

        lease_end = self.wall_clock() + rules.LEASE_TTL if self._nftables is None else None
        # These rules would load br_netfilter, and Docker's rules would then also drop the packets of other bridges.
        needs_chains = self._nftables is None or (bool(hold.bridges) and kernel.BRIDGE_SETTINGS.exists())
        self._write_table(hold, is_live=False)
        self._open_bridges(self.chain, hold.opened)
        before, self.iptables = self.iptables, kernel.Iptables.of_engine(self.iptables)
        self.iptables.change_both(render)
        if before != self.iptables:
            # At boot, the agent installs its rules before the engine has chosen a variant.
            _remove_chains(before, self.chain)

    def _write_table(self, hold: Hold, *, is_live: bool) -> None:
        if self._nftables is not None and self.features is not None:
            self._nftables.run(rules.render_table(self.chain, hold, self.features, is_live=is_live))

    def _delete_table(self, chain: str, *, is_live: bool) -> None:
        table = rules.table_of(chain, is_live=is_live)
        if self._nftables is not None and table in self._nftables.list_tables():
            self._nftables.run(f"delete table {table}")

    def _open_bridges(self, chain: str, opened: frozenset[str]) -> None:
        if self._nftables is not None:
            for table in self._nftables.list_tables().intersection(rules.DOCKER_TABLES):
                listing = self._nftables.run(f"list chain {table} {rules.DOCKER_FORWARD}")
                if commands := rules.render_opening(chain, opened, table, listing):
                    self._nftables.run(commands)


def _remove_chains(iptables: kernel.Iptables, chain: str) -> None:
    iptables.change_both(lambda saved, _ipv6: rules.render_chains(chain, {}, saved))
