"""Forwards the encrypted bytes of one connection in the gateway of a tunnel."""

from __future__ import annotations

import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from meshd.net.linger import undelivered, wait_delivered
from meshd.net.tcp import Pipes, mark_complete, mark_incomplete, relay_until_end, socket_of, wait_last_data
from meshd.proxy.tunnels.link import CONNECTION_ERRORS
from meshd.telemetry.metrics.prometheus import Counter


class Relay:
    """A side gets a clean end only after the other side has ended its stream. Every other exit is a reset.

    The proxies at both ends apply the timeouts of the service, and count the connection in Istio's metrics.
    """

    def __init__(self, pipes: Pipes, total_bytes: Counter, half_close_timeout: float) -> None:
        self._pipes = pipes
        self._total_bytes = total_bytes
        self._half_close_timeout = half_close_timeout
        self._has_progress = False
        self._finished_sinks: list[Connection] = []
        self._pumps = trio.CancelScope()

    async def run(self, client: Connection, server: Connection) -> None:
        """Forward until both sides have ended, and close both."""
        mark_incomplete(client)
        mark_incomplete(server)
        try:
            with self._pumps:
                # A failure of one direction ends the other.
                async with trio.open_nursery() as relay_nursery:
                    relay_nursery.start_soon(self._pump, server, client)
                    await self._pump(client, server)
        finally:
            for sink in self._finished_sinks:
                sink.close()
            for each in (client, server):
                each.abort(ConnectionLost("the connection through the tunnel has ended"))

    def _count(self, size: int) -> None:
        self._total_bytes.value += size
        self._has_progress = True

    async def _pump(self, source: Connection, sink: Connection) -> None:
        try:
            await relay_until_end(source, sink, self._pipes, self._count)
            await sink.send_eof()
            mark_complete(sink)
            await wait_delivered(sink)
            self._finished_sinks.append(sink)
            while len(self._finished_sinks) == 1 and (self._has_progress or undelivered(source)):
                self._has_progress = False
                await trio.sleep(self._half_close_timeout)
        except CONNECTION_ERRORS:
            # A peer can reset a connection after its last byte, and our own reset would destroy that data.
            await wait_last_data(source, sink, lambda: source in self._finished_sinks)
            if (sock := socket_of(source)) is not None and not sock.is_closed:
                await wait_delivered(sink)
                await wait_delivered(source)
        self._pumps.cancel()
