"""The table of Mixer adapters, with the adapters denier, listchecker and memquota. Pure.

A new adapter needs a function that creates it from an action, and a line in ``ADAPTERS``.

Source: ``mixer/adapter`` of Istio 1.4.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Final

from meshd.caches import put_newest
from meshd.errors import ConfigError
from meshd.features.mixer.filters.abc import (
    Adapter,
    AdapterContext,
    AsyncHandler,
    Handler,
    Instance,
    Refusal,
    limit_for,
    list_refusal,
    quota_exhausted,
)
from meshd.features.mixer.language.values import to_text
from meshd.policy.cidr import compile_blocks
from meshd.protocol.snapshot.mixer_rules import MixerAction, MixerLimit
from meshd.protocol.snapshot.regex import search

TICK = 0.1
"""Seconds. A used amount of a quota returns after a multiple of this time."""
MAX_COMBINATIONS: Final = 10_000
"""The maximum number of combinations of dimensions in one quota, because clients can choose the dimensions. Beyond it,
the combination with the oldest use is forgotten."""


def _denier(action: MixerAction, _context: AdapterContext) -> Handler:
    refusal = Refusal(action.code, action.message)
    return lambda _: refusal if refusal.code else None


def _listchecker(action: MixerAction, _context: AdapterContext) -> Handler:
    listed = _list_predicate(action)

    def check(instance: Instance) -> Refusal | None:
        text = to_text(instance.values["value"])
        return list_refusal(action, text, listed=listed(text))

    return check


def _list_predicate(action: MixerAction) -> Callable[[str], bool]:
    entries = action.entries
    match action.entry_type:
        case "IP_ADDRESSES":
            return compile_blocks(entries)
        case "REGEX":
            searches = [search(entry) for entry in entries]
            return lambda text: any(each(text.encode("utf-8", "surrogateescape")) for each in searches)
        case "CASE_INSENSITIVE_STRINGS":
            lower = frozenset(entry.lower() for entry in entries)
            return lambda text: text.lower() in lower
    known = frozenset(entries)
    return lambda text: text in known


class QuotaWindows:
    """The used amounts of one quota by dimensions. They continue to exist when the configuration changes."""

    def __init__(self) -> None:
        # The most recently used dimensions are last.
        self._taken: dict[str, dict[float, int]] = {}

    def take(self, key: str, limit: MixerLimit, amount: int, now: float) -> bool:
        """Use an amount, if enough is left."""
        taken = self._taken.pop(key, {})
        tick = now // TICK
        taken = {expiry: each for expiry, each in taken.items() if expiry > tick}
        fits = sum(taken.values()) + amount <= limit.amount
        if fits:
            expiry = tick + math.ceil(limit.seconds) / TICK if limit.seconds else math.inf
            taken[expiry] = taken.get(expiry, 0) + amount
        put_newest(self._taken, key, taken, MAX_COMBINATIONS)
        return fits


def _memquota(action: MixerAction, adapter_context: AdapterContext) -> Handler:
    windows = adapter_context.context.kept.find(
        ("memquota", adapter_context.rule, action.handler, action.instance), QuotaWindows
    )

    def handle(instance: Instance) -> Refusal | None:
        values = {name: to_text(value) for name, value in instance.values.items()}
        limit = limit_for(action, values)
        key = "\n".join(f"{name}={value}" for name, value in values.items())
        if windows.take(key, limit, instance.amount, instance.now):
            return None
        return quota_exhausted(action)

    return handle


def _provided_list(action: MixerAction, adapter_context: AdapterContext) -> AsyncHandler:
    from meshd.features.mixer.filters.listchecker import make_provided_list

    return make_provided_list(action, adapter_context)


def _redisquota(action: MixerAction, adapter_context: AdapterContext) -> AsyncHandler:
    from meshd.features.mixer.filters.redisquota import make_redis_quota

    return make_redis_quota(action, adapter_context)


def _program(action: MixerAction, adapter_context: AdapterContext) -> AsyncHandler:
    from meshd.features.mixer.filters.grpc import make_check

    return make_check(action, adapter_context)


def _counting_program(action: MixerAction, adapter_context: AdapterContext) -> AsyncHandler:
    from meshd.features.mixer.filters.grpc import make_quota

    return make_quota(action, adapter_context)


ADAPTERS: Final[Mapping[str, Adapter]] = {
    "denier": Adapter(_denier),
    "listchecker": Adapter(_listchecker),
    "listchecker by URL": Adapter(_provided_list, waits=True),
    "memquota": Adapter(_memquota, counts=True),
    "redisquota": Adapter(_redisquota, counts=True, waits=True),
    "program": Adapter(_program, waits=True),
    "counting program": Adapter(_counting_program, counts=True, waits=True),
}
"""The adapters by the name in ``MixerAction.adapter``. Few rules use Redis, external programs or URLs."""


def action_error(action: MixerAction) -> str:
    """The reason why a listchecker or a redisquota is invalid; "" if it is valid."""
    try:
        if action.adapter == "redisquota":
            from meshd.net.clients.resp import read_server

            read_server(action.redis)
        else:
            _list_predicate(action)
    except ConfigError as error:
        return error.message
    return ""
