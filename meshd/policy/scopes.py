"""Runs a filter only for the requests or connections in its scope. Pure.

``compile_scope`` in ``authz/rules.py`` makes the decision, which needs only the head of a request and its connection.
"""

from __future__ import annotations

from typing import Any

from meshd.net.http.headers import ResponseHead
from meshd.policy.authz.attributes import Subject
from meshd.policy.authz.filter import ConnectionSubject
from meshd.policy.authz.rules import compile_scope
from meshd.protocol.snapshot.filters import Scoped
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.request.exchange import (
    ConnectionInfo,
    Denial,
    Exchange,
    Filter,
    HeadFilter,
    Next,
    Reply,
    Response,
    SendSubrequest,
    is_async_filter,
)


class _Scope:
    def __init__(self, specification: Scoped, item: Any) -> None:
        self._resources = specification.resources
        self._rule = compile_scope(specification.rule, "", 0)
        self._selects = self._rule.test
        self._item = item

    def explain(self, traffic: Exchange | ConnectionInfo, record: Recorder) -> Any:
        subject: Subject = ConnectionSubject(traffic) if isinstance(traffic, ConnectionInfo) else traffic
        if self._selects(subject):
            return self._item.explain(traffic, record)
        reason = f"not in its scope: {self._rule.explain_mismatch(subject)}"
        for resource in self._resources:
            record(Step("filter", -1, matched=False, because=reason, resource=resource, name=resource))
        return None


class _EnteredScopes(set[_Scope]):
    """The scopes that have selected a request. Its route may rewrite it before the response arrives."""


class _ScopedHeadFilter(_Scope):
    @property
    def decides_only(self) -> bool:
        return getattr(self._item, "decides_only", False)

    def request(self, exchange: Exchange) -> Reply | None:
        if not self._selects(exchange):
            return None
        exchange.set_state(_EnteredScopes((self, *(exchange.get_state(_EnteredScopes) or ()))))
        reply: Reply | None = self._item.request(exchange)
        return reply

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        if self in (exchange.get_state(_EnteredScopes) or ()):
            self._item.response(exchange, response)


class _ScopedAsyncFilter(_Scope):
    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        response: Response | Reply = await (self._item(exchange, next) if self._selects(exchange) else next(exchange))
        return response


class ScopedConnectionFilter(_Scope):
    """Limits a ``WaitingConnectionFilter`` to a scope."""

    async def __call__(self, connection: ConnectionInfo, send_subrequest: SendSubrequest) -> Denial | None:
        return await self._item(connection, send_subrequest) if self._selects(ConnectionSubject(connection)) else None


def scoped_filter(specification: Scoped, item: HeadFilter | Filter) -> HeadFilter | Filter:
    """Limit a filter to a scope."""
    return _ScopedAsyncFilter(specification, item) if is_async_filter(item) else _ScopedHeadFilter(specification, item)
