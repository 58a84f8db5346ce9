"""The filter for one path of an Ingress for ingress-nginx. Pure.

It checks the head and the client certificate, and runs the script of the server. Then it leads the request through the
blocks (``block.py``) that its path, its rewrites and its errors select.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable
from functools import cached_property
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

import attrs

from meshd.features.nginx.filters.auth_request import passed_headers
from meshd.features.nginx.filters.block import CHALLENGE, Block
from meshd.features.nginx.filters.client import MAX_ADDRESSES
from meshd.features.nginx.filters.redirects import count_change, fetch_error_page, redirect_to_path, select_route
from meshd.features.nginx.filters.request import NginxRequest, leaves_root
from meshd.features.nginx.filters.script import REDIRECTS, Outcome, Script, compile_lookup
from meshd.features.nginx.filters.variables import Template, compile_text
from meshd.net.http.headers import Headers
from meshd.policy.context import FilterContext, filter_step
from meshd.protocol.snapshot.matches import Recorder
from meshd.protocol.snapshot.nginx import DENY, FILES, Branch, ErrorRedirect, NginxLocation, Statement
from meshd.protocol.snapshot.pcre import find_groups
from meshd.protocol.snapshot.regex import MatchLimitError
from meshd.request.exchange import Exchange, Next, Reply, Response

_ACCEL_REDIRECT: Final = b"x-accel-redirect"
_KEPT_HEADERS: Final = (
    b"content-type",
    b"content-disposition",
    b"set-cookie",
    b"cache-control",
    b"expires",
    b"accept-ranges",
)
"""The client gets these headers of a response with ``x-accel-redirect``."""
_INVALID_CODE: Final = re.compile(rb"[^?]*?%(?:00|(?![0-9A-Fa-f]{2}))")
_TO_ROOT: Final = Branch((Statement("rewrite", "(.*)", "/", "break"),))

Check = Callable[[NginxRequest], Reply | None]
Content = Callable[[Block], Awaitable[Response | Reply]]


class _ErrorPage(NamedTuple):
    """The replacement for one status. ``named`` is the block of ``@NAME``."""

    status: int | None
    intercepts: bool
    """Whether it also replaces the responses of the application."""
    target: Template | None = None
    named: Block | None = None
    cluster: str | None = None
    """The default backend of ``custom-http-errors``."""


class LocationFilter:
    """The filter.

    Raises (when created):
        ConfigError: a pattern, a template or an address block is invalid.
    """

    def __init__(self, location: NginxLocation, context: FilterContext) -> None:
        self._location = location
        self._context = context
        passed = (variable for _, variable in (passed_headers(location.auth) if location.auth else ()))
        self._names = names = {*dict(location.variables), *(each.name for each in location.lookups), *passed, "cors"}
        self._server_name = dict(location.variables).get("server_name", "").encode()
        self._lookups = {each.name: compile_lookup(each, names) for each in location.lookups}
        # Without ``server``, that block has no directives, or the snapshot was saved before format 7.
        self._server_location = location.server or NginxLocation(
            location.resource,
            forwarding=location.forwarding,
            response_headers=location.response_headers,
            errors=location.errors,
            hsts=location.hsts,
            relative_redirects=location.relative_redirects,
            error_redirects=location.server_error_redirects,
            content=FILES,
        )
        relative = self._server_location.relative_redirects
        self._server_script = Script(location.server_script, names, location.resource, relative=relative)
        self._block = self._compile(location)
        self._inner = [(find_groups(pattern), self._compile(each)) for pattern, each in location.inner]
        self._named = {name: self._compile(each) for name, each in location.named}
        blocks = (self._block, *(each for _, each in self._inner), *((self._server,) if location.server else ()))
        self._error_pages = {each: self._compile_error_pages(each.location) for each in blocks}
        self._certificate: Check | None = None
        if rules := location.client_certificate or self._server_location.client_certificate:
            # This module loads a large library.
            from meshd.features.nginx.filters.certificates import CertificateCheck

            self._certificate = CertificateCheck(rules, location.resource, names)

    def _compile(self, location: NginxLocation) -> Block:
        return Block(location, self._names, self._context, self._server_script)

    @cached_property
    def _server(self) -> Block:
        """Most locations need it only for invalid requests."""
        return self._compile(self._server_location)

    def _compile_error_pages(self, location: NginxLocation) -> dict[int, _ErrorPage]:
        """The controller writes ``error_page`` for ``auth-signin`` before the snippets, and ``errors`` after them."""
        pages: dict[int, _ErrorPage] = {}
        if errors := location.errors:
            block = self._compile(attrs.evolve(self._server_location, script=(_TO_ROOT,)))
            pages = dict.fromkeys(errors.statuses, _ErrorPage(0, errors.of_application, None, block, errors.cluster))
        for each in reversed(location.error_redirects):
            pages |= dict.fromkeys(each.statuses, self._compile_error_page(each, location))
        if location.auth and location.auth.signin:
            signin = attrs.evolve(
                self._server_location,
                cors_origins=self._location.cors_origins,
                cors_headers=self._location.cors_headers,
                redirect=(302, location.auth.signin),
                auth=attrs.evolve(location.auth, always_set_cookie=False, sets_cookies=True),
                response_headers=tuple(each for each in self._server_location.response_headers if each.action != "add"),
            )
            pages[401] = _ErrorPage(0, location.intercepts_errors, named=self._compile(signin))
        return pages

    def _compile_error_page(self, redirect: ErrorRedirect, location: NginxLocation) -> _ErrorPage:
        if not redirect.target.startswith("@"):
            return _ErrorPage(redirect.status, location.intercepts_errors, compile_text(redirect.target, self._names))
        block = self._named.get(redirect.target) or self._compile(
            NginxLocation(
                location.resource,
                script=redirect.script,
                response_headers=redirect.response_headers,
                hsts="",
                content=FILES,
            )
        )
        return _ErrorPage(redirect.status, location.intercepts_errors, named=block)

    def _error_page(self, block: Block, result: Response | Reply, outcome: Outcome) -> _ErrorPage | None:
        if block not in self._error_pages and block.location is self._server_location:
            self._error_pages[block] = self._compile_error_pages(block.location)
        page = self._error_pages.get(block, {}).get(result.status if isinstance(result, Reply) else result.head.status)
        is_final = outcome.is_final or outcome.has_content
        return None if page is None or is_final or (block.is_of_backend(result) and not page.intercepts) else page

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        try:
            request = exchange.get_state(NginxRequest) or self._begin(exchange)
            block, outcome = self._enter(request, self._certificate)
            if outcome.reply is None and outcome.reroutes and block.location is self._server_location:
                return await self._enter_route(request)
            return await self._run(request, block, outcome, lambda each: each.get_content(request, next))
        except MatchLimitError as error:
            return _limit_reply(error)

    def _begin(self, exchange: Exchange) -> NginxRequest:
        request, forwarding = NginxRequest(exchange, self._location, self._context), self._server_location.forwarding
        if forwarding.trusted and not exchange.remote_host:
            request.find_client(forwarding, forwarding.address_headers)
        return request

    def _enter(self, request: NginxRequest, certificate: Check | None) -> tuple[Block, Outcome]:
        """Run the phases that come before the limits. Returns the block that has the request then."""
        is_tls = request.exchange.connection.tls
        request.lookups, request.variables["server_name"] = self._lookups, self._server_name
        if not request.is_internal and (reply := self._check_head(request)):
            return self._server, Outcome(reply)
        if request.needs_route:
            return self._server, Outcome(reroutes=True)
        if certificate and is_tls and (reply := certificate(request)):
            return self._server, Outcome(reply, is_final=True)
        if request.needs_server_script:
            request.needs_server_script = False
            outcome = self._server_script.run(request)
            if outcome.reply is not None or outcome.has_rewritten:
                return self._server, attrs.evolve(outcome, reroutes=True, branch=-1)
        self._block.read_groups(request)
        block = next((each for find, each in self._inner if find(request.uri) is not None), self._block)
        if block is not self._block:
            block.read_groups(request)
        outcome = Outcome(reply) if (reply := block.check_entry(request)) else block.rewrite(request)
        if outcome.reply is None and certificate and self._location.client_certificate and not is_tls:
            outcome.reply = certificate(request)
            outcome.is_final = outcome.reply is not None
        return block, outcome

    def _check_head(self, request: NginxRequest) -> Reply | None:
        location, head = self._location, request.exchange.request
        max_line = (0 if request.exchange.connection.tls else location.max_request_line) or location.max_line
        # The buffer also has the spaces, the version and the end of a line.
        is_long = len(head.method) + len(request.request_uri) + len("  HTTP/1.1\r\n") > max_line
        if is_long or request.longest_line + len("\r\n") > location.max_line:
            size = max_line if is_long else location.max_line
            reason = f"a line has more than {size} bytes: raise large-client-header-buffers"
            status, body = (414, b"URI Too Long") if is_long else (400, b"Request Header Or Cookie Too Large")
            return Reply(status, body, detail="line_too_long", reason=reason)
        if leaves_root(request.request_uri):
            return Reply(400, b"Bad Request", detail="invalid_path", reason="the path has a .. above its root")
        if _INVALID_CODE.match(request.request_uri):
            return Reply(400, b"Bad Request", detail="invalid_path", reason="the path has %00 or an invalid % code")
        if head.method == b"TRACE":
            return Reply(405, b"Method Not Allowed", detail="method_not_allowed", reason="ingress-nginx refuses TRACE")
        if request.client.has_long_chain:
            reason = f"the request names more than {MAX_ADDRESSES} trusted proxies, so its client is unknown"
            return Reply(400, b"Bad Request", detail="too_many_proxies", reason=reason)
        return None

    async def _run(self, request: NginxRequest, block: Block, outcome: Outcome, content: Content) -> Response | Reply:
        """Run the phases after the rewrites."""
        if outcome.reply is None and not outcome.reroutes:
            outcome.reply = await block.check_access(request)
            if outcome.reply is None and outcome.is_deferred:
                outcome = block.run_script(request)
        if outcome.reply is None and outcome.reroutes:
            return await self._change_location(request, block, outcome)
        return await self._finish(request, block, outcome, outcome.reply or await content(block))

    async def _finish(
        self, request: NginxRequest, block: Block, outcome: Outcome, result: Response | Reply
    ) -> Response | Reply:
        """Send a result, or replace it by an error page or by the path that the application names."""
        page = self._error_page(block, result, outcome)
        if page is None:
            if isinstance(result, Response) and _ACCEL_REDIRECT in result.head.headers:
                return await self._redirect_internally(request, block, outcome, result.head.headers)
            return block.respond(request, result, outcome)
        if isinstance(result, Response):
            # Browsers need this header to ask for a password.
            request.response_headers.extend(_select(result.head.headers, (CHALLENGE,) * (result.head.status == 401)))
            result = Reply(result.head.status, detail="error_page", reason="the backend sent it or failed")
        if request.error_status is not None:
            return block.respond(
                request, attrs.evolve(result, reason=f"the error_page has failed: {result.reason}"), outcome
            )
        request.error_status = result.status if page.status is None else page.status
        request.response_headers.remove(b"content-type")
        if result.status == 413:
            request.exchange.discard_response()
        replacement = await self._get_page(request, block, outcome, page, result)
        if isinstance(replacement, Response) or page.cluster is not None:
            return replacement
        reason = f"{block.location.resource} replaces the status {result.status}: {result.reason}"
        return attrs.evolve(replacement, reason=reason, flags=result.flags, detail=result.detail)

    async def _get_page(
        self, request: NginxRequest, block: Block, outcome: Outcome, page: _ErrorPage, error: Reply
    ) -> Response | Reply:
        if page.named is not None:
            if not request.uri:
                # nginx enters no named location after a rewrite to an empty path.
                return block.respond(request, error, outcome)
            if reply := count_change(request, block.location.resource):
                return block.respond(request, reply, outcome)
            request.is_internal = True

            async def content(named: Block) -> Response | Reply:
                if page.cluster is None:
                    return named.missing_file(request)
                return await fetch_error_page(request, page.cluster, block.location.resource, error)

            return await self._run(request, page.named, page.named.rewrite(request), content)
        assert page.target is not None
        target = page.target(request)
        if target.startswith(b"/") and request.take_back():
            path, _, args = target.partition(b"?")
            redirect_to_path(request, path, args)
            return await self._change_location(request, block, outcome)
        if target and not target.startswith(b"/"):
            error = block.script.redirect(request, page.status if page.status in REDIRECTS else 302, target)
        return block.respond(request, error, outcome)

    async def _redirect_internally(
        self, request: NginxRequest, block: Block, outcome: Outcome, received: Headers
    ) -> Response | Reply:
        """The application names the path whose response the client gets."""
        kept, (path, _, args) = _select(received, _KEPT_HEADERS), (received.get(_ACCEL_REDIRECT) or b"").partition(b"?")
        block.responses.edit_cookies(request, kept)
        if b"content-type" in kept:
            request.response_headers.remove(b"content-type")
        request.response_headers.extend(kept)
        path = unquote_to_bytes(path)
        if not path.startswith(b"/") or b".." in path.split(b"/") or 0 in path:
            reply = Reply(404, b"Not Found", detail="internal_redirect", reason="x-accel-redirect has no valid path")
            return await self._finish(request, block, outcome, reply)
        if request.take_back():
            redirect_to_path(request, path, args)
        return await self._change_location(request, block, outcome)

    async def _change_location(self, request: NginxRequest, block: Block, outcome: Outcome) -> Response | Reply:
        reply = count_change(request, block.location.resource)
        if reply is None and not request.take_back():
            reason = "the request needs another location, but the application has responded before the end of its body"
            reply = Reply(request.error_status or 502, b"Bad Gateway", detail="internal_redirect", reason=reason)
        return await self._enter_route(request) if reply is None else block.respond(request, reply, outcome)

    async def _enter_route(self, request: NginxRequest) -> Response | Reply:
        """The response of the location for the new path, after all its checks."""
        select_route(request)
        route = request.exchange.route
        if request.uri.startswith(b"/") or (route and any(isinstance(each, NginxLocation) for each in route.filters)):
            return await request.exchange.enter_new_route()

        async def content(server: Block) -> Reply:
            return server.missing_file(request)

        return await self._run(request, self._server, Outcome(self._server.check_entry(request)), content)

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report the checks to a recorder. The results of logins and limits are unknown."""
        try:
            return self._explain(exchange, record)
        except MatchLimitError as error:
            return _limit_reply(error)

    def _explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        request = self._begin(exchange)
        # An explanation knows whether the client has a certificate, but not its content.
        has_certificate = exchange.connection.mtls
        block, outcome = self._enter(request, None if has_certificate else self._certificate)
        outcome = _with_address_rules(block, request, outcome)
        reaches_logins = outcome.reply is None and not outcome.reroutes
        if reaches_logins:
            outcome = _after_logins(block, request, outcome)
        location, reply = block.location, outcome.reply
        checks = {
            f"the request body may have at most {location.max_body} bytes": location.max_body,
            "each client has a limit": location.rates or location.max_running,
            f"the path becomes {request.target.decode(errors='replace')}": request.target != request.request_uri,
        }
        logins = {
            "the client needs a password": location.passwords,
            f"the gateway calls {location.auth.cluster if location.auth else ''} (auth-url)": location.auth,
        }
        uncertain_checks = {
            "the gateway checks the client certificate": self._certificate and has_certificate,
            **logins,
            "the gateway selects the route again: explain the new path to see its result": outcome.reroutes,
        }
        if reply is not None and self._error_page(block, reply, outcome):
            reply.reason += "; an error_page then replaces this response"
            uncertain_checks[reply.reason] = True
        # A login can refuse a request before a later phase does.
        earlier = logins if reaches_logins else {}
        steps = checks | uncertain_checks if reply is None else {**earlier, reply.reason: True}
        for reason in filter(steps.get, steps):
            record(filter_step("ingress-nginx", reason, location.resource, is_uncertain=reason in uncertain_checks))
        if reply is None:
            block.edit_request(request)
        return reply


def _with_address_rules(block: Block, request: NginxRequest, outcome: Outcome) -> Outcome:
    """The result of the rewrites, and then of the address rules that no login can override."""
    if outcome.reply is not None or outcome.reroutes:
        return outcome
    may_log_in = block.location.satisfy_any and block.logins
    if not may_log_in and block.address_decision(request) == DENY:
        return attrs.evolve(outcome, reply=block.address_refusal(request))
    return outcome


def _after_logins(block: Block, request: NginxRequest, outcome: Outcome) -> Outcome:
    """The result of the last phases, if all limits and logins let the request pass."""
    if outcome.is_deferred:
        outcome = block.run_script(request)
    if outcome.reply is not None or outcome.reroutes:
        return outcome
    return attrs.evolve(outcome, reply=block.check_content(request))


def _limit_reply(error: MatchLimitError) -> Reply:
    return Reply(500, b"Internal Server Error", detail="match_limit", reason=str(error))


def _select(headers: Headers, names: Iterable[bytes]) -> Headers:
    return Headers.of((name, value) for name in names for value in headers.get_all(name))
