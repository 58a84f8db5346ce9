"""The phases of nginx for one block: a location, a location inside it, a named location, or the server. Pure.

The order is: rewrites with CORS, the redirect to HTTPS, limits, access, the backend, and the changes of the response. The
CORS filter of Istio is not used: for ``*`` it returns the origin of the request, which would allow requests with
credentials from every site.

Source: ``rootfs/etc/nginx/template/nginx.tmpl`` and ``lua/lua_ingress.lua`` of ingress-nginx.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import Final
from urllib.parse import quote_from_bytes

import attrs

from meshd.errors import ResponseFlag
from meshd.features.nginx.filters.auth_request import AuthService, passed_headers
from meshd.features.nginx.filters.compression import Compressor
from meshd.features.nginx.filters.limits import ClientLimits
from meshd.features.nginx.filters.request import NginxRequest
from meshd.features.nginx.filters.responses import ResponseHeaders
from meshd.features.nginx.filters.script import Outcome, Script
from meshd.features.nginx.filters.substitutions import BodyEditor
from meshd.features.nginx.filters.variables import Names, compile_header, compile_text, compile_url
from meshd.net.http.body import whole_body
from meshd.net.http.headers import Headers, ResponseHead
from meshd.policy.body_limit import BodyLimiter
from meshd.policy.cidr import compile_blocks
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.filters import BodyLimit
from meshd.protocol.snapshot.nginx import (
    ALLOW,
    CONSTANTS,
    DEFAULT_BACKEND,
    DENY,
    FILES,
    HASH_HEADER,
    INNER,
    Branch,
    HeaderChange,
    NginxLocation,
    Statement,
)
from meshd.protocol.snapshot.pcre import find_groups
from meshd.request.exchange import Exchange, Next, Reply, Response, SpoolSpace

CHALLENGE: Final = b"www-authenticate"

_ALL_ADDRESSES: Final = ("0.0.0.0/0", "::/0")
_BAD_GATEWAY: Final = frozenset(
    (ResponseFlag.UPSTREAM_CONNECTION_FAILURE, ResponseFlag.UPSTREAM_TERMINATION, ResponseFlag.UPSTREAM_REMOTE_RESET)
)
_LISTED_GROUPS: Final = 8
"""Each origin is a group of the controller's expression, but ``$9`` is the last that a snippet can read."""

Blocks = Callable[[str], bool]
Login = Callable[[NginxRequest], Awaitable[Reply | None]]


