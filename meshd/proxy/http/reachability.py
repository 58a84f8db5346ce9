"""A sidecar connects to its application before it runs the filters, if the caller can wait (``WAIT_HEADER``).

If this fails, the caller sends the request again later, so no filter or observer may count it now.
"""

from __future__ import annotations

from meshd.errors import ResponseFlag, UpstreamError
from meshd.net.http.headers import Headers, ResponseHead
from meshd.proxy.http.headers import WAIT_HEADER, WAITING_UPLOAD
from meshd.proxy.http.replies import add_hint, from_error, local_response
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.passthrough import application_host, cancelled_with
from meshd.proxy.upstream.cluster import PassthroughUpstream
from meshd.proxy.upstream.views import pooled_view
from meshd.request.exchange import Response


async def check_application(exchange: ProxyExchange, kind: bytes) -> Response | None:
    """The response if the application is unreachable. Otherwise, an upload is told to continue."""
    entry = exchange.entry
    config = exchange.config
    connection = exchange.connection
    # The configuration for developers lists no upstreams, so an intercept also works while the application is down.
    upstream = config.upstreams.get(entry.only.cluster) if entry is not None and entry.only is not None else None
    try:
        host = None if upstream is None else upstream.only
        if isinstance(upstream, PassthroughUpstream) and upstream.cluster.captured_port:
            host = application_host(exchange, upstream)
        if upstream is not None and host is not None:
            host = pooled_view(upstream, host, connection, exchange.request, needs_http2=False)
            if not host.pool.idle and host.pool.take() is None:
                with cancelled_with(exchange):
                    await upstream.wait_connected(host)
    except UpstreamError as error:
        # The forwarder reports all other errors, after the filters.
        if error.flag is ResponseFlag.UPSTREAM_CONNECTION_FAILURE:
            add_hint(reply := from_error(error), error)
            reply.headers = ((WAIT_HEADER, kind),)
            return local_response(exchange, reply)
    if kind == WAITING_UPLOAD:
        await exchange.stream.send_informational(ResponseHead(102, Headers.of([(WAIT_HEADER, kind)])))
    return None
