"""Compiles a list of filters into one function.

Neighbouring ``HeadFilter``s share one loop; each ``Filter`` adds one ``await``. Requests pass the filters from first
to last, and responses from last to first. A response that a filter makes itself passes this filter and those before
it, like Envoy's local replies.

A chain with filters that wait runs in a cancel scope, because such a wait may have to be ended. Other chains need
none.
"""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import cast

import trio

from meshd.exchange import (
    Exchange,
    Filter,
    HeadFilter,
    Named,
    Next,
    Reply,
    Response,
    waits,
)
from meshd.proxy.http.replies import local_response
from meshd.proxy.http.request import ProxyExchange


def compile_chain(filters: Sequence[Named], last: Next) -> Next:
    """One function that runs ``filters`` in order around ``last``."""
    chain = last
    heads: list[Named] = []
    for each in reversed(filters):
        if waits(each.item):
            chain = _with_waiting_filter(each.name, cast("Filter", each.item), _with_head_filters(heads, chain))
            heads = []
        else:
            heads.insert(0, each)
    chain = _with_head_filters(heads, chain)
    return _with_cancel_scope(chain) if any(waits(each.item) for each in filters) else chain


def _with_head_filters(heads: Sequence[Named], after: Next) -> Next:
    """Run neighbouring head filters before the rest of the chain."""
    rest = list(heads)
    while rest and getattr(rest[-1].item, "decides_only", False):
        # These filters do not change responses, so this function need not wait for the response.
        after = _with_request_check(rest.pop(), after)
    if not rest:
        return after
    filters = tuple((each.name, cast("HeadFilter", each.item)) for each in rest)
    if len(filters) == 1:
        return _with_head_filter(*filters[0], after)
    backwards = tuple(item for _, item in reversed(filters))

    async def decide(exchange: Exchange) -> Response:
        for at, (name, item) in enumerate(filters):
            reply = item.request(exchange)
            if reply is not None:
                response = _local_response(exchange, name, reply)
                for _, passed in reversed(filters[: at + 1]):
                    passed.response(exchange, response.head)
                return response
        response = await after(exchange)
        for item in backwards:
            item.response(exchange, response.head)
        return response

    return decide


def _local_response(exchange: Exchange, name: str, reply: Reply) -> Response:
    """The response of a filter. It has the headers that the route adds to all its responses, as in Envoy."""
    exchange.answered_by = name
    response = local_response(exchange, reply)
    if isinstance(exchange, ProxyExchange) and exchange.entry is not None:
        exchange.entry.edit_refusal(exchange, response.head, exchange.config.rng)
    return response


def _with_head_filter(name: str, item: HeadFilter, after: Next) -> Next:
    on_request, on_response = item.request, item.response

    async def decide(exchange: Exchange) -> Response:
        reply = on_request(exchange)
        response = await after(exchange) if reply is None else _local_response(exchange, name, reply)
        on_response(exchange, response.head)
        return response

    return decide


def _with_request_check(each: Named, after: Next) -> Next:
    name, on_request = each.name, cast("HeadFilter", each.item).request

    def decide(exchange: Exchange) -> Awaitable[Response]:
        reply = on_request(exchange)
        return after(exchange) if reply is None else _refuse(exchange, name, reply)

    return decide


async def _refuse(exchange: Exchange, name: str, reply: Reply) -> Response:
    return _local_response(exchange, name, reply)


def _with_waiting_filter(name: str, item: Filter, after: Next) -> Next:
    async def wait(exchange: Exchange) -> Response:
        found = await item(exchange, after)
        return _local_response(exchange, name, found) if isinstance(found, Reply) else found

    return wait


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
