"""Applies changed AuthorizationPolicies and AccessLists to running requests, such as WebSockets and gRPC streams.

``review.py`` decides when. The filters get a copy of the request as it was at their position, with the claims of its
token. Only a denied request ends, and the other streams of its connection continue.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from meshd.errors import Denied, StreamReset
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.chains import has_rewriting_filters
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.config import CompiledConnectionManager, CompiledSnapshot
from meshd.proxy.downstream.context import DownstreamContext
from meshd.proxy.http.request import ProxyExchange
from meshd.request.exchange import NamedFilter, Reply

if TYPE_CHECKING:
    from meshd.policy.review import AccessFilter

POLL_INTERVAL: Final = 1.0
"""Seconds between two looks at a request that still waits in its filters."""
_CANCEL: Final = 8
"""The error code of HTTP/2 (RFC 9113 section 7), whose modules this one must not load."""


class _Passed(NamedTuple):
    """The filters that have last accepted a request."""

    filters: tuple[AccessFilter, ...]


class _Change(NamedTuple):
    before: _Passed
    after: _Passed
    filters: list[AccessFilter]
    """Those that must decide again."""


class StreamReview:
    """One review. ``changed_lists``: the files, URLs and secrets whose content has changed since the last one."""

    def __init__(self, context: DownstreamContext, changed_lists: Collection[str]) -> None:
        self._context = context
        self._changed_lists = changed_lists
        # Most requests are alike, and a comparison of policies takes long.
        self._changes: dict[tuple[object, ...], _Change] = {}

    def is_needed(self, exchanges: Collection[ProxyExchange]) -> bool:
        """Whether a filter of one of these requests has changed."""
        kinds = {_kind_of(exchange): exchange for exchange in exchanges}
        for exchange in kinds.values():
            copy = _copy(exchange, self._context.config)
            if _refusal_of_route(copy) is not None or self._find_change(exchange, copy).filters:
                return True
        return False

    async def review(self, exchange: ProxyExchange) -> None:
        """End a request if it is denied now."""
        while is_in_filters(exchange):  # noqa: ASYNC110 - an event would cost every request time
            await trio.sleep(POLL_INTERVAL)
        if not exchange.is_running():
            return
        copy = _copy(exchange, self._context.config)
        change = self._find_change(exchange, copy)
        refusal = _refusal_of_route(copy)
        if refusal is None and change.filters:
            refusal = await _run_filters(exchange, copy, change)
        exchange.set_state(change.after)
        if refusal is not None:
            end_request(exchange, refusal)

    def _find_change(self, exchange: ProxyExchange, copy: ProxyExchange) -> _Change:
        key = (_kind_of(exchange), copy.manager, copy.entry)
        if key not in self._changes:
            before = exchange.get_state(_Passed) or _filters_of(exchange)
            after = _filters_of(copy)
            changed = [new for new in after.filters if new not in before.filters or new.reads(self._changed_lists)]
            self._changes[key] = _Change(before, after, changed)
        return self._changes[key]


async def _run_filters(exchange: ProxyExchange, copy: ProxyExchange, change: _Change) -> Reply | None:
    from meshd.policy.authz.aliases import copy_aliases
    from meshd.policy.review import find_refusal

    copy_aliases(exchange, copy)
    # The application has received the path of the old route.
    copy.route = exchange.route
    rewritten = exchange.request if has_rewriting_filters(exchange.manager.http) else None
    refusal = await find_refusal(copy, change.filters, change.before.filters, rewritten)
    if hasattr(copy.request, "claims"):
        exchange.request.claims = copy.request.claims
    return refusal


def _refusal_of_route(copy: ProxyExchange) -> Reply | None:
    """A caller that the policies of a service deny gets a route that refuses it. A user's response has no reason."""
    action = None if copy.route is None else copy.route.action
    if isinstance(action, DirectResponse) and action.status == 403 and action.reason:
        return Reply(403, detail="direct_response", reason=action.reason)
    return None


def is_in_filters(exchange: ProxyExchange) -> bool:
    """Whether a request may still lack the headers and claims that earlier filters give to its policies."""
    has_passed = exchange.checked_head is not None or exchange.cluster or exchange.status
    return exchange.is_running() and not has_passed


def end_request(exchange: ProxyExchange, refusal: Reply) -> None:
    """Send 403 if that is still possible, and otherwise reset the stream, so that it does not look complete."""
    if not exchange.is_running():
        return
    if not exchange.stream.response_started:
        exchange.abort(Denied(refusal.detail))
        return
    exchange.detail = refusal.detail
    exchange.reason = f"ended after a change of policies: {refusal.reason}"
    error = StreamReset(_CANCEL)
    exchange.abort(error)
    exchange.stream.abort(error)


def _kind_of(exchange: ProxyExchange) -> tuple[object, ...]:
    return exchange.manager, exchange.entry, exchange.connection.destination_port, id(exchange.get_state(_Passed))


def _filters_of(exchange: ProxyExchange) -> _Passed:
    of_route: tuple[NamedFilter, ...] = () if exchange.entry is None else exchange.entry.plan.filters
    plan = exchange.manager.plan
    if not of_route and plan is None:
        return _Passed(())
    # Many proxies have no filters and need not load their modules.
    from meshd.policy.review import access_filters

    return _Passed(tuple(access_filters(of_route if plan is None else plan.around(of_route))))


def _copy(exchange: ProxyExchange, config: CompiledSnapshot) -> ProxyExchange:
    """The request as its policies saw it, with the filter chain and the route of a configuration."""
    copy = ProxyExchange(
        exchange.connection, exchange.stream, exchange.runtime, config, _find_manager(exchange, config)
    )
    head = exchange.request.copy()
    copy.request = head
    if exchange.checked_head is not None:
        head.method, head.authority, head.target, lines = exchange.checked_head
        head.headers = Headers(b"".join(line + b"\r\n" for line in lines))
    if hasattr(exchange.request, "claims"):
        head.claims = exchange.request.claims
    copy.remote_host = exchange.remote_host
    copy.downstream_peer = exchange.downstream_peer
    copy.request_id = exchange.request_id
    copy.metadata = exchange.metadata
    if exchange.entry is not None:
        copy.find_route()
    return copy


def _find_manager(exchange: ProxyExchange, config: CompiledSnapshot) -> CompiledConnectionManager:
    """A request outlasts its filter chain. It then has the policies of the chain that now serves its port."""
    info = exchange.connection
    listener = config.listeners.get(info.listener)
    if listener is None:
        return exchange.manager
    same = listener.chains.get(info.chain)
    if same is not None and same.manager is not None:
        return same.manager
    for port in (info.destination_port, 0):
        for chain in listener.chains.values():
            if chain.manager is not None and chain.chain.match.destination_port == port:
                return chain.manager
    return exchange.manager
