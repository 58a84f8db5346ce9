"""The filter for one path of an Ingress for ingress-nginx. Pure.

The order is that of nginx's phases: CORS and redirects, the client certificate, limits, access, and then the changes for
the application. The CORS filter of Istio is not used: for ``*`` it returns the origin of the request, which would allow
requests with credentials from every site.

Source: ``rootfs/etc/nginx/template/nginx.tmpl`` and ``lua/lua_ingress.lua`` of ingress-nginx.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable
from typing import Final

from meshd.exchange import Exchange, Next, Reply, Response
from meshd.net.http.headers import Headers, NameGroups
from meshd.policy.authz.attributes import remote_ip
from meshd.policy.cidr import compile_blocks
from meshd.policy.context import FilterContext
from meshd.policy.nginx.auth_request import AuthCookies, AuthService
from meshd.policy.nginx.limits import ClientLimits
from meshd.policy.nginx.variables import compile_rewrite, compile_template
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.protocol.snapshot.matching import host_of
from meshd.protocol.snapshot.nginx import HASH_HEADER, NginxLocation
from meshd.protocol.snapshot.regex import full_match

HSTS: Final = b"max-age=31536000; includeSubDomains"
_FORWARDED: Final = (
    ("x-real-ip", "$remote_addr"),
    ("x-forwarded-host", "$http_host"),
    ("x-forwarded-port", "$server_port"),
    ("x-forwarded-scheme", "$scheme"),
    ("x-scheme", "$scheme"),
)
_UNDERSCORES: Final = rb".*_.*|proxy"
"""nginx drops names with ``_``, because many applications read ``x_user`` as ``x-user``."""
_UNTRUSTED: Final = NameGroups(_UNDERSCORES)
_UNTRUSTED_WITH_CERTIFICATE: Final = NameGroups(_UNDERSCORES + rb"|ssl-client-.*")

Check = Callable[[Exchange], Reply | None]


class LocationFilter:
    """The filter.

    Raises (when created):
        ConfigError: a pattern, a template or an address block is invalid.
    """

    def __init__(self, location: NginxLocation, context: FilterContext) -> None:
        self._location = location
        pattern = location.pattern
        self._origins = full_match(location.cors_origins) if location.cors_origins not in ("", "*") else None
        self._redirect = compile_template(location.redirect[1], pattern) if location.redirect else None
        self._rewrite = compile_rewrite(pattern, location.rewrite) if location.rewrite else None
        self._denied, self._allowed = compile_blocks(location.denied), compile_blocks(location.allowed)
        headers = (*_FORWARDED, *location.request_headers)
        self._headers = tuple((name.encode(), compile_template(value, pattern)) for name, value in headers)
        self._hash_key = compile_template(location.hash_key, pattern)
        self._limits = ClientLimits(location, context) if location.rates or location.most_running else None
        self._certificate: Check | None = None
        self._logins: list[Callable[[Exchange], Awaitable[Reply | None]]] = []
        # These two modules load large libraries.
        if location.client_certificate is not None:
            from meshd.policy.nginx.certificates import CertificateCheck

            self._certificate = CertificateCheck(location.client_certificate, location.resource)
        if location.passwords:
            from meshd.policy.nginx.passwords import BasicAuthentication

            self._logins.append(BasicAuthentication(location, context))
        if location.auth is not None:
            self._logins.append(AuthService(location.auth, location.resource, pattern))

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        location, request = self._location, exchange.request
        request.headers.cut(_UNTRUSTED if self._certificate is None else _UNTRUSTED_WITH_CERTIFICATE)
        origin = request.headers.get(b"origin") or b""
        reply = (
            self._own_response(exchange, origin)
            or (self._certificate(exchange) if self._certificate else None)
            or (self._limits(exchange) if self._limits else None)
            or await self._access(exchange)
        )
        if reply is not None:
            reply.headers = (*reply.headers, *self._added(exchange, origin, reply.status))
            return reply
        self._edit_request(exchange)
        what = f"proxy-read-timeout of {location.resource}"
        sending = location.send_timeout if request.length != 0 and not exchange.has_whole_body() else 0.0
        exchange.limit_idle(max(sending, location.read_timeout), what)
        response = await next(exchange)
        if sending > location.read_timeout:
            exchange.limit_idle(location.read_timeout, what)
        headers = response.head.headers
        if location.cookie is not None:
            _set_attributes(headers, *location.cookie, secure=request.scheme == b"https")
        for name, value in self._added(exchange, origin, response.head.status):
            (headers.add if name in (b"set-cookie", b"vary") else headers.set)(name, value)
        return response

    def _own_response(self, exchange: Exchange, origin: bytes) -> Reply | None:
        location, request = self._location, exchange.request
        if request.method == b"OPTIONS" and self._allows(origin):
            return Reply(204, detail="cors_response", reason=f"{location.resource} answers OPTIONS (enable-cors)")
        if self._redirect is not None and location.redirect is not None:
            return self._redirection(location.redirect[0], self._redirect(exchange))
        if self._rewrite is not None and location.rewrite.startswith(("http://", "https://", "$scheme")):
            url = self._rewrite(exchange)
            if url is not None:
                return self._redirection(302, url)
        if location.https_only and request.scheme != b"https":
            target = request.target if location.keep_slash else request.target.removesuffix(b"/")
            return self._redirection(308, b"https://" + host_of(request.authority) + target)
        return None

    def _redirection(self, status: int, url: bytes) -> Reply:
        reason = f"{self._location.resource} redirects this request"
        return Reply(status, headers=((b"location", url),), detail="direct_response", reason=reason)

    def _allows(self, origin: bytes) -> bool:
        return self._location.cors_origins == "*" or (self._origins is not None and bool(self._origins(origin)))

    def _check_address(self, exchange: Exchange) -> Reply | None:
        address = remote_ip(exchange)
        if not self._denied(address) and (not self._location.allowed or self._allowed(address)):
            return None
        reason = f"the address lists of {self._location.resource} do not allow {address}"
        return Reply(403, b"Forbidden", detail="address_denied", reason=reason)

    async def _access(self, exchange: Exchange) -> Reply | None:
        location = self._location
        refusal = self._check_address(exchange)
        if not location.satisfy_any:
            for login in self._logins:
                refusal = refusal or await login(exchange)
            return refusal
        if refusal is None and location.allowed:
            self._remove_auth_headers(exchange)
            return None
        for login in self._logins:
            reply = await login(exchange)
            if reply is None and not isinstance(login, AuthService):
                self._remove_auth_headers(exchange)
            if reply is None or reply.status >= 500:
                return reply
            # A client that can log in gets the request for it, and not 403.
            refusal = reply if refusal is None or reply.status != 403 else refusal
        return refusal

    def _remove_auth_headers(self, exchange: Exchange) -> None:
        """The application trusts the headers of ``auth-url``, so the client must not set them."""
        for name in self._location.auth.response_headers if self._location.auth is not None else ():
            exchange.request.headers.remove(name.encode())

    def _edit_request(self, exchange: Exchange) -> None:
        location, request = self._location, exchange.request
        values = [(name, value(exchange)) for name, value in self._headers]
        if location.hash_key:
            values.append((HASH_HEADER.encode(), hashlib.sha256(self._hash_key(exchange)).hexdigest()[:16].encode()))
        target = self._rewrite(exchange) if self._rewrite is not None else None
        if target is not None:
            exchange.original_path = exchange.original_path or request.target
            request.target = (target if target.startswith(b"/") else b"/" + target).replace(b"#", b"%23")
        if location.passwords:
            request.headers.remove(b"authorization")
        for name, value in values:
            if name == b"host":
                request.authority = value or request.authority
            elif value:
                request.headers.set(name, value)
            else:
                request.headers.remove(name)

    def _added(self, exchange: Exchange, origin: bytes, status: int) -> list[tuple[bytes, bytes]]:
        """The headers for a response."""
        location = self._location
        added = [(b"strict-transport-security", HSTS)] if exchange.connection.tls else []
        if self._origins is not None:
            added.append((b"vary", b"origin"))
        if self._allows(origin):
            added.append((b"access-control-allow-origin", b"*" if self._origins is None else origin))
            added += ((name.encode(), value.encode()) for name, value in location.cors_headers)
        if location.auth is not None and (status < 400 or location.auth.always_set_cookie):
            added += ((b"set-cookie", each) for each in exchange.get_state(AuthCookies) or ())
        return added

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report the checks to a recorder. The results of logins and limits are unknown."""
        location = self._location
        reply = self._own_response(exchange, exchange.request.headers.get(b"origin") or b"")
        if reply is None and not (location.satisfy_any and self._logins):
            reply = self._check_address(exchange)
        target = self._rewrite(exchange) if self._rewrite is not None else None
        checks = {
            "the gateway checks the client certificate": self._certificate,
            "each client has a limit": self._limits,
            "the client needs a password": location.passwords,
            f"the gateway asks {location.auth.cluster if location.auth else ''} (auth-url)": location.auth,
            f"the path becomes {(target or b'').decode()}": target,
        }
        for because in [reply.reason] if reply else [text for text, check in checks.items() if check]:
            record(Step("filter", -1, matched=True, because=because, resource=location.resource, name="ingress-nginx"))
        if reply is None:
            self._edit_request(exchange)
        return reply


def _set_attributes(headers: Headers, name: str, attributes: str, *, secure: bool) -> None:
    """Replace the attributes of the cookie that the route has set for a new session."""
    cookies, start = headers.get_all(b"set-cookie"), name.encode() + b"="
    if not cookies or not cookies[-1].startswith(start):
        return
    ending = b"; Secure" if secure and "; Secure" not in attributes else b""
    headers.remove(b"set-cookie")
    for cookie in (*cookies[:-1], cookies[-1].partition(b";")[0] + attributes.encode() + ending):
        headers.add(b"set-cookie", cookie)
