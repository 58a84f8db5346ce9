"""``/v1/rollouts``: the requests of ``meshd rollout`` and of the console."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import attrs

from meshd.control.api.operator.roles import Operator, Role, RoleGuard
from meshd.control.api.requests import Refusal, Request, Response, Routes, uncached_response
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.rollouts import RolloutRequest, RolloutRow, RolloutsResponse


@attrs.frozen(eq=False)
class RolloutApi:
    """The handlers for operators."""

    rows: Callable[[], tuple[RolloutRow, ...]]
    command: Callable[[RolloutRequest, str], Awaitable[RolloutRow]]
    """Also gets the name of the operator."""
    has_configuration: Callable[[], bool]

    def handlers(self, allow: RoleGuard) -> Routes:
        """Return the routes. ``allow`` restricts a handler to operators with a role."""
        return {
            (b"GET", "/v1/rollouts"): allow(Role.VIEWER, "see the Rollouts", lambda _request, _operator: self.show()),
            (b"POST", "/v1/rollouts"): allow(Role.EDITOR, "promote, abort or retry releases", self._run_command),
        }

    async def show(self) -> Response:
        """``GET /v1/rollouts``.

        Raises:
            Refusal: there is no configuration yet, and an empty list would be wrong.
        """
        if not self.has_configuration():
            raise Refusal(503, "not_ready", "the control plane has no configuration yet", retry_after=1.0)
        return uncached_response(write(RolloutsResponse(self.rows())))

    async def _run_command(self, request: Request, operator: Operator) -> Response:
        row = await self.command(read(RolloutRequest, request.body), operator.name)
        return uncached_response(write(RolloutsResponse((row,))))

    async def refuse_console(self) -> Response:
        """The console does not know who its user is."""
        message = "the console cannot promote, abort or retry releases"
        raise Refusal(403, "not_admin", message, hint="use the API at port 15012, with the role editor")
