"""The response headers x-ratelimit-limit, x-ratelimit-remaining and x-ratelimit-reset. Pure.

Source: Envoy's ``source/extensions/filters/{http/local_ratelimit,common/local_ratelimit}`` with
``enable_x_ratelimit_headers: DRAFT_VERSION_03``. The values are the burst, the remaining number, and the seconds
until the next request is possible (0 if it is possible now).
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from meshd.exchange import Exchange
from meshd.net.http.headers import ResponseHead
from meshd.policy.limits.rules import CompiledLimit

ENVOY_NAME: Final = "envoy.filters.http.local_ratelimit"
"""The key in the exchange's metadata between request and response. The access log can show it, too."""


def record_lowest_remaining(exchange: Exchange, found: Iterable[tuple[CompiledLimit, float]]) -> None:
    """Remember the limit with the smallest remaining number, among those with these headers."""
    candidates = [(left, compiled) for compiled, left in found if compiled.limit.adds_headers]
    if candidates:
        left, compiled = min(candidates, key=lambda each: each[0])
        reset = math.ceil(round(compiled.counter.wait(left), 3))
        exchange.note({ENVOY_NAME: {"limit": compiled.limit.burst, "remaining": int(left), "reset": reset}})


def add_headers(exchange: Exchange, response: ResponseHead) -> None:
    """Add the headers to the response. They replace those of another proxy or the application."""
    values = getattr(exchange, "metadata", {}).get(ENVOY_NAME, {})
    for name in ("limit", "remaining", "reset"):
        if name in values:
            response.headers.set(b"x-ratelimit-%b" % name.encode(), b"%d" % values[name])
