"""Reads the data that filters store for later filters (Envoy's dynamic metadata). Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from meshd.protocol.snapshot.matching import compile_string
from meshd.protocol.snapshot.metadata import MetadataMatch
from meshd.request.exchange import Exchange

TOKENS_NAME: Final = "envoy.filters.http.jwt_authn"
CLAIMS_KEY: Final = "payload"
"""Istio stores the claims of a verified token below this name and key. meshd has them in the request."""


def metadata_value(exchange: Exchange, path: Iterable[str]) -> Any:
    """The value at a path that begins with the name of a filter; None if there is none."""
    value: Any = exchange.metadata
    if (claims := getattr(exchange.request, "claims", None)) is not None:
        value = {**value, TOKENS_NAME: {**value.get(TOKENS_NAME, {}), CLAIMS_KEY: claims}}
    for key in path:
        value = value.get(key) if isinstance(value, Mapping) else None
    return value


def compile_metadata_match(match: MetadataMatch) -> Callable[[Exchange], bool]:
    """A predicate for requests.

    Raises:
        ConfigError: a regular expression is not valid RE2.
    """
    holds = None if match.text is None else compile_string(match.text)

    def matches(value: Any) -> bool:
        if holds is not None:
            return isinstance(value, str) and bool(holds(value.encode("utf-8", "surrogateescape")))
        if match.flag is not None:
            return value is match.flag
        # Envoy's `present_match` is false for an object.
        return value is not None and not isinstance(value, Mapping)

    def test(exchange: Exchange) -> bool:
        value = metadata_value(exchange, match.path)
        matched = isinstance(value, list | tuple) and any(map(matches, value)) if match.in_list else matches(value)
        return matched != match.invert

    return test
