"""Bans and unbans identities, nodes and certificates, for the API and for commands that write to a state directory."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import attrs

from meshd.certs.spiffe.id import SCHEME
from meshd.control.api.operator.ban_targets import CertificateOwner, find_node, is_known, similar_targets
from meshd.control.audit import IssuedCertificate, unexpired_certificates
from meshd.control.ca.bans import (
    IDENTITY,
    NODE,
    SERIAL,
    Ban,
    Bans,
    active_bans,
    check_name,
    is_serial,
    node_names,
    sanitize_reason,
)
from meshd.control.ca.serials import machine_prefix, prefix_of
from meshd.control.state.names import AUDIT_LOG, BANS_DIRECTORY
from meshd.errors import MeshdError
from meshd.protocol.messages.operator import BanRequest, BanRow

MAX_LIFETIME: Final = 90 * 86400.0
"""The longest lifetime of a workload's certificate in seconds (``certs/authority.py``)."""


class NotBanned(MeshdError):
    """The identity is not banned, so it cannot be unbanned."""


@attrs.frozen
class BanEditor:
    """Changes the bans of one state directory, whether or not a control plane runs there.

    A ban takes four steps: ``resolve``, ``begin``, ``certificates`` and ``finish``.
    """

    state: Path
    trust_domain: str
    wall_clock: Callable[[], float]

    def resolve(self, message: BanRequest) -> BanRequest:
        """Replace the name of a proxy, in any form that a command prints, by the name of its node.

        Can run in any thread, as ``certificates``.

        Raises:
            ConfigError: several proxies have this name.
        """
        if not message.node and (not message.what or "/" in message.what or is_serial(message.what)):
            return message
        try:
            owners = self._owners()
        except OSError:
            # The ban of a complete name must work all the same.
            return message
        banned = [each.name for each in self._store.all if each.kind == NODE]
        if not message.node:
            if message.what not in banned and not any(each.has_full_name(message.what) for each in owners):
                return message
            message = attrs.evolve(message, what="", node=message.what)
        return attrs.evolve(message, node=find_node(message.node, owners, banned))

    def begin(self, target: str, node: str = "", reason: str = "") -> Ban:
        """Store the ban. This happens before the audit log is read, so that no certificate is issued in between.

        Args:
            target: ``spiffe://...``, ``NAMESPACE/ACCOUNT`` or a serial number; "" together with ``node``.
            node: The name of a node, or "".
            reason: Shown to the banned workload and to operators.

        Raises:
            ConfigError: the name cannot be banned, or the ban cannot be stored.
        """
        ban = Ban(*self._parse_target(target, node), self.wall_clock(), sanitize_reason(reason))
        if first := next((each for each in self._store.all if each.key == ban.key), None):
            # A repeated ban keeps the time of the first one, and its certificates, which the audit log may have lost.
            ban = attrs.evolve(first, reason=ban.reason or first.reason)
        self._store.add(ban)
        return ban

    def certificates(self, ban: Ban) -> tuple[IssuedCertificate, ...]:
        """Return the valid certificates that the ban affects.

        Can run in any thread. The audit log of a large mesh takes seconds.

        Raises:
            OSError: the audit log cannot be read.
        """
        prefix = machine_prefix(ban.name)

        def is_affected(issued: IssuedCertificate) -> bool:
            if ban.kind == NODE:
                return ban.name in node_names(issued.node, issued.identity) or prefix_of(issued.serial) == prefix
            return ban.name in (issued.identity, issued.serial)

        affected = filter(is_affected, unexpired_certificates(self.state / AUDIT_LOG, ban.since))
        return tuple({each.serial: each for each in affected}.values())

    def finish(self, ban: Ban, certificates: tuple[IssuedCertificate, ...]) -> BanRow:
        """Send the affected certificates to the proxies, so that they reject them. Raises as ``begin``."""
        if ban.kind == NODE:
            serials = {**ban.serials, **{each.serial: each.not_after for each in certificates}}
            self._store.add(attrs.evolve(ban, serials=serials))
        elif ban.kind == SERIAL:
            # The log does not contain this certificate. Someone with the CA's key may have signed it, so assume the
            # longest lifetime.
            ends = max((each.not_after for each in certificates), default=ban.since + MAX_LIFETIME)
            self._store.add(attrs.evolve(ban, serials={ban.name: ends}))
        return BanRow(ban.kind, ban.name, ban.since, len(certificates), ban.reason)

    def with_similar_names(self, row: BanRow) -> BanRow:
        """Add to the result of a ban that the name is unknown, and similar names. Can run in any thread."""
        if row.certificates:
            return row
        try:
            owners = self._owners()
        except OSError:
            return row
        ban = Ban(row.kind, row.name, row.since, row.reason)
        return row if is_known(ban, owners) else attrs.evolve(row, known=False, similar=similar_targets(ban, owners))

    def _owners(self) -> set[CertificateOwner]:
        return {CertificateOwner.of(each) for each in unexpired_certificates(self.state / AUDIT_LOG, 0.0)}

    def unban(self, target: str, node: str = "") -> BanRow:
        """Remove a ban.

        Raises:
            ConfigError: the name cannot be banned.
            NotBanned: the name is not banned.
        """
        kind, name = self._parse_target(target, node)
        if not self._store.remove(kind, name):
            raise NotBanned(f"{kind} {name} is not banned; `meshd cert banned` lists all bans")
        return BanRow(kind, name, 0.0)

    def rows(self) -> tuple[BanRow, ...]:
        """Every ban in force, the oldest first."""
        now = self.wall_clock()
        return tuple(
            BanRow(each.kind, each.name, each.since, sum(end > now for end in each.serials.values()), each.reason)
            for each in active_bans(self._store.all, now)
        )

    @property
    def _store(self) -> Bans:
        return Bans(self.state / BANS_DIRECTORY, self.wall_clock)

    def _parse_target(self, target: str, node: str) -> tuple[str, str]:
        """Return the kind and name in the stored form."""
        kind, name = (NODE, node) if node else (SERIAL, target)
        if not node and "/" in target:
            namespace, _, account = target.partition("/")
            short = f"{SCHEME}{self.trust_domain}/ns/{namespace}/sa/{account}"
            kind, name = IDENTITY, target if target.startswith(SCHEME) else short
        return kind, check_name(kind, name, self.trust_domain)
