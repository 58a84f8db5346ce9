"""Sends recorded requests and admin pages of this proxy to the control plane when an operator asks for them."""

from __future__ import annotations

import base64
import zlib
from collections.abc import Awaitable, Callable, Iterable, Mapping

import trio

from meshd.agent.client import Channel, ControlPlaneRequest, fill_message
from meshd.errors import ConfigError
from meshd.protocol.messages.admin import (
    GZIP_WBITS,
    MAX_PACKED_PAGE_SIZE,
    MAX_PACKED_SCRAPE_SIZE,
    SCRAPE_QUERY,
    PageQuery,
    PageResult,
)
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.recorder import (
    MAX_RECALL_RECORDS,
    RecordedRequest,
    RecordedRequests,
    SearchResult,
    TapQuery,
    TapResult,
    write_for_any_release,
)

FindRecordedRequests = Callable[[Mapping[str, str]], Awaitable[RecordedRequests]]
"""Returns the recorded requests, the newest first. The filters are those of ``telemetry/recorder/json.py``."""
FetchPage = Callable[[str, str], Awaitable[Iterable[bytes]]]
"""Returns the admin page for a path and a query, or raises ``ConfigError``."""

TIMEOUT = 2.0
"""Seconds for searching, and for sending. The operator waits no longer, and the next poll waits in the meantime."""


async def upload_recorded_request(channel: Channel, header: bytes, recall: FindRecordedRequests) -> None:
    """Respond to a query about one request. ``header`` is the value of ``RECALL_HEADER``.

    Raises:
        Unreachable, ControlError, IdentityError: as ``Channel.request``.
    """
    number, _, request_id = header.decode("utf-8", "replace").partition(" ")
    if not (number.isdigit() and len(number) < 16 and request_id):
        return

    with trio.move_on_after(TIMEOUT):
        found = await recall({"id": request_id, "limit": str(MAX_RECALL_RECORDS)})
        _, body = fill_message(found.requests, lambda part: SearchResult(int(number), part), write_for_any_release)
        await channel.request(ControlPlaneRequest(b"POST", "/v1/recollections", body, timeout=TIMEOUT))


async def upload_latest_requests(channel: Channel, header: bytes, recall: FindRecordedRequests) -> None:
    """Respond to a query about the last requests. ``header`` is the value of ``TAP_HEADER``."""
    try:
        query = read(TapQuery, header)
    except ConfigError:
        # A newer release has sent an unknown query. Without a response, it ignores this proxy.
        return

    limit = min(query.limit, MAX_RECALL_RECORDS)
    filters = {"id": query.id, "status": query.status, "path": query.path}
    if query.exact:
        filters["exact"] = "true"
    # One additional request shows whether there are more.
    limits = {"since": f"-{max(query.since, 0.001):.3f}", "limit": str(limit + 1)}
    with trio.move_on_after(TIMEOUT):
        found = await recall({**filters, **limits})

        def result(part: tuple[RecordedRequest, ...]) -> TapResult:
            return TapResult(query.number, part, more=len(part) < len(found.requests), gap=found.gap)

        _, body = fill_message(found.requests[:limit], result, write_for_any_release)
        await channel.request(ControlPlaneRequest(b"POST", "/v1/sightings", body, timeout=TIMEOUT))


async def upload_page(channel: Channel, header: bytes, fetch_page: FetchPage) -> None:
    """Respond to a query for an admin page. ``header`` is the value of ``PAGE_HEADER``."""
    try:
        query = read(PageQuery, header)
    except ConfigError:
        return
    hint = f"read it at the proxy, as with `pilot-agent request GET {query.page}`"
    result = PageResult(query.number, problem=f"the page is too large: {hint}")
    wbits, max_size = zlib.MAX_WBITS, MAX_PACKED_PAGE_SIZE
    if query.query == SCRAPE_QUERY:
        wbits, max_size = GZIP_WBITS, MAX_PACKED_SCRAPE_SIZE
    with trio.move_on_after(TIMEOUT):
        try:
            compressor, packed = zlib.compressobj(wbits=wbits), bytearray()
            for piece in await fetch_page(query.page, query.query):
                packed += compressor.compress(piece)
                if len(packed) > max_size:
                    break
                await trio.lowlevel.checkpoint()
            packed += compressor.flush()
            if len(packed) <= max_size:
                result = PageResult(query.number, base64.b64encode(packed).decode())
        except ConfigError as error:
            result = PageResult(query.number, problem=str(error))
    await channel.request(ControlPlaneRequest(b"POST", "/v1/page-results", write(result), timeout=TIMEOUT))
