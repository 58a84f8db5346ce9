"""Bans and unbans identities, nodes and certificates, for the API and for commands that write to a state directory. The module also finds the certificates that each ban affects."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.certs.spiffe.id import SCHEME
from meshd.control.api.context import ApiContext
from meshd.control.api.operator.ban_targets import CertificateOwner, is_known, node_named, similar_targets
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.proxy.handlers import JSON, Answer, Handler, Request
from meshd.control.audit import Issued, live
from meshd.control.ca.authority import AUDIT_LOG, BANS
from meshd.control.ca.bans import IDENTITY, NODE, SERIAL, Ban, Bans, check_name, in_force, one_line
from meshd.control.ca.issuer import Refusal
from meshd.errors import MeshdError
from meshd.protocol.messages.operator import BanRequest, BanRow, BansResponse
from meshd.protocol.messages.proxy import read, write

MOST_LIFE: Final = 90 * 86400.0
"""The longest lifetime of a workload's certificate in seconds (``certs/authority.py``)."""

Answering = Callable[[Request, Operator], Awaitable[Answer]]
Allow = Callable[[Role, str, Answering], Handler]


class NotBanned(MeshdError):
    """The identity is not banned, so it cannot be unbanned."""


@attrs.frozen
class Banning:
    """Changes the bans of one state directory, whether or not a control plane runs there.

    A ban takes four steps: ``resolve``, ``begin``, ``certificates`` and ``finish``.
    """

    state: Path
    trust_domain: str
    wall_clock: Callable[[], float]

    def resolve(self, asked: BanRequest) -> BanRequest:
        """Replace the name of a proxy, in any form that a command prints, by the name of its node.

        Can run in any thread, as ``certificates``.

        Raises:
            ConfigError: several proxies have this name.
        """
        if not asked.node:
            return asked
        try:
            owners = self._owners()
        except OSError:
            # The ban of a complete name must work all the same.
            return asked
        banned = (each.name for each in self._store.all if each.kind == NODE)
        return attrs.evolve(asked, node=node_named(asked.node, owners, banned))

    def begin(self, what: str, node: str = "", reason: str = "") -> Ban:
        """Store the ban. This happens before the audit log is read, so that no certificate is issued in between.

        Args:
            what: ``spiffe://...``, ``NAMESPACE/ACCOUNT`` or a serial number; "" together with ``node``.
            node: The name of a node, or "".
            reason: Shown to the banned workload and to operators.

        Raises:
            ConfigError: the name cannot be banned, or the ban cannot be stored.
        """
        found = Ban(*self._meant(what, node), self.wall_clock(), one_line(reason))
        self._store.add(found)
        return found

    def certificates(self, begun: Ban) -> tuple[Issued, ...]:
        """Return the valid certificates that the ban affects.

        Can run in any thread. The audit log of a large mesh takes seconds.

        Raises:
            OSError: the audit log cannot be read.
        """
        return tuple(
            each for each in live(self.state / AUDIT_LOG, begun.since) if getattr(each, begun.kind) == begun.name
        )

    def finish(self, begun: Ban, certificates: tuple[Issued, ...]) -> BanRow:
        """Send the affected certificates to the proxies, so that they reject them. Raises as ``begin``."""
        if begun.kind == NODE:
            self._store.add(attrs.evolve(begun, serials={each.serial: each.not_after for each in certificates}))
        elif begun.kind == SERIAL:
            # The log does not contain this certificate. Someone with the CA's key may have signed it, so assume the
            # longest lifetime.
            ends = max((each.not_after for each in certificates), default=begun.since + MOST_LIFE)
            self._store.add(attrs.evolve(begun, serials={begun.name: ends}))
        return BanRow(begun.kind, begun.name, begun.since, len(certificates), begun.reason)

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
        return {CertificateOwner.of(each) for each in live(self.state / AUDIT_LOG, 0.0)}

    def unban(self, what: str, node: str = "") -> BanRow:
        """Remove a ban.

        Raises:
            ConfigError: the name cannot be banned.
            NotBanned: the name is not banned.
        """
        kind, name = self._meant(what, node)
        if not self._store.remove(kind, name):
            raise NotBanned(f"{kind} {name} is not banned; `meshd cert banned` lists all bans")
        return BanRow(kind, name, 0.0)

    def rows(self) -> tuple[BanRow, ...]:
        """Every ban in force, the oldest first."""
        now = self.wall_clock()
        return tuple(
            BanRow(each.kind, each.name, each.since, sum(end > now for end in each.serials.values()), each.reason)
            for each in in_force(self._store.all, now)
        )

    @property
    def _store(self) -> Bans:
        return Bans(self.state / BANS, self.wall_clock)

    def _meant(self, what: str, node: str) -> tuple[str, str]:
        """Return the kind and name in the stored form."""
        kind, name = (NODE, node) if node else (SERIAL, what)
        if not node and "/" in what:
            namespace, _, account = what.partition("/")
            short = f"{SCHEME}{self.trust_domain}/ns/{namespace}/sa/{account}"
            kind, name = IDENTITY, what if what.startswith(SCHEME) else short
        return kind, check_name(kind, name, self.trust_domain)


