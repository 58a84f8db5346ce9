"""Envoy's filters that compress responses, for rules of header policies with ``compression``. Pure.

Envoy needs one filter for each algorithm. It compares content types with complete values, so ``text/*`` becomes a list.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.envoy.values import Json, extension
from meshd.errors import ConfigError
from meshd.policy.compression.rules import DEFAULT_CONTENT_TYPES
from meshd.protocol.snapshot.filters import Compression, HeaderRule

FILTER: Final = "envoy.filters.http.compressor"
_COMPRESSOR: Final = "envoy.extensions.filters.http.compressor.v3.Compressor"
_LIBRARY: Final = "envoy.extensions.compression"
_TEXT_TYPES: Final = (
    *("text/html", "text/css", "text/plain", "text/javascript", "text/csv", "text/xml", "text/markdown"),
    *("text/calendar", "text/event-stream"),
)
_STRUCTURED_TYPES: Final = (
    *("application/atom+xml", "application/geo+json", "application/hal+json", "application/ld+json"),
    *("application/manifest+json", "application/problem+json", "application/rss+xml", "application/vnd.api+json"),
    *("application/xhtml+xml", "image/svg+xml"),
)


def compressors(rules: Iterable[HeaderRule]) -> list[Json]:
    """The filters for the last rule with ``compression``, because this rule applies.

    Raises:
        ConfigError: Envoy cannot compare with a content type.
    """
    chosen = [(rule, rule.compression) for rule in rules if rule.compression is not None]
    if not chosen:
        return []
    rule, settings = chosen[-1]
    types = list(_content_types(settings, rule))
    names = settings.algorithms or ("zstd", "gzip")
    return [_compressor(name, settings, types, first=name == names[0]) for name in names]


def _content_types(settings: Compression, rule: HeaderRule) -> Iterator[str]:
    for each in settings.content_types or (*DEFAULT_CONTENT_TYPES, *_STRUCTURED_TYPES):
        if each == "text/*":
            yield from _TEXT_TYPES
        elif each.endswith("/*"):
            raise ConfigError(
                f"Envoy cannot compress all types of {each}: write complete names into contentTypes of rule "
                f"{rule.rule}, or start this proxy without --envoy",
                origin=rule.resource,
            )
        else:
            yield each


def _compressor(algorithm: str, settings: Compression, types: list[str], *, first: bool) -> Json:
    # New versions of Envoy recommend ``content_type_matcher``, which older versions do not know.
    common = {"min_content_length": settings.min_length, "content_type": types}
    return extension(
        f"{FILTER}.{algorithm}",
        _COMPRESSOR,
        response_direction_config={"common_config": common},
        compressor_library=extension(algorithm, f"{_LIBRARY}.{algorithm}.compressor.v3.{algorithm.capitalize()}"),
        choose_first=first,
    )
