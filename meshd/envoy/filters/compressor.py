"""Envoy's filters that compress responses, for rules of header policies with ``compression``. Pure.

Envoy needs one filter for each algorithm. Its zstd holds data back until the response ends, which would stop every
stream. So Envoy prefers any other algorithm, and uses zstd only for responses with a length.

Envoy can only weaken or remove a strong ETag, and a weak one never satisfies ``If-Match``. So it compresses a response
with a strong tag only if the browser itself loads it for a page, and no program can send the tag back.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from meshd.envoy.filters.predicates import has_response_header, header_input, skipped_if
from meshd.envoy.values import Json, extension, regex_matcher
from meshd.policy.compression.rules import DEFAULT_CONTENT_TYPES, DIGESTS, TEXT_SUFFIXES
from meshd.protocol.snapshot.differences import WITHOUT_ENVOY, Difference, ReportDifference
from meshd.protocol.snapshot.filters import Compression, HeaderRule
from meshd.text import exclusion_regex

FILTER: Final = "envoy.filters.http.compressor"
_COMPRESSOR: Final = "envoy.extensions.filters.http.compressor.v3.Compressor"
_LIBRARY: Final = "envoy.extensions.compression"
_NOT_GRPC: Final = "([^g]|g[^r]|gr[^p]|grp[^c]).*"
_IS_STREAM: Final = {"not_matcher": has_response_header("content-length", ".+")}
_FOR_PAGE: Final = {"safe_regex": {"google_re2": {}, "regex": exclusion_regex({"", "empty"})}}
"""A script's own requests have the destination ``empty`` (Fetch Metadata Request Headers, section 2.1)."""
_IS_FOR_PAGE: Final = {"single_predicate": {"input": header_input("sec-fetch-dest"), "value_match": _FOR_PAGE}}
_NEEDS_TAG: Final = {
    "and_matcher": {"predicate": [{"not_matcher": _IS_FOR_PAGE}, has_response_header("etag", r'"\C*')]}
}
_PARTIAL_CONTENT: Final = 206
"""A compressed part would not fit the other parts of a download."""


def compressors(rules: Iterable[HeaderRule]) -> list[Json]:
    """The filters for the last rule with ``compression``, because this rule applies."""
    chosen = [rule.compression for rule in rules if rule.compression is not None]
    if not chosen:
        return []
    names = sorted(chosen[-1].algorithms or ("zstd", "gzip"), key=lambda name: name == "zstd")
    has_digest = [has_response_header(name.decode(), ".*") for name in DIGESTS]
    must_stay = {"or_matcher": {"predicate": [*has_digest, _NEEDS_TAG]}}
    filters = []
    for name in names:
        compressor = skipped_if(must_stay, _compressor(name, chosen[-1], first=name == names[0]))
        filters.append(skipped_if(_IS_STREAM, compressor) if name == "zstd" else compressor)
    return filters


def report_compression(rule: HeaderRule, report: ReportDifference) -> None:
    """Report what Envoy does not compress for a rule."""
    if rule.compression is None:
        return
    problem = (
        f"Envoy cannot compress a response and keep its strong ETag for If-Match, so spec.rules[{rule.rule}] compresses "
        "such a response only when a browser loads it for a page"
    )
    report(Difference(problem, f"let the application send weak tags, or {WITHOUT_ENVOY}", rule.resource))
    algorithms = rule.compression.algorithms
    if algorithms[:1] == ("zstd",):
        effect = "prefers the other algorithms" if algorithms[1:] else "compresses no response without content-length"
        problem = f"Envoy's zstd holds back streamed data, so Envoy {effect} in spec.rules[{rule.rule}]"
        report(Difference(problem, "put gzip or br first", rule.resource))


def _content_types(settings: Compression) -> Iterator[Json]:
    """The rules of ``compile_content_types``. gRPC has its own compression."""
    for name in settings.content_types or DEFAULT_CONTENT_TYPES:
        if name == "application/*":
            yield regex_matcher(f"application/{_NOT_GRPC}", ignore_case=True)
        elif name.endswith("/*"):
            yield {"prefix": name.removesuffix("*"), "ignore_case": True}
        else:
            yield {"exact": name, "ignore_case": True}
    if not settings.content_types:
        suffixes = "|".join(re.escape(suffix.decode()) for suffix in TEXT_SUFFIXES)
        yield regex_matcher(f"(application/{_NOT_GRPC}|(image|model|message)/.*)({suffixes})", ignore_case=True)


def _compressor(algorithm: str, settings: Compression, *, first: bool) -> Json:
    common = {"min_content_length": settings.min_length, "content_type_matcher": list(_content_types(settings))}
    return extension(
        f"{FILTER}.{algorithm}",
        _COMPRESSOR,
        response_direction_config={
            "common_config": common,
            "uncompressible_response_codes": [_PARTIAL_CONTENT],
            # Otherwise Envoy removes a strong tag, and clients can no longer validate their copy.
            "weaken_etag_on_compress": True,
        },
        compressor_library=extension(algorithm, f"{_LIBRARY}.{algorithm}.compressor.v3.{algorithm.capitalize()}"),
        choose_first=first,
    )
