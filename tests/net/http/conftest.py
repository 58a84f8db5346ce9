"""What tests of the HTTP stack share: a served connection in memory."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio

from meshd.net.http.abc import ServerStream
from meshd.net.http.handler import Drain
from meshd.net.http.limits import HttpLimits
from meshd.net.http.server import serve_connection
from meshd.net.memory import memory_pair
from meshd.net.timers import Timers
from tests.net.http.servers import Serve, Served


@pytest.fixture
def serve(nursery: trio.Nursery, timers: Timers) -> Serve:
    """Begin to serve a memory connection with a handler."""

    def begin(
        handler: Callable[[ServerStream], Awaitable[None]], *, limits: HttpLimits | None = None, **options: Any
    ) -> Served:
        client, server = memory_pair()
        served = Served(client, client.wire, options.pop("drain", None) or Drain(), [], trio.Event())

        async def run() -> None:
            await serve_connection(
                server,
                handler,
                timers=timers,
                limits=limits or HttpLimits(),
                drain=served.drain,
                on_bug=served.bugs.append,
                **options,
            )
            served.done.set()

        nursery.start_soon(run)
        return served

    return begin