class Block:
    """One block. ``server_script`` is that of its host.

    Raises (when created):
        ConfigError: a pattern, a template or an address block is invalid.
    """

    def __init__(self, location: NginxLocation, names: Names, context: FilterContext, server_script: Script) -> None:
        self.location = location
        self.has_backend = location.content not in (FILES, INNER)
        of_snippets = [each for each in location.script if not each.superseded]
        branches = (*_cors_branches(location), *of_snippets, *_annotation_branches(location))
        self.script = Script(branches, names, location.resource, relative=location.relative_redirects)
        self.responses = ResponseHeaders(location, branches, names)
        # An invalid block must fail now, and not in a request.
        compile_blocks(location.forwarding.trusted)
        self._has_script = bool(branches) or location.https_only
        self._is_internal = any(statement.external_only for each in of_snippets for statement in each.statements)
        self._find_groups = find_groups(location.pattern) if location.pattern else None
        self._constants = {name: value.encode() for name, value in location.variables if name in CONSTANTS}
        self._input_headers = [(name.encode(), compile_header(text, names)) for name, text in location.input_headers]
        self._address_rules = _compile_rules(_address_rules(location))
        self._method_rules = _compile_rules(
            _snippet_rules(location.method_rules.address_rules if location.method_rules else ())
        )
        self._limits = ClientLimits(location, context) if location.rates or location.max_running else None
        self.logins: list[Login] = []
        if location.passwords:
            # This module loads large libraries.
            from meshd.features.nginx.filters.passwords import BasicAuthentication

            passwords = BasicAuthentication(location, context)
            self.logins.append(lambda request: passwords(request.exchange))
        if location.auth is not None:
            self.logins.append(AuthService(location, names, server_script))
        limit = BodyLimit(location.resource, location.max_body, location.holds_body)
        self._body_limiter = BodyLimiter(limit) if location.max_body else None
        self._spool_space: SpoolSpace = context.kept.find(("spool space",), SpoolSpace)
        self._host = compile_url(dict(location.request_headers).get("host", "$best_http_host"), names)
        headers = _headers(location) if self.has_backend else ()
        self._headers = tuple((name.encode(), compile_header(text, names)) for name, text in headers)
        self._hash_key = compile_text(location.hash_key, names)
        self._body_filters = [
            *((BodyEditor(location.substitutions, names),) if location.substitutions else ()),
            *((Compressor(location.codings, location.resource, context),) if location.codings else ()),
        ]

    def read_groups(self, request: NginxRequest) -> None:
        """A location without a regular expression keeps the earlier groups."""
        if self._find_groups is not None:
            request.groups = self._find_groups(request.uri) or ()

    def check_entry(self, request: NginxRequest) -> Reply | None:
        """The checks for a location that a path has selected."""
        location = self.location
        if self._is_internal and not request.is_internal:
            reason = f"a snippet of {location.resource} has made this location internal"
            return Reply(404, b"Not Found", detail="direct_response", reason=reason)
        return self._body_limiter.check_length(request.exchange) if self._body_limiter else None

    def rewrite(self, request: NginxRequest) -> Outcome:
        """Run the phase that comes before the limits."""
        location = self.location
        if self.has_backend and (not location.content or (location.auth and location.auth.signin)):
            request.variables["escaped_request_uri"] = quote_from_bytes(request.request_uri, "").encode()
        outcome = Outcome(is_deferred=self._has_script) if self._is_other_method(request) else self.run_script(request)
        if outcome.reply is None:
            if location.content != FILES and not outcome.reroutes:
                request.variables.update(request.forwarded_variables)
            for name, value in self._input_headers:
                request.replace_header(name, value(request))
        return outcome

    def run_script(self, request: NginxRequest) -> Outcome:
        """The directives of the rewrite module, and then the redirect to HTTPS."""
        location, forwarded = self.location, request.forwarded_variables
        if self.has_backend:
            passed = request.connection_variables() if location.content else forwarded
            request.variables.update(self._constants | passed)
            request.last_location = location
        outcome = self.script.run(request)
        if outcome.reply is None and not outcome.reroutes and location.content != FILES:
            request.variables.update(forwarded)
            # An inner location inherits the Lua code, which reads the variables of an earlier script.
            last = request.last_location
            if last and last.https_only and forwarded["pass_access_scheme"] == b"http":
                host, target = forwarded["best_http_host"], request.request_uri
                host = host.rpartition(b":")[0] if b":" in host.rpartition(b"]")[2] else host
                url = b"https://" + host + (target if last.keep_slash else target.removesuffix(b"/"))
                outcome.reply = self.script.redirect(request, last.https_status, url)
        return outcome

    def _is_other_method(self, request: NginxRequest) -> bool:
        rules = self.location.method_rules
        return rules is not None and request.exchange.request.method.decode() not in rules.methods

    def address_decision(self, request: NginxRequest) -> str:
        """The action of the first rule that matches; "" if none does."""
        forwarding = self.location.forwarding
        if forwarding.trusted and not request.exchange.remote_host:
            request.find_client(forwarding, forwarding.address_headers[-1:])
        rules = self._method_rules if self._method_rules and self._is_other_method(request) else self._address_rules
        if request.client.has_long_chain:
            return DENY
        return next((action for action, has in rules if has(request.address)), "")

    def address_refusal(self, request: NginxRequest) -> Reply:
        reason = f"the address lists of {self.location.resource} do not allow {request.address}"
        return Reply(403, b"Forbidden", detail="address_denied", reason=reason)

    async def check_access(self, request: NginxRequest) -> Reply | None:
        """The limits, the address rules and the logins."""
        decision, needs_one = self.address_decision(request), self.location.satisfy_any
        if self._limits is not None and (reply := self._limits(request)):
            return reply
        refusal = self.address_refusal(request) if decision == DENY else None
        if refusal is not None and not needs_one:
            return refusal
        is_allowed = needs_one and decision == ALLOW
        for login in () if is_allowed else self.logins:
            reply = await login(request)
            if reply is None and needs_one:
                is_allowed = True
                break
            if reply is None:
                continue
            request.response_headers.extend(Headers.of(reply.headers))
            reply.headers = ()
            if not needs_one or reply.status not in (401, 403):
                return reply
            # A client that can log in gets the request for it, and not 403.
            refusal = refusal if refusal is not None and refusal.status == 401 else reply
        if is_allowed:
            request.response_headers.remove(CHALLENGE)
        return None if is_allowed else refusal

    def missing_file(self, request: NginxRequest) -> Reply:
        """The error of nginx's module for files."""
        reason = f"this location in a snippet of {self.location.resource} has no backend"
        reads = request.exchange.request.method in (b"GET", b"HEAD", b"POST")
        status, body = (404, b"Not Found") if reads else (405, b"Method Not Allowed")
        return Reply(status, body, detail="direct_response", reason=reason)

    def check_content(self, request: NginxRequest) -> Reply | None:
        """Why no backend gets a request that has passed all checks."""
        if not self.has_backend:
            return self.missing_file(request)
        if not request.uri.startswith(b"/") and request.is_internal:
            reason = f"a rewrite of {self.location.resource} has created a path without a / at its beginning"
            return Reply(400, b"Bad Request", detail="invalid_path", reason=reason)
        return None

    async def get_content(self, request: NginxRequest, next: Next) -> Response | Reply:
        """The response of the backend."""
        exchange = request.exchange
        if reply := self.check_content(request):
            return reply
        forward = partial(self._forward, request, next)
        return await (self._body_limiter(exchange, forward) if self._body_limiter else forward(exchange))

    async def _forward(self, request: NginxRequest, next: Next, exchange: Exchange) -> Response:
        location, head = self.location, exchange.request
        self.edit_request(request)
        setting = f"proxy-read-timeout of {location.resource}"
        send_timeout = location.send_timeout if head.length != 0 and not exchange.has_whole_body() else 0.0
        exchange.limit_idle(max(send_timeout, location.read_timeout), setting)
        if head.length is None and location.buffers_body and not (exchange.grpc or head.upgrade):
            await exchange.measure_body(self._spool_space)
        request.mark_forwarded()
        response = await next(exchange)
        if send_timeout > location.read_timeout:
            exchange.limit_idle(location.read_timeout, setting)
        if response.local and response.head.status == 503 and not _BAD_GATEWAY.isdisjoint(exchange.flags):
            response.head.status = 502
        request.record_response(response.head.status, response.head.headers, exchange.attempts)
        return response

    def edit_request(self, request: NginxRequest) -> None:
        """The changes for the application."""
        exchange, head = request.exchange, request.exchange.request
        request.upstream_headers = Headers()
        request.update_target()
        head.authority = self._host(request) or head.authority
        values = [(name, value(request)) for name, value in self._headers]
        if self.location.hash_key:
            values.append((HASH_HEADER.encode(), hashlib.sha256(self._hash_key(request)).hexdigest()[:16].encode()))
        head.headers = request.outgoing_headers(values)
        exchange.counts_attempts = False

    def is_of_backend(self, result: Response | Reply) -> bool:
        """Whether nginx would have received this response, and not created it."""
        if isinstance(result, Reply):
            return False
        return not result.local or (self.location.content == DEFAULT_BACKEND and result.head.status == 404)

    def respond(self, request: NginxRequest, result: Response | Reply, outcome: Outcome) -> Response | Reply:
        """The result with the changes for the client."""
        has_content = outcome.has_content or self.is_of_backend(result)
        head = result.head if isinstance(result, Response) else ResponseHead(result.status, Headers.of(result.headers))
        # For the gRPC module of nginx, a response without a body has the length 0.
        has_no_body = request.exchange.request.method == b"HEAD" or head.status in (204, 304)
        if isinstance(result, Response):
            self.responses.edit_upstream(request, head.headers)
        if sets_status := bool(has_content and request.error_status):
            # An error page gets the status of its directive, unless the gateway has failed to get it.
            head.status, head.reason = request.error_status or 0, b""
        head.headers = _with_earlier(request.response_headers, head.headers, has_content=has_content)
        # nginx keeps the type of an empty response only together with the status line of the backend.
        keeps_type = isinstance(result, Response) and head.version != "HTTP/2" and not sets_status
        content_type = self.responses.edit(request, head.status, head.headers, outcome.branch, keeps_type=keeps_type)
        exchange, is_empty = request.exchange, head.status in (204, 304)
        if isinstance(result, Reply):
            if not (self._body_filters and has_content) or is_empty or exchange.grpc:
                body = b"" if is_empty else result.body
                return attrs.evolve(result, status=head.status, body=body, headers=tuple(head.headers.items()))
            exchange.detail, exchange.reason, head.length = result.detail, result.reason, len(result.body)
            result = Response(head, whole_body(result.body), local=True)
        for edit_body in self._body_filters if has_content else ():
            edit_body(request, result, content_type, is_empty=has_no_body and head.version == "HTTP/2")
        if sets_status and is_empty:
            head.length, head.has_length, result.body = 0, False, whole_body(b"")
        return result


