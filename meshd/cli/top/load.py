"""The orders of ``meshd top``. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from meshd.protocol.messages.operator import GraphEdge, Load

SortKey = Callable[[Load | GraphEdge], tuple[float, ...]]
ORDERS: Final[Mapping[str, SortKey]] = {
    "rate": lambda each: (each.rate,),
    "errors": lambda each: (each.rate * each.errors, each.rate),
    "time": lambda each: (each.own_ms if isinstance(each, Load) else each.p99_ms, each.rate),
}
"""The sort keys: most requests, most failures, or highest latency."""
