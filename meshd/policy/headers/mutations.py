"""Changes headers in the configured order, as Envoy's ``header_mutation`` and ``HeaderValueOption`` do. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, TypeVar

from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.policy.headers.edits import ResponseEdit, compile_request, compile_response
from meshd.protocol.snapshot.matches import HeaderOperations
from meshd.protocol.snapshot.mutations import HeaderAction, HeaderMutation, HeaderMutations
from meshd.request.exchange import Exchange, Reply

Head = TypeVar("Head", RequestHead, ResponseHead)

_NEEDS_HEADER: Final = {HeaderAction.ADD_IF_ABSENT: False, HeaderAction.SET_IF_PRESENT: True}


def compile_mutations(
    mutations: Iterable[HeaderMutation],
    compile_edit: Callable[[HeaderOperations], Callable[[Exchange, Head], None] | None],
) -> Callable[[Exchange, Head], None]:
    """One function for all changes. ``compile_edit`` is ``compile_request`` or ``compile_response``.

    Raises:
        ConfigError: a name or a format is invalid.
    """
    steps = [
        (edit, each.name.encode(), _NEEDS_HEADER.get(each.action))
        for each in mutations
        if (edit := compile_edit(_operations(each))) is not None
    ]

    def mutate(exchange: Exchange, head: Head) -> None:
        for edit, name, needs_header in steps:
            if needs_header is None or (name in head.headers) == needs_header:
                edit(exchange, head)

    return mutate


def _operations(mutation: HeaderMutation) -> HeaderOperations:
    if mutation.action is HeaderAction.REMOVE:
        return HeaderOperations(remove=(mutation.name,))
    header = ((mutation.name, mutation.value),)
    return HeaderOperations(add=header) if mutation.action is HeaderAction.APPEND else HeaderOperations(set=header)


def mutated_headers(exchange: Exchange, reply: Reply, edit: ResponseEdit) -> tuple[tuple[bytes, bytes], ...]:
    """The headers of one of the proxy's own responses after a change."""
    head = ResponseHead(reply.status, Headers.of(reply.headers), length=0)
    edit(exchange, head)
    return tuple(head.headers.items())


class _ResponseMutator:
    """The head filter for the responses of earlier filters."""

    def __init__(self, mutate: Callable[[Exchange, ResponseHead], None]) -> None:
        self.response = mutate

    def request(self, exchange: Exchange) -> None:
        pass


class HeaderMutator:
    """The head filter."""

    __slots__ = ("_request", "_response", "for_replies")

    def __init__(self, specification: HeaderMutations) -> None:
        self._request = compile_mutations(specification.request, compile_request)
        self._response = compile_mutations(specification.response, compile_response)
        self.for_replies = _ResponseMutator(self._response) if specification.response else None

    def request(self, exchange: Exchange) -> None:
        self._request(exchange, exchange.request)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        self._response(exchange, response)
