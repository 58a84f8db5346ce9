"""The names for writing a filter. Public; ``meshd/request/exchange.py`` defines most of them."""

from meshd.policy.context import FilterContext
from meshd.request.exchange import (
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
    Subrequest,
    SubrequestResult,
)

# The names of earlier releases.
Question = Subrequest
Answer = SubrequestResult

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
    "Subrequest",
    "SubrequestResult",
]
