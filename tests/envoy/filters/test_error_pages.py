"""Error pages in Envoy's own form. A real Envoy reads them in ``tests/interop/test_envoy_formats.py``."""

from __future__ import annotations

from meshd.envoy.filters.error_pages import local_reply_config
from meshd.protocol.snapshot.filters import ErrorPage, GrpcWeb, HeaderPolicies, HeaderRule


def test_the_last_page_comes_first() -> None:
    omitted = []
    pages = (ErrorPage("<p>100%</p>"), ErrorPage("last", (503,)))
    rules = tuple(HeaderRule("HeaderPolicy a/b", at, error_page=page) for at, page in enumerate(pages))
    last, first, *_ = local_reply_config((GrpcWeb(), HeaderPolicies(rules)), omitted.append)["mappers"]
    assert last["body_format_override"]["text_format_source"] == {"inline_string": "last"}
    assert first["body_format_override"]["text_format_source"] == {"inline_string": "<p>100%%</p>"}
    [_, statuses, _] = first["filter"]["and_filter"]["filters"]
    values = [each["status_code_filter"]["comparison"]["value"] for each in statuses["or_filter"]["filters"]]
    assert [each["default_value"] for each in values] == [502, 503, 504]
    assert omitted == []
    assert local_reply_config((HeaderPolicies(()),), omitted.append, is_outbound=True) == {}


def test_a_request_that_is_too_large_needs_no_accept_header() -> None:
    rule = HeaderRule("HeaderPolicy a/b", 0, error_page=ErrorPage("page", (431, 503)))
    mapper, *_ = local_reply_config((HeaderPolicies((rule,)),), [].append)["mappers"]
    _, too_large = mapper["filter"]["and_filter"]["filters"][0]["or_filter"]["filters"]
    hidden, status = too_large["and_filter"]["filters"]
    assert hidden["header_filter"]["header"] == {"name": "accept", "present_match": False}
    assert status["status_code_filter"]["comparison"]["value"]["default_value"] == 431
