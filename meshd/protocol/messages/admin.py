"""The messages with which operators use some admin pages of a proxy through the control plane. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.protocol.messages.validators import require
from meshd.units import MIB

CONTROL_JOB = "meshd-control"

LOGGING: Final = "/logging"
METRICS: Final = "/stats/prometheus"
PAGES: Final = (LOGGING, "/stats", METRICS, "/clusters", "/server_info", "/secrets")
"""None of them changes the traffic or shows a secret. The control plane and the proxy both check this list."""
MAX_QUERY_LENGTH: Final = 200
"""The query is sent in a header."""
MAX_PACKED_PAGE_SIZE: Final = 45_000
"""Bytes after compression. With Base64, they fit into one message."""
RELAY: Final = "relay"
"""In ``METRICS_HEADER`` instead of an address: Prometheus must read the metrics through the control plane."""
SCRAPE_QUERY: Final = "scrape"
"""Asks such a proxy for its metrics. They are packed with gzip, which Prometheus reads, and may be larger."""
MAX_PACKED_SCRAPE_SIZE: Final = 2 * MIB
MAX_SCRAPE_MESSAGE_SIZE: Final = 3 * MIB
"""With Base64."""
GZIP_WBITS: Final = 31
"""Selects the gzip format in ``zlib``."""

_is_page = require(PAGES.__contains__, lambda _: f"expected one of {', '.join(PAGES)}")
_is_query = require(
    lambda text: len(text) <= MAX_QUERY_LENGTH and text.isascii() and text.isprintable(),
    lambda _: f"expected at most {MAX_QUERY_LENGTH} printable ASCII characters",
)


@attrs.frozen
class PageRequest:
    """An operator's request."""

    proxy: str
    page: str = attrs.field(validator=_is_page)
    query: str = attrs.field(default="", validator=_is_query)


@attrs.frozen
class PageQuery:
    """The request in the form for the proxy."""

    number: int
    page: str = attrs.field(validator=_is_page)
    query: str = ""


@attrs.frozen
class PageResult:
    """The response of the proxy to the query with this number."""

    number: int
    packed: str = ""
    """The page, with zlib and Base64."""
    problem: str = ""


@attrs.frozen
class PageResponse:
    """The response to the operator, with the full name of the proxy."""

    proxy: str
    packed: str
