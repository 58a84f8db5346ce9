"""HTTP filters that run only for some requests or responses. Pure."""

from __future__ import annotations

from typing import Final

from meshd.envoy.values import Json, extension

_SKIP: Final = extension("skip", "envoy.extensions.filters.common.matcher.action.v3.SkipFilter")


def header_input(name: str) -> Json:
    """A header of the request, as the input of a predicate."""
    return extension(name.removeprefix(":"), "envoy.type.matcher.v3.HttpRequestHeaderMatchInput", header_name=name)


def has_response_header(name: str, pattern: str) -> Json:
    """The predicate for responses with a header whose whole value matches."""
    header = extension(name, "envoy.type.matcher.v3.HttpResponseHeaderMatchInput", header_name=name)
    return {"single_predicate": {"input": header, "value_match": {"safe_regex": {"google_re2": {}, "regex": pattern}}}}


def skipped_if(predicate: Json, http_filter: Json) -> Json:
    """A filter that has no further effect as soon as the predicate is true."""
    matchers = [{"predicate": predicate, "on_match": {"action": _SKIP}}]
    settings = http_filter["typed_config"]
    if "xds_matcher" in settings:
        # The filter already has such predicates.
        matchers += settings["xds_matcher"]["matcher_list"]["matchers"]
        http_filter = settings["extension_config"]
    return extension(
        http_filter["name"],
        "envoy.extensions.common.matching.v3.ExtensionWithMatcher",
        extension_config=http_filter,
        xds_matcher={"matcher_list": {"matchers": matchers}},
    )
