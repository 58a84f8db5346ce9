"""The names for writing a filter. Public; ``meshd/exchange`` defines most of them."""

from meshd.callout import Answer, Question
from meshd.exchange import (
    TOO_LARGE,
    ConnectionFilter,
    ConnectionInfo,
    Denial,
    Exchange,
    Filter,
    HeadFilter,
    Next,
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
