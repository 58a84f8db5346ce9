"""Relays the scrapes of Prometheus to proxies that it cannot reach: Docker keeps the networks of projects apart.

Service discovery gives each such proxy a signed path. A credential in the job would not do, because Prometheus would
send it to all other targets, too.
"""

from __future__ import annotations

import base64
import hmac
import secrets
import zlib
from functools import partial
from typing import Final
from urllib.parse import unquote

import attrs
import trio

from meshd.control.api.context import ApiContext
from meshd.control.api.requests import NO_STORE, Caller, Refusal, Request, Response
from meshd.control.api.server import ControlApi, path_of
from meshd.net.http.abc import ServerStream
from meshd.protocol.messages.admin import (
    GZIP_WBITS,
    MAX_SCRAPE_MESSAGE_SIZE,
    METRICS,
    SCRAPE_QUERY,
    PageRequest,
    PageResponse,
)
from meshd.protocol.messages.proxy import read, write
from meshd.units import MIB

RELAY_PREFIX: Final = "/metrics/proxies/"
CONTENT_TYPE: Final = (b"content-type", b"text/plain; version=0.0.4; charset=utf-8")
MAX_UNPACKED_SIZE: Final = 16 * MIB
"""For clients that do not accept gzip, such as curl."""


@attrs.frozen(repr=False)
class MetricsRelay:
    """Its paths are valid until the process ends. Prometheus gets the next ones with its next discovery."""

    _context: ApiContext
    _api: ControlApi
    _key: bytes = attrs.field(factory=partial(secrets.token_bytes, 32))

    def path_of(self, proxy: str) -> str:
        """The path for the metrics of the proxy with this full name."""
        signature = hmac.digest(self._key, proxy.encode(), "sha256")[:16]
        return f"{RELAY_PREFIX}{proxy}/{signature.hex()}"

    async def scrape(self, stream: ServerStream) -> Response:
        """Respond with the metrics of a proxy.

        Raises:
            Refusal: the path is invalid, or the proxy does not send its metrics.
        """
        path = unquote(path_of(stream))
        proxy = path.removeprefix(RELAY_PREFIX).rpartition("/")[0]
        if not hmac.compare_digest(path.encode(), self.path_of(proxy).encode()):
            raise Refusal(
                403, "no_credential", "this path is not valid", hint="/debug/prometheus lists the present ones"
            )
        # The search for an operator's proxy would also accept another one with a similar name.
        if all(node.full_name != proxy for node in self._context.nodes.local_and_remote):
            raise Refusal(503, "no_proxy", f"{proxy} is not connected")
        headers = stream.request.headers
        message = PageRequest(proxy, METRICS, SCRAPE_QUERY)
        request = Request(b"POST", "/v1/page", headers, write(message), Caller(stream.connection.peer), "")
        response = await self._api.for_mesh(request, lambda _request: self._api.pages.fetch(message))
        page = read(PageResponse, response.body, limit=MAX_SCRAPE_MESSAGE_SIZE, lenient=True)
        try:
            packed = base64.b64decode(page.packed)
            if b"gzip" in (headers.get(b"accept-encoding") or b""):
                return Response(200, packed, (CONTENT_TYPE, NO_STORE, (b"content-encoding", b"gzip")))
            return Response(200, await trio.to_thread.run_sync(_unpack, packed), (CONTENT_TYPE, NO_STORE))
        except (ValueError, zlib.error) as error:
            raise Refusal(502, "no_page", f"the metrics of {proxy} are unreadable: {error}") from error


def _unpack(packed: bytes) -> bytes:
    decompressor = zlib.decompressobj(GZIP_WBITS)
    page = decompressor.decompress(packed, MAX_UNPACKED_SIZE)
    if not decompressor.eof:
        raise ValueError(
            f"they are incomplete, or above {MAX_UNPACKED_SIZE // MIB} MiB and need `accept-encoding: gzip`"
        )
    return page
