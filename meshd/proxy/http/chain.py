"""Compiles a list of filters into one function.

Neighbouring ``HeadFilter``s share one loop; each ``Filter`` adds one ``await``. Requests pass the filters from first
to last, and responses from last to first. A response that a filter makes itself passes this filter and those before
it. First it passes ``NamedFilter.for_replies`` of the later filters, because Envoy's local replies pass all filters.

A chain with filters that wait runs in a cancel scope, because such a wait may have to be ended. Other chains need
none. A filter with a method ``may_wait(exchange)`` gets a scope only for the requests that need one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from functools import partial
from itertools import groupby
from typing import Any, cast

import attrs
import trio

from meshd.policy.authz.index import MAX_LINEAR_SCAN, find_candidates, next_candidate
from meshd.proxy.http.replies import local_response
from meshd.proxy.http.request import ProxyExchange
from meshd.request.exchange import (
    Exchange,
    Filter,
    HeadFilter,
    NamedFilter,
    Next,
    Reply,
    Response,
    is_async_filter,
)


def compile_chain(filters: Sequence[NamedFilter], last: Next, following: Sequence[NamedFilter] = ()) -> Next:
    """One function that runs ``filters`` in order around ``last``. ``following`` are the filters in ``last``."""
    chain = last
    for are_scoped, group in groupby(_reversed_filters(filters, following), _is_scoped):
        backwards = list(group)
        if are_scoped and len(backwards) > MAX_LINEAR_SCAN:
            chain = _with_indexed_filters(backwards[::-1], chain)
        else:
            chain = _with_filters(backwards, chain)
    waits = any(is_async_filter(each.item) and not hasattr(each.item, "may_wait") for each in filters)
    return _with_cancel_scope(chain) if waits else chain


def _is_scoped(named: NamedFilter) -> bool:
    return hasattr(named.item, "scope_keys")


def _with_filters(backwards: Sequence[NamedFilter], after: Next) -> Next:
    chain = after
    heads: list[NamedFilter] = []
    for each in backwards:
        if is_async_filter(each.item):
            chain = _with_waiting_filter(each, _with_head_filters(heads, chain))
            heads = []
        else:
            heads.insert(0, each)
    return _with_head_filters(heads, chain)


def _with_indexed_filters(filters: Sequence[NamedFilter], after: Next) -> Next:
    """Skip the filters of other sites. Each filter can rewrite the request, so the search is repeated after it."""
    candidates = find_candidates([cast("Any", each.item).scope_keys for each in filters])

    def enter(start: int, exchange: Exchange) -> Awaitable[Response]:
        position = next_candidate(candidates(exchange), start)
        return after(exchange) if position is None else steps[position](exchange)

    steps = [_with_filters((each,), partial(enter, position + 1)) for position, each in enumerate(filters)]
    return partial(enter, 0)


def _reversed_filters(filters: Sequence[NamedFilter], following: Sequence[NamedFilter]) -> list[NamedFilter]:
    """The filters from the last to the first, each with its ``later``."""
    result: list[NamedFilter] = []
    later: tuple[NamedFilter, ...] = ()
    for each in reversed((*filters, *following)):
        # A filter that only changes responses replaces one that has already passed the later filters.
        result.append(attrs.evolve(each, later=later) if later and each.for_replies is not each.item else each)
        if each.for_replies is not None:
            later = (NamedFilter(each.name, each.for_replies), *later)
    return result[len(following) :]


def _with_head_filters(heads: Sequence[NamedFilter], after: Next) -> Next:
    """Run neighbouring head filters before the rest of the chain."""
    pending = list(heads)
    while pending and getattr(pending[-1].item, "decides_only", False):
        # These filters do not change responses, so this function need not wait for the response.
        after = _with_request_check(pending.pop(), after)
    if not pending:
        return after
    filters = tuple((each, cast("HeadFilter", each.item)) for each in pending)
    if len(filters) == 1:
        return _with_head_filter(*filters[0], after)
    backwards = tuple(item for _, item in reversed(filters))

    async def decide(exchange: Exchange) -> Response:
        for index, (named, item) in enumerate(filters):
            reply = item.request(exchange)
            if reply is not None:
                response = await _refuse(exchange, named, reply)
                for _, passed in reversed(filters[: index + 1]):
                    passed.response(exchange, response.head)
                return response
        response = await after(exchange)
        for item in backwards:
            item.response(exchange, response.head)
        return response

    return decide


async def _refuse(exchange: Exchange, named: NamedFilter, reply: Reply) -> Response:
    """The response of a filter. It has the headers that the route adds to all its responses, as in Envoy."""
    exchange.answered_by = named.name
    response = local_response(exchange, reply)
    if isinstance(exchange, ProxyExchange) and exchange.entry is not None:
        exchange.entry.edit_refusal(exchange, response.head, exchange.runtime.rng)
    return await _pass_later_filters(exchange, named.later, response) if named.later else response


def _pass_later_filters(exchange: Exchange, later: Sequence[NamedFilter], response: Response) -> Awaitable[Response]:
    async def respond(_: Exchange) -> Response:
        return response

    return compile_chain(later, respond)(exchange)


def _with_head_filter(named: NamedFilter, item: HeadFilter, after: Next) -> Next:
    on_request = item.request
    on_response = item.response

    async def decide(exchange: Exchange) -> Response:
        reply = on_request(exchange)
        response = await (after(exchange) if reply is None else _refuse(exchange, named, reply))
        on_response(exchange, response.head)
        return response

    return decide


def _with_request_check(named: NamedFilter, after: Next) -> Next:
    on_request = cast("HeadFilter", named.item).request

    def decide(exchange: Exchange) -> Awaitable[Response]:
        reply = on_request(exchange)
        return after(exchange) if reply is None else _refuse(exchange, named, reply)

    return decide


def _with_waiting_filter(named: NamedFilter, after: Next) -> Next:
    item = cast("Filter", named.item)

    async def wait(exchange: Exchange) -> Response:
        response = await item(exchange, after)
        if not isinstance(response, Reply):
            return response
        refusal = await _refuse(exchange, named, response)
        replacement = None if response.edit is None else await response.edit(refusal)
        return refusal if replacement is None else await _refuse(exchange, named, replacement)

    may_wait = getattr(item, "may_wait", None)
    if may_wait is None:
        return wait
    scoped = _with_cancel_scope(wait)
    return lambda exchange: scoped(exchange) if may_wait(exchange) else wait(exchange)


def _with_cancel_scope(chain: Next) -> Next:
    async def scoped(exchange: Exchange) -> Response:
        assert isinstance(exchange, ProxyExchange)
        outer = exchange.scope
        with trio.CancelScope() as scope:
            exchange.scope = scope
            if exchange.failure is not None:
                scope.cancel()
            try:
                return await chain(exchange)
            finally:
                exchange.scope = outer
        assert exchange.failure is not None
        raise exchange.failure

    return scoped
