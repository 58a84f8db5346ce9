"""Asks a service whether a request may pass (``auth-url``). Pure.

Unlike with Envoy's ``ext_authz``, the service gets a fixed URL and all headers. 2xx allows the request, 401 and 403 deny
it, and every other result is an error. The client never gets the body of the service.

Source: nginx's ``auth_request``, as the template of ingress-nginx configures it.
"""

from __future__ import annotations

from typing import Final

from meshd.errors import ResponseFlag
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.policy.headers.edits import FRAMING
from meshd.policy.nginx.request import NginxRequest
from meshd.policy.nginx.script import Script
from meshd.policy.nginx.variables import Names, compile_header, compile_text, compile_url
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.request.exchange import Reply, Subrequest

TIMEOUT: Final = 60.0
"""Seconds (nginx's ``proxy_read_timeout``)."""


class AuthService:
    """The service of one location.

    Raises (when created):
        ConfigError: a template is invalid.
    """

    def __init__(self, location: NginxLocation, names: Names) -> None:
        assert location.auth is not None
        self._auth = auth = location.auth
        self._resource = location.resource
        self._host = compile_url(auth.host, names)
        self._target = compile_url(auth.target, names)
        self._signin = compile_url(auth.signin, names)
        self._script = Script(auth.script, names, location.resource)
        self._variables = tuple((name, compile_text(value, names)) for name, value in auth.variables)
        headers = {
            "x-original-url": "$scheme://$http_host$request_uri",
            "x-original-method": "$request_method",
            "x-sent-from": "nginx-ingress-controller",
            "x-request-id": "$req_id",
            "x-real-ip": "$remote_addr",
            "x-forwarded-for": "$full_x_forwarded_for" if location.forwarding.appends else "$remote_addr",
            "x-forwarded-proto": "",
            "x-envoy-external-address": "",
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

    def _make_request(self, request: NginxRequest) -> Subrequest:
        headers = request.exchange.request.headers.copy()
        request.restore_headers(headers)
        for name in (*(each.encode() for each in FRAMING), *(name for name, _ in self._headers)):
            headers.remove(name)
        for name, template in self._headers:
            if value := template(request):
                headers.add(name, value)
        head = RequestHead(self._auth.method.encode(), self._target(request), self._host(request), headers, length=0)
        return Subrequest(self._auth.cluster, head, timeout=TIMEOUT)

    async def _decide(self, request: NginxRequest) -> tuple[ResponseHead | None, str]:
        """The response of the snippet or of the service, or the reason why there is none."""
        groups, reply = request.groups, self._script.run(request).reply
        request.groups = groups
        if reply is not None:
            return ResponseHead(reply.status, Headers()), ""
        result = await request.exchange.send_subrequest(self._make_request(request))
        if result.head is not None:
            request.variables["upstream_status"] = b"%d" % result.head.status
        return result.head, result.failure

    async def __call__(self, request: NginxRequest) -> Reply | None:
        head, failure = await self._decide(request)
        if head is None or not (200 <= head.status < 300 or head.status in (401, 403)):
            reason = failure if head is None else f"it responded with status {head.status}"
            return self._refusal(Reply(500, b"Internal Server Error"), "ext_authz_error", f"failed: {reason}")
        request.auth_cookies, request.upstream_headers = head.headers.get_all(b"set-cookie"), head.headers
        for variable, template in self._variables:
            request.variables[variable] = template(request)
        request.variables.pop("upstream_status", None)
        request.upstream_headers = Headers()
        if head.status < 300:
            for name in (each.encode() for each in self._auth.response_headers):
                request.replace_header(name, b", ".join(head.headers.get_all(name)))
            return None
        if head.status == 403:
            reply = Reply(403, b"Forbidden")
        elif self._auth.signin:
            reply = Reply(302, headers=((b"location", self._signin(request)),))
        else:
            challenges = tuple((b"www-authenticate", each) for each in head.headers.get_all(b"www-authenticate"))
            reply = Reply(401, b"Unauthorized", challenges)
        return self._refusal(reply, "ext_authz_denied", f"denied the request ({head.status})")

    def _refusal(self, reply: Reply, detail: str, problem: str) -> Reply:
        reply.flags, reply.detail = (ResponseFlag.UNAUTHORIZED_EXTERNAL,), detail
        reply.reason = f"the auth-url of {self._resource} {problem}"
        return reply
