"""Finds the requests with the mark or the path of a ``meshd intercept``, for the forwarder. Pure.

The service's own sidecar sends them to the developer's machine, as its last step. So routes and policies apply as always,
callers need not know the intercept, and the real application is at hand when that machine does not respond.

All other proxies know the mark too. They lift their timeouts for it, because a request
may wait in a debugger, and they do not judge a service by the results of code under development.
Only proxies that know an intercept load this module.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from meshd.errors import ProtocolError
from meshd.grouping import grouped
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.http.paths import normalizer
from meshd.protocol.messages.intercepts import is_below, mark_digest
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import CALLER_HEADER, inbound_cluster, parse_cluster_name
from meshd.protocol.snapshot.root import Intercept
from meshd.request.exchange import Exchange, Reply
from meshd.request.marks import ReceivedMarks, marks_in, set_marks

_CALLER: Final = CALLER_HEADER.encode()
_FIRST_CALLER: Final = b"x-meshd-intercepted-caller"
"""Carries ``CALLER_HEADER`` to the developer's sidecar, whose own caller is the service's sidecar."""
_MIRRORED: Final = b"x-envoy-internal"
_normalize: Final = normalizer("DECODE_AND_MERGE_SLASHES")

_STRANGER: Final = Reply(
    403,
    detail="intercept_refused",
    reason="an intercept accepts only requests with its mark or its path, and only from the sidecars of its service",
)


class Intercepts:
    """The intercepts of one snapshot."""

    def __init__(self, intercepts: Sequence[Intercept]) -> None:
        self._by_digest = grouped((each.digest, each) for each in intercepts)
        self._operators = tuple({each.operator for each in intercepts})
        self._with_paths = tuple(each for each in intercepts if each.paths)
        self._own = next((each for each in intercepts if each.callers), None)
        """Set in the developer's sidecar."""
        self.only_namespace = "" if self._own is None else self._own.namespace
        """The one namespace that the developer's sidecar can call; "" in other proxies."""

    def _of_marks(self, marks: Iterable[bytes]) -> Iterator[Intercept]:
        for mark in marks:
            for operator in self._operators:
                found = self._by_digest.get(mark_digest(operator, mark), ())
                yield from (each for each in found if each.operator == operator)

    def _of_request(self, headers: Headers) -> Iterator[Intercept]:
        return self._of_marks(marks_in(headers))

    def is_running(self, mark: bytes) -> bool:
        """Whether an intercept has this mark."""
        return any(self._of_marks((mark,)))

    def _of_path(self, request: RequestHead) -> list[Intercept]:
        """The intercepts that have the path of a request, for any service."""
        if not self._with_paths:
            return []
        path = request.path.decode("latin-1")
        return [each for each in self._with_paths if any(_is_inside(path, parent) for parent in each.paths)]

    def diversion(self, request: RequestHead, cluster: str) -> Intercept | None:
        """The intercept that gets a request in the place of this cluster. A mark counts before a path."""
        if request.headers.has(_MIRRORED):
            # The developer's process would get the request twice. Envoy and older callers leave the mark in a copy.
            return None
        candidates = (*self._of_request(request.headers), *self._of_path(request))
        return next((each for each in candidates if cluster in each.diverted), None)

    def admit(self, exchange: Exchange) -> Reply | None:
        """The first step for a request that is about to be forwarded. Returns the reply if it must not be."""
        direction = exchange.connection.direction
        if direction is Direction.GATEWAY:
            _restore_cookie_marks(exchange)
        if direction is Direction.INBOUND and self._own is not None:
            return self._admit_own(exchange, self._own)
        return None

    def _admit_own(self, exchange: Exchange, own: Intercept) -> Reply | None:
        """Another caller would bypass the service's policies, and each service on a request's way sees the mark."""
        request, connection = exchange.request, exchange.connection
        account = connection.principal.partition("/")[2] if connection.mtls else ""
        is_wanted = own in self._of_request(request.headers) or own in self._of_path(request)
        if account not in own.callers or not is_wanted:
            return _STRANGER
        self.restore(request.headers)
        return None

    def classify(self, exchange: Exchange) -> None:
        """Decide whether a request is a developer's. It is called again when its filters have run and its cluster is known."""
        if exchange.is_marked:
            return
        request = exchange.request
        if any(self._of_request(request.headers)) or any(_leads_to(exchange, each) for each in self._of_path(request)):
            exchange.mark()

    def divert(self, headers: Headers) -> None:
        """Prepare a request for the developer's sidecar."""
        _rename(headers, _CALLER, _FIRST_CALLER)

    def restore(self, headers: Headers) -> None:
        """Undo ``divert``."""
        _rename(headers, _FIRST_CALLER, _CALLER)


def _is_inside(path: str, parent: str) -> bool:
    """Anybody can send such a request, and a development server may resolve ``/hooks/..%2Fadmin``, which the mesh keeps."""
    if not is_below(path, parent):
        return False
    try:
        return is_below(_normalize(path.encode("latin-1")).decode(), parent)
    except ProtocolError:
        return False


def _leads_to(exchange: Exchange, intercept: Intercept) -> bool:
    """Whether a request goes to the service of an intercept. A caller knows this only when it has chosen the cluster."""
    connection = exchange.connection
    if connection.direction is Direction.INBOUND:
        return (exchange.cluster or inbound_cluster(connection.destination_port)) in intercept.diverted
    cluster = parse_cluster_name(exchange.cluster)
    if cluster is None or cluster.host != intercept.service:
        return False
    return not intercept.port or cluster.port == str(intercept.port)


def _restore_cookie_marks(exchange: Exchange) -> None:
    """A filter may have removed the ``baggage`` of clients, which must not end the effect of a link."""
    received = exchange.get_state(ReceivedMarks)
    if received is not None and received.of_cookie:
        exchange.keep_head()
        headers = exchange.request.headers
        set_marks(headers, [*received.of_cookie, *marks_in(headers)])


def _rename(headers: Headers, old: bytes, new: bytes) -> None:
    """No header with the new name stays, because a client may have sent it."""
    value = headers.get(old)
    headers.remove(old)
    headers.remove(new)
    if value is not None:
        headers.add(new, value)
