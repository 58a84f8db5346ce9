"""Gives a request another location, or the page of the default backend. Pure.

Source: https://nginx.org/en/docs/http/ngx_http_core_module.html#error_page, and the controller's template.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import quote_from_bytes

import attrs

from meshd.features.nginx.filters.client import has_policies
from meshd.features.nginx.filters.request import CERTIFICATE_HEADERS, NginxRequest
from meshd.features.nginx.filters.variables import compile_header
from meshd.net.http.body import whole_body
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.protocol.snapshot.matching import DECODED
from meshd.protocol.snapshot.nginx import CONSTANTS
from meshd.request.exchange import Reply, Response, RouteRewrite, Subrequest

MAX_REWRITES: Final = 10
"""How often a request can get another location (nginx's ``NGX_HTTP_MAX_URI_CHANGES``)."""
ERROR_PAGE_TIMEOUT: Final = 60.0
"""Seconds (nginx's ``proxy_read_timeout``)."""

_NOT_FOUND: Final = b"Not Found"
_FOR_ERROR_PAGE: Final = {
    name: compile_header(text, CONSTANTS)
    for name, text in {
        b"x-format": "$http_accept",
        b"x-original-uri": "$request_uri",
        b"x-namespace": "$namespace",
        b"x-ingress-name": "$ingress_name",
        b"x-service-name": "$service_name",
        b"x-service-port": "$service_port",
        b"x-request-id": "$req_id",
        b"x-forwarded-for": "$remote_addr",
        b"te": "",
    }.items()
}


def count_change(request: NginxRequest, resource: str) -> Reply | None:
    """The error for a request that has got too many locations."""
    request.changes += 1
    if request.changes <= MAX_REWRITES:
        return None
    reason = f"the rewrites of {resource} have changed the route more than {MAX_REWRITES} times"
    return Reply(500, b"Internal Server Error", detail="rewrite_cycle", reason=reason)


def select_route(request: NginxRequest) -> None:
    """Select the route for the new path. nginx neither decodes it again, nor removes its ``//`` and ``..``."""
    exchange, head = request.exchange, request.exchange.request
    request.update_target()
    request.routed_target = None
    exchange.pop_state(RouteRewrite)
    target, head.target = head.target, DECODED + quote_from_bytes(request.uri).encode()
    try:
        exchange.update_route()
    finally:
        head.target = target
    if request.needs_route and has_policies(exchange):
        # The policies of the new route and the application must read the same path.
        request.is_internal = True
        request.update_target()
    request.needs_route = False
    exchange.set_state(request)


def redirect_to_path(request: NginxRequest, path: bytes, args: bytes) -> None:
    """Change the request to GET for another path."""
    head = request.exchange.request
    head.method = head.method if head.method == b"HEAD" else b"GET"
    request.uri, request.args, request.is_internal = path, args, True
    # Unlike a rewrite, a redirect passes the checks of the server again.
    request.needs_server_script = True


async def fetch_error_page(request: NginxRequest, cluster: str, resource: str, error: Reply) -> Response | Reply:
    """The page of ``custom-http-errors``. If the default backend fails, the error remains."""
    exchange, status = request.exchange, error.status
    exchange.detail = "error_page"
    exchange.flags.extend(error.flags)
    if not cluster:
        exchange.reason = (
            f"{resource} replaces the status {status} (custom-http-errors): set ingressNginx.defaultBackend"
        )
        page = ResponseHead(404, Headers.of(((b"content-type", b"text/plain"),)), length=len(_NOT_FOUND))
        request.record_response(page.status, page.headers)
        return Response(page, whole_body(_NOT_FOUND))
    body = exchange.body if request.take_back() and exchange.has_whole_body() else b""
    added = [(b"x-code", b"%d" % status), *((name, template(request)) for name, template in _FOR_ERROR_PAGE.items())]
    headers, host = request.outgoing_headers(added), request.variable("best_http_host") or request.http_host
    headers.cut(CERTIFICATE_HEADERS)
    head = RequestHead(exchange.request.method, request.target, host, headers, length=len(body))
    result = await exchange.send_subrequest(Subrequest(cluster, head, body, timeout=ERROR_PAGE_TIMEOUT))
    if result.head is None:
        return attrs.evolve(error, flags=())
    request.record_response(result.head.status, result.head.headers)
    exchange.reason = (
        f"{resource} replaces the status {status} with a page from its default backend (custom-http-errors)"
    )
    return Response(result.head, whole_body(result.body))
