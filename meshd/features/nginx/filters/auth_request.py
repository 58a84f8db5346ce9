"""Asks a service whether a request may pass (``auth-url``). Pure.

Unlike with Envoy's ``ext_authz``, the service gets a fixed URL and all headers. 2xx allows the request, 401 and 403 deny
it, and every other result is an error. The client never gets the body of the service.

Source: nginx's ``auth_request``, as the template of ingress-nginx configures it.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.errors import ResponseFlag
from meshd.features.nginx.filters.request import NginxRequest
from meshd.features.nginx.filters.script import Script
from meshd.features.nginx.filters.variables import Names, compile_header, compile_text, compile_url
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.protocol.snapshot.nginx import AuthRequest, NginxLocation
from meshd.request.exchange import Reply, Subrequest

TIMEOUT: Final = 60.0
"""Seconds (nginx's ``proxy_read_timeout``)."""


def passed_headers(auth: AuthRequest) -> list[tuple[str, str]]:
    """The headers of ``auth-response-headers``, each with the variable that carries it to the application."""
    return [(name, f"authheader{index}") for index, name in enumerate(auth.response_headers)]


class AuthService:
    """The service of one location.

    Raises (when created):
        ConfigError: a template is invalid.
    """

    def __init__(self, location: NginxLocation, names: Names, server_script: Script) -> None:
        assert location.auth is not None
        self._auth = auth = location.auth
        self._resource = location.resource
        self._host = compile_url(auth.host, names)
        self._target = compile_url(auth.target, names)
        self._server_script = server_script
        self._script = Script(auth.script, names, location.resource)
        copies = ((variable, f"$upstream_http_{re.sub('[.-]', '_', name)}") for name, variable in passed_headers(auth))
        self._variables = tuple((name, compile_text(value, names)) for name, value in (*copies, *auth.variables))
        headers = {
            "x-original-url": "$scheme://$http_host$request_uri",
            "x-original-method": "$request_method",
            "x-sent-from": "nginx-ingress-controller",
            "x-request-id": "$req_id",
            "x-real-ip": "$remote_addr",
            "x-forwarded-for": "$full_x_forwarded_for" if location.forwarding.appends else "$remote_addr",
            "x-forwarded-proto": "",
            "te": "",
            "x-auth-request-redirect": auth.back,
        }
        # Without auth-method, the controller passes the client's values of these two, which a service must not trust.
        protected = {"x-original-uri": "$request_uri", "x-scheme": "$pass_access_scheme"}
        configured_headers = dict(auth.request_headers)
        templates = (
            *headers.items(),
            *(each for each in protected.items() if each[0] not in configured_headers),
            *auth.request_headers,
        )
        self._headers = tuple((name.encode(), compile_header(value, names)) for name, value in templates)

    def _prepare(self, request: NginxRequest) -> Subrequest | Reply:
        """The request for the service, or the response of a snippet."""
        if self._auth.path:
            # The script of the server may refuse this request, too. Unlike in nginx, it never replaces the service.
            reply = self._server_script.run(request).reply
            if reply is not None and reply.status >= 300:
                return reply
        if reply := self._script.run(request).reply:
            return reply
        host, target = self._host(request), self._target(request)
        headers = request.outgoing_headers([(name, template(request)) for name, template in self._headers])
        head = RequestHead(self._auth.method.encode(), target, host, headers, length=0)
        return Subrequest(self._auth.cluster, head, timeout=TIMEOUT, idempotent=True)

    async def __call__(self, request: NginxRequest) -> Reply | None:
        with request.as_subrequest(self._auth.path.encode() or request.uri):
            prepared, failure = self._prepare(request), ""
            head: ResponseHead | None
            if isinstance(prepared, Reply):
                head = ResponseHead(prepared.status, Headers())
            else:
                result = await request.exchange.send_subrequest(prepared)
                head, failure = result.head, result.failure
                request.record_response(*((head.status, head.headers) if head else (502, Headers())))
            request.auth_cookies = request.upstream_headers.get_all(b"set-cookie")
            for variable, template in self._variables:
                request.variables[variable] = template(request)
        if head is None or not (200 <= head.status < 300 or head.status in (401, 403)):
            reason = failure if head is None else f"it responded with status {head.status}"
            return self._refusal(Reply(500, b"Internal Server Error"), "ext_authz_error", f"failed: {reason}")
        if head.status < 300:
            return None
        challenges = tuple((b"www-authenticate", each) for each in head.headers.get_all(b"www-authenticate"))
        reply = Reply(403, b"Forbidden") if head.status == 403 else Reply(401, b"Unauthorized", challenges)
        return self._refusal(reply, "ext_authz_denied", f"denied the request ({head.status})")

    def _refusal(self, reply: Reply, detail: str, problem: str) -> Reply:
        reply.flags, reply.detail = (ResponseFlag.UNAUTHORIZED_EXTERNAL,), detail
        reply.reason = f"the auth-url of {self._resource} {problem}"
        return reply