def _with_earlier(earlier: Headers, headers: Headers, *, has_content: bool) -> Headers:
    """The headers of a response, after those that earlier phases have set."""
    if not earlier.names:
        return headers
    joined = earlier.copy()
    if not has_content:
        joined.remove(b"accept-ranges")
    if not has_content or b"content-type" in headers:
        joined.remove(b"content-type")
    joined.extend(headers)
    return joined


def _cors_branches(location: NginxLocation) -> Iterator[Branch]:
    """The controller writes these directives before the snippets. So a later ``if`` removes their headers."""
    if not location.cors_origins:
        return
    allow = Statement("set", "cors", "true")
    if location.cors_origins == "*":
        yield Branch((Statement("set", "http_origin", "*"), allow))
    else:
        origins = location.cors_origins.removeprefix("(?i)").split("|")
        groups = "|".join(f"({each})" if index < _LISTED_GROUPS else each for index, each in enumerate(origins))
        yield Branch((allow,), "$http_origin", "~", f"(?i)^({groups})$")
    yield Branch((Statement("set", "cors", "${cors}options"),), "$request_method", "=", "OPTIONS")
    headers = (
        HeaderChange("set", "access-control-allow-origin", "$http_origin"),
        *(HeaderChange("set", name, value.replace("$", "${literal_dollar}")) for name, value in location.cors_headers),
    )
    yield Branch((), "$cors", "=", "true", response_headers=headers)
    yield Branch((Statement("preflight"),), "$cors", "=", "trueoptions", response_headers=headers)


