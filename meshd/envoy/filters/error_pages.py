"""Changes of Envoy's own error responses: ``errorPage`` of header policies, and 401 for denials. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from meshd.envoy.differences import Difference, ReportDifference
from meshd.envoy.filters.headers import log_conditions
from meshd.envoy.filters.lists import denial_mappers
from meshd.envoy.filters.rbac import challenge_mappers
from meshd.envoy.formats import escape_format
from meshd.envoy.values import Json, non_empty
from meshd.protocol.snapshot.filters import Authorization, ErrorPage, FilterSpec, HeaderPolicies


def local_reply_config(filters: Sequence[FilterSpec], report: ReportDifference) -> Json:
    """The ``local_reply_config`` of an HTTP connection manager; {} without such changes."""
    pages = [
        _mapper(rule.error_page, log_conditions(rule))
        for each in filters
        if isinstance(each, HeaderPolicies)
        for rule in each.rules
        if rule.error_page is not None
    ]
    if pages:
        report(
            Difference(
                "Envoy does not support errorPage of a HeaderPolicy for errors of other proxies, such as the sidecar of a service; and fixed responses with their own HTML"
            )
        )
    challenges = (mapper for each in filters if isinstance(each, Authorization) for mapper in challenge_mappers(each))
    # Envoy uses the first mapper that matches, and the last rule applies.
    return non_empty(mappers=[*challenges, *reversed(pages), *denial_mappers(filters)])


def _mapper(page: ErrorPage, conditions: Sequence[Json]) -> Json:
    statuses = [_has_status(status) for status in page.statuses]
    browser: Json = {"header_filter": {"header": {"name": "accept", "string_match": {"contains": "text/html"}}}}
    if too_large := [_has_status(status) for status in page.statuses if status in (414, 431)]:
        # Envoy keeps no headers of a request that is too large. Such requests mostly come from browsers.
        hidden = {"header_filter": {"header": {"name": "accept", "present_match": False}}}
        cases = [{"and_filter": {"filters": [hidden, each]}} for each in too_large]
        browser = {"or_filter": {"filters": [browser, *cases]}}
    status = statuses[0] if len(statuses) == 1 else {"or_filter": {"filters": statuses}}
    return {
        "filter": {"and_filter": {"filters": [browser, status, *conditions]}},
        "body_format_override": {
            "text_format_source": {"inline_string": escape_format(page.html)},
            "content_type": "text/html; charset=utf-8",
        },
    }


def _has_status(status: int) -> Json:
    # Envoy requires a key, with which an administrator of Envoy could change the value.
    value = {"default_value": status, "runtime_key": f"meshd.error_page.{status}"}
    return {"status_code_filter": {"comparison": {"op": "EQ", "value": value}}}
