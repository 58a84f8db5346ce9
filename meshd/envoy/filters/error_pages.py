"""Changes of Envoy's own error responses: ``errorPage`` of header policies, and 401 for denials. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from meshd.envoy.filters.headers import log_conditions
from meshd.envoy.filters.lists import denial_mapper
from meshd.envoy.filters.localhost import refusal_mapper
from meshd.envoy.filters.predicates import has_metadata, has_response_header, header_input, skipped_if
from meshd.envoy.filters.rbac import challenge_mappers
from meshd.envoy.filters.reasons import REASON
from meshd.envoy.formats import escape_format
from meshd.envoy.values import Json, extension, header_option, non_empty, status_filter
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.filters import Authorization, ErrorPage, FilterSpec, HeaderPolicies, HeaderRule

_NAME: Final = "meshd.error_pages"
_ERROR_HEADERS: Final = (
    REASON,
    "access-control-allow-credentials",
    "access-control-allow-origin",
    "access-control-expose-headers",
    "retry-after",
    "www-authenticate",
    "x-envoy-ratelimited",
    "x-envoy-overloaded",
    "x-quota-limit",
    "x-quota-remaining",
    "x-quota-reset",
    "x-ratelimit-limit",
    "x-ratelimit-remaining",
    "x-ratelimit-reset",
)
_BODY_HEADERS: Final = frozenset(("content-type", "content-length", "content-encoding", "etag"))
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
    # Open connections keep these settings, so they must already have the mapper for a list or a local site that is added later.
    denials = [] if is_outbound else [denial_mapper(), refusal_mapper()]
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


def page_mark_filters(filters: Sequence[FilterSpec]) -> list[Json]:
    """The HTTP filter that marks the errors of other proxies for ``page_filters``. They have ``x-meshd-reason``.

    It is near the router, because a HeaderPolicy may remove that header.
    """
    statuses = sorted({status for page in _remote_pages(filters) for status in page.statuses})
    if not statuses:
        return []
    conditions = [
        has_response_header(":status", "|".join(map(str, statuses))),
        has_response_header(REASON, ".+"),
        has_response_header("content-type", "text/plain.*"),
    ]
    mark = _save_headers(f"{_NAME}.mark", [":status"])
    return [skipped_if({"or_matcher": {"predicate": [{"not_matcher": each} for each in conditions]}}, mark)]


def page_filters(filters: Sequence[FilterSpec]) -> list[Json]:
    """The HTTP filters that replace a marked response by its page.

    Envoy creates a new response for that, and no further filter gets it. So these filters come before the policies, and
    copy the headers whose names are known.
    """
    pages = _remote_pages(filters)
    if not pages:
        return []
    names = _kept_headers(filters)
    copies = [header_option(name, f"%DYNAMIC_METADATA({_NAME}:{name})%") for name in names]
    headers = [header_option("content-type", _HTML), *copies]
    matchers = []
    for page in reversed(pages):
        kind = "envoy.extensions.http.custom_response.local_response_policy.v3.LocalResponsePolicy"
        action = extension("page", kind, body={"inline_string": page.html}, response_headers_to_add=headers)
        statuses = {"string_match": {"safe_regex": {"regex": "|".join(map(str, page.statuses))}}}
        matchers.append({"predicate": has_metadata(_NAME, ":status", statuses), "on_match": {"action": action}})
    kind = "envoy.extensions.filters.http.custom_response.v3.CustomResponse"
    replacement = extension(_NAME, kind, custom_response_matcher={"matcher_list": {"matchers": matchers}})
    is_no_error = {"not_matcher": has_response_header(":status", "[45]..")}
    saving = skipped_if(is_no_error, _save_headers(f"{_NAME}.headers", names))
    # The mark cannot test this, because a policy's own reply reaches it without its request.
    browser = {"single_predicate": {"input": header_input("accept"), "value_match": {"contains": "text/html"}}}
    return [skipped_if({"not_matcher": browser}, each) for each in (replacement, saving)]


def _remote_pages(filters: Sequence[FilterSpec]) -> list[ErrorPage]:
    return [page for rule, page in _pages(filters) if not rule.matches]


def _kept_headers(filters: Sequence[FilterSpec]) -> list[str]:
    """Those of proxies' own errors, and those that the HeaderPolicies of this proxy write."""
    names = set(_ERROR_HEADERS)
    for spec in filters:
        for rule in spec.rules if isinstance(spec, HeaderPolicies) else ():
            names.update(name.lower() for name, _ in (*rule.response.set, *rule.response.add))
    return sorted(names - _BODY_HEADERS)


def _save_headers(name: str, headers: Iterable[str]) -> Json:
    rules = [{"header": each, "on_header_present": {"metadata_namespace": _NAME, "key": each}} for each in headers]
    return extension(name, "envoy.extensions.filters.http.header_to_metadata.v3.Config", response_rules=rules)


def _pages(filters: Sequence[FilterSpec]) -> Iterator[tuple[HeaderRule, ErrorPage]]:
    for spec in filters:
        if isinstance(spec, HeaderPolicies):
            yield from ((rule, rule.error_page) for rule in spec.rules if rule.error_page is not None)
