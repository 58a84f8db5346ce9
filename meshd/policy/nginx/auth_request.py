"""Asks a service whether a request may pass (``auth-url``). Pure.

Unlike with Envoy's ``ext_authz``, the service gets a fixed URL and all headers. 2xx allows the request, 401 and 403 deny
it, and every other result is an error. The client never gets the body of the service.

Source: nginx's ``auth_request``, as the template of ingress-nginx configures it.
"""

from __future__ import annotations

from typing import Final

from meshd.errors import ResponseFlag
from meshd.exchange import Exchange, Question, Reply
from meshd.net.http.headers import RequestHead
from meshd.policy.headers.edits import FRAMING
from meshd.policy.nginx.variables import compile_template
from meshd.protocol.snapshot.nginx import AuthRequest

TIMEOUT: Final = 60.0
"""Seconds (nginx's ``proxy_read_timeout``)."""


class AuthCookies(list[bytes]):
    """The state of a request: the cookies that the service has set."""

    __slots__ = ()


class AuthService:
    """The service of one location.

    Raises (when created):
        ConfigError: a template is invalid.
    """

    def __init__(self, auth: AuthRequest, resource: str, pattern: str) -> None:
        self._auth = auth
        self._resource = resource
        self._host = compile_template(auth.host)
        self._target = compile_template(auth.target, pattern)
        self._signin = compile_template(auth.signin, pattern)
        headers = {
            b"x-original-url": "$scheme://$http_host$request_uri",
            b"x-original-uri": "$request_uri",
            b"x-original-method": "$request_method",
            b"x-sent-from": "nginx-ingress-controller",
            b"x-scheme": "$scheme",
            b"x-real-ip": "$remote_addr",
            b"x-forwarded-for": "$remote_addr",
            b"x-auth-request-redirect": auth.back,
        }
        self._headers = tuple((name, compile_template(value, pattern)) for name, value in headers.items())

    def _question(self, exchange: Exchange) -> Question:
        headers = exchange.request.headers.copy()
        for name in FRAMING:
            headers.remove(name.encode())
        for header, value in self._headers:
            headers.set(header, value(exchange))
        head = RequestHead(self._auth.method.encode(), self._target(exchange), self._host(exchange), headers, length=0)
        return Question(self._auth.cluster, head, timeout=TIMEOUT)

    async def __call__(self, exchange: Exchange) -> Reply | None:
        answer = await exchange.ask(self._question(exchange))
        head = answer.head
        if head is None or not (200 <= head.status < 300 or head.status in (401, 403)):
            why = answer.failure if head is None else f"it responded with status {head.status}"
            return self._refusal(Reply(500, b"Internal Server Error"), "ext_authz_error", f"failed: {why}")
        exchange.set_state(AuthCookies(head.headers.get_all(b"set-cookie")))
        if head.status < 300:
            for name in self._auth.response_headers:
                if value := b", ".join(head.headers.get_all(name.encode())):
                    exchange.request.headers.set(name.encode(), value)
                else:
                    exchange.request.headers.remove(name.encode())
            return None
        if head.status == 403:
            reply = Reply(403, b"Forbidden")
        elif self._auth.signin:
            reply = Reply(302, headers=((b"location", self._signin(exchange)),))
        else:
            challenges = tuple((b"www-authenticate", each) for each in head.headers.get_all(b"www-authenticate"))
            reply = Reply(401, b"Unauthorized", challenges)
        return self._refusal(reply, "ext_authz_denied", f"denied the request ({head.status})")

    def _refusal(self, reply: Reply, detail: str, what: str) -> Reply:
        reply.flags, reply.detail = (ResponseFlag.UNAUTHORIZED_EXTERNAL,), detail
        reply.reason = f"the auth-url of {self._resource} {what}"
        return reply
