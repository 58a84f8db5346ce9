"""The names for writing a filter. Public; ``meshd/exchange.py`` defines most of them."""

from meshd.exchange import (
    TOO_LARGE,
    Answer,
    ConnectionFilter,
    ConnectionInfo,
    Denial,
    Exchange,
    Filter,
    HeadFilter,
    Next,
    Question,
    Reply,
    Response,
)
from meshd.policy.context import FilterContext

__all__ = [
    "TOO_LARGE",
    "Answer",
    "ConnectionFilter",
    "ConnectionInfo",
    "Denial",
    "Exchange",
    "Filter",
    "FilterContext",
    "HeadFilter",
    "Next",
    "Question",
    "Reply",
    "Response",
]
