"""Tries several endpoints for a TCP connection and uses the first that answers.

When a host fails, the next one is tried. The next one is also tried when a host takes long, because a machine without
a network refuses no connection. The first successful connection serves the client. The others are closed as soon as
they are established, and count as successes or failures of their hosts.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from meshd.errors import ResponseFlag, UpstreamError, upstream_connection_error
from meshd.net.abc import Connection
from meshd.proxy.upstream.cluster import Upstream
from meshd.proxy.upstream.endpoint import Host

MAX_HOSTS: Final = 3
"""Maximum number of hosts for one client connection. Istio tries one host for TCP, and up to three for HTTP."""
NEXT_HOST_DELAY: Final = 1.0
"""Seconds to wait for a host before the next one is tried as well."""


class ConnectAttempts:
    """The attempts for one client connection. ``pick`` returns the next host to try."""

    def __init__(self, upstream: Upstream, pick: Callable[[], Awaitable[Host]], alpn: tuple[str, ...]) -> None:
        self._upstream = upstream
        self._pick = pick
        self._alpn = alpn
        self._first: tuple[Host, Connection] | None = None
        self._failure: UpstreamError | None = None
        self._started = 0
        self._pending = 0
        self._changed = trio.Event()
        self._done = False

    async def take(self) -> tuple[Host, Connection]:
        """The first successful connection.

        Raises:
            UpstreamError: no attempt succeeded within the connect timeout.
        """
        deadline = trio.current_time() + self._upstream.cluster.limits.connect_timeout
        try:
            while self._first is None:
                self._changed = trio.Event()
                tries_another = self._started < MAX_HOSTS and trio.current_time() < deadline and self._may_continue()
                if tries_another:
                    await self._start_attempt()
                elif not self._pending:
                    raise self._failure or upstream_connection_error("this proxy is stopping")  # noqa: TRY301
                with trio.move_on_after(NEXT_HOST_DELAY if tries_another and self._started < MAX_HOSTS else math.inf):
                    await self._changed.wait()
        except BaseException:
            if self._first is not None:
                self._close(*self._first)
            raise
        else:
            return self._first
        finally:
            self._done = True

    def _close(self, host: Host, connection: Connection) -> None:
        connection.close()
        self._upstream.closed_tcp(host)

    def _may_continue(self) -> bool:
        """Whether all failures so far were failed connections."""
        return self._failure is None or self._failure.flag is ResponseFlag.UPSTREAM_CONNECTION_FAILURE

    async def _start_attempt(self) -> None:
        host = await self._pick()
        nursery = self._upstream.connector.nursery
        assert nursery is not None
        self._started += 1
        self._pending += 1
        nursery.start_soon(self._connect, host)

    async def _connect(self, host: Host) -> None:
        try:
            connection = await self._upstream.open_tcp(host, self._alpn)
        except UpstreamError as error:
            self._failure = error
        else:
            if self._done or self._first is not None:
                self._close(host, connection)
            else:
                self._first = host, connection
        finally:
            self._pending -= 1
            self._changed.set()
