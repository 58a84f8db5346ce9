"""Creates check requests for an authorization service with an HTTP API, and reads its responses. Pure.

The request to the authorizer has the method, path and host of the original request. The status 200 allows the
request, 5xx is an error, and any other response is a denial that the client gets unchanged.

Source: Envoy's ``ext_authz`` with an ``http_service``, as measured with Envoy 1.40.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from meshd.callout import Answer, Question
from meshd.exchange import REASON_HEADER, Exchange, Reply
from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.ext_authz.result import AuthorizerHeaderEdit, HeaderAppendMode, Verdict
from meshd.policy.headers.edits import compile_request
from meshd.protocol.snapshot.filters import ExternalAuthorization
from meshd.protocol.snapshot.matches import HeaderOperations, StringMatch
from meshd.protocol.snapshot.matching import compile_any

PARTIAL: Final = b"x-envoy-auth-partial-body"
REMOVED: Final = b"x-envoy-auth-headers-to-remove"
_ALWAYS_TOLD: Final = frozenset((b"authorization",))
_ALWAYS_SHOWN: Final = frozenset((b"www-authenticate", b"location"))
"""The client always gets these headers, because a 401 or a redirect is useless without them."""


class HttpAuthorizer:
    """The HTTP protocol of external authorizers.

    Raises (when created):
        ConfigError: a header for all requests to the authorizer is invalid.
    """

    __slots__ = ("_add", "_allowed", "_denied", "_specification", "_told", "_upstream")

    def __init__(self, specification: ExternalAuthorization) -> None:
        self._specification = specification
        self._told = _names(specification.request_headers)
        self._upstream = _names(specification.upstream_headers)
        self._allowed = _names(specification.allowed_headers)
        self._denied = _names(specification.denied_headers) if specification.denied_headers else None
        self._add = compile_request(HeaderOperations(set=specification.added_headers))

    def question(self, exchange: Exchange, body: bytes, *, partial: bool | None) -> Question:
        """See ``Form``."""
        request, specification = exchange.request, self._specification
        told: dict[bytes, bytes] = {}
        for name, value in request.headers.items():
            if name in told:
                told[name] = b"%b,%b" % (told[name], value)
            elif name in _ALWAYS_TOLD or (self._told(name) and name != PARTIAL):
                told[name] = value
        if partial is not None:
            told[PARTIAL] = b"true" if partial else b"false"
        head = RequestHead(
            request.method,
            specification.path_prefix.encode() + request.target,
            request.authority,
            Headers.of(told.items()),
            length=len(body),
        )
        if self._add is not None:
            self._add(exchange, head)
        return Question(specification.cluster, head, body, specification.timeout)

    def verdict(self, exchange: Exchange, answer: Answer) -> Verdict:
        """See ``Form``."""
        head = answer.head
        if head is None:
            return Verdict(failure=answer.failure)
        if head.status >= 500:
            return Verdict(failure=f"it responded with status {head.status}")
        removed = head.headers.get(REMOVED) or b""
        head.headers.remove(REMOVED)
        items = tuple(head.headers.items())
        if head.status != 200:
            return Verdict(self._denial(head.status, items, answer.body, grpc=exchange.grpc))
        names = tuple(name.strip().lower() for name in removed.split(b",") if name.strip())
        return Verdict(
            request=tuple(AuthorizerHeaderEdit(name, value) for name, value in items if self._upstream(name)),
            removed=names,
            response=tuple(
                AuthorizerHeaderEdit(name, value, HeaderAppendMode.ADD) for name, value in items if self._allowed(name)
            ),
        )

    def _denial(self, status: int, items: tuple[tuple[bytes, bytes], ...], body: bytes, *, grpc: bool) -> Reply:
        def shown(name: bytes) -> bool:
            # The proxy's own reason replaces that of the authorizer's proxy, because it has more details.
            if name == REASON_HEADER or (grpc and name == b"content-type"):
                return False
            return self._denied is None or name in _ALWAYS_SHOWN or bool(self._denied(name))

        return Reply(status, body, tuple(item for item in items if shown(item[0])))


def _names(matches: tuple[StringMatch, ...]) -> Callable[[bytes], object]:
    return compile_any(matches) if matches else lambda _name: False
