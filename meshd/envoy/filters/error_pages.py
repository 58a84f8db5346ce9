"""Changes of Envoy's own error responses: ``errorPage`` of header policies, and 401 for denials. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from meshd.envoy.filters.headers import log_conditions
from meshd.envoy.filters.lists import denial_mapper
from meshd.envoy.filters.predicates import has_response_header, header_input, skipped_if
from meshd.envoy.filters.rbac import challenge_mappers
from meshd.envoy.formats import escape_format
from meshd.envoy.values import Json, extension, header_option, non_empty, status_filter
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.filters import Authorization, ErrorPage, FilterSpec, HeaderPolicies, HeaderRule

_HTML: Final = "text/html; charset=utf-8"
_WITHOUT_OWN_PAGE: Final = {
    "extension_filter": extension(
        "envoy.access_loggers.extension_filters.cel",
        "envoy.extensions.access_loggers.filters.cel.v3.ExpressionFilter",
        expression="!('content-type' in response.headers) || response.headers['content-type'].startsWith('text/plain')",
    )
}
"""A fixed response with another content type keeps its body."""


def local_reply_config(filters: Sequence[FilterSpec], report: ReportDifference, *, is_outbound: bool = False) -> Json:
    """The ``local_reply_config`` of an HTTP connection manager; {} without such changes."""
    pages = []
    for rule, page in _pages(filters):
        pages.append(_mapper(page, log_conditions(rule)))
        if rule.matches:
            problem = f"Envoy does not show the errorPage of spec.rules[{rule.rule}] for the errors of sidecars"
            report(Difference(problem, "remove its match", rule.resource))
    challenges = (mapper for each in filters if isinstance(each, Authorization) for mapper in challenge_mappers(each))
    # Open connections keep these settings, so they must already have the mapper for a list that is added later.
    denials = [] if is_outbound else [denial_mapper()]
    # Envoy uses the first mapper that matches, and the last rule applies.
    return non_empty(mappers=[*challenges, *reversed(pages), *denials])


def _mapper(page: ErrorPage, conditions: Sequence[Json]) -> Json:
    statuses = [status_filter(status) for status in page.statuses]
    browser: Json = {"header_filter": {"header": {"name": "accept", "string_match": {"contains": "text/html"}}}}
    if too_large := [status_filter(status) for status in page.statuses if status in (414, 431)]:
        # Envoy keeps no headers of a request that is too large. Such requests mostly come from browsers.
        hidden = {"header_filter": {"header": {"name": "accept", "present_match": False}}}
        cases = [{"and_filter": {"filters": [hidden, each]}} for each in too_large]
        browser = {"or_filter": {"filters": [browser, *cases]}}
    status = statuses[0] if len(statuses) == 1 else {"or_filter": {"filters": statuses}}
    return {
        "filter": {"and_filter": {"filters": [browser, status, _WITHOUT_OWN_PAGE, *conditions]}},
        "body_format_override": {
            "text_format_source": {"inline_string": escape_format(page.html)},
            "content_type": _HTML,
        },
    }


def remote_error_filters(filters: Sequence[FilterSpec]) -> list[Json]:
    """The HTTP filter that shows the pages for the errors of other proxies, which have ``x-meshd-reason``."""
    matchers: list[Json] = []
    for rule, page in _pages(filters):
        if rule.matches:
            continue
        conditions = [
            has_response_header(":status", "|".join(map(str, page.statuses))),
            has_response_header("x-meshd-reason", ".+"),
            has_response_header("content-type", "text/plain.*"),
        ]
        kind = "envoy.extensions.http.custom_response.local_response_policy.v3.LocalResponsePolicy"
        content_type = header_option("content-type", _HTML)
        action = extension("page", kind, body={"inline_string": page.html}, response_headers_to_add=[content_type])
        matchers.insert(0, {"predicate": {"and_matcher": {"predicate": conditions}}, "on_match": {"action": action}})
    if not matchers:
        return []
    kind = "envoy.extensions.filters.http.custom_response.v3.CustomResponse"
    pages = extension("meshd.error_pages", kind, custom_response_matcher={"matcher_list": {"matchers": matchers}})
    browser = {"single_predicate": {"input": header_input("accept"), "value_match": {"contains": "text/html"}}}
    return [skipped_if({"not_matcher": browser}, pages)]


def _pages(filters: Sequence[FilterSpec]) -> Iterator[tuple[HeaderRule, ErrorPage]]:
    for spec in filters:
        if isinstance(spec, HeaderPolicies):
            yield from ((rule, rule.error_page) for rule in spec.rules if rule.error_page is not None)