class BanQuestions:
    """The same actions for operators on other machines. Created by the API."""

    def __init__(self, parts: ApiContext) -> None:
        self._parts = parts
        authority = parts.authority
        self._banning = Banning(authority.state, authority.trust_domain, parts.wall_clock)

    def handlers(self, allow: Allow) -> Mapping[tuple[bytes, str], Handler]:
        """The handlers by method and path. ``allow`` restricts a handler to operators with a role."""
        return {
            (b"GET", "/v1/bans"): allow(Role.ADMIN, "list bans", self._list),
            (b"POST", "/v1/bans"): allow(Role.ADMIN, "ban identities", self._ban),
            (b"POST", "/v1/bans/lift"): allow(Role.ADMIN, "remove bans", self._lift),
        }

    async def _list(self, _: Request, __: Operator) -> Answer:
        return _answer(*self._banning.rows())

    async def _ban(self, request: Request, operator: Operator) -> Answer:
        asked = await trio.to_thread.run_sync(self._banning.resolve, read(BanRequest, request.body))
        agreement = self._parts.authority.agreement
        begun = await agreement.settle(lambda: self._banning.begin(asked.what, asked.node, asked.reason))
        # Other control planes may have issued certificates until now.
        await agreement.hear()
        try:
            certificates = await trio.to_thread.run_sync(self._banning.certificates, begun)
        except OSError as error:
            why = (
                f"{begun.kind} {begun.name} gets no new certificates, but the audit log cannot be read: "
                f"{error.strerror}"
            )
            raise Refusal(
                503,
                "no_log",
                why,
                mend=(
                    "make the audit log readable, then repeat the ban, so that proxies reject the existing certificates"
                ),
            ) from error

        def finish() -> BanRow:
            row = self._banning.finish(begun, certificates)
            self._parts.record("banned", by=operator.name, kind=row.kind, name=row.name, reason=row.reason)
            return row

        row = await agreement.settle(finish)
        return _answer(await trio.to_thread.run_sync(self._banning.with_similar_names, row))

    async def _lift(self, request: Request, operator: Operator) -> Answer:
        asked = await trio.to_thread.run_sync(self._banning.resolve, read(BanRequest, request.body))

        def lift() -> BanRow:
            row = self._banning.unban(asked.what, asked.node)
            self._parts.record("unbanned", by=operator.name, kind=row.kind, name=row.name)
            return row

        try:
            return _answer(await self._parts.authority.agreement.settle(lift))
        except NotBanned as error:
            raise Refusal(400, "not_banned", str(error)) from error


def _answer(*rows: BanRow) -> Answer:
    return Answer(200, write(BansResponse(rows)), (JSON, (b"cache-control", b"no-store")))
