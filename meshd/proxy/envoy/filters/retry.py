"""Retries of safe requests whose connection was reset, also for routes without a retry policy. Pure.

A server may close an idle connection at the moment in which a proxy uses it again. meshd then uses another connection
if the request is safe to repeat (``proxy/http/retries.py``), with any retry policy of the route. Envoy would respond
with 503, but a header, which it does not forward, can enable the retry.
"""

from __future__ import annotations

from typing import Final

from meshd.proxy.envoy.values import Json, extension, typed

HARMLESS: Final = "GET|HEAD|OPTIONS|TRACE|PUT|DELETE"
"""Methods that are safe to repeat (RFC 9110 section 9.2.2)."""
_HEADER: Final = {"append": {"header": {"key": "x-envoy-retry-on", "value": "reset"}, "append_action": "ADD_IF_ABSENT"}}
_METHOD: Final = {
    "name": "method",
    "typed_config": typed("envoy.type.matcher.v3.HttpRequestHeaderMatchInput", header_name=":method"),
}
_SKIP: Final = {
    "name": "skip",
    "typed_config": typed("envoy.extensions.filters.common.matcher.action.v3.SkipFilter"),
}
_OTHERS: Final = {
    "not_matcher": {
        "single_predicate": {"input": _METHOD, "value_match": {"safe_regex": {"google_re2": {}, "regex": HARMLESS}}}
    }
}


def retry_after_reset() -> Json:
    """The HTTP filter. It must be directly before the router."""
    edit = extension(
        "again",
        "envoy.extensions.filters.http.header_mutation.v3.HeaderMutation",
        mutations={"request_mutations": [_HEADER]},
    )
    return extension(
        "again",
        "envoy.extensions.common.matching.v3.ExtensionWithMatcher",
        extension_config=edit,
        xds_matcher={"matcher_list": {"matchers": [{"predicate": _OTHERS, "on_match": {"action": _SKIP}}]}},
    )
