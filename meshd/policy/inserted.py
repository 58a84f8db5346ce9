"""Runs the variant of an inserted filter that belongs to the route of a request.

Each variant is a list of filters. The chain gets one step for each index of these lists, so that a request has no
work for the variants of other routes. The first step chooses the variant for the whole request.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from meshd.net.http.headers import ResponseHead
from meshd.protocol.snapshot.matches import Recorder
from meshd.request.exchange import Exchange, NamedFilter, Next, Reply, Response, is_async_filter


class _ChosenVariants(dict["_Choice", str]):
    """The key of the variant that a request uses for each filter."""


class _Choice:
    """Chooses the variant. A later change of the route does not change it."""

    def __init__(self, name: str) -> None:
        self._name = name

    def key(self, exchange: Exchange) -> str:
        chosen = exchange.get_state(_ChosenVariants)
        if chosen is None:
            exchange.set_state(chosen := _ChosenVariants())
        key = chosen.get(self)
        if key is None:
            if exchange.reroute:
                # An earlier filter has changed the request, and the settings of the new route apply.
                exchange.update_route()
            variants = () if exchange.route is None else exchange.route.variants
            key = chosen[self] = next((key for name, key in variants if name == self._name), "")
        return key


class _Step:
    """The filters with the same index, by the key of their variant."""

    def __init__(self, choice: _Choice, items: Mapping[str, Any]) -> None:
        self._choice = choice
        self._items = items

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        item = self._items.get(self._choice.key(exchange))
        reply: Reply | None = None
        if hasattr(item, "explain"):
            reply = item.explain(exchange, record)  # type: ignore[union-attr]
        elif item is not None and not is_async_filter(item):
            reply = item.request(exchange)
        return reply


class _HeadStep(_Step):
    def request(self, exchange: Exchange) -> Reply | None:
        item = self._items.get(self._choice.key(exchange))
        return None if item is None else item.request(exchange)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        item = self._items.get(self._choice.key(exchange))
        if item is not None:
            item.response(exchange, response)


class _AsyncStep(_Step):
    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        item = self._items.get(self._choice.key(exchange))
        response: Response | Reply = await (next(exchange) if item is None else item(exchange, next))
        return response


def route_variant_steps(name: str, variants: Mapping[str, Sequence[NamedFilter]]) -> Iterator[NamedFilter]:
    """The steps for the filter with Envoy's name ``name``. The variant "" is for routes without settings."""
    choice = _Choice(name)
    for index in range(max(map(len, variants.values()))):
        steps: dict[tuple[str, bool], dict[str, NamedFilter]] = {}
        for key, filters in variants.items():
            if index < len(filters):
                steps.setdefault((filters[index].name, is_async_filter(filters[index].item)), {})[key] = filters[index]
        for (step, is_async), step_variants in steps.items():
            kind = _AsyncStep if is_async else _HeadStep
            for_replies = {key: each.for_replies for key, each in step_variants.items() if each.for_replies is not None}
            item = kind(choice, {key: each.item for key, each in step_variants.items()})
            only_responses = all(each.for_replies is each.item for each in step_variants.values())
            yield NamedFilter(
                step, item, for_replies=item if only_responses else kind(choice, for_replies) if for_replies else None
            )
