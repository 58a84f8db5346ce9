"""Decides whether the user of a connection may call through a sidecar's Envoy (``filters/outbound.py``)."""

from __future__ import annotations

from typing import Final

import trio

from meshd.envoy.filters.outbound import USER_HEADER
from meshd.envoy.runtime import messages
from meshd.envoy.runtime.clients import read_address
from meshd.errors import MeshdError, strip_traceback
from meshd.net.address import Address
from meshd.net.grpc.calls import ServerCall
from meshd.net.grpc.wire import MAX_MESSAGE_SIZE, Code
from meshd.net.http.abc import ServerStream
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.downstream.callers import RefusedCallers
from meshd.proxy.downstream.context import log_refused

HEADER: Final = USER_HEADER.encode()
"""Only these calls have it."""


class OutboundServer:
    """Created by ``EnvoyDataPlane``."""

    def __init__(self, deps: EngineDependencies) -> None:
        self._deps = deps
        self._refused_callers = RefusedCallers(deps.timers, deps.report_problem)

    async def handle(self, stream: ServerStream) -> None:
        """Respond to a call with the ``HEADER``."""
        call = ServerCall(stream, MAX_MESSAGE_SIZE)
        peer, local = map(read_address, (stream.request.headers.get(HEADER) or b"").decode().split(" "))
        try:
            # The kernel forgets the user when the client closes its socket, so this comes first.
            is_allowed = await self.admits(peer, local)
            await call.receive()
            await call.send(messages.write_check_result(is_allowed=is_allowed))
            await call.end(Code.OK, "")
        except MeshdError as error:
            stream.abort(error)
            strip_traceback(error)

    async def admits(self, peer: Address, local: Address) -> bool:
        """Whether a client may call. A refusal is logged and reported."""
        users = self._deps.outbound_users
        assert users is not None
        owner = users.find_owner(peer, local)
        if users.is_allowed_nowait(owner, trio.current_time()):
            return True
        refusal = await users.check(peer, local, owner)
        if refusal is not None:
            self._refused_callers.add_local(refusal.client, refusal.reason)
            log_refused(self._deps, str(local), "user", peer, refusal.reason)
        return refusal is None
