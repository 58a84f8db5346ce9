"""Runs one service of Bookinfo as its own process: ``python -m meshd.features.up.demo.service``.

    python -m meshd.features.up.demo.service reviews --version v2 --listen 127.0.0.1:9080 --mesh 127.0.0.1:15001

The process listens with plain HTTP on loopback, only for its sidecar. It sends its own requests to its sidecar's
outbound port.
"""

from __future__ import annotations

import argparse
import logging
import secrets
from functools import partial

import attrs
import trio

from meshd.app.process.runtime import ProcessDependencies, listen, run
from meshd.app.settings import ListenAddress, Logging
from meshd.errors import ConnectionLost
from meshd.features.up.demo import bookinfo
from meshd.features.up.demo.bookinfo import Call, Headers, Response
from meshd.net.abc import Connection, Listener
from meshd.net.address import Address
from meshd.net.http.abc import ServerStream, read_all
from meshd.net.http.client import HttpClient, connect_plain
from meshd.net.http.handler import Drain, Handler
from meshd.net.http.headers import Headers as HttpHeaders
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.net.http.server import serve_connection

logger = logging.getLogger(__name__)

MAX_BODY_SIZE = 64 * 1024
"""Maximum bytes of a form or of another service's response."""
MAX_CONNECTIONS = 1024
"""Maximum number of connections at the same time. More of them wait in the kernel's backlog."""
CALL_TIMEOUT = 30.0
"""Seconds after which a call is cancelled, even if the application would wait longer."""
MAX_IDLE_CONNECTIONS = 16
"""Idle connections that are kept for an address."""


def demo_client(deps: ProcessDependencies) -> HttpClient:
    """The HTTP client of the demo's services and checks."""
    return HttpClient(partial(connect_plain, deps.network), deps.timers, max_idle=MAX_IDLE_CONNECTIONS)


@attrs.define(eq=False)
class Service:
    """One application with one listener, as a ``Program``."""

    name: str
    version: str
    address: Address
    mesh: Address
    _drain: Drain = attrs.field(factory=Drain, init=False)

    async def run(self, deps: ProcessDependencies) -> None:
        """Serve until cancelled."""
        client = demo_client(deps)

        async def fetch(authority: str, path: str, headers: Headers) -> Response:
            head = RequestHead(b"GET", path.encode(), authority.encode(), HttpHeaders.of(headers))
            with trio.move_on_after(CALL_TIMEOUT):
                response = await client.send(self.mesh, head, max_body=MAX_BODY_SIZE)
                return Response(response.status, response.body)
            raise ConnectionLost(f"no response within {CALL_TIMEOUT:.0f} seconds")

        listener = listen(deps, ListenAddress(self.address, explicit=True), "listen")
        assert listener is not None
        logger.info("serving", extra={"service": self.name, "version": self.version, "address": listener.address})
        try:
            await self._serve(listener, partial(handle_request, app=self._app(fetch)), deps)
        finally:
            listener.close()
            client.close()

    def _app(self, fetch: bookinfo.Fetch) -> bookinfo.App:
        if self.name == "productpage":
            return bookinfo.ProductPageApp(self.version, fetch, secrets.token_bytes(32))
        if self.name == "reviews":
            return bookinfo.reviews(self.version, fetch)
        return {"details": bookinfo.details, "ratings": bookinfo.ratings}[self.name](self.version)

    async def _serve(self, listener: Listener, handler: Handler, deps: ProcessDependencies) -> None:
        slots = trio.Semaphore(MAX_CONNECTIONS)

        async def serve_one(connection: Connection) -> None:
            try:
                await serve_connection(connection, handler, timers=deps.timers, drain=self._drain)
            finally:
                slots.release()

        # No client can make its connection's task fail. A bug in one ends the process.
        async with trio.open_nursery() as connection_nursery:
            while True:
                await slots.acquire()
                connection_nursery.start_soon(serve_one, await listener.accept())

    async def drain(self) -> None:
        """Idle connections are closed at once, others after their response."""
        self._drain.begin()

    def reload(self) -> None:
        """There is no configuration to read again."""


async def handle_request(stream: ServerStream, app: bookinfo.App) -> None:
    """Handle one request: convert it to a ``Call``, and the ``Response`` to a response."""
    body = await read_all(stream.body, MAX_BODY_SIZE)
    if body is None:
        await respond(stream, Response.of_json({"error": "too long"}, 413))
        return
    request = stream.request
    call = Call(request.method.decode("ascii"), request.path.decode("latin-1"), dict(request.headers.items()), body)
    await respond(stream, await app(call))


async def respond(stream: ServerStream, answer: Response) -> None:
    """Send a response."""
    headers = HttpHeaders.of(((b"content-type", answer.content_type), *answer.headers))
    await stream.respond(ResponseHead(answer.status, headers, length=len(answer.body)), answer.body, end=True)


def main() -> None:
    """Read the command line and run."""
    parser = argparse.ArgumentParser(description="One of Bookinfo's applications.")
    parser.add_argument("name", choices=("productpage", "details", "reviews", "ratings"))
    parser.add_argument("--version", default="v1")
    parser.add_argument("--listen", type=Address.parse, required=True)
    parser.add_argument("--mesh", type=Address.parse, required=True)
    flags = parser.parse_args()
    # A sidecar serves its application, but no other proxy.
    run(Service(flags.name, flags.version, flags.listen, flags.mesh), Logging(), forwards=False)


if __name__ == "__main__":
    main()
