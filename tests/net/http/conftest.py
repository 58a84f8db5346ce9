"""What tests of the HTTP stack share: a served connection in memory."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from meshd.net.http.handler import Drain
from meshd.net.http.limits import HttpLimits
from meshd.net.http.server import serve_connection
from meshd.net.memory import memory_pair
from meshd.net.timers import Timers
from tests.net.http.servers import Handler, Serve, Served


@pytest.fixture
def serve(nursery: trio.Nursery, timers: Timers) -> Serve:
    """Begin to serve a memory connection with a handler."""

    def begin(handler: Handler, *, limits: HttpLimits | None = None, **options: Any) -> Served:
        client, server = memory_pair()
        server.tls = options.pop("tls", None)
        served = Served(client, client.wire, options.pop("drain", None) or Drain(), [], trio.Event())

        async def run() -> None:
            given = {"limits": limits or HttpLimits(), "drain": served.drain, "on_bug": served.bugs.append}
            with served.scope:
                await serve_connection(server, handler, timers=timers, **given, **options)
            served.done.set()

        nursery.start_soon(run)
        return served

    return begin


@pytest.fixture
def send_to(serve: Serve):
    """``serve``, and send the first bytes of the client."""

    async def begin(handler: Handler, data: bytes, **options: Any) -> Served:
        served = serve(handler, **options)
        await served.send(data)
        return served

    return begin