def _annotation_branches(location: NginxLocation) -> Iterator[Branch]:
    """The controller writes these directives after the snippets."""
    if location.redirect is not None:
        yield Branch((Statement("redirect", str(location.redirect[0]), location.redirect[1]),))
    if location.rewrite:
        yield Branch((Statement("rewrite", location.pattern, location.rewrite, "break"),))


def _compile_rules(rules: Iterable[tuple[str, tuple[str, ...]]]) -> list[tuple[str, Blocks]]:
    return [(action, compile_blocks(blocks)) for action, blocks in rules]


def _address_rules(location: NginxLocation) -> Iterator[tuple[str, tuple[str, ...]]]:
    if location.denied:
        yield DENY, location.denied
    if location.allowed:
        yield from ((ALLOW, location.allowed), (DENY, _ALL_ADDRESSES))
    yield from _snippet_rules(location.address_rules)


def _snippet_rules(rules: Iterable[tuple[str, str]]) -> Iterator[tuple[str, tuple[str, ...]]]:
    return ((action, _ALL_ADDRESSES if block == "all" else (block,)) for action, block in rules)


def _headers(location: NginxLocation) -> Iterator[tuple[str, str]]:
    """The headers for the application, in the order of the template."""
    forwarding = location.forwarding
    if location.auth is not None:
        yield from ((name, f"${variable}") for name, variable in passed_headers(location.auth))
    if location.passwords:
        yield "authorization", ""
    yield from {
        "x-request-id": "$req_id",
        "x-real-ip": "$remote_addr",
        "x-forwarded-for": "$full_x_forwarded_for" if forwarding.appends else "$remote_addr",
        "x-forwarded-host": "$best_http_host",
        "x-forwarded-port": "$pass_port",
        "x-forwarded-proto": "$pass_access_scheme",
        "x-forwarded-scheme": "$pass_access_scheme",
        "x-scheme": "$pass_access_scheme",
        "x-original-forwarded-for": f"$http_{forwarding.original.replace('-', '_')}",
        "x-original-forwarded-host": "$http_x_forwarded_host",
    }.items()
    yield from location.added_headers
    yield from (each for each in location.request_headers if each[0] != "host")
