"""Decides about the inbound connections that a sidecar's Envoy asks about (``filters/inbound.py``), as meshd's own proxy does."""

from __future__ import annotations

from functools import partial
from typing import Final

from meshd.envoy.filters.inbound import CONNECTION_HEADER
from meshd.envoy.runtime import messages
from meshd.envoy.runtime.clients import read_address
from meshd.errors import ConnectionLost, MeshdError, strip_traceback
from meshd.net.grpc.calls import ServerCall
from meshd.net.grpc.wire import MAX_MESSAGE_SIZE, Code
from meshd.net.http.abc import ServerStream
from meshd.protocol.snapshot.listener import LocalOnly
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND
from meshd.proxy.dependencies import EngineDependencies
from meshd.proxy.downstream.callers import RefusedCallers
from meshd.proxy.downstream.context import log_refused
from meshd.proxy.downstream.forgery import ForgeryCheck
from meshd.request.exchange import ConnectionInfo

HEADER: Final = CONNECTION_HEADER.encode()
"""Only these calls have it."""


class InboundServer:
    """Created by ``EnvoyDataPlane``."""

    def __init__(self, deps: EngineDependencies) -> None:
        self._deps = deps
        self._refused_callers = RefusedCallers(deps.timers, deps.report_problem)

    async def handle(self, stream: ServerStream) -> None:
        """Respond to a call with the ``HEADER``."""
        call = ServerCall(stream, MAX_MESSAGE_SIZE)
        cause, info = _read_connection(stream.request.headers.get(HEADER) or b"")
        try:
            if stream.request.target == messages.CHECK_METHOD.encode():
                await self._check_client(call, LocalOnly(cause), info)
            else:
                await self._check_data(call, info)
            await call.end(Code.OK, "")
        except MeshdError as error:
            # After a regular end of the call, Envoy would forward the client's further bytes unchecked.
            stream.abort(error)
            strip_traceback(error)

    async def _check_client(self, call: ServerCall, local_only: LocalOnly, info: ConnectionInfo) -> None:
        await call.receive()
        is_allowed = self._deps.plaintext_clients.admits(local_only, info)
        if not is_allowed:
            self._refused_callers.add(info.peer.host, info.destination_port)
            log_refused(
                self._deps, info.listener, "no_filter_chain", info.peer, local_only.describe(info.destination_port)
            )
        await call.send(messages.write_check_result(is_allowed=is_allowed))

    async def _check_data(self, call: ServerCall, info: ConnectionInfo) -> None:
        check = ForgeryCheck(partial(log_refused, self._deps, info.listener, "forgery", info.peer))
        while (message := await call.receive()) is not None:
            data, unchanged = messages.read_client_data(message)
            try:
                check.check(data)
            except ConnectionLost:
                await call.send(messages.RESET_CONNECTION)
                return
            await call.send(unchanged)


def _read_connection(metadata: bytes) -> tuple[str, ConnectionInfo]:
    cause, port, *addresses = metadata.decode().split(" ")
    direct, peer, local = map(read_address, addresses)
    info = ConnectionInfo(
        direction=Direction.INBOUND,
        peer=peer,
        local=local,
        destination_port=int(port) or local.port,
        captured=not int(port),
        direct=None if direct == peer else direct,
        listener=VIRTUAL_INBOUND,
    )
    return cause, info
