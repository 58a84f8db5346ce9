"""The filter for one path of an Ingress for ingress-nginx. Pure.

The order is that of nginx's phases: the client certificate, the rewrites of the host, CORS, the rewrites of the location,
the redirect to HTTPS, limits, access, and then the changes for the application. The CORS filter of Istio is not used:
for ``*`` it returns the origin of the request, which would allow requests with credentials from every site.

Source: ``rootfs/etc/nginx/template/nginx.tmpl`` and ``lua/lua_ingress.lua`` of ingress-nginx.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Final
from urllib.parse import quote_from_bytes, unquote_to_bytes

import attrs

from meshd.net.http.headers import Headers, NameGroups
from meshd.policy.cidr import compile_blocks
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.nginx.auth_request import AuthService
from meshd.policy.nginx.limits import ClientLimits
from meshd.policy.nginx.redirects import ErrorHandler, enter_location, error_handlers, redirect_to_path
from meshd.policy.nginx.request import MAX_ADDRESSES, NginxRequest, leaves_root
from meshd.policy.nginx.responses import ErrorPages, ResponseHeaders
from meshd.policy.nginx.script import Outcome, Script, compile_lookup
from meshd.policy.nginx.substitutions import BodyEditor
from meshd.policy.nginx.variables import compile_header, compile_text, compile_url
from meshd.protocol.snapshot.matches import Recorder
from meshd.protocol.snapshot.matching import decoded_path, host_of
from meshd.protocol.snapshot.nginx import ALLOW, DENY, HASH_HEADER, Branch, NginxLocation, Statement
from meshd.protocol.snapshot.pcre import find_groups
from meshd.protocol.snapshot.regex import MatchLimitError
from meshd.request.exchange import Exchange, Next, Reply, Response, SpoolSpace

MAX_REWRITES: Final = 10
"""How often a request can get another route (nginx's ``NGX_HTTP_MAX_URI_CHANGES``)."""

_UNTRUSTED: Final = {
    (underscores, invalid, certificate): NameGroups(
        b"proxy"
        # nginx drops names with _, because many applications read x_user as x-user.
        + (b"" if invalid else rb"|.*[^a-z0-9_-].*" if underscores else rb"|.*[^a-z0-9-].*")
        + (rb"|ssl.client..*" if certificate else b"")
    )
    for underscores in (False, True)
    for invalid in (False, True)
    for certificate in (False, True)
}
_ACCEL_REDIRECT: Final = b"x-accel-redirect"
_KEPT_HEADERS: Final = (b"content-type", b"content-disposition", b"set-cookie", b"cache-control", b"expires")
"""The client gets these headers of a response with ``x-accel-redirect``."""
_URL_CHARACTERS: Final = "!$%&'()*+,/:;=?@[]"
_ALL_ADDRESSES: Final = ("0.0.0.0/0", "::/0")

Check = Callable[[NginxRequest], Reply | None]


class LocationFilter:
    """The filter.

    Raises (when created):
        ConfigError: a pattern, a template or an address block is invalid.
    """

    def __init__(self, location: NginxLocation, context: FilterContext) -> None:
        self._location = location
        resource, relative = location.resource, location.relative_redirects
        self._variables = {name: value.encode() for name, value in location.variables}
        names = {*self._variables, *(each.name for each in location.lookups)}
        self._lookups = {each.name: compile_lookup(each, names) for each in location.lookups}
        self._context = context
        self._is_trusted = compile_blocks(location.forwarding.trusted)
        self._untrusted_headers = _UNTRUSTED[
            location.keeps_underscores, location.keeps_invalid_names, location.client_certificate is not None
        ]
        self._find_groups = find_groups(location.pattern) if location.pattern else None
        self._server_script = Script(location.server_script, names, resource, relative=relative)
        self._script = Script((*location.script, *_annotation_branches(location)), names, resource, relative=relative)
        self._address_rules = tuple((action, compile_blocks(blocks)) for action, blocks in _address_rules(location))
        self._input_headers = tuple(
            (name.encode(), compile_header(text, names)) for name, text in location.input_headers
        )
        self._host = compile_url(dict(location.request_headers).get("host", "$best_http_host"), names)
        self._headers = tuple((name.encode(), compile_header(text, names)) for name, text in _headers(location))
        self._responses = ResponseHeaders(location, names)
        self._error_pages = ErrorPages(location.errors.cluster, resource, names) if location.errors else None
        self._error_handlers = error_handlers(location.error_redirects, location, names)
        self._server_error_handlers = error_handlers(location.server_error_redirects, location, names)
        self._edit_body = BodyEditor(location.substitutions, names) if location.substitutions else None
        self._hash_key = compile_text(location.hash_key, names)
        self._limits = ClientLimits(location, context) if location.rates or location.max_running else None
        self._spool_space: SpoolSpace = context.kept.find(("spool space",), SpoolSpace)
        self._certificate: Check | None = None
        self._passwords: Callable[[Exchange], Awaitable[Reply | None]] | None = None
        self._auth = None if location.auth is None else AuthService(location, names)
        # These two modules load large libraries.
        if location.client_certificate is not None:
            from meshd.policy.nginx.certificates import CertificateCheck

            self._certificate = CertificateCheck(location.client_certificate, resource, names)
        if location.passwords:
            from meshd.policy.nginx.passwords import BasicAuthentication

            self._passwords = BasicAuthentication(location, context)

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        try:
            return await self._handle(exchange.get_state(NginxRequest) or self._begin(exchange), next)
        except MatchLimitError as error:
            return _limit_reply(error)

    async def _handle(self, request: NginxRequest, next: Next) -> Response | Reply:
        exchange, origin = request.exchange, request.header(b"origin")
        outcome = self._rewrite(request, origin, self._certificate)
        if outcome.reply is None and outcome.reroutes:
            return await enter_location(request)
        reply = outcome.reply or (self._limits(exchange) if self._limits else None) or await self._access(request)
        headers = exchange.request.headers.copy()
        result = reply or await self._forward(request, next)
        if isinstance(result, Response) and _ACCEL_REDIRECT in result.head.headers:
            exchange.request.authority, exchange.request.headers = request.http_host, headers
            return await self._redirect_internally(request, result.head.headers)
        handler = self._error_handler(result, outcome)
        if handler and request.error_status is None:
            exchange.request.authority, exchange.request.headers = request.http_host, headers
            return await _replace_error(handler, request, result)
        if handler and isinstance(result, Response):
            result = Reply(result.head.status, detail="error_page", reason="the error_page itself has failed")
        elif request.error_status:
            _set_status(result, request.error_status, outcome)
        return await self._respond(request, result, origin, outcome)

    def _error_handler(self, result: Response | Reply, outcome: Outcome) -> ErrorHandler | None:
        handlers = self._server_error_handlers if outcome.of_server else self._error_handlers
        if isinstance(result, Reply):
            # The redirect of auth-signin is already an error page.
            is_signin = result.status == 302 and outcome.reply is None
            return None if outcome.is_final or is_signin else handlers.get(result.status)
        return handlers.get(result.head.status) if result.local or self._location.intercepts_errors else None

    def _begin(self, exchange: Exchange) -> NginxRequest:
        exchange.request.headers.cut(self._untrusted_headers)
        return NginxRequest(exchange, self._location, self._is_trusted, self._context)

    def _rewrite(self, request: NginxRequest, origin: bytes, certificate: Check | None) -> Outcome:
        """Run the phases that come before the limits."""
        location, exchange = self._location, request.exchange
        head, is_tls = exchange.request, exchange.connection.tls
        request.variables, request.lookups = self._variables | request.variables, self._lookups
        if reply := self._check_head(request):
            return Outcome(reply, of_server=True)
        if certificate and is_tls and (reply := certificate(request)):
            return Outcome(reply, is_final=True)
        if location.server_script and request.needs_server_script:
            request.needs_server_script = False
            target, outcome = head.target, self._server_script.run(request)
            if outcome.reply is not None or head.target != target:
                return attrs.evolve(outcome, reroutes=True, branch=-1, of_server=True)
        if head.method == b"OPTIONS" and self._responses.allows(origin):
            reason = f"{location.resource} answers OPTIONS (enable-cors)"
            return Outcome(Reply(204, detail="cors_response", reason=reason))
        if self._find_groups is not None:
            request.groups = self._find_groups(decoded_path(head.path)) or ()
        outcome = self._script.run(request)
        if outcome.reply is None and location.https_only and request.scheme == b"http":
            target = request.request_uri if location.keep_slash else request.request_uri.removesuffix(b"/")
            url = b"https://" + host_of(request.host) + target
            outcome.reply = self._script.redirect(request, location.https_status, url)
        if outcome.reply is None and certificate is not None and not is_tls:
            outcome.reply = certificate(request)
            outcome.is_final = outcome.reply is not None
        for name, value in self._input_headers:
            request.replace_header(name, value(request))
        return outcome

    def _check_head(self, request: NginxRequest) -> Reply | None:
        location, head = self._location, request.exchange.request
        if request.rewrites > MAX_REWRITES:
            reason = f"the rewrites of {location.resource} have changed the route more than {MAX_REWRITES} times"
            return Reply(500, b"Internal Server Error", detail="rewrite_cycle", reason=reason)
        if head.method == b"TRACE":
            return Reply(405, b"Method Not Allowed", detail="method_not_allowed", reason="ingress-nginx refuses TRACE")
        if leaves_root(request.request_uri):
            return Reply(400, b"Bad Request", detail="invalid_path", reason="the path has a .. above its root")
        if request.has_long_chain:
            reason = f"the request names more than {MAX_ADDRESSES} trusted proxies, so its client is unknown"
            return Reply(400, b"Bad Request", detail="too_many_proxies", reason=reason)
        is_long = len(request.request_uri) > location.max_line
        if is_long or max(map(len, head.headers.lines), default=0) > location.max_line:
            reason = f"a line has more than {location.max_line} bytes: raise large-client-header-buffers"
            status, body = (414, b"URI Too Long") if is_long else (400, b"Request Header Or Cookie Too Large")
            return Reply(status, body, detail="line_too_long", reason=reason)
        return None

    def _address_decision(self, request: NginxRequest) -> str:
        """The action of the first rule that matches; "" if none does."""
        return next((action for action, contains in self._address_rules if contains(request.address)), "")

    def _address_refusal(self, request: NginxRequest) -> Reply:
        reason = f"the address lists of {self._location.resource} do not allow {request.address}"
        return Reply(403, b"Forbidden", detail="address_denied", reason=reason)

    async def _access(self, request: NginxRequest) -> Reply | None:
        decision = self._address_decision(request)
        refusal = self._address_refusal(request) if decision == DENY else None
        if not self._location.satisfy_any:
            refusal = refusal or (await self._passwords(request.exchange) if self._passwords else None)
            return refusal or (await self._auth(request) if self._auth else None)
        if decision == ALLOW:
            return self._skip_auth(request)
        if self._passwords is not None:
            refusal = await self._passwords(request.exchange)
            if refusal is None or refusal.status >= 500:
                return refusal or self._skip_auth(request)
        if self._auth is None:
            return refusal
        reply = await self._auth(request)
        # A client that can log in gets the request for it, and not 403.
        return refusal if refusal is not None and reply is not None and reply.status == 403 else reply

    def _skip_auth(self, request: NginxRequest) -> Reply | None:
        """The application trusts the headers of ``auth-url``, so the client must not set them."""
        for name in self._location.auth.response_headers if self._location.auth is not None else ():
            request.replace_header(name.encode(), b"")
        return None

    async def _forward(self, request: NginxRequest, next: Next) -> Response:
        location, exchange = self._location, request.exchange
        head = exchange.request
        self._edit_request(request)
        setting = f"proxy-read-timeout of {location.resource}"
        send_timeout = location.send_timeout if head.length != 0 and not exchange.has_whole_body() else 0.0
        exchange.limit_idle(max(send_timeout, location.read_timeout), setting)
        if head.length is None and location.buffers_body and not (exchange.grpc or head.upgrade):
            await exchange.measure_body(self._spool_space)
        response = await next(exchange)
        if send_timeout > location.read_timeout:
            exchange.limit_idle(location.read_timeout, setting)
        if _ACCEL_REDIRECT not in response.head.headers:
            self._responses.edit_upstream(request, response)
        return response

    async def _redirect_internally(self, request: NginxRequest, received: Headers) -> Response | Reply:
        """The application names the path whose response the client gets."""
        exchange = request.exchange
        target = quote_from_bytes(received.get(_ACCEL_REDIRECT) or b"", safe=_URL_CHARACTERS).encode()
        if not exchange.discard_response():
            reason = "the application sent x-accel-redirect before the end of the request body"
            return Reply(502, b"Bad Gateway", detail="internal_redirect", reason=reason)
        if not target.startswith(b"/") or b".." in unquote_to_bytes(target.partition(b"?")[0]).split(b"/"):
            return Reply(404, b"Not Found", detail="internal_redirect", reason="x-accel-redirect has no valid path")
        response = await redirect_to_path(request, target)
        headers = response.head.headers
        for name in (b"set-cookie",) if response.local else _KEPT_HEADERS:
            values = (*received.get_all(name), *headers.get_all(name))
            headers.remove(name)
            for value in values[-1:] if name == b"content-type" else values:
                headers.add(name, value)
        return response

    def _edit_request(self, request: NginxRequest) -> None:
        location, exchange = self._location, request.exchange
        head = exchange.request
        values = [(name, value(request)) for name, value in self._headers]
        if location.hash_key:
            values.append((HASH_HEADER.encode(), hashlib.sha256(self._hash_key(request)).hexdigest()[:16].encode()))
        head.authority = self._host(request) or head.authority
        request.restore_headers(head.headers)
        for name, _ in values:
            head.headers.remove(name)
        for name, value in values:
            if value:
                head.headers.add(name, value)
        exchange.counts_attempts = False

    async def _respond(
        self, request: NginxRequest, result: Response | Reply, origin: bytes, outcome: Outcome
    ) -> Response | Reply:
        errors, status = self._location.errors, result.status if isinstance(result, Reply) else result.head.status
        is_local = isinstance(result, Reply) or result.local
        is_replaced = errors and status in errors.statuses and (is_local or errors.of_application)
        if is_replaced and self._error_pages and request.error_status is None and not outcome.is_final:
            page = await self._error_pages.fetch(request, status)
            if page is not None and isinstance(result, Reply):
                # Browsers need this header to ask for a password.
                page.headers += tuple(each for each in result.headers if each[0] == b"www-authenticate")
            result = page or result
        if isinstance(result, Reply):
            return self._responses.edit_reply(request, result, origin, outcome.branch)
        self._responses.edit(request, result.head.status, result.head.headers, origin, outcome.branch)
        if self._edit_body is not None:
            self._edit_body(request, result)
        return result

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report the checks to a recorder. The results of logins and limits are unknown."""
        try:
            return self._explain(exchange, record)
        except MatchLimitError as error:
            return _limit_reply(error)

    def _explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        location, request = self._location, self._begin(exchange)
        # An explanation has no certificate to check.
        outcome = self._rewrite(request, request.header(b"origin"), None)
        reply, may_log_in = outcome.reply, location.satisfy_any and (self._passwords or self._auth)
        if reply is None and not (outcome.reroutes or may_log_in) and self._address_decision(request) == DENY:
            reply = self._address_refusal(request)
        target = exchange.request.target
        checks = {
            "the gateway checks the client certificate": self._certificate,
            "each client has a limit": self._limits,
            "the client needs a password": location.passwords,
            f"the gateway asks {location.auth.cluster if location.auth else ''} (auth-url)": location.auth,
            f"the path becomes {target.decode(errors='replace')}": target != request.request_uri,
            "the gateway selects the route again: explain the new path to see its result": outcome.reroutes,
        }
        if reply is not None and self._error_handler(reply, outcome):
            reply.reason += "; an error_page then replaces this response"
        for reason in [reply.reason] if reply else [text for text, check in checks.items() if check]:
            record(filter_step("ingress-nginx", reason, location.resource))
        if reply is None:
            self._edit_request(request)
        return reply


def _limit_reply(error: MatchLimitError) -> Reply:
    return Reply(500, b"Internal Server Error", detail="match_limit", reason=str(error))


def _set_status(page: Response | Reply, status: int, outcome: Outcome) -> None:
    """An error page gets the status of its directive, unless the gateway has failed to get it."""
    if isinstance(page, Response) and not page.local:
        page.head.status, page.head.reason = status, b""
    elif isinstance(page, Reply) and outcome.has_content:
        page.status = status


async def _replace_error(handler: ErrorHandler, request: NginxRequest, error: Response | Reply) -> Response | Reply:
    """The error page keeps the header with which browsers ask for a password."""
    if isinstance(error, Response):
        headers = error.head.headers
        original = Reply(error.head.status, detail="error_page", reason="the backend sent it or failed")
    else:
        headers, original = Headers.of(error.headers), attrs.evolve(error, headers=())
    page = await handler(request, original, was_forwarded=isinstance(error, Response))
    for value in headers.get_all(b"www-authenticate"):
        if isinstance(page, Reply):
            page.headers += ((b"www-authenticate", value),)
        else:
            page.head.headers.add(b"www-authenticate", value)
    return page


def _annotation_branches(location: NginxLocation) -> Iterator[Branch]:
    """The controller writes these directives after the snippets."""
    if location.redirect is not None:
        yield Branch((Statement("redirect", str(location.redirect[0]), location.redirect[1]),))
    if location.rewrite:
        yield Branch((Statement("rewrite", location.pattern, location.rewrite, "break"),))


def _address_rules(location: NginxLocation) -> Iterator[tuple[str, tuple[str, ...]]]:
    if location.denied:
        yield DENY, location.denied
    if location.allowed:
        yield from ((ALLOW, location.allowed), (DENY, _ALL_ADDRESSES))
    for action, block in location.address_rules:
        yield action, _ALL_ADDRESSES if block == "all" else (block,)


def _headers(location: NginxLocation) -> Iterator[tuple[str, str]]:
    """The headers for the application. Each replaces those of the client, also if its value is empty."""
    forwarding = location.forwarding
    yield from {
        "x-request-id": "$req_id" if location.creates_request_id else "$http_x_request_id",
        "x-real-ip": "$remote_addr",
        "x-forwarded-for": "$full_x_forwarded_for" if forwarding.appends else "$remote_addr",
        "x-forwarded-host": "$best_http_host",
        "x-forwarded-port": "$pass_port",
        "x-forwarded-proto": "$pass_access_scheme",
        "x-forwarded-scheme": "$pass_access_scheme",
        "x-scheme": "$pass_access_scheme",
        "x-original-forwarded-for": f"$http_{forwarding.original.replace('-', '_')}",
        "x-original-forwarded-host": "$http_x_forwarded_host",
        "x-envoy-external-address": "",
    }.items()
    if location.passwords:
        yield "authorization", ""
    yield from (each for each in location.request_headers if each[0] != "host")
    yield from location.added_headers
