"""Runs a filter only for the requests or connections in its scope. Pure.

``compile_scope`` in ``authz/rules.py`` makes the decision, which needs only the head of a request and its connection.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any

import attrs

from meshd.net.http.headers import ResponseHead
from meshd.policy.authz.attributes import Subject
from meshd.policy.authz.filter import ConnectionSubject
from meshd.policy.authz.index import find_candidates
from meshd.policy.authz.rules import compile_scope
from meshd.protocol.snapshot.filters import Scoped
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.request.exchange import (
    ConnectionInfo,
    Denial,
    Exchange,
    Filter,
    HeadFilter,
    NamedFilter,
    Next,
    Reply,
    Response,
    SendSubrequest,
    is_async_filter,
)


class _Scope:
    def __init__(self, specification: Scoped, item: Any) -> None:
        self.specification = specification
        self._rule = compile_scope(specification.rule, "", 0)
        self.selects = self._rule.test
        self.scope_keys = self._rule.keys
        """With these, an index skips the filter for other sites, also in ``proxy/http/chain.py``."""
        self.item = item
        self.original: _Scope | None = None
        """For a result of ``repeated_scopes``: the same filter at its usual position."""

    def enter(self, exchange: Exchange) -> bool:
        """Whether the filter must run now."""
        if not self.selects(exchange):
            return False
        entered = exchange.get_state(_EnteredScopes) or _EnteredScopes()
        if self.original in entered:
            return False
        entered.add(self)
        exchange.set_state(entered)
        return True

    def explain(self, traffic: Exchange | ConnectionInfo, record: Recorder) -> Any:
        subject: Subject = ConnectionSubject(traffic) if isinstance(traffic, ConnectionInfo) else traffic
        if self.enter(traffic) if isinstance(traffic, Exchange) else self.selects(subject):
            return self.item.explain(traffic, record)
        if self.original is not None:
            return None
        reason = f"not in its scope: {self._rule.explain_mismatch(subject)}"
        for resource in self.specification.resources:
            record(Step("filter", -1, matched=False, because=reason, resource=resource, name=resource))
        return None


class _EnteredScopes(set[_Scope]):
    """The scopes that have selected a request. Its route may rewrite it before the response arrives."""


class _ScopedHeadFilter(_Scope):
    def request(self, exchange: Exchange) -> Reply | None:
        if not self.enter(exchange):
            return None
        reply: Reply | None = self.item.request(exchange)
        return reply

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        if self in (exchange.get_state(_EnteredScopes) or ()):
            self.item.response(exchange, response)


class _ScopedAsyncFilter(_Scope):
    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        response: Response | Reply = await (self.item(exchange, next) if self.enter(exchange) else next(exchange))
        return response


class ScopedConnectionFilter(_Scope):
    """Limits a ``WaitingConnectionFilter`` to a scope."""

    async def __call__(self, connection: ConnectionInfo, send_subrequest: SendSubrequest) -> Denial | None:
        return await self.item(connection, send_subrequest) if self.selects(ConnectionSubject(connection)) else None


def scoped_filter(specification: Scoped, item: HeadFilter | Filter) -> HeadFilter | Filter:
    """Limit a filter to a scope."""
    return _ScopedAsyncFilter(specification, item) if is_async_filter(item) else _ScopedHeadFilter(specification, item)


class _ScopedChecks:
    """Runs the method ``check`` of several filters in one loop."""

    def __init__(self, scopes: Sequence[Any]) -> None:
        self.scopes: Sequence[_Scope] = scopes
        self._candidates = find_candidates([scope.scope_keys for scope in scopes])

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        # A check changes neither the host nor the path, so one lookup is enough.
        for position in self._candidates(exchange):
            scope = self.scopes[position]
            reply: Reply | None = await scope.item.check(exchange) if scope.enter(exchange) else None
            if reply is not None:
                return reply
        return await next(exchange)


def merge_checks(filters: Iterable[NamedFilter]) -> Iterator[NamedFilter]:
    """Join neighbouring passwords or lists. As nested calls, those of some hundred sites would overflow the stack."""
    for name, group in groupby(filters, _check_name):
        first, *others = group
        if name and others:
            yield attrs.evolve(first, item=_ScopedChecks([each.item for each in (first, *others)]))
        else:
            yield from (first, *others)


def scopes_in(named: NamedFilter) -> Sequence[_Scope]:
    """The scoped filters that an element of a chain runs."""
    if isinstance(named.item, _ScopedChecks):
        return named.item.scopes
    return [named.item] if isinstance(named.item, _Scope) else []


def repeated_scopes(filters: Iterable[NamedFilter]) -> Iterator[NamedFilter]:
    """The scoped filters again, for the requests that a later filter rewrites into their scope."""
    for named in filters:
        for item in scopes_in(named):
            if item.specification.rule.reads_url:
                repetition: Any = copy.copy(item)
                repetition.original = item
                yield attrs.evolve(named, item=repetition)


def _check_name(named: NamedFilter) -> str:
    return named.name if isinstance(named.item, _Scope) and hasattr(named.item.item, "check") else ""
