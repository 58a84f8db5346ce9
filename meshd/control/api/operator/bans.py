"""The API that bans and unbans identities, nodes and certificates."""

from __future__ import annotations

import trio

from meshd.control.api.context import ApiContext
from meshd.control.api.operator.roles import Operator, Role, RoleGuard
from meshd.control.api.requests import Refusal, Request, Response, Routes, uncached_response
from meshd.control.ca.ban_editor import BanEditor, NotBanned
from meshd.protocol.messages.operator import BanRequest, BanRow, BansResponse
from meshd.protocol.messages.proxy import read, write


class BanApi:
    """The handlers for operators on other machines."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context
        authority = context.authority
        self._editor = BanEditor(authority.state, authority.trust_domain, context.wall_clock)

    def handlers(self, allow: RoleGuard) -> Routes:
        """Return the routes. ``allow`` restricts a handler to operators with a role."""
        return {
            (b"GET", "/v1/bans"): allow(Role.ADMIN, "list bans", self._list),
            (b"POST", "/v1/bans"): allow(Role.ADMIN, "ban identities", self._ban),
            (b"POST", "/v1/bans/lift"): allow(Role.ADMIN, "remove bans", self._unban),
        }

    async def _list(self, _: Request, __: Operator) -> Response:
        return _bans_response(*self._editor.rows())

    async def _ban(self, request: Request, operator: Operator) -> Response:
        message = await trio.to_thread.run_sync(self._editor.resolve, read(BanRequest, request.body))
        agreement = self._context.authority.agreement
        ban = await agreement.settle(
            lambda: self._editor.begin(message.what, message.node, message.reason), only_files=True
        )
        # Other control planes may have issued certificates until now.
        await agreement.wait_log()
        try:
            certificates = await trio.to_thread.run_sync(self._editor.certificates, ban)
        except OSError as error:
            reason = (
                f"{ban.kind} {ban.name} gets no new certificates, but the audit log cannot be read: {error.strerror}"
            )
            hint = "make the audit log readable, then repeat the ban, so that proxies reject the existing certificates"
            raise Refusal(503, "no_log", reason, hint=hint) from error

        def finish() -> BanRow:
            row = self._editor.finish(ban, certificates)
            self._context.audit.write("banned", by=operator.name, kind=row.kind, name=row.name, reason=row.reason)
            return row

        row = await agreement.settle(finish, only_files=True)
        return _bans_response(await trio.to_thread.run_sync(self._editor.with_similar_names, row))

    async def _unban(self, request: Request, operator: Operator) -> Response:
        message = await trio.to_thread.run_sync(self._editor.resolve, read(BanRequest, request.body))

        def unban() -> BanRow:
            row = self._editor.unban(message.what, message.node)
            self._context.audit.write("unbanned", by=operator.name, kind=row.kind, name=row.name)
            return row

        try:
            return _bans_response(await self._context.authority.agreement.settle(unban, only_files=True))
        except NotBanned as error:
            raise Refusal(400, "not_banned", str(error)) from error


def _bans_response(*rows: BanRow) -> Response:
    return uncached_response(write(BansResponse(rows)))
