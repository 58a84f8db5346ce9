"""Creates check requests for an authorization service with an HTTP API, and reads its responses. Pure.

The request to the authorizer has the method, path and host of the original request. The status 200 allows the
request, 5xx is an error, and any other response is a denial that the client gets unchanged.

Source: Envoy's ``ext_authz`` with an ``http_service``, as measured with Envoy 1.40.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.ext_authz.result import AuthorizerHeaderEdit, HeaderAppendMode, Verdict
from meshd.policy.headers.edits import compile_request
from meshd.protocol.snapshot.filters import ExternalAuthorization
from meshd.protocol.snapshot.matches import HeaderOperations, StringMatch
from meshd.protocol.snapshot.matching import compile_any
from meshd.request.exchange import REASON_HEADER, Exchange, Reply, Subrequest, SubrequestResult

PARTIAL_BODY_HEADER: Final = b"x-envoy-auth-partial-body"
HEADERS_TO_REMOVE: Final = b"x-envoy-auth-headers-to-remove"
_ALWAYS_SENT: Final = frozenset((b"authorization",))
_ALWAYS_RETURNED: Final = frozenset((b"www-authenticate", b"location"))
"""The client always gets these headers, because a 401 or a redirect is useless without them."""


class HttpAuthorizer:
    """The HTTP protocol of external authorizers.

    Raises (when created):
        ConfigError: a header for all requests to the authorizer is invalid.
    """

    __slots__ = (
        "_add_headers",
        "_is_appended",
        "_is_for_upstream",
        "_is_hidden",
        "_is_metadata",
        "_is_returned_on_allow",
        "_is_returned_on_deny",
        "_is_sent",
        "_specification",
    )

    def __init__(self, specification: ExternalAuthorization) -> None:
        self._specification = specification
        self._is_sent = _name_predicate(specification.request_headers)
        self._is_for_upstream = _name_predicate(specification.upstream_headers)
        self._is_hidden = _name_predicate(specification.hidden_headers)
        self._is_appended = _name_predicate(specification.appended_headers)
        self._is_metadata = _name_predicate(specification.metadata_headers)
        self._is_returned_on_allow = _name_predicate(specification.allowed_headers)
        self._is_returned_on_deny = (
            _name_predicate(specification.denied_headers) if specification.denied_headers else None
        )
        self._add_headers = compile_request(HeaderOperations(set=specification.added_headers))

    def make_request(self, exchange: Exchange, body: bytes, *, partial: bool | None) -> Subrequest:
        request, specification = exchange.request, self._specification
        sent: dict[bytes, bytes] = {}
        for name, value in request.headers.items():
            if name in sent:
                sent[name] = b"%b,%b" % (sent[name], value)
            elif (
                name in _ALWAYS_SENT or (self._is_sent(name) and name != PARTIAL_BODY_HEADER)
            ) and not self._is_hidden(name):
                sent[name] = value
        if partial is not None:
            sent[PARTIAL_BODY_HEADER] = b"true" if partial else b"false"
        head = RequestHead(
            request.method,
            specification.path.encode() or specification.path_prefix.encode() + request.target,
            request.authority,
            Headers.of(sent.items()),
            length=len(body),
            has_length=True,
        )
        if self._add_headers is not None:
            self._add_headers(exchange, head)
        return Subrequest(
            specification.cluster, head, body, specification.timeout, has_client_host=True, idempotent=True
        )

    def verdict(self, exchange: Exchange, result: SubrequestResult) -> Verdict:
        head = result.head
        if head is None:
            return Verdict(failure=result.failure)
        if head.status >= 500:
            return Verdict(failure=f"it responded with status {head.status}")
        removed = head.headers.get(HEADERS_TO_REMOVE) or b""
        head.headers.remove(HEADERS_TO_REMOVE)
        items = tuple(head.headers.items())
        metadata = {name.decode(): value.decode("utf-8", "replace") for name, value in items if self._is_metadata(name)}
        if head.status != 200:
            return Verdict(self._denial(head.status, items, result.body, grpc=exchange.grpc), metadata=metadata)
        names = tuple(name.strip().lower() for name in removed.split(b",") if name.strip())
        return Verdict(
            request=(
                *(AuthorizerHeaderEdit(name, value) for name, value in items if self._is_for_upstream(name)),
                *(
                    AuthorizerHeaderEdit(name, value, HeaderAppendMode.ADD)
                    for name, value in items
                    if self._is_appended(name)
                ),
            ),
            metadata=metadata,
            removed=names,
            response=tuple(
                AuthorizerHeaderEdit(name, value, HeaderAppendMode.ADD)
                for name, value in items
                if self._is_returned_on_allow(name)
            ),
        )

    def _denial(self, status: int, items: tuple[tuple[bytes, bytes], ...], body: bytes, *, grpc: bool) -> Reply:
        def is_returned(name: bytes) -> bool:
            # The proxy's own reason replaces that of the authorizer's proxy, because it has more details.
            if name == REASON_HEADER or (grpc and name == b"content-type"):
                return False
            return (
                self._is_returned_on_deny is None or name in _ALWAYS_RETURNED or bool(self._is_returned_on_deny(name))
            )

        return Reply(status, body, tuple(item for item in items if is_returned(item[0])))


def _name_predicate(matches: tuple[StringMatch, ...]) -> Callable[[bytes], object]:
    return compile_any(matches) if matches else lambda _name: False
