"""HTTP filters that run only for some requests or responses. Pure."""

from __future__ import annotations

from typing import Final

from meshd.envoy.filters import rbac
from meshd.envoy.values import Json, extension

WITH_MATCHER: Final = "envoy.extensions.common.matching.v3.ExtensionWithMatcher"
COMPOSITE: Final = extension("envoy.filters.http.composite", "envoy.extensions.filters.http.composite.v3.Composite")
_SKIP: Final = extension("skip", "envoy.extensions.filters.common.matcher.action.v3.SkipFilter")


def header_input(name: str) -> Json:
    """A header of the request, as the input of a predicate."""
    return extension(name.removeprefix(":"), "envoy.type.matcher.v3.HttpRequestHeaderMatchInput", header_name=name)


def has_response_header(name: str, pattern: str) -> Json:
    """The predicate for responses with a header whose whole value matches."""
    header = extension(name, "envoy.type.matcher.v3.HttpResponseHeaderMatchInput", header_name=name)
    return {"single_predicate": {"input": header, "value_match": {"safe_regex": {"google_re2": {}, "regex": pattern}}}}


def has_mark(name: str) -> Json:
    """The predicate for requests with the mark of ``rbac.mark_filter``."""
    return has_metadata(rbac.HTTP_FILTER, rbac.mark_key(name), {"present_match": True})


def has_metadata(namespace: str, key: str, value: Json) -> Json:
    """The predicate for requests whose dynamic metadata satisfies a ``ValueMatcher``."""
    kind = "envoy.extensions.matching.common_inputs.network.v3.DynamicMetadataInput"
    entry = extension("mark", kind, filter=namespace, path=[{"key": key}])
    matcher = extension("set", "envoy.extensions.matching.input_matchers.metadata.v3.Metadata", value=value)
    return {"single_predicate": {"input": entry, "custom_match": matcher}}


def execute_action(name: str, http_filter: Json) -> Json:
    """The action with which ``COMPOSITE`` runs a filter."""
    return extension(name, "envoy.extensions.filters.http.composite.v3.ExecuteFilterAction", typed_config=http_filter)


def created_if(predicate: Json, http_filter: Json) -> Json:
    """A filter that exists only for the requests for which the predicate is true. The others do not pay for it."""
    matchers = [{"predicate": predicate, "on_match": {"action": execute_action("run", http_filter)}}]
    return extension(
        http_filter["name"],
        WITH_MATCHER,
        extension_config=COMPOSITE,
        xds_matcher={"matcher_list": {"matchers": matchers}},
    )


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
        WITH_MATCHER,
        extension_config=http_filter,
        xds_matcher={"matcher_list": {"matchers": matchers}},
    )
