"""Gives a request another location after a response: ``error_page`` and ``x-accel-redirect``. Pure.

Source: https://nginx.org/en/docs/http/ngx_http_core_module.html#error_page
"""

from __future__ import annotations

from collections.abc import Awaitable, Iterable

import attrs

from meshd.policy.nginx.request import NginxRequest
from meshd.policy.nginx.responses import ResponseHeaders
from meshd.policy.nginx.script import REDIRECTS, Script
from meshd.policy.nginx.variables import Names, compile_url
from meshd.protocol.snapshot.nginx import ErrorRedirect, NginxLocation
from meshd.request.exchange import Reply, Response


def enter_location(request: NginxRequest) -> Awaitable[Response]:
    """The response of the location for the new path, after all its checks."""
    request.rewrites += 1
    request.exchange.set_state(request)
    return request.exchange.enter_new_route()


def redirect_to_path(request: NginxRequest, target: bytes) -> Awaitable[Response]:
    """The response to GET for another path. The caller has discarded the first response."""
    exchange, head = request.exchange, request.exchange.request
    exchange.original_path = exchange.original_path or head.target
    head.method = head.method if head.method == b"HEAD" else b"GET"
    head.target, head.upgrade, head.expect_continue = target, b"", False
    # Unlike a rewrite, a redirect passes the checks of the server again.
    request.needs_server_script = True
    return enter_location(request)


class ErrorHandler:
    """One ``error_page`` of a location."""

    def __init__(self, redirect: ErrorRedirect, location: NginxLocation, names: Names) -> None:
        self._redirect = redirect
        self._resource = location.resource
        self._target = compile_url(redirect.target, names)
        self._script = Script(redirect.script, names, location.resource, relative=location.relative_redirects)
        self._is_named = redirect.target.startswith("@")
        if self._is_named:
            location = NginxLocation(
                location.resource, script=redirect.script, response_headers=redirect.response_headers, hsts=""
            )
        self._responses = ResponseHeaders(location, names)

    async def __call__(self, request: NginxRequest, original: Reply, *, was_forwarded: bool) -> Response | Reply:
        """The response in place of ``original``."""
        exchange, status = request.exchange, self._redirect.status
        request.error_status = original.status if status is None else status
        target, reply, branch = self._target(request), original, -1
        if self._is_named:
            outcome = self._script.run(request)
            branch = outcome.branch
            if outcome.reply is not None or not outcome.reroutes:
                reply = outcome.reply or Reply(
                    404, b"Not Found", detail="error_page", reason="the named location of error_page sends no response"
                )
                reply.status = (request.error_status if outcome.has_content else 0) or reply.status
            elif not was_forwarded:
                return await enter_location(request)
            elif exchange.discard_response():
                return await redirect_to_path(request, exchange.request.target)
        elif target.startswith(b"/"):
            if exchange.discard_response():
                return await redirect_to_path(request, target)
        elif target:
            reply = self._script.redirect(request, status if status and status in REDIRECTS else 302, target)
        reason = f"an error_page of {self._resource} replaces the status {original.status}: {original.reason}"
        reply = attrs.evolve(reply, reason=reason, flags=original.flags)
        return self._responses.edit_reply(request, reply, request.header(b"origin"), branch)


def error_handlers(
    redirects: Iterable[ErrorRedirect], location: NginxLocation, names: Names
) -> dict[int, ErrorHandler]:
    """The first handler for each status."""
    handlers: dict[int, ErrorHandler] = {}
    for each in redirects:
        handlers = dict.fromkeys(each.statuses, ErrorHandler(each, location, names)) | handlers
    return handlers
