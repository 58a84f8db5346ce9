"""Gives the kernel the rules of ``rules.py``, and repairs them. Linux only."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress

import attrs

from meshd.capture.iptables import SavedRules
from meshd.errors import StartError
from meshd.features.docker.capture import rules
from meshd.features.docker.capture.kernel import Iptables, Kernel
from meshd.features.docker.capture.nftables import Nftables
from meshd.features.docker.capture.rules import Hold, NftFeatures
from meshd.features.docker.capture.versions import RuleVersion


@attrs.frozen(kw_only=True)
class _Applied:
    """Everything that decides what ``Firewall.apply`` changes."""

    hold: Hold
    has_lasting_rules: bool
    has_bridge_filter: bool
    version: RuleVersion | None


@attrs.define(eq=False)
class Firewall:
    """The rules of one agent. All methods block and raise ``StartError``, and only one may run at a time."""

    chain: str
    wall_clock: Callable[[], float]
    kernel: Kernel
    iptables: Iptables = attrs.field(init=False)
    features: NftFeatures | None = attrs.field(default=None, init=False)
    """None if the machine has no nftables for bridges."""
    _nftables: Nftables | None = attrs.field(default=None, init=False)
    _has_predecessor: bool = attrs.field(default=False, init=False)
    _applied: _Applied | None = attrs.field(default=None, init=False)
    _has_docker_ipv6: bool | None = attrs.field(default=None, init=False)
    _owners: set[str] | None = attrs.field(default=None, init=False)
    """Both are None if the rules may have changed since they were read."""

    def __attrs_post_init__(self) -> None:
        self.iptables = Iptables(self.kernel)

    def open(self) -> None:
        """Find the firewall of the machine, and change nothing."""
        self.iptables = Iptables.of_engine(self.kernel)
        with suppress(StartError):
            self._find_features(self.kernel.open_nftables())

    def start(self) -> Hold:
        """Hold the interfaces that appear from now on, and return this hold."""
        self.open()
        saved, listed_set = self.iptables.read(), ""
        table = rules.table_of(self.chain, is_live=False)
        if self._nftables is not None:
            with suppress(StartError):
                listed_set = self._nftables.run(f"list set {table} released")
        self._has_predecessor = bool(listed_set) or self.chain in rules.find_owners(saved)
        present = frozenset(each.name for each in self.kernel.list_interfaces() if each.is_virtual)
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
        before, self._applied = self._applied, None
        wanted = _Applied(
            hold=hold,
            has_lasting_rules=is_complete or not self._has_predecessor,
            has_bridge_filter=self.kernel.bridge_settings.exists(),
            version=self.kernel.rule_version(),
        )
        transactions = 1
        if wanted == before and self._nftables is not None:
            self._nftables.run(rules.render_lease(self.chain))
        else:
            self._has_docker_ipv6 = self._owners = None
            self._write_table(hold, is_live=True)
            if wanted.has_lasting_rules:
                self._write_lasting(hold)
                transactions += 1
        # After any further change, also by the agent's own iptables, the next call compares all rules again.
        if (version := wanted.version) is not None:
            self._applied = attrs.evolve(wanted, version=version._replace(generation=version.generation + transactions))

    def has_docker_ipv6(self) -> bool:
        """Whether Docker has its chains in ``ip6tables``."""
        if self._has_docker_ipv6 is None:
            self._has_docker_ipv6 = False
            # A machine without IPv6 may lack its tables.
            with suppress(StartError):
                self._has_docker_ipv6 = self.iptables.has_docker(ipv6=True)
        return self._has_docker_ipv6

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
        if self._owners is None:
            tables = () if self._nftables is None else self._nftables.list_tables()
            self._owners = rules.find_owners(self.iptables.read(), tables)
        for chain in self._owners.difference(known):
            try:
                self._delete_table(chain, is_live=True)
            except StartError:
                # The kernel refuses while that agent still runs.
                continue
            self.remove(chain)

    def _write_lasting(self, hold: Hold) -> None:
        def render(saved: SavedRules, ipv6: bool) -> str:  # noqa: FBT001
            wanted = rules.wanted_chains(self.chain, hold, ipv6=ipv6, lease_end=lease_end) if needs_chains else {}
            return rules.render_chains(self.chain, wanted, saved)

        lease_end = self.wall_clock() + rules.LEASE_TTL if self._nftables is None else None
        # These rules would load br_netfilter, and Docker's rules would then also drop the packets of other bridges.
        needs_chains = self._nftables is None or (bool(hold.bridges) and self.kernel.bridge_settings.exists())
        self._write_table(hold, is_live=False)
        self._open_bridges(self.chain, hold.opened)
        before, self.iptables = self.iptables, Iptables.of_engine(self.kernel, self.iptables)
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


def _remove_chains(iptables: Iptables, chain: str) -> None:
    iptables.change_both(lambda saved, _ipv6: rules.render_chains(chain, {}, saved))
